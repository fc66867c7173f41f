//! With `redeliver_pops`, every accepted job reaches a worker that stays connected until its next command.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::options::RedisOptions;
use quorate::sim::net::Link;

use super::{Fault, NODES, World, check_seeds, run_with};
use crate::harness::SECOND;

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

/// Cuts a node off at each moment of its `FLUSHDB`, while a worker has an unconfirmed job.
async fn interrupt_flushes(world: &World) {
    let (time, net, delay) = (world.cluster.time(), world.cluster.net(), Duration::from_millis(5));
    let ([own, next, last], mut replies) = ([0, 1, 2].map(|machine| world.cluster.address(machine)), Vec::new());
    net.set_base(Link { delay_min: delay, delay_max: delay, ..Link::default() });
    for moment in 0..10 {
        let (mut worker, mut flusher) = (world.connect(1).unwrap(), world.connect(0).unwrap());
        worker.try_call(&format!("LPUSH jobs{moment} job")).await.unwrap();
        worker.try_call(&format!("BRPOP jobs{moment} 1")).await.unwrap();
        let cut = async {
            time.sleep(delay * (2 * moment + 1)).await;
            net.partition(&[&own], &[&next, &last]);
        };
        let reply = tokio::join!(flusher.try_call("FLUSHDB"), cut).0.unwrap();
        net.heal();
        drop(worker);
        time.sleep(5 * SECOND).await;
        if reply.starts_with("-TRYAGAIN") {
            let again = world.call(1, &format!("BLMOVE jobs{moment} done LEFT LEFT 40")).await;
            assert_eq!(again.as_deref(), Some("job"), "{reply}");
        }
        replies.push(reply);
    }
    assert!(replies.iter().any(|reply| reply.contains("unconfirmed pops were dropped")), "{replies:?}");
}

#[test]
fn flush_that_reports_no_change_keeps_unconfirmed_jobs() {
    let mut options = RedisOptions::default();
    options.redeliver_pops = true;
    options.error_replies = true;
    options.timeout = SECOND;
    let round = async |world: &World, fault| {
        if fault == Fault::None {
            interrupt_flushes(world).await;
        }
        Ok(())
    };
    run_with(options, 0, None, round).unwrap();
}
