//! Runs transactions across keys on this node (I-SERIAL), and single operations that may meet their locks.
//!
//! An `attempt` performs the steps that its [`View`] asks for, on the `registers` of a bucket, and `loads`
//! reads its keys, within the node's `memory`. It commits in one of
//! this node's `slots`. `settle` ends the attempts of other nodes, and `recovery` those that no client waits for. Attempts on
//! hot keys take turns at `gates`, and an archive can `pause` all of a bucket's.
//!
//! `datatypes::transactions` makes the decisions, and `kv::transaction` is the API.

mod attempt;
mod gates;
mod listing;
mod loads;
mod memory;
mod pause;
mod recovery;
mod registers;
mod settle;
mod slots;
mod time_budget;

use std::sync::Arc;
use std::time::Duration;

use self::attempt::{Attempt, Ended};
use self::gates::HotKeys;
pub(crate) use self::listing::scan_plan;
use self::loads::LoadLimits;
use self::memory::LoadMemory;
use self::pause::Pauses;
pub(crate) use self::registers::Registers;
use self::settle::Outcomes;
use self::slots::Pools;
pub(crate) use self::time_budget::Timing;
use crate::dynamo::cluster::{LayoutManager, NodeContext};
use crate::dynamo::peers::Peers;
use crate::dynamo::replica::Replica;
use crate::features::atomic::Proposer;
use crate::features::cache::Cache;
use crate::kv::atomic::{Body, Output};
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{BoxFuture, Env};
use crate::platform::metrics::Metrics;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::lock::Age;
use crate::protocol::types::{Bucket, Mono};

/// Delay before a step or an attempt is repeated.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(1), cap: Duration::from_millis(50) };

/// The node's part in a transaction.
pub(crate) trait TransactionHost: Sync {
    /// Makes sure that a linearizable bucket may hold locks.
    fn allow_locks<'a>(&'a self, bucket: &'a Bucket, deadline: Mono) -> BoxFuture<'a, Result<(), Error>>;
}

pub(crate) struct Transactor {
    env: Env,
    replica: Replica,
    peers: Peers,
    layouts: LayoutManager,
    proposer: Proposer,
    cache: Arc<Cache>,
    metrics: Arc<Metrics>,
    pools: Pools,
    pauses: Pauses,
    hot_keys: HotKeys,
    outcomes: Outcomes,
    load_limits: LoadLimits,
    memory: LoadMemory,
}

impl Transactor {
    pub(crate) fn start(
        context: &NodeContext,
        proposer: &Proposer,
        cache: &Arc<Cache>,
        max_loaded_bytes: usize,
    ) -> Arc<Self> {
        let NodeContext { env, replica, peers, layout_manager, metrics } = context;
        let this = Arc::new(Self {
            env: env.clone(),
            replica: replica.clone(),
            peers: peers.clone(),
            layouts: layout_manager.clone(),
            proposer: proposer.clone(),
            cache: Arc::clone(cache),
            metrics: Arc::clone(metrics),
            pools: Pools::default(),
            pauses: Pauses::default(),
            hot_keys: HotKeys::default(),
            outcomes: Outcomes::default(),
            load_limits: LoadLimits::default(),
            memory: LoadMemory::new(max_loaded_bytes),
        });
        recovery::start(&this);
        pause::serve(&this);
        this
    }
}

/// Runs `body` as a transaction, and returns the output of the run that took effect.
pub(crate) async fn run(registers: &Registers, host: &dyn TransactionHost, body: &dyn Body) -> Result<Output, Error> {
    let Transactor { env, metrics, proposer, .. } = &*registers.transactor;
    let _admitted = proposer.coordinator().admit()?;
    let age = Age { began: env.clock.wall(), tiebreak: env.entropy.u64() };
    let memory = registers.transactor.memory.share();

    let mut aborts = 0;
    loop {
        let error = match Attempt::new(registers, &memory, age, aborts).run(host, body).await {
            Ok(output) => {
                metrics.transactions.completed.inc();
                return Ok(output);
            }
            Err(Ended::Aborted(_)) if registers.pause(aborts).await => {
                metrics.transactions.aborts.inc();
                aborts += 1;
                continue;
            }
            Err(Ended::Aborted(cause)) => {
                let detail = match cause.code {
                    ErrorCode::NotServing => format!("the transaction timed out and changed nothing: {}", cause.detail),
                    _ => "the transaction timed out and changed nothing; retry, with a longer timeout if it has many keys".to_owned(),
                };
                Error { code: ErrorCode::WriteTimeout, outcome: Outcome::NotApplied, detail, ..cause }
            }
            Err(Ended::NoMemory) => match env.timeout(registers.time_left(), memory.wait_for_exemption()).await {
                Ok(()) => continue,
                Err(_) => Error::overloaded(
                    "the node has reached its memory limit for large transactions (node.limits.responses); retry later",
                ),
            },
            Err(Ended::Failed(error)) => error,
        };
        metrics.transactions.failed.inc();
        return Err(error);
    }
}
