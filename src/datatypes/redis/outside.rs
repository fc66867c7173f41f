//! The two things that a script can do beyond its transaction: list keys, and publish.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// The matching keys for each pattern of `KEYS`.
pub(crate) type Listings = BTreeMap<Bytes, Vec<Bytes>>;

/// The messages that a program has published, and the listings that it needs.
#[derive(Default)]
pub(crate) struct Requests {
    /// The `PUBLISH` and `SPUBLISH` commands to run once the program has taken effect.
    pub(crate) messages: Vec<Vec<Bytes>>,
    /// The patterns that have no listing yet. If there are any, the run has changed nothing.
    pub(crate) patterns: BTreeSet<Bytes>,
}
