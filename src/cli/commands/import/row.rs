//! A parsed row: a key and the versions to store under it.

use super::error::{FileError, RowError};
use crate::cli::export_format::{Boundary, ExportedKey, ExportedSettings, FieldError};
use crate::kv::{Error, Lifetime, SiblingView, Update, Value, WriteOptions, check_expiry, check_write};
use crate::protocol::index::MAX_PER_BUCKET;
use crate::protocol::types::{Key, Wall};
use crate::server::http::check_header_safe;

pub(crate) struct Row {
    pub(super) key: Key,
    /// Oldest first. Only an export has more than one.
    pub(super) versions: Vec<Version>,
    /// For a counter, set or map, the updates that give an absent key the row's value. Otherwise empty.
    pub(super) updates: Vec<Update>,
    /// Whether a cluster held the row, which may then exceed what a client can write.
    pub(super) was_stored: bool,
    /// Whether the row is written with `ignore_limits`.
    pub(super) exceeds_limits: bool,
    /// For a part of a large collection, the number of elements in the parts before it.
    pub(super) offset: Option<u64>,
    /// The settings of the bucket that the row was exported from.
    pub(super) settings: ExportedSettings,
    /// Set if the row is the first or last line of an export.
    pub(super) boundary: Option<Boundary>,
}

pub(super) struct Version {
    /// `None` for a delete that was concurrent with a write.
    pub(super) value: Option<Value>,
    pub(super) expiry: Expiry,
}

#[derive(Clone, Copy)]
pub(super) enum Expiry {
    After(Lifetime),
    At(Wall),
}

/// The number of a row's first line, with the row or the reason that it is invalid.
pub(super) type ParsedRow = (u64, Result<Row, RowError>);

/// A parser for one file format.
pub(super) trait RowReader {
    fn next_row(&mut self) -> Result<Option<ParsedRow>, FileError>;
}

impl Row {
    pub(super) fn from_json(key: &str, object: Vec<u8>, expiry: Expiry) -> Result<Self, RowError> {
        let value = Value { content_type: Some("application/json".to_owned()), ..Value::from(object) };
        let version = Version { value: Some(value), expiry };
        Ok(Self {
            key: Key::new(key.to_owned())?,
            versions: vec![version],
            updates: Vec::new(),
            was_stored: false,
            exceeds_limits: false,
            offset: None,
            settings: ExportedSettings::default(),
            boundary: None,
        })
    }

    pub(super) fn from_export(exported: ExportedKey) -> Result<Self, FieldError> {
        if exported.bucket.settings.indexes.len() > MAX_PER_BUCKET {
            return Err(FieldError::TooManyIndexes);
        }
        let mut row = Self {
            key: exported.key()?,
            versions: Vec::new(),
            updates: Vec::new(),
            was_stored: true,
            exceeds_limits: false,
            offset: exported.offset,
            settings: exported.bucket.settings,
            boundary: exported.bucket.boundary,
        };
        for sibling in exported.siblings.into_iter().rev() {
            let expiry = sibling.expires_at()?.map_or(Expiry::After(Lifetime::Forever), Expiry::At);
            row.versions.push(Version { expiry, value: sibling.into_value()? });
        }
        if row.values().next().is_some() { Ok(row) } else { Err(FieldError::NoValue) }
    }

    /// Creates the row of a key from its values and their expiry times, newest first. `None` stands for a delete.
    #[cfg(feature = "backup")]
    pub(crate) fn from_values(
        key: Key,
        values: impl DoubleEndedIterator<Item = (Option<Value>, Option<Wall>)>,
        settings: ExportedSettings,
    ) -> Self {
        let expiry = |expires_at: Option<Wall>| expires_at.map_or(Expiry::After(Lifetime::Forever), Expiry::At);
        let versions = values.rev().map(|(value, expires_at)| Version { value, expiry: expiry(expires_at) }).collect();
        Self {
            key,
            versions,
            updates: Vec::new(),
            was_stored: true,
            exceeds_limits: false,
            offset: None,
            settings,
            boundary: None,
        }
    }

    /// Applies `--ttl`, which replaces the expiry in an export but not that from a column.
    pub(super) fn with_ttl(mut self, ttl: Option<Lifetime>) -> Self {
        for version in &mut self.versions {
            if self.was_stored || matches!(version.expiry, Expiry::After(Lifetime::UNSPECIFIED)) {
                version.expiry = ttl.map_or(version.expiry, Expiry::After);
            }
        }
        self
    }

    pub(super) fn has(&self, sibling: &SiblingView) -> bool {
        self.versions.iter().any(|version| version.value == sibling.value)
    }

    /// Returns the number of writes that store the row.
    pub(super) fn writes(&self) -> usize {
        self.versions.len().max(self.updates.len())
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Value> {
        self.versions.iter().filter_map(|version| version.value.as_ref())
    }

    /// Validates metadata and expiry times as a node would, so that no sibling is stored if a later one is invalid.
    pub(crate) fn check_attributes(&self, now: Wall) -> Result<(), Error> {
        for value in self.values() {
            if !self.exceeds_limits {
                check_header_safe(value)?;
            }
            check_write(Some(value), &WriteOptions::default(), u64::MAX)?;
        }
        self.versions.iter().try_for_each(|version| match version.expiry {
            Expiry::At(at) => check_expiry(at, Lifetime::UNSPECIFIED, now),
            Expiry::After(_) => Ok(()),
        })
    }

    /// Removes the versions that have expired, and returns whether a value remains.
    pub(super) fn retain_live(&mut self, now: Wall) -> bool {
        self.versions.retain(|version| !matches!(version.expiry, Expiry::At(at) if at <= now));
        self.values().next().is_some()
    }

    /// Returns the total size of the values and their metadata.
    pub(crate) fn size(&self) -> usize {
        let meta = |value: &Value| value.meta.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
        self.values().map(|value| value.bytes.len() + meta(value)).sum()
    }
}
