//! Reads and builds a collection of any size in parts, each of which is a collection of the same type in JSON.

use bytes::Bytes;

use super::paged::{Opened, set_json, tree_of};
use super::{Collection, End};
use crate::datatypes::btree::{Item, Pages};
use crate::datatypes::redis::value_type::ValueType;
use crate::protocol::types::entry::{Entry, Rejection};

/// Size of the elements in a part, unless `max_value` demands less.
const PART_BYTES: u64 = 128 << 10;
/// Factor by which JSON can enlarge an element with `FRAMING_BYTES` added.
const MAX_ESCAPING: u64 = 6;
const FRAMING_BYTES: u64 = 8;

/// Some consecutive elements.
pub(crate) struct Part {
    /// The elements, with the key's attributes.
    pub(crate) entry: Entry,
    pub(crate) count: usize,
    /// The position of the next part: the tree, and then its first key, or in a list the number of its first element.
    pub(crate) next: Option<Bytes>,
}

/// Reads the part at a position that an earlier one returned, or the first. Returns `None` if the value is no collection,
/// or no longer has the tree of the position. A collection without pages is one part.
pub(crate) fn read(entry: &Entry, position: Option<&[u8]>, pages: &Pages, max_value: u64) -> Option<Part> {
    let collection = Opened::of(entry, pages)?.collection;
    let elements = collection.stable_elements();
    let tree = tree_of(entry).map(|tree| tree.0.to_be_bytes());
    let position = match position {
        Some(position) => Some(position.strip_prefix(&tree?)?),
        None => None,
    };
    let start = match (position, &collection) {
        (None, _) => 0,
        (Some(number), Collection::List(list)) => {
            let number = i64::from_be_bytes(number.try_into().ok()?);
            usize::try_from(number.saturating_sub(list.origin)).unwrap_or(0)
        }
        (Some(key), _) => elements.rank(key),
    };
    let budget = PART_BYTES.min(max_value / MAX_ESCAPING);
    let mut bytes = 0;
    let fits = |item: &Item| {
        let is_first = bytes == 0;
        bytes += item.size() as u64 + FRAMING_BYTES;
        // The items of a missing page are empty, so reading on would load too many pages.
        tree.is_none() || is_first || (bytes <= budget && !pages.is_incomplete())
    };
    let part = collection.with_only(elements.range(start..elements.len()).take_while(fits));
    let end = start + part.len();
    let next = elements.at(end).zip(tree).map(|(next, tree)| match &collection {
        Collection::List(list) => [&tree[..], &(list.origin + end as i64).to_be_bytes()].concat().into(),
        _ => [&tree[..], &next.key].concat().into(),
    });
    let mut entry = entry.clone();
    set_json(&mut entry, part.value_type(), part.encode());
    Some(Part { entry, count: part.len(), next })
}

/// Returns whether `json` is a collection of this type.
pub(crate) fn is_valid(value_type: ValueType, json: &[u8]) -> bool {
    Collection::decode(value_type, json).is_some()
}

/// Returns the elements of a part, in the order in which [`read`] divides a collection.
#[cfg(feature = "cli")]
pub(crate) fn elements(value_type: ValueType, json: &[u8]) -> Option<Vec<Item>> {
    Some(Collection::decode(value_type, json)?.stable_elements().iter().collect())
}

/// Adds a part to a collection of its type. A list must have `offset` elements, or have this part already.
pub(crate) fn append(
    entry: &Entry,
    (value_type, json): (ValueType, &[u8]),
    offset: usize,
    pages: &Pages,
    max_value: u64,
) -> Result<Entry, Rejection> {
    let mut opened = Opened::of(entry, pages).ok_or(Rejection::ConditionFailed)?;
    match (&mut opened.collection, Collection::decode(value_type, json)) {
        (Collection::Hash(own), Some(Collection::Hash(new))) => new.iter().for_each(|item| _ = own.put(item)),
        (Collection::Set(own), Some(Collection::Set(new))) => new.iter().for_each(|item| _ = own.put(item)),
        (Collection::Stream(own), Some(Collection::Stream(new))) => new.iter().for_each(|item| own.import(item)),
        (Collection::SortedSet(own), Some(Collection::SortedSet(new))) => {
            new.iter().map(super::SortedSet::pair).for_each(|(member, score)| own.add(&member, score));
        }
        (Collection::List(own), Some(Collection::List(new))) if own.len() == offset => {
            new.iter().for_each(|item| own.push(End::Last, &item.value));
        }
        (Collection::List(own), Some(Collection::List(new)))
            if own.range(offset..offset.saturating_add(new.len())).eq(new.iter()) => {}
        _ => return Err(Rejection::ConditionFailed),
    }
    let mut entry = entry.clone();
    opened.store(&mut entry, max_value)?;
    if entry.value.len() as u64 > max_value { Err(Rejection::ValueTooLarge) } else { Ok(entry) }
}
