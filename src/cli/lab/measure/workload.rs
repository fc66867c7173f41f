//! The open-loop workload.
//!
//! Requests arrive as a Poisson process. On a fixed schedule, no read would follow a write by less than one interval,
//! which would hide staleness on fast networks. Every setting gets the same sequence of requests.

use std::time::Duration;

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
    let when_due = async |request: Request| {
        driver.sleep_until(start + request.due).await;
        request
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
    let requests = stream::iter(schedule(driver.plan));
    requests.then(when_due).map(send).buffer_unordered(MAX_IN_FLIGHT).collect().await
}

fn schedule(Plan { spec, clients, .. }: &Plan<'_>) -> impl Iterator<Item = Request> {
    let workload = &spec.workload;
    let mut rng = StdRng::seed_from_u64(spec.seed);
    let mut due = Duration::ZERO;
    let mix = RequestMix::new(workload.reads.fraction(), workload.keys as u64, workload.distribution);
    std::iter::from_fn(move || {
        due += Duration::from_secs_f64(rng.sample::<f64, _>(Exp1) / f64::from(workload.rate));
        (due < workload.duration.0).then(|| Request {
            due,
            is_read: mix.draw_is_read(&mut rng),
            client: clients.draw(&mut rng),
            key: mix.draw_key(&mut rng) as usize,
        })
    })
}

async fn read(driver: &Driver<'_, impl Target>, client: usize, key: usize) -> Result<ReadQuality, Error> {
    let started = driver.now();
    let answer = driver.get(client, key, &driver.read_options()).await?;
    let mut history = driver.keys[key].borrow_mut();
    let siblings = history.observe(answer.context, &answer.siblings);
    Ok(ReadQuality { versions_behind: history.versions_behind(&siblings, started), siblings: siblings.len() })
}
