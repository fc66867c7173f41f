//! The mock's key listing.

use bytes::Bytes;

use super::{MockKv, State, atomic, indexes, read_quorum};
use crate::kv::convert::etag_of;
use crate::kv::folders::FolderWalk;
use crate::kv::index::{PageQuery, unknown_index_error};
use crate::kv::mergeable::tokens_of;
use crate::kv::{Error, KeyPage, KeyView, LIST_BYTES, ListCursor, ListOptions, views};
use crate::protocol::types::{Bucket, ObjectId};

pub(super) fn page(mock: &MockKv, bucket: &Bucket, options: &ListOptions) -> Result<KeyPage, Error> {
    if let Some(mut walk) = FolderWalk::new(bucket, options, LIST_BYTES)? {
        while let Some(options) = walk.next_listing() {
            walk.add(page(mock, bucket, &options)?)?;
        }
        return Ok(walk.finish());
    }

    let range = &options.range;
    let state = mock.begin_call()?;
    read_quorum(options.r)?;
    let has_prefix = |id: &ObjectId| id.bucket == *bucket && id.key.as_bytes().starts_with(&options.prefix);
    if let Some(query) = &range.index {
        let index = state.buckets.index(bucket, &query.name).ok_or_else(|| unknown_index_error(bucket, &query.name))?;
        let query = PageQuery::new(index, state.buckets.delimiter(bucket), query, options)?;
        indexes::check_complete(mock, &state, index)?;
        let rows = indexes::rows(&query, live_keys(mock, &state, &has_prefix));
        return fill(&state, rows, options, |position| query.cursor_after(position)).without_gaps(bucket);
    }

    let after = options.resume_after(bucket)?;
    let in_scope = |id: &ObjectId| {
        let key = id.key.as_bytes();
        has_prefix(id) && range.contains(key) && range.position_of(key.clone()) > after
    };
    let mut keys = live_keys(mock, &state, &in_scope).map(|key| (range.position_of(key.key.as_bytes().clone()), key));
    let rows = std::iter::from_fn(|| if range.reverse { keys.next_back() } else { keys.next() });
    fill(&state, rows, options, |position| range.cursor_after(bucket, &options.prefix, position))
        .check_gaps(bucket, options)
}

/// Returns the keys of one bucket that have a value, in order and with their values.
pub(super) fn live_keys(
    mock: &MockKv,
    state: &State,
    in_scope: &dyn Fn(&ObjectId) -> bool,
) -> impl DoubleEndedIterator<Item = KeyView> {
    let now = state.wall;
    let objects = state.objects.iter().filter(move |(id, _)| in_scope(id));
    let objects = objects.map(move |(id, object)| {
        (id, (views(object, now), etag_of(object, now), tokens_of(&mock.keys, id, 0, object).0))
    });
    // A bucket has either objects or registers, so the keys stay in order.
    let registers = state.registers.iter().filter(move |(id, _)| in_scope(id));
    let registers = registers.filter_map(move |(id, register)| Some((id, atomic::listed(register, now)?)));
    objects.chain(registers).filter(|(_, (shown, ..))| !shown.is_empty()).map(|(id, (mut shown, etag, context))| {
        let siblings = u32::try_from(shown.len()).unwrap_or(u32::MAX);
        shown.retain(|sibling| sibling.value.is_some());
        KeyView { key: id.key.clone(), etag, siblings, values: Some(shown), context: Some(context), term: None }
    })
}

/// Builds a page from the first rows, each of which comes with its position.
fn fill(
    state: &State,
    rows: impl IntoIterator<Item = (Bytes, KeyView)>,
    options: &ListOptions,
    cursor_after: impl FnOnce(Bytes) -> ListCursor,
) -> KeyPage {
    let mut page = KeyPage { gaps: state.gaps.clone(), layout: 1, ..KeyPage::default() };
    let mut bytes = 0;
    let mut last = None;
    for (position, mut key) in rows {
        if page.keys.len() >= options.limit || bytes >= LIST_BYTES {
            page.cursor = last.map(cursor_after);
            break;
        }
        if !options.values {
            key.values = None;
            key.context = None;
        }
        bytes += key.bytes();
        page.keys.push(key);
        last = Some(position);
    }
    page
}
