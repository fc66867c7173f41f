//! Late copies of requests to a busy key, in each kind of bucket (I-LATE).
//!
//! Some clients write the key without a pause. Others hold back a copy of a request, as a cut link or a proxy does, and
//! deliver it to any node once the key has forgotten ordinary requests.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate::kv::Update;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::{Error, Kv, Level, Node, Outcome, WriteAnswer};
use serde_json::Value;

use super::coverage::Event;
use super::operator::fixed_settings;
use super::plan::{BucketPlan, Kind, LENGTH, MS};
use super::run::{BucketRun, Run};
use crate::harness::SECOND;

const BUSY_CLIENTS: usize = 3;
const HOLDING_CLIENTS: usize = 3;
/// More writes than any key remembers.
const FORGETTING_WRITES: u64 = 400;
const MAX_HOLD: Duration = Duration::from_secs(4);
/// A sum counts the busy clients' writes in its low bits. Each held request adds a digit in base 4 above them.
const LOW_BITS: u32 = 20;
const MAX_HELD: u32 = 20;

struct BusyKey<'a> {
    bucket: BucketRun<'a>,
    until: u64,
    requests: Cell<u64>,
    acknowledged: Cell<u64>,
    unknown: Cell<u64>,
    held: Cell<u32>,
    /// The digits that the sum must have.
    digits: Cell<u64>,
}

/// Returns the first wrong result in a bucket of this kind.
pub(super) async fn run(run: &Run<'_>, kind: Kind) -> Result<(), String> {
    let time = run.cluster.time();
    let mut plan = BucketPlan::plain(kind);
    plan.name = quorate::Bucket::new(&format!("busy-{kind:?}")).unwrap();
    let key = BusyKey {
        bucket: BucketRun::new(run, &plan),
        until: time.now() + LENGTH.as_micros() as u64,
        requests: Cell::default(),
        acknowledged: Cell::default(),
        unknown: Cell::default(),
        held: Cell::default(),
        digits: Cell::default(),
    };

    let create = async |kv: Arc<dyn Kv>| kv.ensure_bucket(plan.name.clone(), fixed_settings(&key.bucket)).await;
    while key.send(create).await.is_err() {
        time.sleep(SECOND / 2).await;
    }

    let busy = join_all((0..BUSY_CLIENTS).map(|_| Box::pin(key.keep_busy())));
    let (_, held) = join(busy, join_all((0..HOLDING_CLIENTS).map(|_| Box::pin(key.hold_copies())))).await;
    let checked = async { held.into_iter().collect::<Result<(), _>>().and(key.check_sum().await) };
    checked.await.map_err(|problem| format!("{kind:?}: {problem}"))
}

impl BusyKey<'_> {
    fn kind(&self) -> Kind {
        self.bucket.plan.kind
    }

    fn is_sum(&self) -> bool {
        matches!(self.kind(), Kind::Counter | Kind::Map | Kind::Linearizable)
    }

    fn now(&self) -> u64 {
        self.bucket.run.cluster.time().now()
    }

    async fn sleep(&self, time: Duration) {
        self.bucket.run.cluster.time().sleep(time).await;
    }

    /// Sends a request to a random node.
    async fn send<T>(&self, request: impl AsyncFnOnce(Arc<dyn Kv>) -> Result<T, Error>) -> Result<T, Error> {
        let mut call = self.bucket.begin(self.bucket.run.any_machine());
        self.bucket.send(&mut call, async |kv, _| request(kv).await).await
    }

    async fn submit(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        self.send(async |kv| kv.submit(request).await).await
    }

    /// Returns a write that adds `amount` to a sum, or replaces the key's value with it.
    fn write(&self, amount: u64) -> WriteRequest {
        let (id, signed) = (self.bucket.id("k"), i64::try_from(amount).unwrap());
        let request = match self.kind() {
            Kind::Counter | Kind::Linearizable => WriteRequest::increment(id, signed),
            Kind::Map => WriteRequest::update(id, Update::new().increment_field("sum", signed)),
            Kind::Set => WriteRequest::update(id, Update::new().clear().insert(amount.to_string())),
            Kind::Siblings | Kind::Overwrite | Kind::Lww | Kind::Cache => WriteRequest::put(id, amount.to_string()),
        };

        self.requests.update(|count| count + 1);
        let w = if self.kind() == Kind::Cache { Level::All } else { Level::Quorum };
        let idempotency_key = Some(self.requests.get().to_string().into());
        request.with_options(WriteOptions { w, idempotency_key, ..WriteOptions::default() }).like_a_client()
    }

    /// Returns the numbers in the key's values, from the first read that succeeds.
    async fn read(&self) -> Vec<u64> {
        loop {
            match self.send(async |kv| kv.get(self.bucket.id("k"), ReadOptions::default()).await).await {
                Ok(found) => {
                    let values = found.siblings.iter().filter_map(|sibling| sibling.value.as_ref());
                    return values
                        .flat_map(|value| numbers_in(&serde_json::from_slice(&value.bytes).unwrap()))
                        .collect();
                }
                Err(_) => self.sleep(100 * MS).await,
            }
        }
    }

    async fn keep_busy(&self) {
        while self.now() < self.until {
            match self.submit(self.write(1)).await.map_err(|error| error.outcome) {
                Ok(_) => self.acknowledged.update(|count| count + 1),
                Err(Outcome::NotApplied) => self.sleep(50 * MS).await,
                Err(_) => self.unknown.update(|count| count + 1),
            }
            self.sleep(2 * MS).await;
        }
    }

    fn processes(&self) -> Vec<Option<Node>> {
        let cluster = &self.bucket.run.cluster;
        (0..cluster.len()).map(|machine| cluster.node(machine)).collect()
    }

    /// Returns whether the nodes still have the logs of requests that they had as `before`.
    fn have_same_logs(&self, before: &[Option<Node>]) -> bool {
        let is_same = |pair: (&Option<Node>, Option<Node>)| match pair {
            (Some(before), Some(now)) => Arc::ptr_eq(&before.metrics(), &now.metrics()),
            _ => false,
        };
        !self.bucket.run.plan.changes_members() && before.iter().zip(self.processes()).all(is_same)
    }

    async fn hold_copies(&self) -> Result<(), String> {
        let run = self.bucket.run;
        while self.now() < self.until && self.held.get() < MAX_HELD {
            run.pause().await;
            if self.held.get() < MAX_HELD {
                let amount = 1 << (LOW_BITS + 2 * self.held.replace(self.held.get() + 1));
                Box::pin(self.hold_copy(amount, run.entropy.chance(0.5))).await?;
            }
        }
        Ok(())
    }

    /// Lets a request succeed, as a retry or as a first attempt, and delivers its first attempt late.
    async fn hold_copy(&self, amount: u64, is_retried: bool) -> Result<(), String> {
        let (first, processes) = (self.write(amount), self.processes());
        let applied = if is_retried { first.clone().with_retry_age(Duration::ZERO) } else { first.clone() };
        if self.submit(applied).await.is_err() {
            return Ok(());
        }
        self.digits.update(|digits| digits | amount);

        let (writes, since) = (self.acknowledged.get(), self.now());
        while self.acknowledged.get() < writes + FORGETTING_WRITES && self.now() < since + MAX_HOLD.as_micros() as u64 {
            self.sleep(10 * MS).await;
        }
        let has_quorum_reads = !self.is_sum() && self.kind() != Kind::Cache;
        let is_gone = has_quorum_reads && !self.read().await.contains(&amount);

        // Only a retry is remembered on disk.
        if !(is_retried && self.kind() != Kind::Cache || self.have_same_logs(&processes)) {
            return Ok(());
        }
        let late = self.submit(first).await;
        if self.acknowledged.get() >= writes + FORGETTING_WRITES {
            self.bucket.run.coverage.count(Event::LateCopy(self.kind()));
        }

        if is_gone && self.read().await.contains(&amount) {
            return Err(format!("{amount} has returned (is_retried: {is_retried}); its late copy got {late:?}"));
        }
        if self.kind() == Kind::Cache && late.is_ok_and(|answer| !answer.replayed) {
            return Err(format!("the late copy of {amount} was applied"));
        }
        Ok(())
    }

    async fn check_sum(&self) -> Result<(), String> {
        if !self.is_sum() {
            return Ok(());
        }

        let sum: u64 = self.read().await.iter().sum();
        let (acknowledged, digits) = (self.acknowledged.get(), self.digits.get());
        let possible = acknowledged..=acknowledged + self.unknown.get();
        let doubled = (0..MAX_HELD).any(|digit| sum >> (LOW_BITS + 2 * digit) & 2 != 0);
        if doubled || sum & digits != digits || !possible.contains(&(sum % (1 << LOW_BITS))) {
            return Err(format!(
                "the sum is {sum:#b}, but needs the digits {digits:#b} once, and {possible:?} below them"
            ));
        }
        Ok(())
    }
}

fn numbers_in(value: &Value) -> Vec<u64> {
    match value {
        Value::Array(members) => members.iter().flat_map(numbers_in).collect(),
        Value::Object(fields) => fields.values().flat_map(numbers_in).collect(),
        Value::String(member) => vec![member.parse().unwrap()],
        number => vec![number.as_u64().unwrap()],
    }
}
