//! Converts rows to the contents of counters, sets and maps.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use super::error::RowError;
use super::row::{Expiry, Row};
use crate::kv::admin::BucketView;
use crate::kv::{Lifetime, Update, Value};
use crate::protocol::causality::mergeable::DataType;
use crate::protocol::types::parse::excerpt;

/// The settings of a bucket of counters, sets or maps that an import needs.
#[derive(Clone, Copy)]
pub(super) struct MergeableBucket {
    pub(super) data_type: DataType,
    default_ttl: Lifetime,
}

impl MergeableBucket {
    pub(super) fn of(bucket: &BucketView) -> Option<Self> {
        let default_ttl = bucket.ttl.as_deref().and_then(|ttl| ttl.parse().ok()).unwrap_or(Lifetime::Forever);
        Some(Self { data_type: bucket.kind()?.data_type()?, default_ttl })
    }

    /// Sets the contents of a row that has one version.
    pub(super) fn convert(self, mut row: Row) -> Result<Row, RowError> {
        let contents = row.values().next().map(|value| self.contents(value)).transpose()?;
        for version in &mut row.versions {
            // Without a TTL, an update would keep the expiry of the value that it replaces.
            if matches!(version.expiry, Expiry::After(Lifetime::Unsaid)) {
                version.expiry = Expiry::After(self.default_ttl);
            }
        }
        Ok(Row { contents, ..row })
    }

    /// Returns the update that gives an absent key this value.
    fn contents(self, Value { bytes, meta, .. }: &Value) -> Result<Update, RowError> {
        let mode = self.data_type.name();
        if !meta.is_empty() {
            return Err(RowError::Metadata(mode));
        }
        let (expected, parsed) = match self.data_type {
            DataType::Counter => {
                ("a signed 64-bit integer", serde_json::from_slice(bytes).map(|sum| Update::new().increment(sum)))
            }
            DataType::Set => {
                let members = serde_json::from_slice::<Vec<String>>(bytes);
                ("a JSON array of strings", members.map(|all| all.into_iter().fold(Update::new(), Update::insert)))
            }
            DataType::Map => ("a JSON object", map_contents(bytes)),
        };
        let got = || excerpt(&String::from_utf8_lossy(bytes));
        let update = parsed.map_err(|_| RowError::WrongType { mode, expected, got: got() })?;
        update.check(self.data_type)?;
        Ok(update)
    }
}

fn map_contents(json: &[u8]) -> serde_json::Result<Update> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_slice(json)?;
    fields.into_iter().try_fold(Update::new(), |update, (name, value)| update.set(name, value))
}
