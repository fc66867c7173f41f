//! Selections that hashes, sets and sorted sets share: random samples and scans.

use bytes::Bytes;

use super::args::{Keyword, integer, option_value, symmetric_integer};
use crate::datatypes::btree::{Item, Sequence};
use crate::datatypes::redis::collection::Variant;
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::glob::glob_matches;
use crate::datatypes::redis::limits::BYTES_PER_STEP;
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

/// Number of steps that finding an element and printing its score takes.
const STEPS_PER_ELEMENT: usize = 8;
/// The range of the number of elements that a scan visits. Each call costs a linearizable read.
const MIN_SCAN_COUNT: usize = 100;
const MAX_SCAN_COUNT: usize = 10_000;
/// Size at which a scan's page ends.
const MAX_SCAN_BYTES: usize = 1 << 20;

/// Parses `count [OPTION]`, and returns the count and whether the option is present.
pub(super) fn count_and_option(args: &[Bytes], option: &[u8]) -> Outcome<(i64, bool)> {
    let count = symmetric_integer(&args[0])?;
    match &args[1..] {
        [] => Ok((count, false)),
        [arg] if !arg.eq_ignore_ascii_case(option) => Err(CommandError::Syntax),
        [_] if count.abs() > i64::MAX / 2 => Err(CommandError::Invalid("value is out of range")),
        [_] => Ok((count, true)),
        _ => Err(CommandError::Syntax),
    }
}

/// Returns random elements with their positions; see [`Random::sample`](crate::datatypes::redis::random::Random::sample).
pub(super) fn sample<T: Variant>(slot: &mut Slot<'_>, count: i64) -> Outcome<Vec<(usize, Item)>> {
    let mut random = slot.random.fork();
    let limit = slot.limit();
    let elements: &Sequence = slot.read::<T>()?;
    limit.check_count(usize::try_from(count).unwrap_or(0).min(elements.len()))?;
    let positions = random.sample(elements.len(), count)?.into_iter();
    let sample: Vec<_> = positions.filter_map(|position| Some((position, elements.at(position)?))).collect();
    slot.spend(sample.len() * STEPS_PER_ELEMENT).map(|()| sample)
}

/// The page that a scan asks for.
#[derive(Clone, Copy)]
pub(super) struct PageRequest {
    cursor: u64,
    count: usize,
}

/// Names, each with the value that follows it in the reply, if any, and the next cursor.
type ScannedPage = (Vec<(Bytes, Option<Bytes>)>, u64);

impl PageRequest {
    /// Returns whether one page has all elements, as it does in Redis for a small collection.
    pub(super) fn is_whole(self, elements: &Sequence) -> bool {
        !elements.is_paged() || (self.cursor == 0 && elements.len() <= MIN_SCAN_COUNT)
    }

    /// Reads the page from elements that are in the order of their names.
    pub(super) fn of(self, elements: &Sequence, convert: fn(Item) -> (Bytes, Option<Bytes>)) -> ScannedPage {
        if !elements.is_paged() {
            return (elements.iter().map(convert).collect(), 0);
        }
        let start = elements.position_of_cursor(self.cursor);
        let mut bytes = 0;
        let has_room = |item: &Item| {
            bytes += item.size();
            bytes - item.size() < MAX_SCAN_BYTES
        };
        let page: Vec<_> = elements.range(start..start + self.count).take_while(has_room).map(convert).collect();
        let next = elements.cursor_at(start + page.len());
        (page, next)
    }
}

/// Answers a scan with the page that `read` returns.
pub(super) fn scan<T: Variant>(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    read: fn(&T, PageRequest) -> ScannedPage,
) -> Outcome {
    let cursor = std::str::from_utf8(&args[0]).ok().and_then(|text| text.parse::<i128>().ok());
    if !args[0].is_empty() && cursor.is_none_or(|cursor| cursor.unsigned_abs() > u64::MAX.into()) {
        return Err(CommandError::Invalid("invalid cursor"));
    }
    let collection = slot.read::<T>()?;
    let (pattern, count) = scan_options(if collection.is_empty() { &[] } else { &args[1..] })?;
    let (elements, next) = read(collection, PageRequest { cursor: cursor.unwrap_or(0) as u64, count });
    slot.spend(elements.len() * STEPS_PER_ELEMENT)?;
    let mut page = Vec::new();
    for (name, value) in elements {
        if let Some(pattern) = pattern {
            slot.spend(pattern.len().saturating_mul(name.len() + 1) / (BYTES_PER_STEP / 4))?;
        }
        if pattern.is_none_or(|pattern| glob_matches(pattern, &name)) {
            page.push(name);
            page.extend(value);
        }
    }
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(page)]))
}

/// Returns the pattern and the number of elements to visit.
fn scan_options(options: &[Bytes]) -> Outcome<(Option<&Bytes>, usize)> {
    let mut options = options.iter();
    let mut pattern = None;
    let mut count = 0;
    while let Some(option) = options.next() {
        let value = option_value(&mut options)?;
        match &*Keyword::of(option) {
            b"match" => pattern = Some(value),
            b"count" if integer(value)? > 0 => count = usize::try_from(integer(value)?).unwrap_or(usize::MAX),
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok((pattern, count.clamp(MIN_SCAN_COUNT, MAX_SCAN_COUNT)))
}
