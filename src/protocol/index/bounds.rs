//! Turns a query into a range of entries, and finds the rows that a value has among them.

use bytes::Bytes;
use serde_json::Value;

use super::entry::EntryCodec;
use super::extract::{Row, Skipped};
use super::spec::{IndexError, IndexSpec, IndexVersion, excerpt};
use super::term::{STRING, Term, encode_text};
use crate::protocol::types::{IndexQuery, Key, ListRange, prefix_end};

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

/// The conditions on the first field that a query does not fix.
#[derive(Clone, Debug)]
struct FieldBounds {
    from: Option<Term<'static>>,
    below: Option<Term<'static>>,
    through: Option<Term<'static>>,
    begins_with: Option<String>,
}

impl FieldBounds {
    fn new(query: &IndexQuery) -> Result<Self, IndexError> {
        let parse =
            |name, operand: &Option<Value>| operand.as_ref().map(|json| term_of(name, &json.to_string())).transpose();
        let bounds = Self {
            from: parse("from", &query.from)?,
            below: parse("below", &query.below)?,
            through: parse("through", &query.through)?,
            begins_with: query.begins_with.clone(),
        };

        if bounds.below.is_some() && bounds.through.is_some() {
            return Err(IndexError::TwoUpperBounds);
        }
        if bounds.tags().min() != bounds.tags().max() {
            return Err(IndexError::MixedTypes);
        }

        match (&bounds.from, bounds.below.as_ref().or(bounds.through.as_ref())) {
            (Some(lower), Some(upper)) if lower > upper => Err(IndexError::Inverted),
            _ => Ok(bounds),
        }
    }

    /// Iterates over the types of the operands.
    fn tags(&self) -> impl Iterator<Item = u8> {
        let bounds = [&self.from, &self.below, &self.through].into_iter().flatten();
        bounds.map(Term::tag).chain(self.begins_with.as_ref().map(|_| STRING))
    }

    /// Returns the entries that start with `fixed` and may match. They include every string that starts like a long operand.
    fn entries(&self, fixed: &[u8]) -> ListRange {
        let encode = |term, append: fn(&Term<'static>, &mut Vec<u8>)| {
            let mut bound = fixed.to_vec();
            append(term, &mut bound);
            bound
        };

        // A range with one bound stays within that bound's type.
        let mut common = [fixed, self.tags().next().as_slice()].concat();
        encode_text(self.begins_with.as_deref().unwrap_or_default(), &mut common);

        let from = self.from.as_ref().map(|from| encode(from, Term::encode_lower_bound));
        let below = self.below.as_ref().map(|below| encode(below, Term::encode_upper_bound));
        let through = self.through.as_ref().and_then(|through| prefix_end(&encode(through, Term::encode_lower_bound)));
        let end = [prefix_end(&common), below, through].into_iter().flatten().min();
        ListRange {
            start: common.max(from.unwrap_or_default()).into(),
            end: end.map(Bytes::from),
            ..ListRange::default()
        }
    }

    fn contains(&self, term: &Term<'_>) -> bool {
        let begins_with = |start: &String| matches!(term, Term::String(text) if text.starts_with(start));
        self.from.as_ref().is_none_or(|from| term >= from)
            && self.below.as_ref().is_none_or(|below| term < below)
            && self.through.as_ref().is_none_or(|through| term <= through)
            && self.begins_with.as_ref().is_none_or(begins_with)
    }
}

/// A valid query of one index.
#[derive(Clone, Debug)]
pub(crate) struct QueryBounds {
    pub(super) codec: EntryCodec,
    /// The entries that may match, and their direction. A row's position is that of its entry in this range.
    pub(crate) entries: ListRange,
    /// The direction, conditions and prefix, as a cursor records them.
    pub(crate) identity: Vec<u8>,
    fixed_fields: usize,
    next_field: FieldBounds,
}

impl QueryBounds {
    pub(crate) fn new(
        spec: &IndexSpec,
        version: IndexVersion,
        delimiter: Option<u8>,
        query: &IndexQuery,
        prefix: &[u8],
        reverse: bool,
    ) -> Result<Self, IndexError> {
        let codec = EntryCodec::new(spec, version, delimiter);
        if let Some(delimiter) = codec.delimiter.filter(|delimiter| !prefix.contains(delimiter)) {
            return Err(IndexError::NeedsGroup(delimiter.into()));
        }
        let next_field = FieldBounds::new(query)?;
        let fixed_fields = query.eq.len();
        let conditions = fixed_fields + usize::from(next_field.tags().next().is_some());
        if conditions > spec.fields.len() {
            return Err(IndexError::TooManyConditions { conditions, spec: spec.clone() });
        }

        let mut fixed = Vec::new();
        codec.encode_group(prefix, &mut fixed);
        for operand in &query.eq {
            term_of("eq", &operand.to_string())?.encode(&mut fixed);
        }
        let mut entries = next_field.entries(&fixed);
        let identity =
            [&[reverse.into()], &entries.start[..], entries.end.as_deref().unwrap_or_default(), prefix].concat();
        if fixed_fields == spec.fields.len() {
            // The key follows the last field, so a replica can seek to the prefix.
            entries = ListRange::of_prefix(&[&fixed, prefix].concat());
        }
        Ok(Self { codec, entries: ListRange { reverse, ..entries }, identity, fixed_fields, next_field })
    }

    /// Returns the key of the row at a position, unless that is malformed.
    pub(crate) fn key_at(&self, position: &Bytes) -> Option<Key> {
        self.codec.key_of(&self.entries.key_at(position.clone()))
    }

    /// Returns the rows of a key's value that meet the query, with their positions.
    pub(crate) fn matches(&self, key: &[u8], value: &[u8], content_type: Option<&str>) -> Vec<(Bytes, Row)> {
        let with_position = |row: Row| {
            let entry = self.codec.entry(key, &row);
            let is_match = self.entries.contains(&entry)
                && row.0.get(self.fixed_fields).is_none_or(|field| self.next_field.contains(&field.term));
            is_match.then(|| (self.entries.position_of(entry.into()), row))
        };
        self.codec.rows(value, content_type, &mut Skipped::default()).into_iter().filter_map(with_position).collect()
    }
}
