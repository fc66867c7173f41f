//! Turns a query into a range of entries, and decides whether a value has a row at one of them.

use bytes::Bytes;
use serde_json::Value;

use super::entry::EntryCodec;
use super::spec::{IndexError, IndexSpec, excerpt};
use super::term::Term;
use crate::protocol::types::{IndexQuery, Key, ListRange};

/// Parses an operand by the same rules as a stored field.
#[cfg(feature = "http")]
pub(crate) fn parse_operand(parameter: &'static str, json: &str) -> Result<Value, IndexError> {
    term_of(parameter, json).map(|term| term.to_json())
}

fn term_of(parameter: &'static str, json: &str) -> Result<Term<'static>, IndexError> {
    let valid = serde_json::from_str::<&serde_json::value::RawValue>(json).ok();
    let term = valid.and_then(|valid| Term::parse(valid.get())).map(Term::into_owned);
    term.ok_or_else(|| IndexError::Operand {
        parameter,
        operand: if json.is_empty() { "nothing".to_owned() } else { excerpt(json) },
    })
}

/// A valid query of one index.
#[derive(Clone, Debug)]
pub(crate) struct QueryBounds {
    pub(crate) codec: EntryCodec,
    /// The entries that may match, and their direction. A row's position is that of its entry in this range.
    pub(crate) entries: ListRange,
    /// The number of the field that `from` and `below` bound.
    bounded_field: usize,
    from: Option<Term<'static>>,
    below: Option<Term<'static>>,
}

impl QueryBounds {
    pub(crate) fn new(
        spec: &IndexSpec,
        delimiter: Option<u8>,
        query: &IndexQuery,
        prefix: &[u8],
        reverse: bool,
    ) -> Result<Self, IndexError> {
        let codec = EntryCodec::new(spec, delimiter);
        if let Some(delimiter) = codec.delimiter.filter(|delimiter| !prefix.contains(delimiter)) {
            return Err(IndexError::NeedsGroup(delimiter.into()));
        }
        let from = query.from.as_ref().map(|operand| term_of("from", &operand.to_string())).transpose()?;
        let below = query.below.as_ref().map(|operand| term_of("below", &operand.to_string())).transpose()?;
        match (&from, &below) {
            (Some(from), Some(below)) if from.tag() != below.tag() => return Err(IndexError::MixedTypes),
            (Some(from), Some(below)) if from > below => return Err(IndexError::Inverted),
            _ => {}
        }
        let tag = from.as_ref().or(below.as_ref()).map(Term::tag);
        let conditions = query.eq.len() + usize::from(tag.is_some());
        if conditions > spec.fields.len() {
            return Err(IndexError::TooManyConditions { conditions, spec: spec.clone() });
        }

        let mut fixed = Vec::new();
        codec.encode_group(prefix, &mut fixed);
        for operand in &query.eq {
            term_of("eq", &operand.to_string())?.encode(&mut fixed);
        }
        // A range with one bound stays within that bound's type.
        let mut entries = ListRange { reverse, ..ListRange::of_prefix(&[&fixed, tag.as_slice()].concat()) };
        if let Some(from) = &from {
            let mut start = fixed.clone();
            from.encode_lower_bound(&mut start);
            entries = entries.with_start(start);
        }
        if let Some(below) = &below {
            below.encode_upper_bound(&mut fixed);
            entries = entries.with_end(fixed);
        }
        Ok(Self { codec, entries, bounded_field: query.eq.len(), from, below })
    }

    /// Returns the key of the row at a position, unless that is malformed.
    pub(crate) fn key_at(&self, position: &Bytes) -> Option<Key> {
        self.codec.key_of(&self.entries.key_at(position.clone()))
    }

    /// Returns the terms of a value's row at `position`, if it has one there that meets the query.
    pub(crate) fn match_at(&self, position: &Bytes, value: &[u8], content_type: Option<&str>) -> Option<Vec<Value>> {
        let entry = self.entries.key_at(position.clone());
        let terms = self.codec.terms_at(&entry, value, content_type).filter(|_| self.entries.contains(&entry))?;
        // The range of entries has every string that starts like a long bound.
        let is_within = |term: &Term<'_>| {
            self.from.as_ref().is_none_or(|from| term >= from) && self.below.as_ref().is_none_or(|below| term < below)
        };
        terms.get(self.bounded_field).is_none_or(is_within).then(|| terms.iter().map(Term::to_json).collect())
    }
}
