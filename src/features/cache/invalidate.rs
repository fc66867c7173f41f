//! Delivery of a change to a key's owners, and the accounting of those that miss it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::oneshot;

use super::catalog::Target;
use super::contact::CONTACT_TIME;
use super::messages::{CacheRecord, Invalidate, Receipt, store_to_wire};
use super::state::Cache;
use super::table::ChangeFrom;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Bug;
use crate::protocol::quorum::Level;
use crate::protocol::types::{Mono, StoreId};

/// Longest wait for an owner that the write's level does not require. By then a stalled owner's entries are suspect.
const OWNER_WAIT: Duration = CONTACT_TIME.saturating_add(Duration::from_millis(250));

/// Returns how long a write with this timeout waits for an owner that its level does not require.
pub(super) fn owner_wait(timeout: Duration) -> Duration {
    OWNER_WAIT.min(timeout / 3)
}

/// A change on its way to a key's owners. Delivery continues if this is dropped.
pub(super) struct Delivery {
    pub(super) confirmed: BTreeSet<StoreId>,
    /// Whether an owner has the result of an operation that ran without this change, and outranks it.
    pub(super) is_overtaken: bool,
    pub(super) change: CacheRecord,
    pending: Vec<(StoreId, oneshot::Receiver<Receipt>)>,
}

impl Delivery {
    fn record(&mut self, owner: StoreId, receipt: Receipt) {
        self.is_overtaken |= receipt == Receipt::Overtaken;
        if receipt != Receipt::NotKept {
            self.confirmed.insert(owner);
        }
    }
}

/// The owners that must confirm a write: `needed` of each group.
#[derive(Default)]
pub(super) struct Required(Vec<Group>);

struct Group {
    region: String,
    owners: Vec<StoreId>,
    needed: usize,
}

impl Required {
    /// Translates a level. Only `all` and `each_quorum` count other regions, so that a cut-off region keeps working.
    pub(super) fn new(target: &Target, level: Level) -> Result<Self, Error> {
        let home = target.bucket.region.as_str();
        let group = |region: &str| {
            let owners: Vec<_> = target.bucket.owners(region, target.partition).collect();
            let needed = match level {
                Level::All => owners.len(),
                Level::Quorum | Level::LocalQuorum | Level::EachQuorum => owners.len().min(owners.len() / 2 + 1),
                Level::LocalOne => 1,
                Level::Any => 0,
                _ if region == home => level.number().unwrap_or(0),
                _ => 0,
            };
            Group { region: region.to_owned(), needed, owners }
        };

        let is_global = matches!(level, Level::All | Level::EachQuorum);
        let regions = target.bucket.layout().regions().filter(|region| is_global || *region == home);
        let groups: Vec<_> = regions.map(group).collect();

        match groups.iter().find(|group| group.needed > group.owners.len()) {
            Some(Group { region, owners, needed }) => Err(Error::bad_parameter(format!(
                "level {level} requires {needed} owners, but the key has {} in region {region}",
                owners.len()
            ))),
            None => Ok(Self(groups)),
        }
    }

    pub(super) fn only_in(mut self, region: &str) -> Self {
        self.0.retain(|group| group.region == region);
        self
    }

    pub(super) fn in_region(&self, region: &str) -> u32 {
        let group = self.0.iter().find(|group| group.region == region);
        group.and_then(|group| group.needed.try_into().ok()).unwrap_or(0)
    }

    /// Describes the first region with too few owners that satisfy `counts`.
    pub(super) fn shortfall(&self, counts: impl Fn(StoreId) -> bool) -> Option<String> {
        self.0.iter().find_map(|Group { region, owners, needed }| {
            let count = owners.iter().filter(|owner| counts(**owner)).count();
            (count < *needed).then(|| format!("{count} of the {needed} required cache owners in region {region}"))
        })
    }
}

impl Cache {
    /// Refuses a write whose level needs an owner that is known to be unreachable.
    pub(super) fn check_reachable(&self, required: &Required) -> Result<(), Error> {
        match required.shortfall(|owner| !self.contacts.is_unreachable(owner)) {
            Some(shortfall) if !self.env.buggify.injects(Bug::CacheIgnoresWriteLevel) => {
                let detail = format!("only {shortfall} are reachable; retry, or use a lower w");
                Err(Error::refused(ErrorCode::QuorumUnavailable, detail))
            }
            _ => Ok(()),
        }
    }

    /// Applies a change here and sends it to the other `owners`. Those in other regions get a marker for a value.
    pub(super) fn deliver(
        self: &Arc<Self>,
        target: &Target,
        change: &CacheRecord,
        owners: impl IntoIterator<Item = StoreId>,
        timeout: Duration,
    ) -> Delivery {
        let (unreachable, reachable): (Vec<_>, Vec<_>) = owners
            .into_iter()
            .chain(super::handoff::owners_gained_since(self, target))
            .partition(|owner| self.contacts.is_unreachable(*owner));
        for owner in &unreachable {
            self.metrics.cache.lost_invalidations.inc();
            self.record_miss(target, change, *owner);
        }

        let missed_by: Vec<_> = unreachable.into_iter().map(store_to_wire).collect();
        let mut delivery =
            Delivery { confirmed: BTreeSet::new(), is_overtaken: false, change: change.clone(), pending: Vec::new() };
        for owner in reachable {
            if owner == self.me {
                delivery.record(owner, self.apply(target, change.clone(), ChangeFrom::ThisRegion));
                continue;
            }

            let is_local = self.local_owners(target).any(|local| local == owner);
            let replacement = Some(if is_local { change.clone() } else { change.to_marker() });
            let message = Invalidate { key: target.to_wire(), replacement, missed_by: missed_by.clone() };
            let mut call = self.peers.call(owner, &message, timeout.max(CONTACT_TIME));

            let this = Arc::clone(self);
            let target = target.clone();
            let marker = change.to_marker();
            let (confirm, confirmation) = oneshot::channel();
            delivery.pending.push((owner, confirmation));
            let writing = self.stop.track_write();
            self.env.tasks.spawn(async move {
                let prompt = this.env.timeout(CONTACT_TIME, &mut call).await;
                if !matches!(prompt, Ok(Ok(1..))) {
                    this.metrics.cache.lost_invalidations.inc();
                    this.record_miss(&target, &marker, owner);
                }
                drop(writing);

                let reply = match prompt {
                    Ok(reply) => reply,
                    Err(_) => call.await,
                };
                // The writer may not be waiting.
                let _ = confirm.send(reply.map_or(Receipt::NotKept, Receipt::from_wire));
            });
        }
        delivery
    }

    /// Waits until the `required` owners have confirmed, and for the others in this region until `optional_deadline`,
    /// unless they report being slow.
    pub(super) async fn confirm(
        &self,
        target: &Target,
        delivery: &mut Delivery,
        required: &Required,
        optional_deadline: Mono,
        deadline: Mono,
    ) -> Result<(), Error> {
        let mut optional: BTreeSet<_> = delivery.pending.iter().map(|(owner, _)| *owner).collect();
        optional.retain(|owner| self.local_owners(target).any(|local| local == *owner));
        if self.env.buggify.injects(Bug::CacheWriteSkipsWait) {
            optional.clear();
        }

        let mut replies: FuturesUnordered<_> = delivery
            .pending
            .drain(..)
            .map(|(owner, reply)| async move { (owner, reply.await.unwrap_or(Receipt::NotKept)) })
            .collect();
        loop {
            let shortfall = required.shortfall(|owner| delivery.confirmed.contains(&owner));
            // Without any confirmation, a slow owner may be the only one that can keep the write.
            let is_excused = |owner: &StoreId| !self.is_awaited(*owner) && !delivery.confirmed.is_empty();
            if shortfall.is_none() && optional.iter().all(is_excused) {
                optional.into_iter().for_each(|owner| self.record_miss(target, &delivery.change, owner));
                return Ok(());
            }

            let until = if shortfall.is_some() { deadline } else { optional_deadline };
            let Ok(Some((owner, receipt))) = self.env.timeout(until.since(self.env.clock.now()), replies.next()).await
            else {
                // Counted before the client is answered, so that its next read through this node carries the count.
                optional.into_iter().for_each(|owner| self.record_miss(target, &delivery.change, owner));
                if let Some(shortfall) = shortfall
                    && !self.env.buggify.injects(Bug::CacheIgnoresWriteLevel)
                {
                    let detail = format!("only {shortfall} confirmed the write; retry, or use a lower w");
                    return Err(Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, detail));
                }
                return Ok(());
            };
            optional.remove(&owner);
            delivery.record(owner, receipt);
        }
    }

    /// Applies a change from a peer.
    pub(super) fn receive(
        &self,
        target: &Target,
        change: CacheRecord,
        missed_by: &[Vec<u8>],
        from: ChangeFrom,
    ) -> Receipt {
        // The sender may die, or stay cut off from these owners, before it reports the miss.
        if !self.env.buggify.injects(Bug::CacheMissStaysWithWriter) {
            let owners = missed_by.iter().filter_map(|owner| StoreId::from_slice(owner));
            owners.for_each(|owner| self.record_miss(target, &change, owner));
        }
        self.apply(target, change, from)
    }

    fn apply(&self, target: &Target, change: CacheRecord, from: ChangeFrom) -> Receipt {
        self.contacts.observe_clock(change.version);
        self.metrics.cache.invalidations.inc();
        let now = self.env.clock.now();
        if target.bucket.backing().is_none() {
            self.handoff.update_log(&target.bucket, Some(target.token), now);
            let receipt = {
                // An operation delivers its own result with the lock held.
                let _no_operation = (change.base == 0).then(|| self.lock_operations(target));
                self.table.apply(target, change, from, now)
            };
            self.report_change(target);
            return receipt;
        }
        self.table.invalidate(target, now, |entry| self.next_marker(target, entry, change));
        // Also if the entry has the change already, because the load that fetched it may have reported nothing.
        self.report_change(target);
        Receipt::Kept
    }

    fn record_miss(&self, target: &Target, change: &CacheRecord, owner: StoreId) {
        if change.written != 0 && !self.env.buggify.injects(Bug::CacheForgetsMissedWrites) {
            self.missed_writes().record(owner, target.token, change.written);
        }
        self.contacts.count_miss(owner, Some(target.token));
    }
}
