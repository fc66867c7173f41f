//! A Redis collection of any size, in parts.

use super::{Error, ErrorCode, Value};
use crate::protocol::types::ObjectId;

/// Some consecutive elements of a hash, list, set or sorted set.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ElementPage {
    /// The elements, as a collection of the same type in JSON, with that type's content type.
    pub value: Value,
    /// The number of elements.
    pub count: u64,
    /// The cursor of the next page, or `None` on the last.
    pub cursor: Option<String>,
}

pub(super) fn unsupported(id: &ObjectId) -> Error {
    Error::refused(ErrorCode::NotYet, format!("this Kv implementation has no access to the elements of {id}"))
}
