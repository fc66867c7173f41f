//! The gates at which transactions on hot keys take turns, instead of aborting each other.
//!
//! A gate is a hidden key that such a transaction locks first and releases last. It affects only progress, so nodes may
//! disagree about which keys are hot.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Key, Mono, ObjectId};

/// Time for which the keys of an aborted attempt are hot.
const HOT_TIME: Duration = Duration::from_secs(2);
/// Maximum number of hot keys.
const MAX_HOT_KEYS: usize = 4096;

/// The time until which each key is hot.
#[derive(Default)]
pub(super) struct HotKeys(Mutex<BTreeMap<ObjectId, Mono>>);

impl HotKeys {
    pub(super) fn add<'a>(&self, ids: impl Iterator<Item = &'a ObjectId>, now: Mono) {
        let mut keys = self.0.lock();
        keys.retain(|_, until| *until > now);
        let room = MAX_HOT_KEYS.saturating_sub(keys.len());
        keys.extend(ids.filter(|id| id.bucket.parent().is_none()).take(room).map(|id| (id.clone(), now + HOT_TIME)));
    }

    /// Returns the gate of the first hot key.
    pub(super) fn gate(&self, ids: &[ObjectId], now: Mono) -> Option<ObjectId> {
        let keys = self.0.lock();
        ids.iter().find(|id| keys.get(id).is_some_and(|until| *until > now)).map(gate_of)
    }
}

/// Keys share one of 256 gates if they have the same text before their first colon, or no colon.
fn gate_of(id: &ObjectId) -> ObjectId {
    let key = id.key.as_bytes();
    let group = &key[..key.iter().position(|byte| *byte == b':').unwrap_or(0)];
    let name = format!("gate/{:02x}", blake3::hash(group).as_bytes()[0]);
    ObjectId::new(id.bucket.hidden(), Key::new(name).expect("the key is short"))
}
