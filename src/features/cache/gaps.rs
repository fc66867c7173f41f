//! The events after which this node may lack an invalidation, and the keys that each of them concerns.

use std::collections::BTreeMap;

use crate::protocol::types::{StoreId, Token};

/// Maximum number of keys with a gap of their own, which take about 512 KiB.
const MAX_KEYS: usize = 16_384;
/// Maximum number of layout versions with a gap of their own.
const MAX_LAYOUTS: usize = 64;

/// The reading of a gap that concerns every entry that was never validated, whose own reading is zero.
pub(super) const NEVER_VALIDATED: u64 = 1;

/// A reason why this node may lack an invalidation.
#[derive(Clone, Copy, Debug)]
pub(super) enum Gap {
    /// Invalidations of unknown keys were lost.
    AllKeys,
    /// An invalidation of the key with this token was lost.
    Key(Token),
    /// This member may have had invalidations that it neither delivered nor reported.
    Member(StoreId),
    /// A node has used this layout version until now, so it sent its invalidations to the owners in that one.
    Layout(u64),
}

/// The properties of a key, or of a whole bucket, that decide which gaps concern it.
pub(super) struct Exposure {
    /// The key's token, or `None` for any key.
    pub(super) token: Option<Token>,
    /// The layout version in which the owners or the replicas last changed.
    pub(super) moved_in: u64,
    pub(super) senders: Senders,
    /// The layout version from which the fields above are taken.
    pub(super) layout: u64,
}

/// The members on whose invalidations an entry depends.
pub(super) enum Senders {
    AnyMember,
    /// These replicas announce every change that a load could return.
    Replicas(Vec<StoreId>),
}

/// The latest gap of each kind, as a reading of the version clock. At a limit, gaps merge and concern more keys.
#[derive(Default)]
pub(super) struct Gaps {
    all_keys: u64,
    any_key: u64,
    keys: BTreeMap<Token, u64>,
    any_member: u64,
    members: BTreeMap<StoreId, u64>,
    layouts: BTreeMap<u64, u64>,
    /// This node's newest layout version.
    own_layout: u64,
}

impl Gaps {
    /// Records a gap. Readings must rise from call to call.
    pub(super) fn record(&mut self, gap: Gap, reading: u64) {
        match gap {
            Gap::AllKeys => self.all_keys = reading,
            Gap::Key(token) => {
                self.any_key = reading;
                self.keys.insert(token, reading);
                if self.keys.len() > MAX_KEYS {
                    self.merge_older_keys();
                }
            }
            Gap::Member(store) => {
                self.any_member = reading;
                self.members.insert(store, reading);
            }
            Gap::Layout(version) => {
                self.layouts.insert(version, reading);
                if self.layouts.len() > MAX_LAYOUTS {
                    self.merge_oldest_layouts();
                }
            }
        }
    }

    fn merge_older_keys(&mut self) {
        let mut readings: Vec<u64> = self.keys.values().copied().collect();
        let median = *readings.select_nth_unstable(MAX_KEYS / 2).1;
        self.all_keys = self.all_keys.max(median);
        self.keys.retain(|_, reading| *reading > median);
    }

    fn merge_oldest_layouts(&mut self) {
        if let Some((oldest, first)) = self.layouts.pop_first()
            && let Some((_, second)) = self.layouts.pop_first()
        {
            self.layouts.insert(oldest, first.max(second));
        }
    }

    pub(super) fn set_own_layout(&mut self, version: u64) {
        self.own_layout = self.own_layout.max(version);
    }

    /// Forgets a former member. The keys that it replicated have moved, so a layout's gap concerns them.
    pub(super) fn forget_member(&mut self, store: StoreId) {
        self.members.remove(&store);
    }

    /// Returns the reading of the latest report of a missed invalidation that may concern a key, or zero.
    pub(super) fn latest_miss_of(&self, token: Token) -> u64 {
        self.keys.get(&token).copied().unwrap_or(0).max(self.all_keys)
    }

    /// Returns the reading of the latest gap that concerns a key.
    pub(super) fn latest_for(&self, exposure: &Exposure) -> u64 {
        // A request that began under an older layout knows neither the key's later moves nor its present replicas.
        let is_current = exposure.layout >= self.own_layout;
        let moved_in = if is_current { exposure.moved_in } else { u64::MAX };
        let layout = self.layouts.range(..moved_in).map(|(_, reading)| reading).max();
        let member = match &exposure.senders {
            Senders::Replicas(stores) if is_current => stores.iter().filter_map(|store| self.members.get(store)).max(),
            _ => Some(&self.any_member),
        };
        let key = exposure.token.map_or(Some(&self.any_key), |token| self.keys.get(&token));
        [layout, member, key].into_iter().flatten().copied().fold(self.all_keys.max(NEVER_VALIDATED), u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(token: u64, moved_in: u64) -> Exposure {
        let senders = Senders::Replicas(vec![StoreId::from_bits(1)]);
        Exposure { token: Some(Token(token)), moved_in, senders, layout: 5 }
    }

    #[test]
    fn gap_concerns_only_the_keys_that_it_can_affect() {
        let concerns = |gap, exposure: &Exposure| {
            let mut gaps = Gaps::default();
            gaps.set_own_layout(5);
            gaps.record(gap, 9);
            gaps.latest_for(exposure) == 9
        };
        let [replica, other] = [1, 2].map(|bits| Gap::Member(StoreId::from_bits(bits)));
        let related = [Gap::AllKeys, Gap::Key(Token(7)), replica, Gap::Layout(2)];
        let unrelated = [Gap::Key(Token(8)), other, Gap::Layout(3)];
        let concerned = |exposure| unrelated.map(|gap| concerns(gap, &exposure));
        assert!(related.into_iter().all(|gap| concerns(gap, &key(7, 3))));
        assert_eq!(concerned(key(7, 3)), [false, false, false]);
        assert_eq!(concerned(Exposure { token: None, ..key(7, 3) }), [true, false, false]);
        assert_eq!(concerned(Exposure { senders: Senders::AnyMember, ..key(7, 3) }), [false, true, false]);
        assert_eq!(concerned(Exposure { layout: 4, ..key(7, 3) }), [false, true, true]);
    }

    #[test]
    fn merged_gaps_still_concern_their_keys() {
        let readings = 1..=3 * MAX_KEYS as u64;
        let mut keys = Gaps::default();
        let mut layouts = Gaps::default();
        for reading in readings.clone() {
            keys.record(Gap::Key(Token(reading)), reading);
            layouts.record(Gap::Layout(reading), reading);
        }
        assert!(keys.keys.len() <= MAX_KEYS && layouts.layouts.len() <= MAX_LAYOUTS);
        for reading in readings {
            assert!(keys.latest_for(&key(reading, 0)) >= reading);
            assert!(layouts.latest_for(&key(0, reading + 1)) >= reading);
        }
    }
}
