//! The definition of an index, and the errors of definitions and queries.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub(crate) const MAX_PER_BUCKET: usize = 8;
pub(crate) const MAX_PER_CLUSTER: usize = 256;
pub(super) const MAX_FIELDS: usize = 4;
/// The part of a pointer that stands for each element of an array.
pub(super) const WILDCARD: &str = "*";
const MAX_NAME_BYTES: usize = 64;
const MAX_POINTER_BYTES: usize = 255;
/// A write parses the value once for each level of a field.
const MAX_POINTER_LEVELS: usize = 16;

/// The identity of an index within one generation of its bucket. It is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct IndexId(pub(crate) u64);

/// The rules by which an index derives its entries. An index keeps the version with which it was created.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) enum IndexVersion {
    /// The rules of release 0.6.0: only the first field may be an array, and `*` is an ordinary name.
    #[default]
    V1 = 1,
    /// Any field may be an array or lie within one, and a value loses its entries when it expires.
    V2 = 2,
}

/// The keys that one query of an index covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum IndexScope {
    /// The whole bucket. A query involves most nodes.
    #[default]
    Bucket,
    /// One group of a bucket with `group_by`. A query needs the group's prefix, and involves only its replicas.
    Group,
}

/// The definition of a secondary index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct IndexSpec {
    /// One to four JSON Pointers, such as `/status`, `/address/city` or `/items/*/sku`. Together they may use one array.
    pub fields: Vec<String>,
    /// The keys that one query covers.
    #[serde(default)]
    pub scope: IndexScope,
}

impl IndexSpec {
    /// Defines an index of the whole bucket, ordered by these JSON Pointers.
    #[must_use]
    pub fn new(fields: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { fields: fields.into_iter().map(Into::into).collect(), scope: IndexScope::Bucket }
    }

    /// Orders each group's keys separately.
    #[must_use]
    pub fn within_group(self) -> Self {
        Self { scope: IndexScope::Group, ..self }
    }

    pub(crate) fn check(&self) -> Result<(), IndexError> {
        if !(1..=MAX_FIELDS).contains(&self.fields.len()) {
            return Err(IndexError::FieldCount(self.fields.len()));
        }

        for (at, field) in self.fields.iter().enumerate() {
            let has_valid_escapes = field.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
            if field.len() > MAX_POINTER_BYTES || field.matches('/').count() > MAX_POINTER_LEVELS {
                return Err(IndexError::LongField(excerpt(field)));
            }
            if !field.starts_with('/') || !has_valid_escapes {
                return Err(IndexError::NotAPointer(excerpt(field)));
            }
            if self.fields[..at].contains(field) {
                return Err(IndexError::RepeatedField(excerpt(field)));
            }
        }
        Ok(())
    }
}

impl fmt::Display for IndexSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}{}", self.fields, if self.scope == IndexScope::Group { " within a group" } else { "" })
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), IndexError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    let is_valid = starts_well && name.len() <= MAX_NAME_BYTES && name.chars().all(is_allowed);
    if is_valid { Ok(()) } else { Err(IndexError::Name(excerpt(name))) }
}

/// Shortens a user's text for an error message.
pub(super) fn excerpt(text: &str) -> String {
    text.char_indices().nth(80).map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

/// An invalid definition or query.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum IndexError {
    #[error(
        "invalid index name {0:?}: use 1 to {MAX_NAME_BYTES} letters, digits, '-', '_' or '.', and start with a letter or digit"
    )]
    Name(String),
    #[error("an index must have 1 to {MAX_FIELDS} fields, got {0}")]
    FieldCount(usize),
    #[error(
        "field {0:?} is not a JSON Pointer such as /status or /address/city; within a name, write ~0 for ~ and ~1 for /"
    )]
    NotAPointer(String),
    #[error("field {0:?} has more than {MAX_POINTER_BYTES} bytes or {MAX_POINTER_LEVELS} levels")]
    LongField(String),
    #[error("field {0:?} is listed twice")]
    RepeatedField(String),
    #[error("index {name} already exists on {existing}; drop it first, or choose another name")]
    Differs { name: String, existing: IndexSpec },
    #[error("a {0} bucket cannot have indexes; use mode siblings, lww or linearizable")]
    Kind(&'static str),
    #[error("scope \"group\" needs a bucket with group_by")]
    NoGroups,
    #[error("a bucket can have {MAX_PER_BUCKET} indexes, and a cluster {MAX_PER_CLUSTER}; drop one first")]
    TooMany,
    #[error(
        "{parameter} must be a JSON string in double quotes, a number within a double's range, true, false or null, got {operand}"
    )]
    Operand { parameter: &'static str, operand: String },
    #[error("the query has conditions on {conditions} fields, but the index has only {spec}")]
    TooManyConditions { conditions: usize, spec: IndexSpec },
    #[error("from, below, through and begins_with apply to one field, and must have the same type")]
    MixedTypes,
    #[error("below and through are both upper bounds; give only one")]
    TwoUpperBounds,
    #[error("from is greater than below or through; from is the lower bound, also with reverse")]
    Inverted,
    #[error("start and end do not apply to an index; bound its fields with from and below")]
    KeyBounds,
    #[error("this index has scope \"group\", so prefix must name a group, up to and including its {0:?}")]
    NeedsGroup(char),
}
