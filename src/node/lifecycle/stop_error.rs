//! The errors of a graceful stop.

use std::fmt::{self, Display};
use std::time::Duration;

use crate::platform::storage::StorageError;

/// The reason that a node did not stop cleanly. It has stopped anyway. See [`Node::shutdown`](crate::Node::shutdown).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// A member of a fleet did not hand over its data, so the fleet treats the stop as a crash.
    #[error(transparent)]
    HandOver(#[from] HandOverError),
    /// The store could not be flushed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// A hand-over that did not finish.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub struct HandOverError {
    /// The timeout of the stop, if it has passed. With `None`, more time would not have helped.
    pub timed_out_after: Option<Duration>,
    /// The last obstacle, as a message for people.
    pub cause: String,
}

impl Display for HandOverError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this node did not hand over its data")?;
        if let Some(timeout) = self.timed_out_after {
            write!(f, " within {timeout:?}")?;
        }
        write!(f, ", so the fleet treats its stop as a crash: {}", self.cause)
    }
}
