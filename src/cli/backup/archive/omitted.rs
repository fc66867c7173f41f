//! The keys that a chain cannot restore: Redis collections above `max_value`, of which the feed has only a summary.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::KeyState;
use crate::datatypes::redis::is_summary;
use crate::kv::Change;
use crate::protocol::types::Key;

/// Maximum size of the names, which every segment repeats.
const MAX_BYTES: usize = 16 << 10;
const SHOWN_KEYS: usize = 10;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Omitted {
    /// Each key that some point omits, escaped, and whether the newest point does.
    keys: BTreeMap<String, bool>,
    /// Whether further keys did not fit.
    has_more: bool,
}

impl Omitted {
    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_more
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.keys.keys().cloned().collect()
    }

    /// Counts the keys that the newest point omits. Those that did not fit count as one.
    pub(super) fn in_newest_point(&self) -> u64 {
        self.keys.values().filter(|is_omitted| **is_omitted).count() as u64 + u64::from(self.has_more)
    }

    /// Records a change, and returns whether the chain omits that key for the first time.
    pub(super) fn add_change(&mut self, change: &Change) -> bool {
        let mut values = change.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
        self.record(&change.key, values.any(|value| is_summary(value.content_type.as_deref())))
    }

    pub(super) fn add_rows(&mut self, rows: &[(Key, Bytes)]) {
        for (key, line) in rows {
            self.record(key, KeyState::decode(line).is_some_and(|state| state.is_omitted()));
        }
    }

    fn record(&mut self, key: &Key, is_omitted: bool) -> bool {
        if !is_omitted && self.keys.is_empty() {
            return false;
        }

        let name = key.to_string();
        if let Some(known) = self.keys.get_mut(&name) {
            *known = is_omitted;
            return false;
        }
        if !is_omitted {
            return false;
        }

        if self.keys.keys().chain([&name]).map(String::len).sum::<usize>() > MAX_BYTES {
            return !std::mem::replace(&mut self.has_more, true);
        }
        self.keys.insert(name, true);
        true
    }
}

impl fmt::Display for Omitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<&str> = self.keys.keys().take(SHOWN_KEYS).map(String::as_str).collect();
        let rest = if self.has_more || self.keys.len() > SHOWN_KEYS { ", and more" } else { "" };
        write!(f, "it cannot restore these Redis collections above max_value: {}{rest}", shown.join(", "))
    }
}
