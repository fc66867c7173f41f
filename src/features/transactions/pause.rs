//! Pauses the transactions of one bucket, so that an archive can read a page during which none commits.
//!
//! No guarantee depends on a pause, because the page compares the slots. A member may therefore miss it, and a
//! transaction that has waited for half of its time goes ahead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::Transactor;
use super::registers::Registers;
use crate::dynamo::peers::Rank;
use crate::platform::env::join::join_all;
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, StoreId};

/// Time after which a member resumes by itself.
const MAX_PAUSE: Duration = Duration::from_secs(2);
/// Time for which a pause waits for the running attempts of a healthy member, and for those of a degraded one.
const DRAIN_TIME: Duration = Duration::from_secs(1);
const DEGRADED_DRAIN_TIME: Duration = Duration::from_millis(50);
/// A node waits this many times the length of a pause before it begins the next, whatever its clients request.
const REST_FACTOR: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Begins or ends a pause. The reply to its beginning follows the member's running attempts.
#[derive(Clone, PartialEq, prost::Message)]
struct PauseRequest {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(fixed64, tag = "2")]
    id: u64,
    #[prost(bool, tag = "3")]
    resumes: bool,
}

impl NamedRpc for PauseRequest {
    const NAME: &'static str = "transactions.pause";
    type Reply = ();
}

#[derive(Default)]
pub(super) struct Pauses {
    /// The bucket and latest end of each pause that this member observes, by its ID.
    observed: Mutex<BTreeMap<u64, (Bucket, Mono)>>,
    /// The time before which this node begins no pause of a bucket.
    rests: Mutex<BTreeMap<Bucket, Mono>>,
}

/// Guard that resumes the transactions when it is dropped.
pub(crate) struct Pause {
    transactor: Arc<Transactor>,
    bucket: Bucket,
    id: u64,
    members: Vec<StoreId>,
    began: Mono,
}

pub(super) fn serve(transactor: &Arc<Transactor>) {
    transactor.peers.register(Arc::downgrade(transactor), |transactor, _, request: PauseRequest| async move {
        if let Some(transactor) = transactor.upgrade() {
            transactor.observe(&request).await;
        }
    });
}

impl Transactor {
    /// Pauses the members that are up, and waits for their running attempts. Returns `None` if it is too soon after
    /// this node's previous pause.
    pub(crate) async fn pause(self: &Arc<Self>, bucket: &Bucket) -> Option<Pause> {
        let began = self.env.clock.now();
        let layout = self.layouts.newest()?;
        {
            let mut rests = self.pauses.rests.lock();
            rests.retain(|_, until| *until > began);
            if rests.contains_key(bucket) {
                return None;
            }
            rests.insert(bucket.clone(), began + MAX_PAUSE * (1 + REST_FACTOR));
        }

        let members = layout.members().iter().map(|member| member.store).collect();
        let id = self.env.entropy.u64();
        let pause = Pause { transactor: Arc::clone(self), bucket: bucket.clone(), id, members, began };
        self.send_to_all(&pause.members, &pause.request(false)).await;
        Some(pause)
    }

    async fn send_to_all(&self, members: &[StoreId], request: &PauseRequest) {
        let send = |store: StoreId| async move {
            if store == self.replica.identity().store() {
                self.observe(request).await;
            } else if self.peers.up().is_up(store) {
                let is_healthy = self.peers.up().rank(store) == Rank::Healthy;
                let timeout = if is_healthy { DRAIN_TIME } else { DEGRADED_DRAIN_TIME };
                let _may_fail = self.peers.call(store, request, timeout).await;
            }
        };
        join_all(members.iter().copied().map(send)).await;
    }

    async fn observe(&self, request: &PauseRequest) {
        let Ok(bucket) = Bucket::new(&request.bucket) else { return };
        let now = self.env.clock.now();
        self.pauses.observed.lock().retain(|id, (_, until)| *id != request.id && *until > now);
        if request.resumes {
            return;
        }

        self.pauses.observed.lock().insert(request.id, (bucket.clone(), now + MAX_PAUSE));
        let is_drained = || self.pools.all().get(&bucket).is_none_or(|pool| pool.is_unused());
        self.env.deadline_in(DRAIN_TIME).wait_until(POLL_INTERVAL, is_drained).await;
    }
}

impl Registers {
    /// Waits while the bucket is paused, for at most half of the request's remaining time.
    pub(super) async fn wait_out_pause(&self) {
        let Transactor { env, pauses, .. } = &*self.transactor;
        let may_run = || {
            let is_current = |(bucket, until): &(Bucket, Mono)| *bucket == self.bucket && *until > env.clock.now();
            !pauses.observed.lock().values().any(is_current)
        };
        if !may_run() {
            env.deadline_in(self.time_left() / 2).wait_until(POLL_INTERVAL, may_run).await;
        }
    }
}

impl Pause {
    fn request(&self, resumes: bool) -> PauseRequest {
        PauseRequest { bucket: self.bucket.to_string(), id: self.id, resumes }
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let Transactor { env, pauses, .. } = &*self.transactor;
        let now = env.clock.now();
        pauses.rests.lock().insert(self.bucket.clone(), now + now.since(self.began).min(MAX_PAUSE) * REST_FACTOR);

        let transactor = Arc::clone(&self.transactor);
        let members = std::mem::take(&mut self.members);
        let request = self.request(true);
        env.tasks.spawn(async move { transactor.send_to_all(&members, &request).await });
    }
}
