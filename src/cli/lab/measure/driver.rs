//! Sends single requests as a client would, with the setting's options.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use super::clients::Clients;
use super::history::KeyHistory;
use crate::cli::lab::error::LabError;
use crate::cli::lab::spec::{Kind, QuorumSetting, Spec};
use crate::kv::{
    Error, ErrorCode, Kv, Outcome, ReadAnswer, ReadOptions, Value, WriteAnswer, WriteOptions, WriteRequest,
};
use crate::platform::env::Env;
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{Bucket, Key, Mono, ObjectId};

/// Maximum number of requests in flight. Later ones wait, and the wait counts as latency.
pub(super) const MAX_IN_FLIGHT: usize = 4096;
/// Time that the client waits beyond the request's timeout, so that the node's own error can arrive.
const GRACE: Duration = Duration::from_millis(250);

/// The nodes under test.
pub(in crate::cli::lab) trait Target {
    /// Returns the client's environment.
    fn env(&self) -> &Env;
    /// Returns a node's API, or `None` if it is not running. Waits while the node is paused.
    async fn connect(&self, node: usize) -> Option<Arc<dyn Kv>>;
    /// Applies the fault timeline, counted from `start`.
    async fn run_faults(&self, start: Mono) -> Result<(), LabError>;
}

/// One setting of a spec, with the engine's defaults filled in.
pub(in crate::cli::lab) struct Plan<'a> {
    pub(in crate::cli::lab) spec: &'a Spec,
    pub(in crate::cli::lab) setting: QuorumSetting,
    pub(in crate::cli::lab) clients: Clients,
    pub(in crate::cli::lab) bucket: Bucket,
    /// Separates the keys of settings that share a bucket.
    pub(in crate::cli::lab) key_prefix: String,
    /// One-way delay to add between client and node.
    pub(in crate::cli::lab) client_delay: Duration,
    pub(in crate::cli::lab) probes: usize,
    /// Probes per second.
    pub(in crate::cli::lab) probe_rate: f64,
    pub(in crate::cli::lab) probe_times_ms: Vec<f64>,
}

pub(in crate::cli::lab) async fn sleep_until(env: &Env, time: Mono) {
    let remaining = time.since(env.clock.now());
    if !remaining.is_zero() {
        env.clock.sleep(remaining).await;
    }
}

/// The client of a [`Target`].
pub(super) struct Driver<'a, T> {
    pub(super) target: &'a T,
    pub(super) plan: &'a Plan<'a>,
    /// The history of each workload key.
    pub(super) keys: Vec<RefCell<KeyHistory>>,
}

impl<'a, T: Target> Driver<'a, T> {
    pub(super) fn new(target: &'a T, plan: &'a Plan<'a>) -> Self {
        let driver = Self { target, plan, keys: Vec::new() };
        let keys = (0..plan.spec.workload.keys).map(|_| RefCell::new(KeyHistory::new(driver.write_kind()))).collect();
        Self { keys, ..driver }
    }

    /// Returns the kind of bucket as the writes use it. A client overwrites where it can.
    pub(super) fn write_kind(&self) -> Kind {
        let workload = &self.plan.spec.workload;
        let overwrites =
            workload.kind == Kind::Siblings && !workload.raw_http.0 && self.write_options().can_overwrite();
        if overwrites { Kind::Overwrite } else { workload.kind }
    }

    pub(super) fn now(&self) -> Mono {
        self.target.env().clock.now()
    }

    pub(super) async fn sleep_until(&self, time: Mono) {
        sleep_until(self.target.env(), time).await;
    }

    pub(super) fn read_options(&self) -> ReadOptions {
        let QuorumSetting { r, sloppy, read_repair, .. } = self.plan.setting;
        ReadOptions {
            r: r.level(),
            sloppy,
            repair: read_repair.mode(),
            timeout: self.timeout(),
            ..ReadOptions::default()
        }
    }

    pub(super) fn write_options(&self) -> WriteOptions {
        let QuorumSetting { w, sloppy, .. } = self.plan.setting;
        WriteOptions { w: w.level(), sloppy, timeout: self.timeout(), ..WriteOptions::default() }
    }

    pub(super) async fn get(&self, client: usize, key: usize, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        self.send(client, async |kv| kv.get(self.object(key), options.clone()).await).await
    }

    /// Stores a value, or increments a counter.
    pub(super) async fn put(
        &self,
        client: usize,
        key: usize,
        value: &Value,
        options: &WriteOptions,
    ) -> Result<WriteAnswer, Error> {
        let mut request = match self.plan.spec.workload.kind {
            Kind::Counter => WriteRequest::increment(self.object(key), 1),
            _ => WriteRequest::put(self.object(key), value.clone()),
        };
        request.options = options.clone();
        request.overwrites = self.write_kind() == Kind::Overwrite && options.context.is_none();
        if options.idempotency_key.is_some() {
            // The clients mark such a write as a first attempt.
            request.lookup = AttemptLookup::UnlessMerged;
        }

        self.send(client, async |kv| kv.submit(request.clone()).await).await
    }

    pub(super) fn object(&self, key: usize) -> ObjectId {
        let key = Key::new(format!("{}{key}", self.plan.key_prefix)).expect("the key is short");
        ObjectId::new(self.plan.bucket.clone(), key)
    }

    fn timeout(&self) -> Duration {
        self.plan.spec.workload.timeout.0
    }

    pub(super) async fn send<A>(
        &self,
        client: usize,
        request: impl AsyncFn(Arc<dyn Kv>) -> Result<A, Error>,
    ) -> Result<A, Error> {
        self.sleep_until(self.now() + self.plan.client_delay).await;
        let response = self.target.env().timeout(self.timeout() + GRACE, self.fail_over(client, request)).await;
        self.sleep_until(self.now() + self.plan.client_delay).await;
        response
            .unwrap_or_else(|_| Err(Error::new(ErrorCode::Unreachable, Outcome::Unknown, "the node did not respond")))
    }

    /// Sends a request to the first serving node of the client's region. Other errors are not retried.
    async fn fail_over<A>(
        &self,
        client: usize,
        request: impl AsyncFn(Arc<dyn Kv>) -> Result<A, Error>,
    ) -> Result<A, Error> {
        let mut refusal = None;
        for node in self.plan.clients.nodes(client) {
            let Some(kv) = self.target.connect(node).await else { continue };
            match request(kv).await {
                Err(
                    error @ Error {
                        code: ErrorCode::NotServing | ErrorCode::Unreachable,
                        outcome: Outcome::NotApplied,
                        ..
                    },
                ) => {
                    refusal = Some(error);
                }
                response => return response,
            }
        }
        Err(refusal.unwrap_or_else(|| Error::refused(ErrorCode::Unreachable, "no node is running")))
    }
}
