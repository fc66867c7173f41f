//! Secondary indexes: their management, and the parts of a query that nodes and the mock share.

use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Error, ErrorCode, IndexQuery, KeyView, Kv, ListCursor, ListOptions, Value};
use crate::platform::env::BoxFuture;
use crate::protocol::index::{
    EntryCodec, IndexError, IndexScope, IndexSpec, MAX_ELEMENTS, MAX_ENTRY_BYTES, QueryBounds, Row, Skipped, check_name,
};
use crate::protocol::ring::Index;
use crate::protocol::types::Bucket;

/// The management of secondary indexes, from [`Kv::as_indexes`](super::Kv::as_indexes). A query is a listing; see
/// [`ListRange::with_index`](super::ListRange::with_index).
pub trait IndexKv: Send + Sync {
    /// Creates an index, and returns before it is built. Returns `false` if the same index exists already, and fails if
    /// another one has its name.
    fn create_index(
        &self,
        bucket: Bucket,
        name: String,
        spec: IndexSpec,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, Error>>;

    /// Returns a bucket's indexes in the order of their names, with each member's progress.
    fn indexes(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<Vec<IndexStatus>, Error>>;

    /// Removes an index. Fails with [`ErrorCode::NotKnown`] if there is none of that name.
    fn drop_index(&self, bucket: Bucket, name: String, timeout: Duration) -> BoxFuture<'_, Result<(), Error>>;
}

/// An index, and the progress of its build.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct IndexStatus {
    /// The index's name.
    pub name: String,
    /// The indexed fields, as JSON Pointers.
    pub fields: Vec<String>,
    /// The keys that one query covers.
    pub scope: IndexScope,
    /// Whether enough reachable replicas have built the index, with no `truncated` value, for a query at the bucket's `r`.
    pub ready: bool,
    /// The progress on each member.
    pub members: Vec<IndexProgress>,
    /// The version of the index's rules. It is 1 if a member ran release 0.6.0 at its creation, and otherwise 2. In version
    /// 1, only the first field may be an array.
    #[schemars(extend("default" = 1))]
    pub version: u32,
}

impl IndexStatus {
    /// Fails if waiting cannot make the index ready, because every member that has reported has finished its build, and
    /// some have values with too many array elements.
    pub(crate) fn check_can_become_ready(&self) -> Result<(), Error> {
        let is_building = self.members.iter().any(|member| member.state == BuildState::Building);
        if self.ready || is_building || self.members.iter().all(|member| member.truncated == 0) {
            return Ok(());
        }

        let detail = format!(
            "index {} answers no queries, because some values have more than {MAX_ELEMENTS} array elements in {:?}; \
             shorten or delete those values, or drop the index",
            self.name, self.fields
        );
        Err(Error::refused(ErrorCode::ValueTooLarge, detail))
    }
}

/// The progress of an index on one member.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct IndexProgress {
    /// The member's name.
    pub node: String,
    /// The state of the build.
    pub state: BuildState,
    /// The share of partitions that the build has passed, from 0 to 100.
    pub percent: u32,
    /// The member's values that have no row, because they are not JSON, lack a field or have two arrays among the fields.
    pub not_indexed: u64,
    /// The member's values that have more than 1,000 array elements, or two arrays, in the indexed fields. It refuses
    /// queries of their partitions until they are shortened or deleted.
    #[serde(default)]
    pub truncated: u64,
    /// The size of the member's entries, before compression.
    #[serde(default)]
    pub bytes: u64,
    /// Whether `not_indexed`, `truncated` and `bytes` cover all the member's values.
    #[serde(default)]
    pub counted: bool,
}

/// The state of an index on one member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BuildState {
    /// The member has not yet indexed all its values, and takes no part in queries.
    Building,
    /// The member answers queries.
    Built,
    /// The member did not report its progress.
    Unreachable,
}

impl From<IndexError> for Error {
    fn from(error: IndexError) -> Self {
        Self::refused(ErrorCode::BadParameter, error.to_string())
    }
}

pub(crate) fn indexes_of(kv: &dyn Kv) -> Result<&dyn IndexKv, Error> {
    kv.as_indexes().ok_or_else(no_indexes_error)
}

pub(super) fn no_indexes_error() -> Error {
    Error::refused(ErrorCode::NotYet, "this Kv implementation has no secondary indexes")
}

pub(crate) fn unknown_index_error(bucket: &Bucket, name: &str) -> Error {
    check_name(name).map_or_else(Error::from, |()| {
        let detail = format!("bucket {bucket} has no index {name}; see `quorate index list {bucket}`");
        Error::refused(ErrorCode::NotKnown, detail)
    })
}

/// Refuses a value whose arrays one of `indexes` cannot hold, because queries would miss it.
pub(crate) fn check_elements<'a>(indexes: impl IntoIterator<Item = &'a Index>, value: &Value) -> Result<(), Error> {
    for Index { name, spec, version, .. } in indexes {
        let mut skipped = Skipped::default();
        EntryCodec::new(spec, *version, None).rows(&value.bytes, value.content_type.as_deref(), &mut skipped);
        if skipped.has_two_arrays {
            let detail =
                format!("index {name} follows one array, and this value has two in {spec}; index each of them alone");
            return Err(Error::bad_parameter(detail));
        }
        if skipped.truncated > 0 {
            let detail = format!(
                "index {name} holds at most {MAX_ELEMENTS} array elements of a value, and this one has more in {spec}; \
                 split it over several keys"
            );
            return Err(Error::refused(ErrorCode::ValueTooLarge, detail));
        }
    }
    Ok(())
}

/// A validated request for one page of an index.
pub(crate) struct PageQuery<'a> {
    pub(crate) index: &'a Index,
    pub(crate) bounds: QueryBounds,
    /// The position after which the page starts.
    pub(crate) after: Bytes,
    /// The index and conditions to which a cursor is bound.
    cursor_scope: Vec<u8>,
    returns_values: bool,
}

impl<'a> PageQuery<'a> {
    /// `query` is that of `options`, and `delimiter` is the bucket's `group_by`.
    pub(crate) fn new(
        index: &'a Index,
        delimiter: Option<u8>,
        query: &IndexQuery,
        options: &ListOptions,
    ) -> Result<Self, Error> {
        let range = &options.range;
        options.check()?;
        if !range.start.is_empty() || range.end.is_some() {
            return Err(IndexError::KeyBounds.into());
        }

        let bounds = QueryBounds::new(&index.spec, index.version, delimiter, query, &options.prefix, range.reverse)?;
        let cursor_scope = [&index.id.0.to_be_bytes()[..], &bounds.identity].concat();
        let entry = options.cursor.as_ref().map(|cursor| cursor.open(&index.bucket, &cursor_scope, MAX_ENTRY_BYTES));
        let entry = entry.transpose().map_err(|_| {
            let detail = "this cursor is invalid, is from another query, or predates a purge or a drop of the index; \
                          repeat the previous page's query, or start again without a cursor";
            Error::bad_parameter(detail)
        })?;

        let after = bounds.entries.position_of(entry.unwrap_or_default());
        Ok(Self { index, bounds, after, cursor_scope, returns_values: options.values })
    }

    pub(crate) fn cursor_after(&self, position: Bytes) -> ListCursor {
        ListCursor::after(&self.index.bucket, &self.cursor_scope, &self.bounds.entries.key_at(position))
    }

    /// Returns the rows of a key's values that match and follow the cursor, with their positions. They may repeat.
    pub(crate) fn rows_of(&self, key: &KeyView) -> Vec<(Bytes, Row)> {
        let values = key.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
        let name = key.key.as_bytes();
        let rows = values.flat_map(|value| self.bounds.matches(name, &value.bytes, value.content_type.as_deref()));
        rows.filter(|(position, _)| *position > self.after).collect()
    }

    /// Returns one of a key's rows as the client gets it.
    pub(crate) fn to_result(&self, key: &KeyView, row: &Row) -> KeyView {
        let term = Some(row.to_json());
        if self.returns_values {
            return KeyView { term, ..key.clone() };
        }
        KeyView { key: key.key.clone(), values: None, context: None, term, ..*key }
    }
}
