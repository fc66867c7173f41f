//! The open-loop workload.
//!
//! Requests arrive as a Poisson process. On a fixed schedule, no read would follow a write by less than one interval,
//! which would hide staleness on fast networks. Every setting gets the same sequence of requests. The exception is a
//! read that follows a write, which is due when that write ends.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Exp1;

use super::driver::{Driver, MAX_IN_FLIGHT, Plan, Target};
use super::write::write;
use crate::cli::lab::load::RequestMix;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::Mono;

const PRELOAD_CONCURRENCY: usize = 16;

/// A scheduled request.
#[derive(Clone, Copy)]
pub(super) struct Request {
    /// Time from the start of the workload.
    pub(super) due: Duration,
    pub(super) is_read: bool,
    pub(super) client: usize,
    key: usize,
}

/// A completed request.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) request: Request,
    /// Time from when the request was due, so that a stall shows in every request that it delays.
    pub(super) latency: Duration,
    /// A successful write has no [`ReadQuality`].
    pub(super) outcome: Result<Option<ReadQuality>, ErrorCode>,
}

/// The staleness and sibling count of a successful read.
#[derive(Clone, Copy)]
pub(super) struct ReadQuality {
    pub(super) versions_behind: usize,
    pub(super) siblings: usize,
}

/// Writes every key once. Fails only on errors that any setting would get: unavailability is a result.
pub(super) async fn preload(driver: &Driver<'_, impl Target>) -> Result<(), Error> {
    use ErrorCode::{BadParameter, DiskFull, ObjectTooLarge, Unauthorized, Unexpected, ValueTooLarge};
    let preload_key = async |key| match write(driver, key, key).await {
        Err(
            error @ Error {
                code: BadParameter | DiskFull | ObjectTooLarge | Unauthorized | Unexpected | ValueTooLarge,
                ..
            },
        ) => Err(error),
        _ => Ok(()),
    };
    stream::iter(0..driver.keys.len()).map(preload_key).buffer_unordered(PRELOAD_CONCURRENCY).try_collect().await
}

/// Sends the workload and waits for its last response.
pub(super) async fn run(driver: &Driver<'_, impl Target>, start: Mono) -> Vec<Sample> {
    let when_due = async |(request, readers): (Request, Vec<usize>)| {
        driver.sleep_until(start + request.due).await;
        (request, readers)
    };
    let send = async |request: Request| {
        let outcome = if request.is_read {
            read(driver, request.client, request.key).await.map(Some)
        } else {
            write(driver, request.client, request.key).await.map(|()| None)
        };
        Sample {
            request,
            latency: driver.now().since(start + request.due),
            outcome: outcome.map_err(|error| error.code),
        }
    };
    let send_and_follow = async |(request, readers): (Request, Vec<usize>)| {
        let first = send(request).await;
        // A read must see only the writes that were acknowledged strictly before it.
        let due = driver.now().since(start) + Duration::from_micros(1);
        let follow = async |client| {
            driver.sleep_until(start + due).await;
            send(Request { due, is_read: true, client, ..request }).await
        };
        let followers = join_all(readers.into_iter().map(follow)).await;
        stream::iter(std::iter::once(first).chain(followers))
    };

    let requests = stream::iter(schedule(driver.plan));
    requests.then(when_due).map(send_and_follow).buffer_unordered(MAX_IN_FLIGHT).flatten().collect().await
}

/// Returns each request, with the clients that read its key as soon as it ends.
fn schedule(Plan { spec, clients, .. }: &Plan<'_>) -> impl Iterator<Item = (Request, Vec<usize>)> {
    let workload = &spec.workload;
    let mut rng = StdRng::seed_from_u64(spec.seed);
    let mut due = Duration::ZERO;
    let mix = RequestMix::new(workload.reads.fraction(), workload.keys as u64, workload.distribution);
    let requests = std::iter::from_fn(move || {
        due += Duration::from_secs_f64(rng.sample::<f64, _>(Exp1) / f64::from(workload.rate));
        (due < workload.duration.0).then(|| Request {
            due,
            is_read: mix.draw_is_read(&mut rng),
            client: clients.draw(&mut rng),
            key: mix.draw_key(&mut rng) as usize,
        })
    });

    // A share of the reads is held back until the next write.
    let mut rng = StdRng::seed_from_u64(!spec.seed);
    let mut held_back = 0;
    requests.filter_map(move |request| {
        if !request.is_read {
            let readers = (0..std::mem::take(&mut held_back)).map(|_| clients.draw_elsewhere(request.client, &mut rng));
            return Some((request, readers.collect()));
        }
        if held_back < MAX_IN_FLIGHT && rng.random_bool(workload.read_after_write.fraction()) {
            held_back += 1;
            return None;
        }
        Some((request, Vec::new()))
    })
}

async fn read(driver: &Driver<'_, impl Target>, client: usize, key: usize) -> Result<ReadQuality, Error> {
    let started = driver.now();
    let answer = driver.get(client, key, &driver.read_options()).await?;
    let mut history = driver.keys[key].borrow_mut();
    let siblings = history.observe(answer.context, &answer.siblings);
    Ok(ReadQuality { versions_behind: history.versions_behind(&siblings, started), siblings: siblings.len() })
}
