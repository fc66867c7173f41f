//! Turns a JSON object into a row.

use std::cell::Cell;
use std::sync::Once;

use super::args::FileArgs;
use super::error::{FileError, RowError};
use super::expiry::ExpiryColumn;
use super::key::{KeySpec, find_field};
use super::row::{Expiry, Row};
use super::typed;
use crate::cli::support::json_text::{compact, text_of};
use crate::cli::support::output::note;
use crate::kv::Lifetime;
use crate::protocol::types::parse::excerpt;

pub(super) struct ObjectParser {
    pub(super) key: KeySpec,
    expiry: Option<ExpiryColumn>,
    /// Whether any row has had the expiry's field.
    has_seen_expiry: Cell<bool>,
    keeps_types: bool,
    conversion_note: Once,
}

/// A row's value and key.
struct Document {
    json: String,
    key: String,
    /// The store whose types were removed.
    typed_by: Option<&'static str>,
}

impl ObjectParser {
    pub(super) fn new(key: KeySpec, args: &FileArgs) -> Self {
        Self {
            key,
            expiry: ExpiryColumn::of(args),
            has_seen_expiry: Cell::new(false),
            keeps_types: args.keep_types,
            conversion_note: Once::new(),
        }
    }

    pub(super) fn has_key(&self, object: &str) -> bool {
        self.document(object).is_ok()
    }

    pub(super) fn has_wrapped_key(&self, object: &str) -> bool {
        matches!(self.document(object), Err(RowError::WrappedKey { .. }))
    }

    pub(super) fn parse(&self, object: &str) -> Result<Row, RowError> {
        let Document { json, key, typed_by } = self.document(object)?;
        if let Some(store) = typed_by {
            let text = || format!("note: storing {store}'s typed JSON as plain documents; --keep-types would keep it");
            self.conversion_note.call_once(|| note(&text()));
        }

        let mut expiry = Expiry::After(Lifetime::UNSPECIFIED);
        if let Some(column) = &self.expiry
            && let Some(value) = find_field(&json, &column.name)
        {
            self.has_seen_expiry.set(true);
            if value.get() != "null" {
                expiry = column.parse(&text_of(value))?;
            }
        }
        Row::from_json(&key, json.into_bytes(), expiry)
    }

    /// Checks, at the end of the file, that the name of the expiry's field was right. Single rows may lack it.
    pub(super) fn finish(&self) -> Result<(), FileError> {
        match &self.expiry {
            Some(column) if !self.has_seen_expiry.get() => {
                Err(FileError::NoExpiryField { flag: column.flag(), name: excerpt(&column.name) })
            }
            _ => Ok(()),
        }
    }

    fn document(&self, object: &str) -> Result<Document, RowError> {
        // Compacting would join the tokens of invalid JSON, so the text is parsed first.
        let written_key = match self.key.of_object(object) {
            Err(RowError::Json(error)) => return Err(RowError::of_json(error, object)),
            key => key,
        };
        let json = compact(object);
        let converted = if self.keeps_types { None } else { typed::to_plain(&json)? };
        let Some((store, plain)) = converted else { return Ok(Document { json, key: written_key?, typed_by: None }) };

        // `--key` may also name the path through the types, such as `Item.sku.S`.
        let key = match (self.key.of_object(&plain), written_key) {
            (Ok(key), _) | (_, Ok(key)) => key,
            (_, Err(wrapped @ RowError::WrappedKey { .. })) => return Err(wrapped),
            (Err(error), _) => return Err(error),
        };
        Ok(Document { json: plain, key, typed_by: Some(store) })
    }
}
