//! Waiting for a key, and the invalidations of near caches. Neither needs a change feed.

use std::time::Duration;

use super::{ETag, Error, MAX_CHANGES_WAIT, ReadAnswer, ReadOptions};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::{Bucket, Key, ObjectId};

/// The state of a key that ends a wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Until {
    /// The key has a value.
    Present,
    /// The key has no value.
    Absent,
    /// The key's entity tag is not this one, because of a write, a delete or expiry.
    ChangedFrom(ETag),
}

impl Until {
    /// Returns whether a read shows this state.
    #[must_use]
    pub fn is_met_by(self, answer: &ReadAnswer) -> bool {
        match self {
            Self::Present => !answer.siblings.is_empty(),
            Self::Absent => answer.siblings.is_empty(),
            Self::ChangedFrom(etag) => answer.etag != Some(etag),
        }
    }
}

/// The keys of a bucket that may have changed since a cursor.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Invalidations {
    /// The keys, in no particular order.
    pub keys: Vec<Key>,
    /// Whether any key may have changed. This is always so in the response to a request without a cursor.
    pub reset: bool,
    /// Cursor for the next request. It leads to a reset if it is not used within ten seconds.
    pub cursor: String,
}

/// The notifications of a node or client, from [`Kv::as_watch`](super::Kv::as_watch).
pub trait WatchKv: Send + Sync {
    /// Reads a key as soon as it is in the state `until`. Returns `None` if that takes longer than `wait`, which is at
    /// most five minutes. A state that lasts only briefly may be missed. A client that fails over
    /// starts the wait again.
    fn wait(
        &self,
        id: ObjectId,
        until: Until,
        wait: Duration,
        options: ReadOptions,
    ) -> BoxFuture<'_, Result<Option<ReadAnswer>, Error>>;

    /// Returns the keys that may have changed since `cursor`, waiting up to `wait` if there are none. Expiry is not
    /// reported.
    fn invalidations(
        &self,
        bucket: Bucket,
        cursor: Option<String>,
        wait: Duration,
    ) -> BoxFuture<'_, Result<Invalidations, Error>>;

    /// Returns the environment in which subscriptions run.
    #[doc(hidden)]
    fn watch_env(&self) -> &Env;
}

pub(crate) fn check_wait(wait: Duration) -> Result<(), Error> {
    if wait <= MAX_CHANGES_WAIT {
        return Ok(());
    }
    Err(Error::bad_parameter(format!("wait must be at most {MAX_CHANGES_WAIT:?}, got {wait:?}")))
}
