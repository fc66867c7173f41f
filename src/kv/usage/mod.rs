//! Counts and limits the requests that a node receives, by bucket, key and client. See `docs/internals/usage.md`.
//!
//! A listener or the node describes each request once, as a [`Request`]. The [`Meter`] admits it, and a [`Metered`] guard
//! times it. `features::usage` combines the meters of all nodes.
//!
//! `node::requests::observation` and `server::redis::metering` pass the requests through, and `features::usage` sums up
//! the cluster.

mod counters;
mod hot;
mod limits;
mod meter;
mod metered;
mod sketch;
mod views;

use std::time::Duration;

use bytes::Bytes;

pub(crate) use hot::{Dimension, HotRow, WINDOW};
#[cfg(feature = "redis")]
pub(crate) use limits::Admitted;
#[cfg(feature = "http")]
pub(crate) use limits::MIN_RETRY_DELAY;
pub(crate) use limits::{BucketLimits, Limited, Queue, Quota};
pub(crate) use meter::Meter;
pub(crate) use metered::{Ended, Metered};
pub use views::BucketStatistics;
pub(crate) use views::{HotEntry, HotLists, HotView};

use crate::protocol::types::{Bucket, Trace};

/// The effect of a request on a bucket's size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Effect {
    Read,
    /// A write that cannot add data, and so is allowed in a full bucket.
    Remove,
    /// A write whose growth is checked as it runs, against the values that it replaces.
    Replace,
    Write,
}

/// The data that a request names.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    Bucket,
    /// The keys of a group, given by its name and delimiter.
    Group(Bytes),
    Key(Bytes),
    Keys(Vec<Bytes>),
}

impl Target {
    /// Number of a request's keys that are counted as hot keys.
    const MAX_KEYS: usize = 64;

    pub(crate) fn of_keys<'a>(keys: impl IntoIterator<Item = &'a Bytes>) -> Self {
        let mut keys = keys.into_iter().take(Self::MAX_KEYS).cloned();
        match (keys.next(), keys.next()) {
            (None, _) => Self::Bucket,
            (Some(only), None) => Self::Key(only),
            (Some(first), Some(second)) => {
                let mut all: Vec<Bytes> = [first, second].into_iter().chain(keys).collect();
                all.sort_unstable();
                all.dedup();
                Self::Keys(all)
            }
        }
    }

    fn keys(&self) -> &[Bytes] {
        match self {
            Self::Bucket | Self::Group(_) => &[],
            Self::Key(key) => std::slice::from_ref(key),
            Self::Keys(keys) => keys,
        }
    }
}

/// A client's request, as it is counted, limited and logged.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) verb: &'static str,
    pub(crate) effect: Effect,
    pub(crate) bucket: Bucket,
    pub(crate) target: Target,
    /// Bytes of the keys and values that the client sent.
    pub(crate) sent: usize,
    pub(crate) level: Option<crate::protocol::quorum::Level>,
    /// Time for which the client asked to wait for a change.
    pub(crate) wait: Duration,
    /// Time for which the request waits for a `max_rate` before it is refused.
    pub(crate) max_delay: Duration,
    pub(crate) trace: Option<Trace>,
}

impl Request {
    pub(crate) fn new(verb: &'static str, effect: Effect, bucket: &Bucket, target: Target) -> Self {
        let sent = target.keys().iter().map(Bytes::len).sum();
        Self {
            verb,
            effect,
            bucket: bucket.clone(),
            target,
            sent,
            level: None,
            wait: Duration::ZERO,
            max_delay: Duration::ZERO,
            trace: None,
        }
    }
}
