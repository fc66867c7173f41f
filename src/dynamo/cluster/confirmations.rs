//! Stores this node's layout confirmations (`ring::confirmation`), and chooses the members that a change may pass over.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::LayoutSnapshot;
use super::layout_manager::{LayoutManager, LocalProgress};
use crate::dynamo::replica::ReplicaError;
use crate::platform::storage::{Keyspace, Storage, meta_keys};
use crate::protocol::ring::confirmation::{Confirmations, decide, set_optional_members};
use crate::protocol::ring::{Chain, Tracker};
use crate::protocol::types::StoreId;

/// Time for which a change also waits for bystanders that are up. In a healthy cluster, every member then knows of a
/// short change when it completes.
const BYSTANDER_WAIT: Duration = Duration::from_secs(3);

/// What this node keeps on disk about confirmations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct ConfirmationState {
    pub(super) own: Confirmations,
    /// The newest version on which this store may have decided without a record of it.
    undecided_after: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(uint64, repeated, tag = "1")]
    confirmed: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    declined: Vec<u64>,
    #[prost(uint64, tag = "3")]
    undecided_after: u64,
    // Earlier releases stored the members' releases under tags 4 and 5.
}

impl ConfirmationState {
    /// Loads the state. A store without one is new, or last ran a release before 0.5.0, whose `synced` counted as confirmations.
    pub(super) fn load(storage: &dyn Storage, chain: &Chain, tracker: &Tracker) -> Result<Self, ReplicaError> {
        let record = match storage.get(Keyspace::Meta, meta_keys::CONFIRMATIONS)? {
            Some(bytes) => Record::decode(bytes)
                .map_err(|_| ReplicaError::Malformed("the stored layout confirmations cannot be read".into()))?,
            None => Record {
                confirmed: tracker.synced.iter().copied().collect(),
                undecided_after: chain.newest().version(),
                ..Record::default()
            },
        };

        let own = Confirmations {
            confirmed: record.confirmed.into_iter().collect(),
            declined: record.declined.into_iter().collect(),
            ..Confirmations::default()
        };
        Ok(Self { own, undecided_after: record.undecided_after })
    }

    /// Encodes the state as a metadata key and value.
    fn entry(&self) -> (Bytes, Bytes) {
        let record = Record {
            confirmed: self.own.confirmed.iter().copied().collect(),
            declined: self.own.declined.iter().copied().collect(),
            undecided_after: self.undecided_after,
        };
        (Bytes::from_static(meta_keys::CONFIRMATIONS), record.encode_to_vec().into())
    }

    /// Returns the state to flush next, if it differs. A store that `was_rolled_back` decides nothing.
    fn next(&self, snapshot: &LayoutSnapshot, was_rolled_back: bool) -> Option<Self> {
        let view = snapshot.view();
        let mut next = self.clone();
        if was_rolled_back {
            next.undecided_after = snapshot.newest().version();
        } else {
            let decided = decide(view, self.undecided_after);
            next.own.confirmed.extend(decided.confirmed);
            next.own.declined.extend(decided.declined);
        }

        if next == *self {
            return None;
        }
        next.own.forget_before(snapshot.chain.live_from());
        Some(next)
    }
}

/// Returns the members that the running change waits for only if they move data. This node has known its newest layout
/// for `age`.
fn optional_members(
    snapshot: &LayoutSnapshot,
    age: Duration,
    can_report: impl Fn(StoreId) -> bool,
) -> BTreeSet<StoreId> {
    let voters = snapshot.chain.voters();
    let has_majority = || 2 * voters.iter().filter(|(_, store)| can_report(*store)).count() > voters.len();
    // Without a majority, the status should name the members that are missing.
    if snapshot.chain.live().len() == 1 || !has_majority() {
        return BTreeSet::new();
    }

    let optional = snapshot.member_stores().filter(|store| age >= BYSTANDER_WAIT || !can_report(*store));
    optional.chain(snapshot.chain.removed_stores().iter().copied()).collect()
}

impl LayoutManager {
    /// Publishes the members that the running change may pass over. Returns whether they have changed.
    pub(super) fn update_optional_members(&self, progress: &mut LocalProgress, snapshot: &LayoutSnapshot) -> bool {
        let inner = &self.inner;
        let now = inner.env.clock.now();
        if progress.newest_since.0 != snapshot.newest().version() {
            progress.newest_since = (snapshot.newest().version(), now);
        }

        let up = inner.peers.up();
        let can_report = |store| store == inner.me || up.has_working_disk(store) && up.accepts_writes(store, false);
        let optional = optional_members(snapshot, now.since(progress.newest_since.1), can_report);
        if optional == snapshot.trackers.optional {
            return false;
        }

        self.update_trackers(|trackers, _| set_optional_members(trackers, optional));
        true
    }

    /// Confirms or declines layouts, then flushes and publishes that. Returns whether anything changed.
    pub(super) async fn advance_confirmations(
        &self,
        progress: &mut LocalProgress,
        snapshot: &LayoutSnapshot,
    ) -> Result<bool, ReplicaError> {
        let inner = &self.inner;
        let was_rolled_back = self.needs_acceptor_recovery()?;
        // Until the identity check has passed, the store may have been rolled back without knowing it.
        if inner.replica.health().is_read_only() || !was_rolled_back && !self.may_vote()? {
            return Ok(false);
        }

        let Some(next) = progress.confirmations.next(snapshot, was_rolled_back) else {
            return Ok(false);
        };
        inner.replica.persist_meta(vec![next.entry()]).await?;
        progress.confirmations = next;
        self.merge_confirmations(&[(inner.me, progress.confirmations.own.clone())]);
        Ok(true)
    }

    /// Merges members' confirmations. Those of this node must be flushed.
    pub(super) fn merge_confirmations(&self, reported: &[(StoreId, Confirmations)]) {
        let merged = |snapshot: &LayoutSnapshot| {
            let mut trackers = (*snapshot.trackers).clone();
            let mut has_news = false;
            for (store, confirmations) in reported.iter().filter(|(store, _)| snapshot.chain.member(*store).is_some()) {
                has_news |= confirmations.merge_into(&mut trackers, *store, snapshot.chain.live_from());
            }
            has_news.then_some(trackers)
        };
        if self.snapshot().is_some_and(|snapshot| merged(&snapshot).is_some()) {
            self.update_snapshot(|snapshot| (None, merged(snapshot), None));
        }
    }
}

/// Formats confirmations for gossip as `live_from confirmed,... declined,...`, for example `5 5,7 6`.
pub(super) fn to_text(confirmations: &Confirmations) -> String {
    let list = |versions: &BTreeSet<u64>| versions.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    format!("{} {} {}", confirmations.live_from, list(&confirmations.confirmed), list(&confirmations.declined))
}

/// Parses [`to_text`], and ignores any further words.
pub(super) fn from_text(text: &str) -> Option<Confirmations> {
    let list = |word: &str| word.split_terminator(',').map(|version| version.parse().ok()).collect::<Option<_>>();
    let mut words = text.split(' ');
    Some(Confirmations {
        live_from: words.next()?.parse().ok()?,
        confirmed: list(words.next()?)?,
        declined: list(words.next()?)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gossip_text_round_trips() {
        let busy = Confirmations { live_from: 5, confirmed: [5, 7].into(), declined: [6].into() };
        assert_eq!(to_text(&busy), "5 5,7 6");
        for confirmations in [busy, Confirmations::default()] {
            assert_eq!(from_text(&to_text(&confirmations)), Some(confirmations));
        }
        assert_eq!(from_text("5 x 6"), None);
    }
}
