//! Builds maps with less generated code than [`Iterator::collect`].

use std::collections::BTreeMap;

pub(crate) trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Collects pairs into a map by inserting each. `collect` sorts them first, and compiles a sort for every call site.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}
