//! Collects and merges the hints that fallbacks return for a read.

use std::sync::Arc;

use crate::protocol::causality::{MergeRules, Object};
use crate::protocol::gc::Epoch;
use crate::protocol::quorum::ReplicaReply;
use crate::protocol::types::StoreId;

/// The hints for one object that fallbacks returned.
#[derive(Clone)]
pub(crate) struct HintReplies {
    /// The nodes that responded.
    pub(super) answered: Vec<StoreId>,
    /// The merge of all hints.
    pub(super) object: Option<Arc<Object>>,
    /// Each node's reply and the lowest GC epoch of its hints.
    pub(super) each: Vec<(StoreId, ReplicaReply, Epoch)>,
    /// The lowest GC epoch of all hints.
    pub(super) epoch: Epoch,
}

impl Default for HintReplies {
    fn default() -> Self {
        Self { answered: Vec::new(), object: None, each: Vec::new(), epoch: Epoch(u64::MAX) }
    }
}

impl HintReplies {
    /// Discards hints older than the sealed GC epoch. Hints are handed off before a seal, so these come from a
    /// rolled-back directory, and the owners already have the data or have deleted it.
    pub(super) fn discard_before(&mut self, sealed: Epoch, rules: &MergeRules) {
        self.each.retain(|(.., read)| *read >= sealed);
        let left = std::mem::take(&mut self.each);
        self.answered = left.iter().map(|(store, ..)| *store).collect();
        self.object = None;
        self.epoch = left.iter().map(|(.., read)| *read).min().unwrap_or(Epoch(u64::MAX));
        for (_, reply, _) in &left {
            if let ReplicaReply::Record(object, _) = reply {
                // Dot clashes were counted in the first merge.
                self.add(object, rules);
            }
        }
        self.each = left;
    }

    /// Merges a hint and returns the number of dots that had conflicting values.
    pub(super) fn add(&mut self, object: &Object, rules: &MergeRules) -> u64 {
        match &mut self.object {
            None => {
                self.object = Some(Arc::new(object.clone()));
                0
            }
            Some(known) => Arc::make_mut(known).merge(object, rules).clashes as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::{self, Payload, Supersedes, Write};
    use crate::protocol::types::{ActorId, Stamp};

    fn object(actor: u64) -> Object {
        let payload = Payload { value: Some(Default::default()), ..Payload::default() };
        let write = Write { payload, supersedes: Supersedes::Tombstones, request: None };
        causality::write(&Object::new(), write, ActorId(actor), Stamp(10), Stamp(0), &MergeRules::default()).object
    }

    #[test]
    fn hints_older_than_gc_seal_are_discarded_and_do_not_count() {
        let rules = MergeRules::default();
        let mut hints = HintReplies::default();
        for (number, read) in [(1, 4), (2, 6)] {
            let store = StoreId::from_bits(number);
            let object = object(number as u64);
            hints.add(&object, &rules);
            hints.answered.push(store);
            hints.each.push((store, ReplicaReply::of(object), Epoch(read)));
            hints.epoch = hints.epoch.min(Epoch(read));
        }
        let nothing = StoreId::from_bits(3);
        hints.answered.push(nothing);
        hints.each.push((nothing, ReplicaReply::Nothing, Epoch(u64::MAX)));
        assert_eq!(hints.object.as_ref().unwrap().siblings().len(), 2);
        hints.discard_before(Epoch(5), &rules);
        assert_eq!(hints.answered, [StoreId::from_bits(2), nothing]);
        assert_eq!((hints.epoch, hints.each.len()), (Epoch(6), 2));
        assert_eq!(hints.object.as_deref(), Some(&object(2)));
    }
}
