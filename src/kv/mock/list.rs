//! The mock's key listing.

use super::{MockKv, atomic, read_quorum};
use crate::kv::convert::etag_of;
use crate::kv::mergeable::tokens_of;
use crate::kv::{Error, KeyView, LIST_BYTES, ListOptions, ListRange, RangeKey, RangePage, views};
use crate::protocol::types::{Bucket, ObjectId};

pub(super) fn page(
    mock: &MockKv,
    bucket: &Bucket,
    range: &ListRange,
    options: &ListOptions,
) -> Result<RangePage, Error> {
    let mut state = mock.state();
    state.calls += 1;
    if let Some((error, _)) = state.failures.pop_front() {
        return Err(error);
    }
    let after = range.resume_after(bucket, options)?;
    read_quorum(options.r)?;
    let now = state.wall;
    let position_of = |id: &ObjectId| range.position_of(id.key.as_bytes().clone());
    let in_scope = |id: &ObjectId| {
        let key = id.key.as_bytes();
        id.bucket == *bucket && key.starts_with(&options.prefix) && range.contains(key) && position_of(id) > after
    };
    let objects = state.objects.iter().filter(|(id, _)| in_scope(id));
    let objects = objects
        .map(|(id, object)| (id, (views(object, now), etag_of(object, now), tokens_of(&mock.keys, id, 0, object).0)));
    // A bucket has either objects or registers, so the keys stay in order.
    let registers = state.registers.iter().filter(|(id, _)| in_scope(id));
    let registers = registers.filter_map(|(id, register)| Some((id, atomic::listed(register, now)?)));
    let mut listed = objects.chain(registers).filter(|(_, (shown, ..))| !shown.is_empty());
    let mut page = RangePage { gaps: state.gaps.clone(), layout: 1, ..RangePage::default() };
    let mut bytes = 0;
    let mut last = None;
    while let Some((id, (shown, etag, context))) = if range.reverse { listed.next_back() } else { listed.next() } {
        if page.keys.len() >= options.limit || bytes >= LIST_BYTES {
            page.cursor = last.map(|last| range.cursor_after(bucket, &options.prefix, position_of(last)));
            break;
        }
        let siblings = u32::try_from(shown.len()).unwrap_or(u32::MAX);
        let live: Vec<_> = shown.into_iter().filter(|sibling| sibling.value.is_some()).collect();
        let values = options.values.then_some(live);
        let sizes = values.iter().flatten().filter_map(|sibling| sibling.value.as_ref());
        bytes += id.key.as_bytes().len() + sizes.map(|value| value.bytes.len()).sum::<usize>();
        let view = KeyView { key: id.key.clone(), etag, siblings, values };
        page.keys.push(RangeKey { view, context: options.values.then_some(context), term: None });
        last = Some(id);
    }
    Ok(page)
}
