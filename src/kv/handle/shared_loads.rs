//! Lets the concurrent calls of `get_or_load` for one key use each other's loads.
//!
//! Otherwise each would load while the cache is unavailable. If a load fails or cannot be cached, each would also take
//! over the lease in turn, and the last would wait for all the others.
//!
//! No invalidation revokes these loads, so a call uses a value only if its load is recent enough: see [`Recency`].

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use bytes::Bytes;
use tokio::sync::watch;

use super::BoxError;
use crate::protocol::types::sync::Mutex;

/// The loads that a call may take its value from.
#[derive(Clone, Copy)]
pub(super) enum Recency {
    /// Those that began after the call. They reflect every change of the source that preceded it.
    SinceCall,
    /// Those that began after the handle's latest write. In an outage, it learns of no other changes.
    SinceWrite,
}

/// The result of a load, for other callers.
#[derive(Clone)]
pub(super) enum SharedResult {
    /// The encoded value, or `None` if the source has no such key.
    Loaded(Option<Bytes>),
    /// The value cannot be encoded, so each caller needs its own.
    Unencodable,
    Failed(SharedError),
}

/// A loader's error, in the form in which other callers get it.
pub(super) type SharedError = Arc<dyn Any + Send + Sync>;

/// The error type of a call.
pub(super) trait LoaderError: Sized {
    fn share(&self) -> SharedError;

    /// Converts another caller's error. Returns `None` if it has another type, so that this caller needs its own load.
    fn adopt(shared: SharedError) -> Option<Self>;
}

/// A box has one owner, so the other callers get its message.
impl LoaderError for BoxError {
    fn share(&self) -> SharedError {
        Arc::new(self.to_string())
    }

    fn adopt(shared: SharedError) -> Option<Self> {
        shared.downcast_ref::<String>().map(|message| message.as_str().into())
    }
}

impl<E: Send + Sync + 'static> LoaderError for Arc<E> {
    fn share(&self) -> SharedError {
        Arc::<E>::clone(self)
    }

    fn adopt(shared: SharedError) -> Option<Self> {
        shared.downcast().ok()
    }
}

/// The keys for which calls are in progress. Events are ordered by ticks, which start at one.
#[derive(Default)]
pub(super) struct SharedLoads {
    ticks: AtomicU64,
    last_write: AtomicU64,
    keys: Mutex<BTreeMap<String, KeyCalls>>,
}

#[derive(Default)]
struct KeyCalls {
    count: usize,
    loads: Arc<watch::Sender<KeyLoads>>,
}

#[derive(Default)]
struct KeyLoads {
    /// The tick at which the latest load began, if it is still running.
    running: Option<u64>,
    finished: Option<Finished>,
}

struct Finished {
    began: u64,
    ended: u64,
    result: SharedResult,
}

impl SharedLoads {
    /// Registers a call until the returned guard is dropped.
    pub(super) fn enter<'a>(&'a self, key: &'a str) -> Caller<'a> {
        let mut keys = self.keys.lock();
        let calls = keys.entry(key.to_owned()).or_default();
        calls.count += 1;
        let last_write = self.last_write.load(SeqCst);
        Caller { all: self, key, loads: Arc::clone(&calls.loads), began: self.tick(), last_write }
    }

    /// Keeps later calls from using the loads that are running, because their source may have changed.
    pub(super) fn record_write(&self) {
        self.last_write.fetch_max(self.tick(), SeqCst);
    }

    fn tick(&self) -> u64 {
        self.ticks.fetch_add(1, SeqCst) + 1
    }
}

/// One call's view of the loads of its key.
pub(super) struct Caller<'a> {
    all: &'a SharedLoads,
    key: &'a str,
    loads: Arc<watch::Sender<KeyLoads>>,
    began: u64,
    last_write: u64,
}

/// The end of a wait for other callers' loads.
pub(super) enum Joined<'a> {
    Finished(SharedResult),
    /// There is no suitable load, so this caller must run one.
    Began(RunningLoad<'a>),
}

impl Caller<'_> {
    /// Returns the result of a load that has ended during this call, if the call may use it.
    pub(super) fn finished(&self) -> Option<SharedResult> {
        self.usable_result(&self.loads.borrow(), self.began)
    }

    /// Registers a load by this caller.
    pub(super) fn begin_load(&self) -> RunningLoad<'_> {
        let began = self.all.tick();
        self.loads.send_modify(|loads| loads.running = loads.running.max(Some(began)));
        RunningLoad { caller: self, began }
    }

    /// Waits for a load that is recent enough, or begins one if none is running.
    pub(super) async fn join(&self, recency: Recency) -> Joined<'_> {
        let after = match recency {
            Recency::SinceCall => self.began,
            Recency::SinceWrite => self.last_write,
        };

        let mut changes = self.loads.subscribe();
        loop {
            let mut joined = None;
            // Under the channel's lock, so that only one of the waiting callers begins a load.
            self.loads.send_if_modified(|loads| {
                joined = self.usable_result(loads, after).map(Joined::Finished);
                if joined.is_none() && loads.running <= Some(after) {
                    let began = *loads.running.insert(self.all.tick());
                    joined = Some(Joined::Began(RunningLoad { caller: self, began }));
                }
                false
            });
            if let Some(joined) = joined {
                return joined;
            }

            // Cannot fail, because this caller keeps the sender.
            let _ = changes.changed().await;
        }
    }

    fn usable_result(&self, loads: &KeyLoads, after: u64) -> Option<SharedResult> {
        let finished = loads.finished.as_ref().filter(|finished| finished.ended > self.began)?;
        let is_outdated = matches!(finished.result, SharedResult::Loaded(_)) && finished.began < after;
        (!is_outdated).then(|| finished.result.clone())
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let mut keys = self.all.keys.lock();
        match keys.get_mut(self.key) {
            Some(calls) if calls.count > 1 => calls.count -= 1,
            _ => drop(keys.remove(self.key)),
        }
    }
}

/// Guard for a load. If it is dropped without a result, a waiting caller takes over.
pub(super) struct RunningLoad<'a> {
    caller: &'a Caller<'a>,
    began: u64,
}

impl RunningLoad<'_> {
    pub(super) fn finish(self, result: SharedResult) {
        let finished = Finished { began: self.began, ended: self.caller.all.tick(), result };
        self.caller.loads.send_modify(|loads| loads.finished = Some(finished));
    }
}

impl Drop for RunningLoad<'_> {
    fn drop(&mut self) {
        self.caller.loads.send_modify(|loads| loads.running = loads.running.filter(|began| *began != self.began));
    }
}
