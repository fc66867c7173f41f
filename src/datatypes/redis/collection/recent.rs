//! The decoded forms of the large JSON values that this process used last, so that a hot collection is decoded once.

use std::collections::VecDeque;
use std::sync::MutexGuard;

use bytes::Bytes;

use super::Collection;
use crate::datatypes::redis::value_type::ValueType;
use crate::protocol::types::sync::Mutex;

/// Size of a value from which it is kept.
const MIN_BYTES: usize = 2 << 10;
const MAX_VALUES: usize = 32;
const MAX_MEMORY_BYTES: usize = 8 << 20;
/// Memory that a decoded element uses, in addition to its bytes.
const ELEMENT_BYTES: usize = 160;

/// Each value with its decoded form, newest first.
fn recent() -> MutexGuard<'static, VecDeque<(Bytes, Collection)>> {
    static RECENT: Mutex<VecDeque<(Bytes, Collection)>> = Mutex::new(VecDeque::new());
    RECENT.lock()
}

pub(super) fn find(value_type: ValueType, json: &[u8]) -> Option<Collection> {
    if json.len() < MIN_BYTES {
        return None;
    }

    let is_match = |(known, collection): &&(Bytes, Collection)| collection.value_type() == value_type && known == json;
    recent().iter().find(is_match).map(|(_, collection)| collection.clone())
}

/// Keeps a collection that has no pages.
pub(super) fn keep(json: &[u8], collection: &Collection) {
    let weight = |json: &[u8], collection: &Collection| 2 * json.len() + collection.len() * ELEMENT_BYTES;
    if json.len() < MIN_BYTES || weight(json, collection) > MAX_MEMORY_BYTES {
        return;
    }
    let mut recent = recent();
    let mut bytes = 0;
    recent.push_front((Bytes::copy_from_slice(json), collection.clone()));
    let fits = |(json, collection): &&(Bytes, Collection)| {
        bytes += weight(json, collection);
        bytes <= MAX_MEMORY_BYTES
    };
    let count = recent.iter().take(MAX_VALUES).take_while(fits).count();
    let evicted = recent.split_off(count);
    // Freeing the elements takes long.
    drop((recent, evicted));
}
