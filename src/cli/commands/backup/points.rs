//! The parts that `restore --at`, `undo` and `history` share: times, the description of a point, and its rows.

use super::original::Original;
use super::target::check_row;
use crate::cli::backup::archive::{ArchiveError, KeyState, Moment, Point};
use crate::cli::backup::{BackupError, Repository};
use crate::cli::commands::import::{Limits, Row};
use crate::cli::support::output::warn;
use crate::kv::wire::date::{parse_rfc3339, rfc3339};
use crate::platform::env::Env;
use crate::protocol::types::Wall;

/// Each message starts a new line, because clap does not wrap it.
#[derive(Debug, thiserror::Error)]
pub(super) enum TimeError {
    #[error("\na time without a zone is ambiguous; add Z for UTC, or an offset such as +01:00")]
    NoZone,
    #[error(
        "\nexpected a time with seconds and a zone, such as 2027-01-31T14:02:00Z,\nor a relative one such as `10m ago`"
    )]
    Malformed,
    #[error("\nthat time is in the future; it is now {}", rfc3339(*.0))]
    Future(Wall),
}

pub(super) fn parse_time(text: &str) -> Result<Wall, TimeError> {
    let now = Env::real().clock.wall();
    if text == "now" {
        return Ok(now);
    }
    if let Some(age) = text.trim().strip_suffix("ago") {
        let age = humantime::parse_duration(age.trim()).map_err(|_| TimeError::Malformed)?;
        return Ok(Wall(now.0.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))));
    }

    // Git puts a space before the offset, and Go also names the zone after it.
    let text = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [date, time, offset] | [date, time, offset, _] if offset.starts_with(['+', '-']) => {
            format!("{date} {time}{offset}")
        }
        _ => text.trim().replace(" UTC", "Z"),
    };
    // `date -Ins` separates the fraction with a comma, `date +%z` prints +0100, and PostgreSQL +01.
    let text = text.replace(',', ".");
    let with_colon =
        text.split_at_checked(text.len().saturating_sub(2)).map(|(front, minutes)| format!("{front}:{minutes}"));
    match [text.clone(), format!("{text}:00")].into_iter().chain(with_colon).find_map(|text| parse_rfc3339(&text)) {
        Some(time) if time > now => Err(TimeError::Future(now)),
        Some(time) => Ok(time),
        None if parse_rfc3339(&format!("{text}Z")).is_some() => Err(TimeError::NoZone),
        None => Err(TimeError::Malformed),
    }
}

pub(super) fn parse_moment(text: &str) -> Result<Moment, TimeError> {
    if text == "latest" { Ok(Moment::Latest) } else { parse_time(text).map(Moment::At) }
}

pub(super) fn describe(point: &Point<'_>) -> String {
    format!("every write before {}, and none after {}", rfc3339(point.covers), rfc3339(point.ends))
}

pub(super) fn point_json(point: &Point<'_>) -> serde_json::Value {
    let chain = point.chain.name.to_string();
    serde_json::json!({ "chain": chain, "covers": rfc3339(point.covers), "ends": rfc3339(point.ends) })
}

/// Returns the bucket's settings at a point, and the prefix of the keys that are both archived and `wanted`.
pub(super) async fn original_at(
    repository: &Repository,
    point: &Point<'_>,
    wanted: &str,
) -> Result<(Original, String), BackupError> {
    let header = point.header(repository).await?;
    let original = Original::in_archive(point.chain, &header);
    let original = original.ok_or_else(|| ArchiveError::NewerFormat(format!("in chain {}", point.chain.name)))?;
    if wanted.starts_with(&header.prefix) {
        return Ok((original, wanted.to_owned()));
    }
    if !header.prefix.starts_with(wanted) {
        return Err(ArchiveError::OtherPrefix(header.prefix).into());
    }
    warn("note:", &format!("this archive has only the keys with the prefix {:?}", header.prefix));
    Ok((original, header.prefix))
}

/// Returns the row that gives a key this state, or the reason that it cannot be written.
pub(super) fn row_of(state: KeyState, original: &Original, limits: &Limits, now: Wall) -> Result<Row, String> {
    if state.is_omitted() {
        return Err("the archive omits a Redis collection above max_value; restore it from a backup".to_owned());
    }
    let delete = state.values.is_empty().then_some((None, None));
    let values = state.values.into_iter().map(|(value, expires_at)| (Some(value), expires_at));
    check_row(Row::from_values(state.key, values.chain(delete), original.limits.clone()), limits, now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_may_have_any_common_zone_but_needs_one() {
        for text in [
            "1970-01-01T00:00:01Z",
            "1970-01-01 00:00:01 UTC",
            "1970-01-01T01:00:01,000+0100",
            "1970-01-01 01:00:01+01",
            "1970-01-01 01:00:01 +0100",
            "1970-01-01 00:00:01.000 +0000 UTC",
            "1969-12-31 19:00:01 -0500 EST",
        ] {
            assert_eq!(parse_time(text).unwrap(), Wall(1000), "{text}");
        }
        let times = ["601s ago", "10m ago", "9 minutes ago"].map(|text| parse_time(text).unwrap());
        assert!(times.is_sorted() && times[2] < parse_time("8m ago").unwrap());
        assert!(matches!(parse_time("1970-01-01T00:00:01"), Err(TimeError::NoZone)));
        assert!(
            ["", "é", "1970-01-01", "14:02", "long ago"]
                .iter()
                .all(|text| matches!(parse_time(text), Err(TimeError::Malformed)))
        );
    }
}
