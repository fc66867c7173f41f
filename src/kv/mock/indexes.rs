//! The mock's secondary indexes. It stores only their definitions, and derives the entries for each page.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{MockKv, State};
use crate::kv::index::{PageQuery, unknown_index_error};
use crate::kv::{BuildState, Error, ErrorCode, IndexKv, IndexProgress, IndexScope, IndexSpec, IndexStatus, KeyView};
use crate::platform::env::BoxFuture;
use crate::protocol::index::{
    EntryCodec, IndexError, IndexId, IndexVersion, MAX_PER_BUCKET, MAX_PER_CLUSTER, Skipped, check_name,
};
use crate::protocol::ring::Index;
use crate::protocol::types::Bucket;

/// Returns the rows of a query among `keys`, which must have their values, by position.
pub(super) fn rows(query: &PageQuery<'_>, keys: impl Iterator<Item = KeyView>) -> BTreeMap<Bytes, KeyView> {
    let mut rows = BTreeMap::new();
    for key in keys {
        rows.extend(query.rows_of(&key).into_iter().map(|(position, row)| (position, query.to_result(&key, &row))));
    }
    rows
}

fn create(state: &mut State, bucket: Bucket, name: String, spec: IndexSpec) -> Result<bool, IndexError> {
    let buckets = &mut state.buckets;
    check_name(&name)?;
    spec.check()?;
    match buckets.index(&bucket, &name) {
        Some(existing) if existing.spec == spec => return Ok(false),
        Some(existing) => return Err(IndexError::Differs { name, existing: existing.spec.clone() }),
        None => buckets.kind(&bucket).check_indexable()?,
    }
    if spec.scope == IndexScope::Group && buckets.delimiter(&bucket).is_none() {
        return Err(IndexError::NoGroups);
    }
    if buckets.indexes_of(&bucket).count() >= MAX_PER_BUCKET || buckets.indexes.len() >= MAX_PER_CLUSTER {
        return Err(IndexError::TooMany);
    }
    buckets.indexes.insert(
        (bucket.clone(), name.clone()),
        Index { bucket, name, id: IndexId(state.calls), spec, version: IndexVersion::V2 },
    );
    Ok(true)
}

fn status_of(mock: &MockKv, state: &State, index: &Index) -> IndexStatus {
    let codec = EntryCodec::new(&index.spec, index.version, None);
    let mut skipped = Skipped::default();
    for key in super::list::live_keys(mock, state, &|id| id.bucket == index.bucket) {
        for value in key.values.iter().flatten().filter_map(|sibling| sibling.value.as_ref()) {
            codec.rows(&value.bytes, value.content_type.as_deref(), &mut skipped);
        }
    }

    let built = |node: &str| IndexProgress {
        node: node.into(),
        state: BuildState::Built,
        percent: 100,
        not_indexed: skipped.values,
        truncated: skipped.truncated,
        bytes: 0,
        counted: true,
    };
    let IndexSpec { fields, scope } = index.spec.clone();
    IndexStatus {
        name: index.name.clone(),
        fields,
        scope,
        ready: skipped.truncated == 0,
        members: ["a", "b", "c"].map(built).into(),
        version: index.version as u32,
    }
}

/// Fails like a query to which every replica refuses to answer, if a value has too many array elements.
pub(super) fn check_complete(mock: &MockKv, state: &State, index: &Index) -> Result<(), Error> {
    let status = status_of(mock, state, index);
    status.check_can_become_ready().map_err(|error| Error { code: ErrorCode::QuorumUnavailable, ..error })
}

impl IndexKv for MockKv {
    fn create_index(
        &self,
        bucket: Bucket,
        name: String,
        spec: IndexSpec,
        _timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move { Ok(create(&mut *self.begin_call()?, bucket, name, spec)?) })
    }

    fn indexes(&self, bucket: Bucket, _timeout: Duration) -> BoxFuture<'_, Result<Vec<IndexStatus>, Error>> {
        Box::pin(async move {
            let state = self.begin_call()?;
            Ok(state.buckets.indexes_of(&bucket).map(|index| status_of(self, &state, index)).collect())
        })
    }

    fn drop_index(&self, bucket: Bucket, name: String, _timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let dropped = self.begin_call()?.buckets.indexes.remove(&(bucket.clone(), name.clone()));
            dropped.map(drop).ok_or_else(|| unknown_index_error(&bucket, &name))
        })
    }
}
