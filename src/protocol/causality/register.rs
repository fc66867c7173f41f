//! The Paxos acceptor state of a key in a linearizable bucket, stored as an ordinary object.
//!
//! A **promise** is a tombstone sibling. A **proposal** is a sibling with a complete value or a delete. Both are marked
//! by a reserved metadata entry, so merge, listings and the key index need not know the bucket's kind. Merge keeps the
//! highest proposal, and the highest promise if it ranks above that. Repair can therefore move the state like any other.

use super::{Dot, Object, Payload, Sibling};
use crate::protocol::types::version::Version;
use crate::protocol::types::{ActorId, Stamp};

/// First character of the metadata names that clients cannot use.
pub(crate) const RESERVED_META: char = '\0';
/// Metadata entry that is empty in a promise. In a proposal it holds the ballot's timestamp and the version, in hex.
const BALLOT: &str = "\0ballot";
/// Metadata entry of a proposal that holds a transaction's lock.
pub(crate) const LOCK_META: &str = "\0lock";
/// Metadata entry of a proposal that holds the root of a collection's pages.
pub(crate) const ROOT_META: &str = "\0root";
/// Metadata entry of a proposal for a transaction's slot that a full store accepts, so that it can delete pages.
pub(crate) const FREES_META: &str = "\0frees";

/// Size up to which a value can get a new expiry on a full store.
const MAX_LEASE_BYTES: usize = 1024;

/// The order of promises and proposals: by ballot, and within one ballot by the sibling's own timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Rank {
    /// Timestamp of the promise. With `actor` it forms the ballot.
    pub(crate) ballot: Stamp,
    actor: ActorId,
    stamp: Stamp,
}

impl Payload {
    pub(crate) fn promise() -> Self {
        Self { meta: [(BALLOT.to_owned(), String::new())].into(), ..Self::default() }
    }

    /// Marks the payload as a proposal under the promise with timestamp `ballot`.
    pub(crate) fn into_proposal(mut self, ballot: Stamp, version: u128) -> Self {
        self.meta.insert(BALLOT.to_owned(), format!("{:016x}{version:032x}", ballot.0));
        self
    }

    /// Returns the version of a proposal.
    pub(crate) fn proposed_version(&self) -> Option<u128> {
        u128::from_str_radix(self.meta.get(BALLOT)?.get(16..)?, 16).ok()
    }

    /// Returns the metadata without the reserved entries.
    pub(crate) fn client_meta(&self) -> std::collections::BTreeMap<String, String> {
        if !self.meta.contains_key(BALLOT) {
            let mut meta = self.meta.clone();
            meta.remove(super::overwrite::OVERWRITE_META);
            meta.remove(super::order::ORDER_META);
            return meta;
        }
        let own = self.meta.iter().filter(|(name, _)| !name.starts_with(RESERVED_META));
        own.map(|(name, value)| (name.clone(), value.clone())).collect()
    }
}

impl Sibling {
    fn ballot_entry(&self) -> Option<&str> {
        self.payloads.first()?.meta.get(BALLOT).map(String::as_str)
    }

    /// Returns the rank of a promise or proposal, or `None` for an ordinary sibling.
    pub(crate) fn rank(&self) -> Option<Rank> {
        let Dot { actor, stamp } = self.dot;
        let ballot = match self.ballot_entry()? {
            "" => stamp,
            entry => Stamp(u64::from_str_radix(entry.get(..16)?, 16).ok()?),
        };
        Some(Rank { ballot, actor, stamp })
    }

    pub(crate) fn is_promise(&self) -> bool {
        self.ballot_entry() == Some("")
    }
}

impl Object {
    /// Returns whether the object holds promises and proposals instead of concurrent values.
    pub(crate) fn is_register(&self) -> bool {
        !self.siblings.is_empty() && self.siblings.iter().all(|sibling| sibling.ballot_entry().is_some())
    }

    /// Returns whether the object has a promise, which merge keeps only while it ranks highest. The proposal below it may
    /// not be chosen, so GC must not remove either.
    pub(crate) fn has_promise(&self) -> bool {
        self.siblings.iter().any(Sibling::is_promise)
    }

    /// Returns whether a transaction has locked the highest proposal, which GC must then keep.
    pub(crate) fn is_locked(&self) -> bool {
        let is_locked = |sibling: &Sibling| sibling.payloads.iter().any(|payload| payload.meta.contains_key(LOCK_META));
        self.siblings.iter().any(is_locked) && self.proposal().is_some_and(is_locked)
    }

    /// Returns the promise or proposal with the highest rank.
    pub(crate) fn highest(&self) -> Option<&Sibling> {
        self.siblings.iter().max_by_key(|sibling| sibling.rank())
    }

    /// Returns the proposal with the highest rank.
    pub(crate) fn proposal(&self) -> Option<&Sibling> {
        self.siblings.iter().filter(|sibling| !sibling.is_promise()).max_by_key(|sibling| sibling.rank())
    }

    /// Returns the version of the highest proposal, which is zero without one.
    pub(crate) fn register_version(&self) -> Version {
        let payload = self.proposal().and_then(|proposal| proposal.payloads.first());
        Version(payload.and_then(Payload::proposed_version).unwrap_or_default())
    }

    /// Returns whether `payload` is stored even if the disk's remaining space is reserved. A read may need a proposal of the
    /// version that this object already has, a committed transaction must be able to release its locks, and a client to
    /// renew a lease.
    pub(crate) fn admits_on_full_disk(&self, payload: &Payload) -> bool {
        let Some(version) = payload.proposed_version() else { return false };
        if payload.meta.contains_key(FREES_META) {
            return true;
        }

        let Some(stored) = self.proposal().and_then(|proposal| proposal.payloads.first()) else { return false };
        let is_small = payload.value.as_ref().is_some_and(|value| value.len() <= MAX_LEASE_BYTES);
        let is_renewal = is_small && payload.expires_at.is_some() && payload.value == stored.value;
        stored.proposed_version() == Some(version) || self.is_locked() || is_renewal
    }

    /// Removes the promises and proposals that can no longer affect a vote.
    pub(super) fn drop_outranked(&mut self) {
        if self.siblings.len() > 1 && self.is_register() {
            let kept = [self.highest(), self.proposal()].map(|sibling| sibling.map(|sibling| sibling.dot));
            self.siblings.retain(|sibling| kept.contains(&Some(sibling.dot)));
        }
    }
}
