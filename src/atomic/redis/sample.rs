//! Selections that hashes, sets and sorted sets share: random samples and scans.

use bytes::Bytes;

use super::args::{Keyword, integer, option_value, symmetric_integer};
use super::error::{CommandError, Outcome};
use super::slot::{BYTES_PER_STEP, Slot};
use super::{Reply, glob_matches};

/// Maximum size of a sample with repetitions.
const MAX_REPEATED: u64 = 100_000;

/// A seeded generator (SplitMix64).
#[derive(Clone, Copy)]
pub(super) struct Random(u64);

impl Random {
    pub(super) const fn new(seed: u64) -> Self {
        Self(seed)
    }

    pub(super) const fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns an independent generator, which can be used while the slot is borrowed.
    pub(super) const fn fork(&mut self) -> Self {
        Self(self.next())
    }

    fn below(&mut self, bound: usize) -> usize {
        ((u128::from(self.next()) * bound as u128) >> 64) as usize
    }

    pub(super) fn choose<T>(&mut self, mut items: impl ExactSizeIterator<Item = T>) -> Option<T> {
        items.nth(self.below(items.len()))
    }

    /// Chooses up to `count` distinct items or, if `count` is negative, exactly `-count` items that may repeat.
    pub(super) fn sample<T: Copy>(&mut self, items: impl Iterator<Item = T>, count: i64) -> Outcome<Vec<T>> {
        let mut items: Vec<T> = items.collect();
        match usize::try_from(count) {
            Ok(count) if count < items.len() => {
                for index in 0..count {
                    let other = index + self.below(items.len() - index);
                    items.swap(index, other);
                }
                items.truncate(count);
                Ok(items)
            }
            Err(_) if !items.is_empty() => match count.unsigned_abs() {
                count @ ..=MAX_REPEATED => Ok((0..count).map(|_| items[self.below(items.len())]).collect()),
                _ => Err(CommandError::Invalid("value is out of range, a negative count must be at least -100000")),
            },
            _ => Ok(items),
        }
    }
}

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

/// Answers a scan in one page. `elements` returns each name with the value that follows it in the reply, if any.
pub(super) fn scan(
    slot: &mut Slot<'_>,
    args: &[Bytes],
    elements: impl FnOnce(&mut Slot<'_>) -> Outcome<Vec<(Bytes, Option<Bytes>)>>,
) -> Outcome {
    let cursor = std::str::from_utf8(&args[0]).ok().and_then(|text| text.parse::<i128>().ok());
    if !args[0].is_empty() && cursor.is_none_or(|cursor| cursor.unsigned_abs() > u64::MAX.into()) {
        return Err(CommandError::Invalid("invalid cursor"));
    }
    let elements = elements(slot)?;
    let pattern = if elements.is_empty() { None } else { scan_pattern(&args[1..])? };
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
    Ok(Reply::Array(vec![Reply::bulk("0"), Reply::bulks(page)]))
}

fn scan_pattern(options: &[Bytes]) -> Outcome<Option<&Bytes>> {
    let (mut options, mut pattern) = (options.iter(), None);
    while let Some(option) = options.next() {
        let value = option_value(&mut options)?;
        match &*Keyword::of(option) {
            b"match" => pattern = Some(value),
            b"count" if integer(value)? > 0 => {}
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok(pattern)
}
