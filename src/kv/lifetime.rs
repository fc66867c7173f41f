//! Time to live (TTL) of values, and its text format.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;

use crate::protocol::types::parse;

/// Maximum TTL. Values that must live longer should have no expiry.
pub const LONGEST_TTL: Duration = Duration::from_secs(3650 * 86_400);

const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

pub(crate) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Time to live of a written value.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Lifetime {
    /// Use the bucket's default TTL, or never expire if it has none.
    #[default]
    Unsaid,
    /// Never expire, regardless of the bucket's default.
    Forever,
    /// Expire this long after the write.
    For(Duration),
}

impl Lifetime {
    /// The client gave no TTL.
    pub(crate) const UNSPECIFIED: Self = Self::Unsaid;

    /// Returns the effective TTL given the bucket's default. `None` means no expiry.
    #[must_use]
    pub fn within(self, bucket: Option<Duration>) -> Option<Duration> {
        match self {
            Self::Unsaid => bucket,
            Self::Forever => None,
            Self::For(time) => Some(time),
        }
    }
}

/// Error for text that is not a valid TTL.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("a time to live must be 1ms to 3650d, such as 500ms, 60s, 10m, 3h or 7d, or never; got {0:?}")]
pub struct LifetimeError(pub String);

impl FromStr for Lifetime {
    type Err = LifetimeError;

    fn from_str(text: &str) -> Result<Self, LifetimeError> {
        if parse::same_word(text.trim(), "never") {
            return Ok(Self::Forever);
        }
        let to_error = || LifetimeError(parse::excerpt(text));
        let time = parse::duration_or_seconds(text).map_err(|_| to_error())?;
        if time.is_zero() || time > LONGEST_TTL { Err(to_error()) } else { Ok(Self::For(time)) }
    }
}

impl fmt::Display for Lifetime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unsaid => f.write_str("bucket default"),
            Self::Forever => f.write_str("never"),
            Self::For(time) => {
                let millis = millis(*time);
                let whole = UNITS.into_iter().find(|(_, unit)| millis > 0 && millis.is_multiple_of(*unit));
                let (name, unit) = whole.unwrap_or(("ms", 1));
                write!(f, "{}{name}", millis / unit)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_to_live_have_units_and_bounds() {
        let lifetime = |ms| Ok(Lifetime::For(Duration::from_millis(ms)));
        for (text, ms) in [("1ms", 1), ("60", 60_000), ("10m", 600_000), ("3h", 10_800_000), ("3650d", 315_360_000_000)]
        {
            assert_eq!(text.parse(), lifetime(ms), "{text}");
        }
        assert_eq!("never".parse(), Ok(Lifetime::Forever));
        for bad in ["", "0s", "0", "s", "-1s", "3651d", "99999999999999999999s"] {
            let error = bad.parse::<Lifetime>().expect_err(bad).to_string();
            assert!(error.contains("1ms to 3650d") && error.contains(&format!("{bad:?}")), "{error}");
        }
    }

    #[test]
    fn request_ttl_overrides_bucket_default() {
        let hour = Duration::from_secs(3600);
        let day = Duration::from_secs(86_400);
        assert_eq!(Lifetime::UNSPECIFIED.within(Some(day)), Some(day));
        assert_eq!(Lifetime::UNSPECIFIED.within(None), None);
        assert_eq!(Lifetime::Forever.within(Some(day)), None);
        assert_eq!(Lifetime::For(hour).within(Some(day)), Some(hour));
    }

    proptest! {
        #[test]
        fn ttl_round_trips_through_text(millis in 1..=315_360_000_000_u64) {
            let lifetime = Lifetime::For(Duration::from_millis(millis));
            prop_assert_eq!(lifetime.to_string().parse(), Ok(lifetime));
        }
    }
}
