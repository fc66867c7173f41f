//! Counters, sets and maps, stored as ordinary objects so that [`Object::merge`](super::Object::merge) merges them.
//!
//! Each member of a set, each field of a map and each actor's share of a counter is an **entry**: a sibling with its own
//! dot. Removing an entry drops the sibling, and the context keeps it from returning. Every update also leaves a
//! **head**, a sibling that replaces the heads it saw and holds the key's expiry and its **ledger** of recent
//! increments. `docs/internals/mergeable.md` explains the rules.
//!
//! `node::requests::mergeable` serves the requests.

mod apply;
mod context;
mod entry;
mod fold;
mod ledger;
mod state;
#[cfg(test)]
mod tests;
mod update;

pub(crate) use apply::{Applied, Command, Rejection, Writer};
pub(crate) use context::{client_context, floor_of_context, removal_context, session_floor};
pub(crate) use entry::LONG_AGO;
pub(crate) use fold::{Fold, MAX_FOLD_TIME};
pub(crate) use state::State;
pub use update::Update;
#[cfg(feature = "cli")]
pub(crate) use {apply::MAX_ENTRIES, update::InvalidUpdate};

/// The data type of a mergeable bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DataType {
    Counter,
    Set,
    Map,
}

impl DataType {
    /// Returns the bucket's `mode`.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }

    fn named(name: &str) -> Option<Self> {
        [Self::Counter, Self::Set, Self::Map].into_iter().find(|data_type| data_type.name() == name)
    }

    /// Returns a typical `PATCH` body, for error messages.
    pub(crate) const fn example_update(self) -> &'static str {
        match self {
            Self::Counter => r#"{"increment": 1}"#,
            Self::Set => r#"{"add": ["a"], "remove": ["b"]}"#,
            Self::Map => r#"{"set": {"f": "text"}, "increment": {"g": 1}, "remove": ["h"]}"#,
        }
    }
}
