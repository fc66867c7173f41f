//! With `redeliver_pops`, every accepted job reaches a worker that stays connected until its next command.

use std::cell::RefCell;
use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate::options::RedisOptions;

use super::{Fault, NODES, World, check_seeds, run_with};
use crate::sloppy::SECOND;

/// Takes jobs like Celery: it records one some time after the reply, and forgets it if it fails first.
async fn work(world: &World, machine: usize, done: &RefCell<Vec<String>>) {
    loop {
        world.sleep_up_to(100).await;
        let Some(mut connection) = world.connect(machine) else { continue };
        while let Ok(reply) = connection.try_call("BRPOP urgent jobs 0").await {
            world.sleep_up_to(20).await;
            if world.below(10) == 0 {
                break;
            }
            done.borrow_mut().extend(reply.strip_prefix("[jobs, ").map(|job| job.trim_end_matches(']').to_owned()));
        }
    }
}

async fn round(world: &World, fault: Fault) -> Result<(), String> {
    let (done, mut accepted) = (RefCell::new(Vec::new()), BTreeSet::new());
    let produce = async {
        for job in (0..12).map(|number| format!("{fault:?}{number}")) {
            world.sleep_up_to(100).await;
            accepted.extend(world.call(world.below(NODES), &format!("LPUSH jobs {job}")).await.map(|_| job));
        }
    };
    let suffer = async {
        world.sleep_up_to(500).await;
        world.suffer(fault, world.below(NODES)).await;
    };
    let mut workers = join_all((0..NODES).map(|machine| Box::pin(work(world, machine, &done))));
    tokio::select! {
        biased;
        _ = async { tokio::join!(produce, suffer) } => {}
        _ = &mut workers => {}
    }
    let lost = || accepted.iter().find(|job| !done.borrow().contains(job));
    for _ in 0..40 {
        if lost().is_some() {
            world.within(SECOND, &mut workers).await;
        }
    }
    lost().map_or(Ok(()), |job| Err(format!("job {job} is lost")))
}

#[test]
fn no_job_is_lost_unless_the_setting_is_off() {
    let mut options = RedisOptions::default();
    assert!(run_with(options.clone(), 0, None, round).is_err());
    options.redeliver_pops = true;
    check_seeds(|seed| run_with(options.clone(), seed, None, round));
}
