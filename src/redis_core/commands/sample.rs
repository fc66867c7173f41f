//! Selections that hashes, sets and sorted sets share: random samples and scans.

use bytes::Bytes;

use super::args::{Keyword, integer, option_value, symmetric_integer};
use crate::redis_core::error::{CommandError, Outcome};
use crate::redis_core::glob::glob_matches;
use crate::redis_core::limits::BYTES_PER_STEP;
use crate::redis_core::reply::Reply;
use crate::redis_core::slot::Slot;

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
