//! Raw setting values and their conversion to typed values.

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use super::log_filter;
use super::units::host_port;
use crate::dynamo::replica::Reserve;
use crate::node::SampleRate;
use crate::protocol::quorum::{Level, LevelError};
use crate::protocol::types::ClusterId;
use crate::protocol::types::parse::{self, ParseError};

/// Error for a value that does not have the form its setting requires.
#[derive(Debug, Error)]
pub(super) enum ValueError {
    #[error("must be {expected}, got {got}")]
    Unexpected { expected: String, got: String },
    #[error(r#"must be a TOML array of strings, got {0}; quote it for the shell, as in '["a", "b"]', or write a,b"#)]
    Array(String),
    #[error("must be a path, as a non-empty string")]
    Path,
    #[error("must be a consistency level: {0}")]
    Level(LevelError),
    #[error(transparent)]
    Parse(#[from] ParseError),
    /// The message of the public address parser.
    #[error("{0}")]
    Syntax(String),
}

/// An unparsed setting value: typed if it came from a TOML file, otherwise a string.
#[derive(Clone, Debug)]
pub(super) enum RawValue {
    /// Text: from a file, the environment or a flag.
    Text(String),
    /// A number in a file.
    Number(i64),
    /// `true` or `false` in a file.
    Switch(bool),
    /// A list of strings.
    List(Vec<String>),
    /// The name of a TOML type that no setting accepts, such as a float or date.
    Other(&'static str),
}

impl RawValue {
    pub(super) fn from_toml(value: &toml::Value) -> Self {
        match value {
            toml::Value::String(text) => Self::Text(text.clone()),
            toml::Value::Integer(number) => Self::Number(*number),
            toml::Value::Boolean(on) => Self::Switch(*on),
            toml::Value::Array(items) => {
                let texts: Option<Vec<String>> = items.iter().map(|item| item.as_str().map(str::to_owned)).collect();
                texts.map_or(Self::Other("a list with non-string items"), Self::List)
            }
            other => Self::Other(other.type_str()),
        }
    }

    fn expected(&self, expected: &str) -> ValueError {
        ValueError::Unexpected { expected: expected.to_owned(), got: self.describe() }
    }

    fn describe(&self) -> String {
        match self {
            Self::Text(text) => format!("{text:?}"),
            Self::Number(number) => number.to_string(),
            Self::Switch(on) => on.to_string(),
            Self::List(items) => format!("{items:?}"),
            Self::Other(kind) => (*kind).to_owned(),
        }
    }

    pub(super) fn text(&self) -> Result<String, ValueError> {
        match self {
            Self::Text(text) if !text.is_empty() => Ok(text.clone()),
            _ => Err(self.expected("a non-empty string")),
        }
    }

    pub(super) fn number<T: TryFrom<i64> + std::str::FromStr>(&self) -> Result<T, ValueError> {
        let number = match self {
            Self::Number(number) => T::try_from(*number).ok(),
            Self::Text(text) => text.parse().ok(),
            _ => None,
        };
        number.ok_or_else(|| self.expected("a whole number"))
    }

    /// Returns the value as the user would write it on the command line.
    fn as_typed(&self) -> String {
        match self {
            Self::Text(text) => text.clone(),
            other => other.describe(),
        }
    }

    pub(super) fn boolean(&self) -> Result<bool, ValueError> {
        Ok(parse::boolean(&self.as_typed())?)
    }

    pub(super) fn log_filter(&self) -> Result<String, ValueError> {
        Ok(log_filter::normalize(&self.text()?))
    }

    /// Parses a list. As text, it is a TOML array or has commas between its items.
    pub(super) fn list(&self) -> Result<Vec<String>, ValueError> {
        match self {
            Self::List(items) => Ok(items.clone()),
            Self::Text(text) if is_array(text) => {
                let table = toml::from_str::<toml::Table>(&format!("list = {text}")).ok();
                match table.as_ref().and_then(|table| table.get("list")).map(Self::from_toml) {
                    Some(Self::List(items)) => Ok(items),
                    _ => Err(ValueError::Array(text.clone())),
                }
            }
            Self::Text(text) => {
                Ok(text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
            }
            _ => Err(self.expected("a list of strings")),
        }
    }

    pub(super) fn duration(&self) -> Result<Duration, ValueError> {
        Ok(parse::duration(&self.as_typed())?)
    }

    pub(super) fn size(&self) -> Result<usize, ValueError> {
        Ok(parse::size(&self.as_typed())?)
    }

    /// Parses a disk reserve: a percentage such as `5%`, or a size.
    pub(super) fn reserve(&self) -> Result<Reserve, ValueError> {
        let text = self.text()?;
        let reserve = match text.strip_suffix('%') {
            Some(percent) => percent.trim().parse().ok().map(Reserve::Percent),
            None => parse::size(&text).ok().map(|bytes| Reserve::Bytes(bytes as u64)),
        };
        reserve.ok_or_else(|| self.expected("a percentage such as 5% or a size such as 10GiB"))
    }

    pub(super) fn sample_rate(&self) -> Result<SampleRate, ValueError> {
        let rate = self.text().ok().and_then(|text| text.parse().ok());
        rate.ok_or_else(|| self.expected(r#"a percentage from 0% to 100%, such as "0.5%""#))
    }

    pub(super) fn address(&self) -> Result<String, ValueError> {
        let text = self.text()?;
        host_port(&text).map_err(ValueError::Syntax)?;
        Ok(text)
    }

    pub(super) fn addresses(&self) -> Result<Vec<String>, ValueError> {
        let all = self.list()?;
        all.iter().try_for_each(|address| host_port(address).map(|_| ())).map_err(ValueError::Syntax)?;
        Ok(all)
    }

    pub(super) fn path(&self) -> Result<PathBuf, ValueError> {
        // The value is not repeated, because it may be a secret given in place of its file.
        self.text().map(PathBuf::from).map_err(|_| ValueError::Path)
    }

    pub(super) fn cluster_id(&self) -> Result<ClusterId, ValueError> {
        self.as_typed().parse().map_err(|_| self.expected("a cluster ID, as in `quorate status`"))
    }

    pub(super) fn level(&self) -> Result<Level, ValueError> {
        self.as_typed().parse().map_err(ValueError::Level)
    }

    pub(super) fn one_of<T: Copy>(&self, words: &[(&str, T)]) -> Result<T, ValueError> {
        Ok(parse::one_of(&self.as_typed(), words)?)
    }
}

/// Returns whether `text` is meant as an array. An address such as `[::1]:7402` also starts with a bracket.
fn is_array(text: &str) -> bool {
    let Some(rest) = text.trim().strip_prefix('[') else { return false };
    rest.ends_with(']') || rest.trim_start().starts_with(['"', '\''])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_is_percentage_or_size() {
        let reserve = |text: &str| RawValue::Text(text.into()).reserve();
        assert_eq!(reserve("5%").ok(), Some(Reserve::Percent(5)));
        assert_eq!(reserve("1GiB").ok(), Some(Reserve::Bytes(1 << 30)));
        for bad in ["", "%", "5", "-1%", "300%", "1.5%"] {
            assert!(reserve(bad).is_err(), "{bad:?}");
        }
    }
}
