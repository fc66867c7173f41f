//! Test helpers for building store IDs, requirements and objects.

use super::{Level, OwnersIn, RegionOwners, Requirement, requirement};
use crate::protocol::causality::{MergeRules, Object, Payload, Supersedes, Write, write};
use crate::protocol::types::{ActorId, Digest, Stamp, StoreId};

pub(super) fn ids(bits: impl IntoIterator<Item = u128>) -> Vec<StoreId> {
    bits.into_iter().map(StoreId::from_bits).collect()
}

pub(super) fn owners(layout: u64, range: std::ops::Range<u128>) -> OwnersIn {
    let n = range.clone().count();
    OwnersIn { layout, regions: vec![RegionOwners { region: "eu".into(), n, owners: ids(range) }] }
}

/// Returns a requirement over stores 0 to n - 1 in layout 1.
pub(super) fn one_layout(level: Level, n: u128) -> Requirement {
    requirement(level, &[owners(1, 0..n)], "eu").unwrap()
}

/// Returns a requirement over stores 0, 1, 2 in layout 1 and stores 1, 2, 3 in layout 2.
pub(super) fn two_layouts(level: Level) -> Requirement {
    requirement(level, &[owners(1, 0..3), owners(2, 1..4)], "eu").unwrap()
}

/// Returns `base` after `actor` overwrites it with `value`.
pub(super) fn overwrite(base: &Object, actor: u64, value: &str) -> Object {
    let payload = Payload { value: Some(value.to_owned().into()), ..Payload::default() };
    let put = Write { payload, supersedes: Supersedes::Seen, request: None };
    write(base, put, ActorId(actor), Stamp(1), Stamp(0), &MergeRules::default()).object
}

/// Returns a cheap digest of an object's dots. This is enough because no two test writes share a dot.
pub(super) fn digest(object: &Object) -> Digest {
    let stored = object.siblings().iter().map(|sibling| sibling.dot);
    let numbers = stored.chain(object.context().iter()).flat_map(|dot| [dot.actor.0, dot.stamp.0]);
    let count = object.siblings().len() as u128;
    let hash = numbers
        .fold(count + 1, |hash, number| (hash ^ u128::from(number)).wrapping_mul(0x1000_0000_01b3).rotate_left(29));
    Digest(hash.to_be_bytes())
}

/// Returns whether `new` contains or supersedes everything in `old`.
pub(super) fn includes(new: &Object, old: &Object) -> bool {
    new == old || !new.clone().merge(old, &MergeRules::default()).changed
}
