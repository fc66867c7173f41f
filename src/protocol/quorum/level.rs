//! Consistency levels, with the same meanings as in Cassandra.
//!
//! [`requirement`](super::requirement) converts a level into the replicas that must respond.

use std::fmt;
use std::str::FromStr;

use serde::de::{Deserialize, Deserializer, Error as _};
use serde::ser::{Serialize, Serializer};
use thiserror::Error;

use crate::protocol::types::{json, parse};

/// A consistency level: the number of replicas that must respond.
///
/// Written as a name or a number, and as a string in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Level {
    /// The given number of replicas.
    Count(u8),
    /// One replica.
    One,
    /// Two replicas.
    Two,
    /// Three replicas.
    Three,
    /// A majority of all replicas.
    Quorum,
    /// All replicas.
    All,
    /// One replica in the region of the node that received the request.
    LocalOne,
    /// A majority of the replicas in the region of the node that received the request.
    LocalQuorum,
    /// A majority of the replicas in each region.
    EachQuorum,
    /// One owner or fallback; a hint is enough. Valid only for writes.
    Any,
}

/// The level names, as listed in error messages.
const LEVEL_NAMES: &str = "one, two, three, quorum, all, local_one, local_quorum, each_quorum, any";

/// An error for an invalid consistency level.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LevelError {
    /// The text is neither a level name nor a valid number.
    #[error("{0:?} is not a consistency level; use a number from 1 to N, or one of: {LEVEL_NAMES}")]
    Unknown(String),
    /// The level is zero.
    #[error("the consistency level cannot be 0; use a number from 1 to N, or one of: {LEVEL_NAMES}")]
    Zero,
    /// The level exceeds the number of replicas.
    #[error(
        "the consistency level requires {asked} replicas, but the key has {n}; use a number from 1 to {n}, \
         quorum or all"
    )]
    TooMany {
        /// Number of replicas requested.
        asked: usize,
        /// The effective N.
        n: usize,
    },
    /// `durable` exceeds W.
    #[error("durable={durable} exceeds the {needed} acknowledgements that the write requires; use 0 to {needed}")]
    TooDurable {
        /// Number of flushed acknowledgements requested.
        durable: usize,
        /// Number of acknowledgements required (W).
        needed: usize,
    },
    /// A `local_` level where the coordinator's region has no replica.
    #[error("region {0:?} has no replica of this key; use quorum, each_quorum or a number")]
    NoneInRegion(String),
    /// No layout gives this object an owner.
    #[error(
        "this object has no owners, because the regions of its bucket have no members; add nodes there, or assign \
         another region with `quorate bucket set BUCKET regions.REGION=3`"
    )]
    NoOwners,
    /// A read requested `any`, which is valid only for writes.
    #[error("consistency level any is valid only for writes; read with one or higher")]
    AnyReads,
}

impl Level {
    /// All levels that have a name.
    pub const NAMED: [Self; 9] = [
        Self::One,
        Self::Two,
        Self::Three,
        Self::Quorum,
        Self::All,
        Self::LocalOne,
        Self::LocalQuorum,
        Self::EachQuorum,
        Self::Any,
    ];

    /// Returns the fixed replica count, such as 2 for `two` and 1 for `any`, or `None` if the level depends on N or the
    /// region.
    #[must_use]
    pub const fn number(self) -> Option<usize> {
        match self {
            Self::Count(count) => Some(count as usize),
            Self::One | Self::Any => Some(1),
            Self::Two => Some(2),
            Self::Three => Some(3),
            _ => None,
        }
    }

    /// Returns whether any two requests at this level in one region share a replica, whatever the number of replicas.
    pub(crate) const fn overlaps_itself(self) -> bool {
        matches!(self, Self::Quorum | Self::All | Self::LocalQuorum | Self::EachQuorum)
    }

    /// Returns whether one response meets the level, whatever the number of replicas.
    pub(crate) const fn is_one(self) -> bool {
        matches!(self, Self::LocalOne) || matches!(self.number(), Some(1))
    }

    /// Returns the level at which to list a linearizable bucket with `n` replicas. Only a level of one asks for a stale
    /// result, so any other that may be no majority becomes `quorum`.
    pub(crate) fn for_linearizable_listing(self, n: usize) -> Self {
        let is_minority = self.number().is_some_and(|count| count > 1 && 2 * count <= n);
        if is_minority || self == Self::LocalQuorum { Self::Quorum } else { self }
    }

    /// Returns whether the level selects the same replicas from regions `one` and `other`. False only for a `local_`
    /// level and different regions.
    #[must_use]
    pub fn selects_same_replicas(self, one: &str, other: &str) -> bool {
        one == other || !matches!(self, Self::LocalOne | Self::LocalQuorum)
    }

    /// Returns the level's name, or `None` for a number.
    const fn name(self) -> Option<&'static str> {
        Some(match self {
            Self::Count(_) => return None,
            Self::One => "one",
            Self::Two => "two",
            Self::Three => "three",
            Self::Quorum => "quorum",
            Self::All => "all",
            Self::LocalOne => "local_one",
            Self::LocalQuorum => "local_quorum",
            Self::EachQuorum => "each_quorum",
            Self::Any => "any",
        })
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name(), self.number()) {
            (Some(word), _) => f.write_str(word),
            (None, count) => write!(f, "{}", count.unwrap_or_default()),
        }
    }
}

impl FromStr for Level {
    type Err = LevelError;

    /// Parses a level name or a decimal number from 1 to 255. Names ignore case and may use `-` for `_`.
    fn from_str(text: &str) -> Result<Self, LevelError> {
        let text = text.trim();
        if let Some(named) =
            Self::NAMED.into_iter().find(|level| level.name().is_some_and(|name| parse::same_word(name, text)))
        {
            return Ok(named);
        }

        if text == "0" {
            return Err(LevelError::Zero);
        }

        let plain = text.bytes().all(|b| b.is_ascii_digit()) && !text.starts_with('0');
        match text.parse() {
            Ok(count) if plain => Ok(Self::Count(count)),
            _ => Err(LevelError::Unknown(parse::excerpt(text))),
        }
    }
}

impl Serialize for Level {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Level {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Binary formats cannot report whether a string or a number follows.
        let text = if deserializer.is_human_readable() {
            json::text_or_number(deserializer)?.unwrap_or_default()
        } else {
            String::deserialize(deserializer)?
        };
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_round_trip_through_text_and_json() {
        for level in Level::NAMED.into_iter().chain((1..=255).map(Level::Count)) {
            assert_eq!(level.to_string().parse(), Ok(level));
            assert_eq!(level.to_string().to_uppercase().replace('_', "-").parse(), Ok(level));
            let json = serde_json::to_string(&level).unwrap();
            assert_eq!(json, format!("\"{level}\""));
            assert_eq!(serde_json::from_str::<Level>(&json).unwrap(), level);
        }
    }

    #[test]
    fn invalid_level_error_lists_the_valid_values() {
        let error = "qourum".parse::<Level>().unwrap_err();
        assert_eq!(
            error.to_string(),
            "\"qourum\" is not a consistency level; use a number from 1 to N, or one of: one, two, three, \
             quorum, all, local_one, local_quorum, each_quorum, any"
        );
        assert_eq!("0".parse::<Level>(), Err(LevelError::Zero));
        for bad in ["", "-1", "+1", "01", "00", "256", "1.5", "1e0", "٣"] {
            assert_eq!(bad.parse::<Level>(), Err(LevelError::Unknown(bad.into())), "{bad:?}");
        }
        let long = "x".repeat(100_000).parse::<Level>().unwrap_err();
        assert_eq!(long, LevelError::Unknown("x".repeat(64)), "long input must be truncated in the error");
    }

    #[test]
    fn error_message_lists_every_named_level() {
        let words: Vec<_> = Level::NAMED.iter().map(ToString::to_string).collect();
        assert_eq!(words.join(", "), LEVEL_NAMES);
    }
}
