//! Tracks the source of each setting for error messages.

use std::collections::{BTreeMap, BTreeSet};

use super::value::RawValue;

/// The raw value and source of each explicitly set key. A source is `file:line`, a variable name or the command line.
#[derive(Clone, Default, Debug)]
pub struct Origins {
    given: BTreeMap<&'static str, (RawValue, String)>,
    /// The keys in `given` whose values follow from another setting.
    pub(super) derived: BTreeSet<String>,
}

/// Ignores the sources, so that settings compare by value.
impl PartialEq for Origins {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Origins {}

impl Origins {
    pub(super) fn record(&mut self, key: &'static str, given: &RawValue, origin: &str) {
        self.derived.remove(key);
        self.given.insert(key, (given.clone(), origin.to_owned()));
    }

    /// Returns the raw value and source of `key`, if it was set explicitly.
    pub(super) fn given(&self, key: &str) -> Option<(&RawValue, &str)> {
        self.given.get(key).map(|(given, origin)| (given, origin.as_str()))
    }

    /// Returns the number of keys that the operator set.
    pub(in crate::cli) fn count_given(&self) -> usize {
        self.given.len() - self.derived.len()
    }

    /// Returns the source of the first of `keys` that was set explicitly, or `default`.
    pub(super) fn first_source<'a>(&self, keys: impl IntoIterator<Item = &'a str>) -> &str {
        keys.into_iter().find_map(|key| self.given(key)).map_or("default", |(_, origin)| origin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_that_of_first_explicit_key() {
        let mut origins = Origins::default();
        assert_eq!(origins.first_source(["node.zone"]), "default");
        origins.record("node.region", &RawValue::Switch(true), "q.toml");
        assert_eq!(origins.first_source(["node.zone", "node.region"]), "q.toml");
    }
}
