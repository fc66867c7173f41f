//! Closed-loop loads of one type of request, which are compared with each other within a run.

use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::atomic::Version;
use crate::client::{Client, Protocol, RequestError, idempotency_header};
use crate::load::{self, CONNECTIONS};
use crate::measurement::Measurement;
use crate::report::{number, table};

pub(crate) const VALUE: &[u8] = &[b'v'; 100];
/// A bucket that is never configured.
pub(crate) const DEFAULT_BUCKET: &str = "default";
const INCREMENT: &[u8] = br#"{"increment":1}"#;
const RETRY_DELAY: Duration = Duration::from_millis(5);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Request {
    Put,
    Get,
    /// A get, and then a put with its context.
    Update,
    /// A put of a new key in the default bucket, whatever the target.
    Insert,
    CompareAndSet,
    Increment,
    /// A transaction that puts two keys.
    PutPair,
    /// A read of the newest keys of a group, whose prefix is the target.
    Newest,
}

/// One row of the results.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) protocol: Protocol,
    pub(crate) request: Request,
    /// The objects, with their versions for compare-and-set.
    pub(crate) targets: Vec<(String, Cell<Version>)>,
    /// The row that this one is compared with.
    pub(crate) baseline: Option<usize>,
    pub(crate) total: Measurement,
}

impl Case {
    pub(crate) fn new(
        name: &'static str,
        request: Request,
        bucket: &str,
        keys: &[String],
        baseline: Option<usize>,
    ) -> Self {
        // A long timeout keeps a slow disk from causing unknown outcomes.
        let targets = keys.iter().map(|key| (format!("{bucket}/{key}?timeout=20s"), Cell::new(0))).collect();
        Self { name, protocol: Protocol::Quorate, request, targets, baseline, total: Measurement::default() }
    }

    /// Runs the closed loop for `time`, but uses every key at least once if `is_warm_up`.
    pub(crate) async fn apply(&self, ports: &[u16], time: Duration, is_warm_up: bool) -> Result<Measurement> {
        let mut clients = Vec::new();
        for port in ports.iter().cycle().take(CONNECTIONS as usize) {
            clients.push(Client::connect(self.protocol, *port).await?);
        }
        let (measurement, started) = (RefCell::new(Measurement::default()), Instant::now());
        let drive = async |(index, mut client): (usize, Client)| -> Result<()> {
            let own = self.targets.iter().skip(index % self.targets.len()).step_by(CONNECTIONS as usize);
            let minimum = if is_warm_up { own.len() } else { 0 };
            let is_running = |(sent, _): &(usize, _)| *sent < minimum || started.elapsed() < time;
            for (_, (target, version)) in own.cycle().enumerate().take_while(is_running) {
                let sent = Instant::now();
                let errors = retry(async || self.send(&mut client, target, version).await).await?;
                let mut measurement = measurement.borrow_mut();
                measurement.errors += errors;
                measurement.latencies.push(sent.elapsed());
            }
            Ok(())
        };
        try_join_all(clients.into_iter().enumerate().map(&drive)).await?;
        Ok(Measurement { elapsed: started.elapsed(), ..measurement.take() })
    }

    async fn send(&self, client: &mut Client, target: &str, version: &Cell<Version>) -> Result<(), RequestError> {
        match self.request {
            Request::Put => client.write(target, VALUE).await,
            Request::Insert => {
                let key = load::key(unique_number());
                client.write(&format!("{DEFAULT_BUCKET}/new-{key}?timeout=20s"), VALUE).await
            }
            Request::Update => client.update(target, VALUE).await,
            Request::PutPair => client.put_pair(target, VALUE).await,
            Request::Get if matches!(self.protocol, Protocol::EtcdJson) => client.get(target, VALUE.len()).await,
            Request::Get => client.send("GET", target, &[]).await,
            Request::Newest => client.read_newest(target).await,
            Request::Increment => client.send_with("PATCH", target, &idempotency_header(), INCREMENT).await,
            Request::CompareAndSet => {
                client.compare_and_set(target, version.get(), VALUE).await.map(|new| version.set(new))
            }
        }
    }

    fn row(&self, cases: &[Self]) -> String {
        let (rate, cpu) = (self.total.per_second(), self.total.cpu_micros());
        let ratios = self.baseline.map_or(" | | ".to_owned(), |row| {
            let Self { name, total, .. } = &cases[row];
            format!("{name} | {:.2} | {:.2}", rate / total.per_second(), cpu / total.cpu_micros())
        });
        format!("{} | {} | {} | {} | {ratios}", self.name, number(rate), number(cpu), self.total.errors)
    }
}

/// Repeats a request while the server reports a temporary failure, and returns the number of failures.
pub(crate) async fn retry(mut request: impl AsyncFnMut() -> Result<(), RequestError>) -> Result<u64> {
    let mut errors = 0;
    let attempts = async {
        loop {
            let result = request().await;
            let Err(RequestError::Unavailable(_)) = result else { return result };
            errors += 1;
            sleep(RETRY_DELAY).await;
        }
    };
    timeout(REQUEST_DEADLINE, attempts)
        .await
        .map_err(|_| format!("a request did not succeed within {REQUEST_DEADLINE:?}"))??;
    Ok(errors)
}

pub(crate) fn comparison(cases: &[Case]) -> String {
    let header = "Request | Per second | CPU, µs | Errors, retried | Compared with | Rate ratio | CPU ratio";
    table(header, cases.iter().map(|case| case.row(cases)))
}

fn unique_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}
