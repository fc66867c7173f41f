//! The format of an entry: a hash of the key's group, if the index has that scope | terms | key.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::extract::{Path, Row, Rows, Skipped, path_of};
use super::spec::{IndexScope, IndexSpec, IndexVersion, MAX_FIELDS};
use super::term::{MAX_TERM_BYTES, skip_term};
use crate::protocol::causality::Object;
use crate::protocol::types::{Key, MAX_KEY_LEN};

/// Two groups may share a hash, because a query also compares each key with its prefix.
const GROUP_BYTES: usize = 8;
pub(crate) const MAX_ENTRY_BYTES: usize = GROUP_BYTES + MAX_FIELDS * MAX_TERM_BYTES + MAX_KEY_LEN;

/// The encoder and decoder of one index's entries.
#[derive(Clone, Debug)]
pub(crate) struct EntryCodec {
    paths: Vec<Path>,
    pub(crate) version: IndexVersion,
    /// The bucket's `group_by`, if the index has the scope of a group.
    pub(super) delimiter: Option<u8>,
}

impl EntryCodec {
    pub(crate) fn new(spec: &IndexSpec, version: IndexVersion, delimiter: Option<u8>) -> Self {
        Self {
            paths: spec.fields.iter().map(|field| path_of(field)).collect(),
            version,
            delimiter: if spec.scope == IndexScope::Group { delimiter } else { None },
        }
    }

    /// Returns the entries of all of an object's values, including expired ones.
    pub(crate) fn entries(&self, key: &[u8], object: &Object, skipped: &mut Skipped) -> BTreeSet<Vec<u8>> {
        let mut entries = BTreeSet::new();
        for payload in object.payloads() {
            let Some(value) = &payload.value else { continue };
            let rows = self.rows(value, payload.content_type.as_deref(), skipped);
            entries.extend(rows.iter().map(|row| self.entry(key, row)));
        }
        entries
    }

    pub(crate) fn rows(&self, value: &[u8], content_type: Option<&str>, skipped: &mut Skipped) -> Vec<Row> {
        Rows::of(&self.paths, self.version, value, content_type, skipped)
    }

    pub(super) fn entry(&self, key: &[u8], row: &Row) -> Vec<u8> {
        let mut entry = Vec::with_capacity(64 + key.len());
        self.encode_group(key, &mut entry);
        row.0.iter().for_each(|term| entry.extend_from_slice(&term.bytes));
        entry.extend_from_slice(key);
        entry
    }

    /// Returns the bytes of a value's entries.
    pub(crate) fn size_of(&self, key: &[u8], value: &[u8], content_type: Option<&str>) -> usize {
        let rows = self.rows(value, content_type, &mut Skipped::default());
        rows.iter().map(|row| self.entry(key, row)).collect::<BTreeSet<_>>().iter().map(Vec::len).sum()
    }

    pub(super) fn encode_group(&self, key: &[u8], out: &mut Vec<u8>) {
        if let Some(group) = self.delimiter.and_then(|delimiter| key.split(|byte| *byte == delimiter).next()) {
            out.extend_from_slice(&blake3::hash(group).as_bytes()[..GROUP_BYTES]);
        }
    }

    /// Returns whether an entry of an object's key belongs to one of its values.
    pub(crate) fn has_entry(&self, object: &Object, entry: &[u8]) -> bool {
        let terms = self.after_group(entry).unwrap_or_default();
        let is_its_row =
            |row: &Row| row.0.iter().try_fold(terms, |rest, term| rest.strip_prefix(&term.bytes[..])).is_some();
        object.payloads().any(|payload| {
            let value = payload.value.as_deref().unwrap_or_default();
            self.rows(value, payload.content_type.as_deref(), &mut Skipped::default()).iter().any(is_its_row)
        })
    }

    fn after_group<'a>(&self, entry: &'a [u8]) -> Option<&'a [u8]> {
        entry.get(self.delimiter.map_or(0, |_| GROUP_BYTES)..)
    }

    /// Returns the key of an entry, unless it is malformed.
    pub(crate) fn key_of(&self, entry: &Bytes) -> Option<Key> {
        let key = self.paths.iter().try_fold(self.after_group(entry)?, |rest, _| skip_term(rest))?;
        Key::new(entry.slice_ref(key)).ok()
    }
}
