//! The key index: per-object metadata that is readable without the value.
//!
//! The top four bits of the sibling count are flags that let listings, and the GC of earlier releases, skip the object.
//! Version 1 entries have no flags, so their objects are always read. For an object whose only value expires, the count's
//! bits hold a coarse expiry time instead. Release 0.4.0 ignores them in that case.

use bytes::{BufMut, Bytes};

use crate::protocol::causality::{Horizon, Object, Sibling};
use crate::protocol::merkle::hour_of;
use crate::protocol::types::{Digest, Wall};

/// GC flag: all siblings are tombstones or values that will expire.
const GC_CANDIDATE: u32 = 1 << 31;
/// Listing flag: all siblings are tombstones.
const ALL_TOMBSTONES: u32 = 1 << 30;
/// Listing flag: the object has a value, and no sibling expires.
const NEVER_EXPIRES: u32 = 1 << 29;
/// GC flag: the version vector has more than [`UNUSED`] unused entries.
const NEEDS_PRUNING: u32 = 1 << 28;
const COUNT_MASK: u32 = NEEDS_PRUNING - 1;
/// The count's top bit. The others then hold the tick in which the only value expires.
const HAS_EXPIRY: u32 = 1 << 27;
/// The length of a tick, and the start of the first, which is 2024-01-01. The ticks last for 17 years.
const TICK_MS: u64 = 4000;
const FIRST_TICK: Wall = Wall(1_704_067_200_000);

fn tick_of(time: Wall) -> Option<u32> {
    u32::try_from(time.0.checked_sub(FIRST_TICK.0)? / TICK_MS).ok().filter(|tick| *tick < HAS_EXPIRY)
}

/// Number of unused version-vector entries tolerated before pruning. The other replicas of a healthy cluster account
/// for this many, and their next writes would add them back.
pub(crate) const UNUSED: usize = 4;

/// An object's visibility in a key listing, according to its index entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ListVisibility {
    /// Hidden, because all siblings are tombstones.
    Dead,
    /// Visible with this many siblings, none of which expires.
    Lasts(u32),
    /// Time-dependent or unknown, so the object must be read.
    Read,
}

/// Packs an object's sibling count with its listing and GC flags.
fn pack_count_and_flags(object: &Object) -> u32 {
    let payloads = || object.siblings().iter().flat_map(|sibling| &sibling.payloads);
    let count = u32::try_from(payloads().count()).unwrap_or(u32::MAX).min(HAS_EXPIRY - 1);
    let expiry =
        payloads().next().filter(|only| count == 1 && !only.is_tombstone()).and_then(|only| tick_of(only.expires_at?));
    let shown = match () {
        () if payloads().all(crate::protocol::causality::Payload::is_tombstone) => ALL_TOMBSTONES,
        () if payloads().all(|payload| payload.expires_at.is_none()) => NEVER_EXPIRES,
        () => 0,
    };
    let deletion = if needs_tombstone_gc(object) { GC_CANDIDATE } else { 0 };
    expiry.map_or(count, |tick| HAS_EXPIRY | tick)
        | shown
        | deletion
        | if needs_pruning(object) { NEEDS_PRUNING } else { 0 }
}

/// Decodes the digest and listing visibility from an index entry.
pub(super) fn index_visibility(entry: &[u8]) -> Option<(Digest, ListVisibility)> {
    let (digest, _) = index_digest(entry)?;
    let word = u32::from_be_bytes(entry[17..21].try_into().ok()?);
    let shown = match word & (ALL_TOMBSTONES | NEVER_EXPIRES) {
        ALL_TOMBSTONES => ListVisibility::Dead,
        NEVER_EXPIRES => ListVisibility::Lasts(word & COUNT_MASK),
        _ => ListVisibility::Read,
    };
    Some((digest, shown))
}

/// Returns whether an object's only value has expired by `now`, if its index entry tells.
pub(super) fn has_expired(entry: &[u8], now: Wall) -> Option<bool> {
    let [2, rest @ ..] = entry else { return None };
    let word = u32::from_be_bytes(*rest.get(16..)?.first_chunk()?);
    let start = FIRST_TICK.0 + u64::from(word & (HAS_EXPIRY - 1)) * TICK_MS;
    let is_known = word & HAS_EXPIRY != 0 && !(start..start + TICK_MS).contains(&now.0);
    is_known.then_some(now.0 > start)
}

/// Encodes an index entry: version (u8) | digest (16) | [`pack_count_and_flags`] (u32) | maximum expiry time (u64), big
/// endian.
pub(super) fn index_entry(digest: &Digest, object: &Object) -> Bytes {
    let mut entry = Vec::with_capacity(29);
    entry.put_u8(2);
    entry.put_slice(&digest.0);
    entry.put_u32(pack_count_and_flags(object));
    entry.put_u64(object.horizon().0);
    entry.into()
}

/// Returns whether `entry` is that of the object. Release 0.4.0 wrote a count of one in the place of an expiry time.
pub(super) fn is_entry_of(entry: &[u8], digest: &Digest, object: &Object) -> bool {
    let mut expected = index_entry(digest, object).to_vec();
    let word = pack_count_and_flags(object);
    if *entry != expected && word & HAS_EXPIRY != 0 {
        expected[17..21].copy_from_slice(&(word & !COUNT_MASK | 1).to_be_bytes());
    }
    *entry == expected
}

/// Returns whether the object will need tombstone GC. Values in an object that expires as a whole do not.
pub(super) fn needs_tombstone_gc(object: &Object) -> bool {
    let expires = |sibling: &Sibling| sibling.payloads.iter().all(|payload| payload.expires_at.is_some());
    let lasts = object.horizon() == Horizon::INFINITE;
    object.siblings().iter().all(|sibling| sibling.is_tombstone() || lasts && expires(sibling))
        && !must_outlast_gc(object)
}

/// Returns whether GC must keep an object even if it has no live value.
pub(super) fn must_outlast_gc(object: &Object) -> bool {
    object.has_promise() || object.is_locked() || object.is_permanent_delete()
}

/// Returns whether the version vector has more than [`UNUSED`] unused entries.
pub(super) fn needs_pruning(object: &Object) -> bool {
    object.context().len() > UNUSED && object.unused_entries().count() > UNUSED
}

/// Decodes the digest and expiry hour from an index entry.
pub(super) fn index_digest(entry: &[u8]) -> Option<(Digest, u32)> {
    match entry {
        [1 | 2, rest @ ..] if rest.len() == 28 => {
            let horizon = u64::from_be_bytes(rest[20..].try_into().ok()?);
            Some((Digest::from_slice(&rest[..16])?, hour_of(Horizon(horizon))))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::causality::{MergeRules, NodeClock, Payload, Supersedes, Write, write};
    use crate::protocol::types::{ActorId, Stamp, Wall};

    fn object(values: &[(Option<&'static str>, Option<u64>)]) -> Object {
        let mut clock = NodeClock::starting_after(Stamp(1));
        values.iter().zip(1..).fold(Object::new(), |base, ((value, expires), at)| {
            let payload = Payload { value: value.map(Into::into), expires_at: expires.map(Wall), ..Payload::default() };
            let supersedes = Supersedes::Covered(Default::default());
            let reading = clock.next(Wall(at));
            let put = Write { payload, supersedes, request: None };
            write(&base, put, ActorId(at), reading, Stamp(0), &MergeRules::default()).object
        })
    }

    #[test]
    fn locked_key_without_a_value_is_not_collected() {
        for is_locked in [false, true] {
            let meta = is_locked
                .then(|| (crate::protocol::causality::LOCK_META.to_owned(), String::new()))
                .into_iter()
                .collect();
            let payload = Payload { meta, ..Payload::default() }.into_proposal(Stamp(1), 0);
            let put = Write { payload, supersedes: Supersedes::Covered(Default::default()), request: None };
            let object = write(&Object::new(), put, ActorId(1), Stamp(2), Stamp(0), &MergeRules::default()).object;
            assert_eq!(needs_tombstone_gc(&object), !is_locked);
        }
    }

    #[test]
    fn index_entry_encodes_list_visibility() {
        let shown = |values| {
            let object = object(values);
            let entry = index_entry(&Digest([7; 16]), &object);
            assert_eq!(index_digest(&entry), Some((Digest([7; 16]), hour_of(object.horizon()))));
            index_visibility(&entry).unwrap()
        };
        assert_eq!(shown(&[(Some("a"), None)]), (Digest([7; 16]), ListVisibility::Lasts(1)));
        assert_eq!(shown(&[(Some("a"), None), (None, None)]).1, ListVisibility::Lasts(2));
        assert_eq!(shown(&[(None, None)]).1, ListVisibility::Dead);
        assert_eq!(shown(&[(Some("a"), None), (Some("b"), Some(9))]).1, ListVisibility::Read);
    }

    #[test]
    fn index_entry_tells_the_expiry_of_a_lone_value_outside_its_tick() {
        let digest = Digest([7; 16]);
        let start = FIRST_TICK.0 + 1000 * TICK_MS;
        let lone = object(&[(Some("a"), Some(start + 1))]);
        let entry = index_entry(&digest, &lone);
        let times = [start - 1, start, start + TICK_MS - 1, start + TICK_MS];
        assert_eq!(times.map(|now| has_expired(&entry, Wall(now))), [Some(false), None, None, Some(true)]);
        assert_eq!(index_visibility(&entry), Some((digest, ListVisibility::Read)));
        let mut older = entry.to_vec();
        older[17..21].copy_from_slice(&(pack_count_and_flags(&lone) & !COUNT_MASK | 1).to_be_bytes());
        assert!(is_entry_of(&older, &digest, &lone) && has_expired(&older, Wall(u64::MAX)).is_none());
        for values in [&[(Some("a"), Some(start)), (Some("b"), None)][..], &[(Some("a"), Some(u64::MAX / 4))]] {
            assert_eq!(has_expired(&index_entry(&digest, &object(values)), Wall(u64::MAX)), None);
        }
    }

    #[test]
    fn version_1_entry_requires_reading_the_object() {
        let mut entry = vec![1];
        entry.extend([7; 16]);
        entry.extend([0, 0, 0, 3]);
        entry.extend(Horizon::INFINITE.0.to_be_bytes());

        assert_eq!(index_visibility(&entry), Some((Digest([7; 16]), ListVisibility::Read)));
        assert_eq!(index_visibility(&entry[1..]), None);
    }
}
