//! Reads each row's expiry from one of its columns or fields.

use super::args::FileArgs;
use super::error::RowError;
use super::row::Expiry;
use crate::kv::Lifetime;
use crate::kv::wire::date::parse_rfc3339;
use crate::protocol::types::Wall;
use crate::protocol::types::parse::excerpt;

/// September 2001 in Unix milliseconds. As seconds, that would be thousands of years ahead. A number for an earlier time is
/// more likely a time to live, or a marker for none.
const MIN_MILLIS: f64 = 1e12;

#[derive(Clone)]
pub(super) struct ExpiryColumn {
    pub(super) name: String,
    /// Whether it has a time to live, and not the time of expiry.
    is_ttl: bool,
}

impl ExpiryColumn {
    pub(super) fn of(args: &FileArgs) -> Option<Self> {
        let name = args.ttl_column.clone().or_else(|| args.expires_column.clone())?;
        Some(Self { name, is_ttl: args.ttl_column.is_some() })
    }

    pub(super) const fn flag(&self) -> &'static str {
        if self.is_ttl { "--ttl-column" } else { "--expires-column" }
    }

    /// Parses a cell. An empty one leaves the expiry to `--ttl` or the bucket.
    pub(super) fn parse(&self, cell: &str) -> Result<Expiry, RowError> {
        let cell = cell.trim();
        if cell.is_empty() {
            return Ok(Expiry::After(Lifetime::UNSPECIFIED));
        }
        if self.is_ttl {
            return Ok(Expiry::After(cell.parse()?));
        }
        parse_time(cell).map(Expiry::At).ok_or_else(|| RowError::NotTime(excerpt(cell)))
    }
}

fn parse_time(text: &str) -> Option<Wall> {
    if let Ok(number) = text.parse::<f64>() {
        let millis = if number >= MIN_MILLIS { number } else { number * 1e3 };
        return (millis.is_finite() && millis >= MIN_MILLIS).then(|| Wall(millis.round() as u64));
    }

    // cqlsh writes the offset as +0000, and PostgreSQL as +00.
    let (hours, minutes) = text.split_at_checked(text.len().checked_sub(2)?)?;
    [text.to_owned(), format!("{hours}:{minutes}"), format!("{text}:00")].iter().find_map(|form| parse_rfc3339(form))
}
