//! The outcome of a read whose first R replicas have the same copy.
//!
//! Nearly all reads end this way, so a coordinator builds a [`GetCore`](super::GetCore) only once a reply differs or is
//! late. The tests check that both ask the same replicas and give the same result.

use std::sync::Arc;

use super::get::resolved;
use super::{Counted, Group, QuorumRead, ReplicaReply, Requirement};
use crate::protocol::causality::MergeRules;
use crate::protocol::types::{Digest, StoreId};

/// A quorum that consists of one group, in which the coordinator's replica counts.
#[derive(Clone, Copy)]
pub(crate) struct SimpleQuorum<'a> {
    group: &'a Group,
    own: StoreId,
}

impl<'a> SimpleQuorum<'a> {
    /// Returns `None` if the read needs several groups, or replicas of another layout must store its result.
    pub(crate) fn new(votes: &'a Requirement, hold: &Requirement, own: StoreId) -> Option<Self> {
        let [group] = votes.groups() else { return None };
        (votes == hold && group.members.contains(&own)).then_some(Self { group, own })
    }

    /// Returns the first R - 1 `candidates` that count.
    pub(crate) fn peers(self, candidates: impl Iterator<Item = StoreId>) -> impl Iterator<Item = StoreId> {
        let counts = move |store: &StoreId| *store != self.own && self.group.members.contains(store);
        candidates.filter(counts).take(self.peer_count())
    }

    pub(crate) const fn peer_count(self) -> usize {
        self.group.need.saturating_sub(1)
    }

    /// Returns the result once all [peers](Self::peers) have confirmed the `local` copy, and its digest if known.
    pub(crate) fn result(self, local: ReplicaReply, rules: &MergeRules) -> (QuorumRead, Option<Digest>) {
        let number = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        let Group { layout, members, need, .. } = self.group;
        let needed = number(*need);
        let counted = Counted { answered: needed, needed, n: number(members.len()), layout: *layout, sloppy: 0 };

        let ReplicaReply::Record(object, digest) = local else {
            return (QuorumRead { object: None, counted, divergent: false }, None);
        };

        let siblings = object.siblings().len();
        let object = resolved(Arc::new(object), rules);
        let digest = (object.siblings().len() == siblings).then_some(digest);
        (QuorumRead { object: Some(object), counted, divergent: false }, digest)
    }
}

impl ReplicaReply {
    /// Returns the reply with which a peer confirms this local copy, and the digest to send it. Returns `None` if the
    /// local read has failed.
    pub(crate) fn confirmation(&self) -> Option<(Self, Option<Digest>)> {
        match self {
            Self::Record(object, digest) if !object.is_empty() => Some((Self::Same, Some(*digest))),
            Self::Nothing => Some((Self::Nothing, None)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::causality::{self, Object, Payload, Supersedes, VersionVector};
    use crate::protocol::quorum::{GetAction, GetCore, Level, OwnersIn, ReadPlan, RegionOwners, Repair, requirement};
    use crate::protocol::types::{ActorId, Mono, Stamp};

    fn copy_with(siblings: u64) -> ReplicaReply {
        let add = |object: Object, actor| {
            let payload = Payload { value: Some("v".into()), ..Payload::default() };
            let write =
                causality::Write { payload, supersedes: Supersedes::Covered(VersionVector::new()), request: None };
            causality::write(&object, write, ActorId(actor), Stamp(actor), Stamp(0), &MergeRules::default()).object
        };
        let object = (1..=siblings).fold(Object::new(), add);
        let digest = object.digest();
        if siblings == 0 { ReplicaReply::Nothing } else { ReplicaReply::Record(object, digest) }
    }

    proptest! {
        #[test]
        fn agreeing_replicas_give_what_the_state_machine_gives(
            order in Just((0..6).collect::<Vec<u128>>()).prop_shuffle(),
            level in prop::sample::select(vec![Level::One, Level::Two, Level::Quorum, Level::LocalQuorum, Level::All]),
            repair in prop::sample::select(vec![Repair::Sync, Repair::Async, Repair::Off]),
            siblings in 0..3_u64,
            last_write_wins: bool,
        ) {
            let region = |name: &str, from: u128| {
                RegionOwners { region: name.into(), n: 3, owners: (from..from + 3).map(StoreId::from_bits).collect() }
            };
            let live = [OwnersIn { layout: 7, regions: vec![region("eu", 0), region("us", 3)] }];
            let votes = requirement(level, &live, "eu").unwrap();
            let candidates: Vec<StoreId> = order.into_iter().map(StoreId::from_bits).collect();
            let own = StoreId::from_bits(1);
            let rules = MergeRules { last_write_wins, ..MergeRules::default() };
            let local = copy_with(siblings);
            let quorum = SimpleQuorum::new(&votes, &votes, own).unwrap();
            let (confirmation, have) = local.confirmation().unwrap();
            let peers: Vec<StoreId> = quorum.peers(candidates.iter().copied()).collect();
            let (result, digest) = quorum.result(local.clone(), &rules);
            let mut expected: Vec<_> = peers.iter().map(|&to| GetAction::Ask { to, have }).collect();
            expected.push(GetAction::Answer(result));

            let plan = ReadPlan {
                votes: votes.clone(),
                hold: votes.clone(),
                candidates,
                beside: None,
                own: Some(own),
                rules,
                repair,
                floor: None,
                digest: Object::digest,
            };
            let mut core = GetCore::new(plan, None);
            core.start(Mono(0));
            let mut actions = core.on_reply(Mono(0), own, local);
            actions.extend(peers.iter().flat_map(|peer| core.on_reply(Mono(0), *peer, confirmation.clone())));
            prop_assert_eq!(&actions, &expected);
            let Some(GetAction::Answer(result)) = actions.last() else { unreachable!() };
            prop_assert_eq!(result.object.as_ref().and_then(|object| core.digest_of(object)), digest);
        }
    }
}
