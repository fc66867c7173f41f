//! Estimates of the memory that responses take, for the [response budget](crate::server::listener::response_budget).

use crate::kv::batch::BatchResult;
use crate::kv::{ChangeOptions, ChangePage, KeyPage, KeyView, LIST_BYTES, ListOptions, SiblingView, WriteAnswer};
use crate::protocol::types::Key;
use crate::server::listener::response_budget::{Reservation, value_bytes};

/// Bytes of JSON around one sibling or listed key.
const ITEM_OVERHEAD: usize = 128;
/// Bytes of the longest number in JSON.
const NUMBER_BYTES: usize = 24;

/// Size up to which a result of a batch is never refused. The result of an increment could not be read again.
const SMALL_RESULT_BYTES: usize = 1 << 10;

const fn base64_size(bytes: usize) -> usize {
    bytes / 3 * 4
}

/// Returns the size of an object's response. All siblings count, because their values share one buffer.
pub(super) fn of_object(siblings: &[SiblingView], as_envelope: bool) -> usize {
    if as_envelope || siblings.len() > 1 { of_json(siblings) } else { value_bytes(siblings) }
}

fn of_json(siblings: &[SiblingView]) -> usize {
    let texts = siblings.iter().filter_map(|sibling| sibling.value.as_ref()).map(|value| text_size(&value.bytes));
    base64_size(value_bytes(siblings)) + texts.sum::<usize>() + siblings.len() * ITEM_OVERHEAD
}

/// Returns the size of the escaped text that JSON responses carry beside the base64 of valid UTF-8.
fn text_size(bytes: &[u8]) -> usize {
    if std::str::from_utf8(bytes).is_err() {
        return 0;
    }
    // Sums of bytes without branches compile to vector instructions. That of a chunk cannot exceed 160.
    let extra = |byte: u8| {
        let is_short = u8::from(byte == b'\n') | u8::from(byte == b'\r') | u8::from(byte == b'\t');
        let is_long = u8::from(byte < b' ') & !is_short;
        is_short | u8::from(byte == b'"') | u8::from(byte == b'\\') | is_long.wrapping_mul(5)
    };
    let of_chunk = |chunk: &[u8]| usize::from(chunk.iter().copied().map(extra).fold(0, u8::wrapping_add));
    bytes.len() + bytes.chunks(32).map(of_chunk).sum::<usize>()
}

/// Returns the size of the siblings in the response to a write.
pub(super) fn of_write(answer: &WriteAnswer, as_envelope: bool) -> usize {
    of_object(answer.siblings.as_deref().unwrap_or_default(), as_envelope)
}

pub(super) fn of_page(page: &KeyPage) -> usize {
    page.keys.iter().map(of_listed).chain(page.folders.iter().map(|folder| of_entry(folder, None))).sum()
}

fn of_listed(KeyView { key, values, context, term, .. }: &KeyView) -> usize {
    let term =
        term.iter().flatten().map(|field| field.as_str().map_or(NUMBER_BYTES, |text| text_size(text.as_bytes())));
    let context = context.as_ref().map_or(0, |context| context.0.len());
    of_entry(key, values.as_deref()) + context + term.sum::<usize>()
}

pub(super) fn of_changes(page: &ChangePage) -> usize {
    page.changes.iter().map(|change| of_entry(&change.key, change.values.as_deref())).sum()
}

fn of_entry(key: &Key, values: Option<&[SiblingView]>) -> usize {
    ITEM_OVERHEAD + base64_size(key.as_bytes().len()) + text_size(key.as_bytes()) + values.map_or(0, of_json)
}

/// Like [`expected_of_page`], but a request reserves nothing while it waits.
pub(super) const fn expected_of_changes(options: &ChangeOptions) -> usize {
    if options.values && options.wait.is_zero() { base64_size(LIST_BYTES) } else { 0 }
}

/// Returns the size to reserve before fetching a page. A page with values is too costly to fetch and discard, and a
/// query always fetches them.
pub(super) const fn expected_of_page(options: &ListOptions) -> usize {
    if options.values || options.range.index.is_some() { base64_size(LIST_BYTES) } else { 0 }
}

/// Returns a function that adds each result of a batch to `reservation`, and refuses a read that does not fit. The
/// function returns false once the result of a write has exceeded the budget.
pub(super) fn limit_batch(reservation: &mut Reservation<'_>) -> impl FnMut(&mut BatchResult) -> bool {
    let mut total = 0;
    move |result| {
        let size = match result {
            BatchResult::Read(Ok(answer)) => of_json(&answer.siblings),
            BatchResult::Wrote(Ok(answer)) => of_write(answer, true),
            BatchResult::Read(Err(_)) | BatchResult::Wrote(Err(_)) => 0,
        };
        match result {
            _ if size <= SMALL_RESULT_BYTES => {}
            BatchResult::Wrote(_) => {
                total += size;
                let fits = reservation.try_grow(total);
                reservation.force(total);
                return fits;
            }
            _ => match reservation.grow_to(total + size) {
                Ok(()) => total += size,
                Err(refusal) => *result = BatchResult::Read(Err(refusal)),
            },
        }
        true
    }
}
