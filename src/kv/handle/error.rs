//! The error type of bucket handles.

use crate::kv::{Error, Outcome};
use crate::types::{InvalidBucket, InvalidKey};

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
            _ => Outcome::NotApplied,
        }
    }
}
