//! Lets at most one of the settings changes with the same precondition succeed (I-SETTINGS).
//!
//! A change takes the bucket's lease from a majority, reads the settings from a majority, checks them and writes. It
//! succeeds only if the same members then confirm the same grants. Two successful changes share such a member, so one
//! had written before the other read. An expiry or a restart can end a grant early, which makes the outcome unknown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Shared, join_all};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::changes::busy_error;
use crate::dynamo::cluster::NodeContext;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::{BoxFuture, Bug};
use crate::platform::transport::messages::rpc::NamedRpc;
use crate::protocol::pacing::Backoff;
use crate::protocol::ring::Layout;
use crate::protocol::ring::buckets::BUCKETS_MAX;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono, StoreId};

/// Time after which another change may take a grant.
const LEASE_TIME: Duration = Duration::from_secs(5);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
const CONFIRM_ATTEMPTS: usize = 3;
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(20), cap: Duration::from_secs(1) };

#[derive(Clone, PartialEq, prost::Message)]
struct LeaseRequest {
    #[prost(string, tag = "1")]
    bucket: String,
    #[prost(fixed64, tag = "2")]
    holder: u64,
    #[prost(bool, tag = "3")]
    release: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct LeaseReply {
    /// The ID of the holder's grant, if it has one.
    #[prost(fixed64, optional, tag = "1")]
    grant: Option<u64>,
}

impl NamedRpc for LeaseRequest {
    const NAME: &'static str = "buckets.lease";
    type Reply = LeaseReply;
}

struct Grant {
    id: u64,
    holder: u64,
    expires: Mono,
}

type Call = BoxFuture<'static, Option<LeaseReply>>;

/// Grants leases to the members, and takes them for this node. Clones share state.
#[derive(Clone)]
pub(super) struct SettingsLeases {
    context: NodeContext,
    grants: Arc<Mutex<BTreeMap<String, Grant>>>,
}

impl SettingsLeases {
    pub(super) fn start(context: NodeContext) -> Self {
        let this = Self { context, grants: Arc::default() };
        this.context
            .peers
            .register(this.clone(), |this, _, request: LeaseRequest| async move { this.answer(&request) });
        this
    }

    fn answer(&self, request: &LeaseRequest) -> LeaseReply {
        let LeaseRequest { ref bucket, holder, release } = *request;
        let now = self.context.env.clock.now();
        let mut grants = self.grants.lock();

        if grants.get(bucket).is_some_and(|grant| if grant.holder == holder { release } else { grant.expires <= now }) {
            grants.remove(bucket);
        }
        if grants.len() >= BUCKETS_MAX {
            grants.retain(|_, grant| grant.expires > now);
        }
        if release || grants.len() >= BUCKETS_MAX {
            return LeaseReply { grant: None };
        }

        let new = || Grant { id: self.context.env.entropy.u64(), holder, expires: now + LEASE_TIME };
        let grant = grants.entry(bucket.clone()).or_insert_with(new);
        LeaseReply { grant: (grant.holder == holder).then_some(grant.id) }
    }

    fn call(&self, store: StoreId, request: LeaseRequest) -> Call {
        let this = self.clone();
        Box::pin(async move {
            if store == this.context.replica.identity().store() {
                return Some(this.answer(&request));
            }
            this.context.peers.call(store, &request, RPC_TIMEOUT).await.ok()
        })
    }

    /// Takes the bucket's lease from a majority of the members of `layout`.
    pub(super) async fn take(&self, layout: &Layout, bucket: &Bucket, deadline: Mono) -> Result<Lease, Error> {
        let env = &self.context.env;
        let take = || async { self.try_take(layout, bucket).await.ok_or_else(busy_error) };
        env.deadline(deadline).retry(take, |_, failures| Some(env.backoff(BACKOFF, failures))).await
    }

    async fn try_take(&self, layout: &Layout, bucket: &Bucket) -> Option<Lease> {
        let request =
            LeaseRequest { bucket: bucket.to_string(), holder: self.context.env.entropy.u64(), release: false };
        let mut lease = Lease { leases: self.clone(), request, calls: Vec::new(), grants: Vec::new() };
        let mut replies = FuturesUnordered::new();
        for store in layout.active_members().map(|member| member.store) {
            let call = self.call(store, lease.request.clone()).shared();
            lease.calls.push((store, call.clone()));
            replies.push(async move { (store, call.await) });
        }

        let majority = replies.len() / 2 + 1;
        let mut refused = 0;
        while lease.grants.len() < majority
            && refused < majority
            && let Some((store, reply)) = replies.next().await
        {
            match reply.map(|reply| reply.grant) {
                Some(Some(grant)) => lease.grants.push((store, grant)),
                Some(None) => refused += 1,
                None => {}
            }
        }

        if lease.grants.len() >= majority { Some(lease) } else { None }
    }
}

/// The grants of a majority. Dropping it releases them.
pub(super) struct Lease {
    leases: SettingsLeases,
    request: LeaseRequest,
    /// The request to each member, which its release must not overtake.
    calls: Vec<(StoreId, Shared<Call>)>,
    grants: Vec<(StoreId, u64)>,
}

impl Lease {
    /// Checks that no other change can have had the lease since it was taken, and releases it.
    pub(super) async fn confirm(self) -> Result<(), Error> {
        let confirmed = join_all(self.grants.iter().map(|&(store, grant)| self.still_has(store, grant))).await;
        if !confirmed.contains(&false) || self.leases.context.env.buggify.injects(Bug::TrustSettingsLease) {
            return Ok(());
        }
        let detail =
            "the settings were stored, but a concurrent change cannot be ruled out; read them to see which apply";
        Err(Error::new(ErrorCode::Undecided, Outcome::Unknown, detail))
    }

    async fn still_has(&self, store: StoreId, grant: u64) -> bool {
        for _ in 0..CONFIRM_ATTEMPTS {
            if let Some(reply) = self.leases.call(store, self.request.clone()).await {
                return reply.grant == Some(grant);
            }
        }
        false
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        for (store, call) in self.calls.drain(..) {
            let release = self.leases.call(store, LeaseRequest { release: true, ..self.request.clone() });
            self.leases.context.env.tasks.spawn(async move {
                call.await;
                release.await;
            });
        }
    }
}
