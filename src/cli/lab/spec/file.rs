//! Parses spec files, and locates their keys for error messages.

use thiserror::Error;
use toml::de::{DeTable, DeValue};

use super::Spec;

/// An invalid spec.
#[derive(Debug, Error)]
#[error("{key}: {problem}")]
pub(crate) struct SpecError {
    /// Path of the offending key, such as `faults[0].at`.
    pub(crate) key: String,
    pub(crate) problem: String,
    /// Known only for parse errors. Use [`line_of`] for the others.
    pub(crate) line: Option<usize>,
}

impl Spec {
    /// Parses a spec without checking its limits, because flags may still change it.
    pub(crate) fn from_toml(text: &str) -> Result<Self, SpecError> {
        let located = |key: String, error: &toml::de::Error| SpecError {
            key,
            problem: error.message().to_owned(),
            line: error.span().map(|span| line_at(text, span.start)),
        };
        let document = toml::Deserializer::parse(text).map_err(|error| located("invalid TOML".into(), &error))?;
        serde_path_to_error::deserialize(document).map_err(|error| located(error.path().to_string(), error.inner()))
    }
}

/// Returns the line of a key, or of its table if the file omits the key.
pub(crate) fn line_of(text: &str, key: &str) -> Option<usize> {
    let root = DeValue::Table(DeTable::parse(text).ok()?.into_inner());
    let mut value = &root;
    let mut line = None;
    for part in key.split(['.', '[', ']']).filter(|part| !part.is_empty()) {
        let Some(inner) = part.parse::<usize>().map_or_else(|_| value.get(part), |index| value.get(index)) else {
            break;
        };
        value = inner.get_ref();
        line = Some(line_at(text, inner.span().start));
    }
    line
}

fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}
