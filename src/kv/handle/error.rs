//! The error type of bucket handles.

use bytes::Bytes;

use crate::kv::{Error, Outcome, Redacted, Version};
use crate::protocol::types::{InvalidBucket, InvalidKey};

/// An error from a loader or codec.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A failed operation on a [`BucketHandle`](super::BucketHandle).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HandleError {
    /// The bucket name is invalid.
    #[error(transparent)]
    InvalidBucket(#[from] InvalidBucket),
    /// The key is empty or too long.
    #[error(transparent)]
    InvalidKey(#[from] InvalidKey),
    /// Concurrent writes left different values.
    #[error("key {key:?} has {siblings} concurrent values; read them with `siblings` or merge them with `update`")]
    Conflict {
        /// The key.
        key: String,
        /// Number of values.
        siblings: usize,
    },
    /// A conditional write was not applied, because the key was in another state.
    #[error("the condition does not hold: key {key:?} has {}", describe(*.current))]
    ConditionFailed {
        /// The key.
        key: String,
        /// The version of the key's value, or `None` if it has no value.
        current: Option<Version>,
        /// That value, if the response [had it](Error::current_value).
        value: Option<Redacted<Bytes>>,
    },
    /// An update was superseded in a bucket with `order_by`, and has no higher value to return.
    #[error("the update of key {key:?} was superseded, and the key is deleted, has expired or could not be read")]
    Superseded {
        /// The key.
        key: String,
        /// The error of the read, if it failed.
        source: Option<Box<Error>>,
    },
    /// A lock was lost before it was released, so another client may have held it meanwhile.
    #[error("the lock {key:?} was lost before it was released")]
    LockLost {
        /// The lock's key.
        key: String,
    },
    /// The value could not be serialized.
    #[error("cannot encode the value: {0}")]
    Encode(#[source] BoxError),
    /// A stored value does not have the handle's type.
    #[error("cannot decode the value of key {key:?}: {source}")]
    Decode {
        /// The key.
        key: String,
        /// The codec's error.
        source: BoxError,
    },
    /// The loader passed to `get_or_load` failed. For another caller's loader, this holds only the message.
    #[error("the loader failed: {0}")]
    Loader(#[source] BoxError),
    /// The request to the database failed.
    #[error(transparent)]
    Kv(Box<Error>),
}

fn describe(version: Option<Version>) -> String {
    version.map_or_else(|| "no value".to_owned(), |version| format!("version {version}"))
}

impl From<Error> for HandleError {
    fn from(error: Error) -> Self {
        Self::Kv(Box::new(error))
    }
}

impl HandleError {
    /// Returns whether the failed operation may have changed stored data.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Kv(error) => error.outcome,
            // A retry is also superseded if its first attempt was stored, and a delete followed that.
            Self::Superseded { .. } => Outcome::Unknown,
            _ => Outcome::NotApplied,
        }
    }
}
