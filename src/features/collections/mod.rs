//! The I/O of collections that have pages (I-TREE).
//!
//! `read` shows them to clients of other protocols than Redis. `flush` moves their buffers into pages, and `sweep` deletes
//! the pages that no key refers to. All changes of pages are transactions.
//!
//! `datatypes::redis::collection` builds the collections from the trees of `datatypes::btree`, and
//! `features::atomic::pages` loads their pages.

mod flush;
mod read;
#[cfg(feature = "http")]
mod restore;
mod sweep;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::datatypes::transactions::View;
use crate::dynamo::cluster::NodeContext;
use crate::features::atomic::Proposer;
use crate::features::transactions::{self, Registers, TransactionHost, Transactor};
use crate::kv::Error;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::protocol::types::entry::Rejection;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, ObjectId};

pub(crate) struct Collections {
    env: Env,
    proposer: Proposer,
    transactor: Arc<Transactor>,
    metrics: Arc<Metrics>,
    /// The lock that this node's writers take to flush each key.
    flushing: Mutex<BTreeMap<ObjectId, Weak<tokio::sync::Mutex<()>>>>,
}

impl Collections {
    pub(crate) fn start(context: &NodeContext, proposer: &Proposer, transactor: &Arc<Transactor>) -> Arc<Self> {
        let NodeContext { env, replica, layout_manager, metrics, .. } = context;
        let this = Arc::new(Self {
            env: env.clone(),
            proposer: proposer.clone(),
            transactor: Arc::clone(transactor),
            metrics: Arc::clone(metrics),
            flushing: Mutex::default(),
        });
        env.tasks.spawn(sweep::run(Arc::clone(&this), replica.clone(), layout_manager.clone()));
        this
    }

    fn registers(&self, bucket: &Bucket, timeout: Duration) -> Registers {
        Registers::new(&self.transactor, bucket.clone(), timeout)
    }

    /// Runs `body` as a transaction, and returns the result of the run that took effect.
    async fn transact<T: Send>(
        &self,
        host: &dyn TransactionHost,
        bucket: &Bucket,
        timeout: Duration,
        body: impl Fn(&mut View) -> T + Sync,
    ) -> Result<T, Error> {
        let body = FnBody { body, result: Mutex::new(None) };
        let _always_ok = transactions::run(&self.registers(bucket, timeout), host, &body).await?;
        Ok(body.result.into_inner().expect("a transaction runs its body"))
    }
}

struct FnBody<F, T> {
    body: F,
    result: Mutex<Option<T>>,
}

impl<F: Fn(&mut View) -> T + Sync, T: Send> crate::kv::atomic::Body for FnBody<F, T> {
    fn run(&self, view: &mut View) -> Result<bytes::Bytes, Rejection> {
        let result = (self.body)(view);
        *self.result.lock() = Some(result);
        Ok(bytes::Bytes::new())
    }

    fn is_read_only(&self) -> bool {
        false
    }

    fn is_heavy(&self) -> bool {
        true
    }
}
