//! The format of an entry: a hash of the key's group, if the index has that scope | terms | key.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::extract::{Path, Terms, path_of};
use super::spec::{IndexScope, IndexSpec, MAX_FIELDS};
use super::term::{MAX_TERM_BYTES, Term, skip_term};
use crate::protocol::causality::Object;
use crate::protocol::types::{Key, MAX_KEY_LEN};

/// Two groups may share a hash, because a query also compares each key with its prefix.
const GROUP_BYTES: usize = 8;
pub(crate) const MAX_ENTRY_BYTES: usize = GROUP_BYTES + MAX_FIELDS * MAX_TERM_BYTES + MAX_KEY_LEN;

/// The numbers of values and of array elements that got no entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Skipped {
    pub(crate) values: u64,
    pub(crate) elements: u64,
}

/// The encoder and decoder of one index's entries.
#[derive(Clone, Debug)]
pub(crate) struct EntryCodec {
    pub(super) paths: Vec<Path>,
    /// The bucket's `group_by`, if the index has the scope of a group.
    pub(super) delimiter: Option<u8>,
}

impl EntryCodec {
    pub(crate) fn new(spec: &IndexSpec, delimiter: Option<u8>) -> Self {
        Self {
            paths: spec.fields.iter().map(|field| path_of(field)).collect(),
            delimiter: delimiter.filter(|_| spec.scope == IndexScope::Group),
        }
    }

    /// Returns the entries of all of an object's values, including expired ones.
    pub(crate) fn entries(&self, key: &[u8], object: &Object, skipped: &mut Skipped) -> BTreeSet<Vec<u8>> {
        let mut entries = BTreeSet::new();
        for payload in object.siblings().iter().flat_map(|sibling| &sibling.payloads) {
            let Some(value) = &payload.value else { continue };
            let terms = Terms::of(&self.paths, value, payload.content_type.as_deref()).unwrap_or_default();
            skipped.values += u64::from(terms.first.is_empty());
            skipped.elements += terms.skipped_elements;
            entries.extend(terms.first.iter().map(|first| self.entry(key, first, &terms.others)));
        }
        entries
    }

    pub(super) fn entry(&self, key: &[u8], first: &Term<'_>, others: &[Term<'_>]) -> Vec<u8> {
        let mut entry = Vec::with_capacity(64 + key.len());
        self.encode_group(key, &mut entry);
        first.encode(&mut entry);
        others.iter().for_each(|term| term.encode(&mut entry));
        entry.extend_from_slice(key);
        entry
    }

    pub(super) fn encode_group(&self, key: &[u8], out: &mut Vec<u8>) {
        if let Some(group) = self.delimiter.and_then(|delimiter| key.split(|byte| *byte == delimiter).next()) {
            out.extend_from_slice(&blake3::hash(group).as_bytes()[..GROUP_BYTES]);
        }
    }

    /// Returns whether an entry of an object's key belongs to one of its values.
    pub(crate) fn has_entry(&self, object: &Object, entry: &[u8]) -> bool {
        let mut payloads = object.siblings().iter().flat_map(|sibling| &sibling.payloads);
        payloads.any(|payload| {
            payload
                .value
                .as_ref()
                .is_some_and(|value| self.terms_at(entry, value, payload.content_type.as_deref()).is_some())
        })
    }

    /// Returns the terms with which a value has this entry of its key, if it does.
    pub(super) fn terms_at<'a>(
        &self,
        entry: &[u8],
        value: &'a [u8],
        content_type: Option<&str>,
    ) -> Option<Vec<Term<'a>>> {
        let wanted = self.after_group(entry)?;
        let Terms { first, mut others, .. } = Terms::of(&self.paths, value, content_type)?;
        let mut encoded = Vec::with_capacity(wanted.len());
        let first = first.into_iter().find(|term| {
            encoded.clear();
            term.encode(&mut encoded);
            wanted.starts_with(&encoded)
        })?;
        others.iter().for_each(|term| term.encode(&mut encoded));
        others.insert(0, first);
        wanted.starts_with(&encoded).then_some(others)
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
