//! Values that are spelled the same way in flags and in spec files.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use thiserror::Error;

use crate::kv::RepairMode;
use crate::protocol::types::parse::{self, ParseError};

/// A value that cannot be parsed. The message follows the name of the flag or key.
#[derive(Debug, Error)]
pub(crate) enum ValueError {
    #[error(transparent)]
    Parse(#[from] ParseError),
    #[error("must be {expected}, got {got:?}")]
    Unexpected { expected: &'static str, got: String },
}

impl ValueError {
    pub(super) fn expected(expected: &'static str, got: &str) -> Self {
        Self::Unexpected { expected, got: got.to_owned() }
    }
}

/// Implements serde's traits through `Display` and `FromStr`.
macro_rules! serde_as_text {
    ($($type:ty),+) => {$(
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                $crate::cli::lab::spec::values::one(deserializer)
            }
        }
    )+};
}
pub(super) use serde_as_text;

serde_as_text!(Time, Size, Share, Switch, ReadRepair, KeyDistribution);

/// Deserializes a scalar, quoted or not, through `FromStr`.
pub(super) fn one<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(deserializer: D) -> Result<T, D::Error> {
    to_text(&toml::Value::deserialize(deserializer)?).parse().map_err(D::Error::custom)
}

/// Deserializes an array, a single value or comma-separated text.
pub(super) fn list<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    let items: Vec<String> = match toml::Value::deserialize(deserializer)? {
        toml::Value::Array(items) => items.iter().map(to_text).collect(),
        other => to_text(&other).split(',').map(str::to_owned).collect(),
    };
    items.iter().map(|item| item.trim().parse().map_err(D::Error::custom)).collect()
}

pub(super) fn to_text(value: &toml::Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Splits `name(a, b)` into its lowercase name and its arguments. Text without parentheses has no arguments.
pub(super) fn split_call(text: &str) -> (String, Vec<&str>) {
    match text.trim().strip_suffix(')').and_then(|call| call.split_once('(')) {
        Some((name, arguments)) => (name.trim().to_lowercase(), arguments.split(',').map(str::trim).collect()),
        None => (text.trim().to_lowercase(), Vec::new()),
    }
}

/// Parses a distribution's parameter, within a range in which sampling is numerically safe.
pub(super) fn parameter(text: &str) -> Result<f64, ValueError> {
    let number = text.trim().parse().ok().filter(|number| (0.0001..=100.0).contains(number));
    number.ok_or_else(|| ValueError::expected("a distribution with a parameter from 0.0001 to 100", text))
}

/// A duration with a unit.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub(crate) struct Time(pub(crate) Duration);

impl FromStr for Time {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse::precise_duration(text).map(Self)
    }
}

impl Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{:?}", self.0).replace('µ', "u"))
    }
}

/// A number of bytes.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub(crate) struct Size(pub(crate) usize);

impl FromStr for Size {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse::size(text).map(Self)
    }
}

impl Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}B", self.0)
    }
}

/// A percentage. The sign is required, because `0.5` could mean a half or half a percent.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub(crate) struct Share {
    pub(crate) percent: f64,
}

impl Share {
    pub(crate) fn fraction(self) -> f64 {
        self.percent / 100.0
    }
}

impl FromStr for Share {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let number = text.trim().strip_suffix('%');
        match number.unwrap_or(text).trim().parse::<f64>() {
            Ok(percent) if percent == 0.0 || (number.is_some() && (0.0..=100.0).contains(&percent)) => {
                Ok(Self { percent })
            }
            _ => Err(ValueError::expected("a percentage up to 100% with its sign, such as \"90%\" or \"0.1%\"", text)),
        }
    }
}

impl Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", self.percent)
    }
}

/// `on` or `off`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Switch(pub(crate) bool);

impl FromStr for Switch {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse::boolean(text).map(Self)
    }
}

impl Display for Switch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0 { "on" } else { "off" })
    }
}

/// A read repair mode. With `Auto`, the node chooses by R.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ReadRepair {
    Auto,
    Sync,
    Async,
    Off,
}

impl ReadRepair {
    pub(crate) const fn mode(self) -> Option<RepairMode> {
        match self {
            Self::Auto => None,
            Self::Sync => Some(RepairMode::Sync),
            Self::Async => Some(RepairMode::Async),
            Self::Off => Some(RepairMode::Off),
        }
    }
}

impl FromStr for ReadRepair {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse::boolean(text).map(|on| if on { Self::Auto } else { Self::Off }).or_else(|_| {
            parse::one_of(
                text,
                &[("auto", Self::Auto), ("sync", Self::Sync), ("async", Self::Async), ("off", Self::Off)],
            )
        })
    }
}

impl Display for ReadRepair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// The popularity of keys, as a Zipf exponent. Zero is uniform.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyDistribution {
    pub(crate) exponent: f64,
}

impl KeyDistribution {
    pub(crate) const UNIFORM: Self = Self { exponent: 0.0 };
    pub(super) const ZIPF: Self = Self { exponent: 0.99 };
}

impl FromStr for KeyDistribution {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (name, arguments) = split_call(text);
        match (name.as_str(), &arguments[..]) {
            ("uniform", []) => Ok(Self::UNIFORM),
            ("zipf", []) => Ok(Self::ZIPF),
            ("zipf", [exponent]) => Ok(Self { exponent: parameter(exponent)? }),
            _ => Err(ValueError::expected("uniform, zipf or zipf(EXPONENT)", text)),
        }
    }
}

impl Display for KeyDistribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.exponent == 0.0 { f.write_str("uniform") } else { write!(f, "zipf({})", self.exponent) }
    }
}
