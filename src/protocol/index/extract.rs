//! Finds a value's terms without building a tree of its JSON, which could take a hundred times its size.

use std::fmt;
use std::sync::Arc;

use serde::Deserializer as _;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::spec::{IndexVersion, WILDCARD};
use super::term::Term;

/// Number of an array's elements that are indexed, and of one value's rows. It bounds the cost of a write. A client
/// cannot write a value with more, and a replica that has one refuses queries.
pub(crate) const MAX_ELEMENTS: usize = 1000;
/// The start of the content types of Redis collections. Their JSON is replaced by pages as they grow.
const COLLECTION_TYPES: &str = "application/vnd.quorate.";

/// Returns whether a value may have two arrays, or too many elements, each of which takes a byte and a comma.
pub(crate) fn may_exceed_array_limits(value: &[u8]) -> bool {
    value.len() > 2 * MAX_ELEMENTS || value.iter().filter(|byte| **byte == b'[').nth(1).is_some()
}

/// The member names or array positions on the way to a field.
pub(super) type Path = Vec<String>;

pub(super) fn path_of(pointer: &str) -> Path {
    pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
}

/// Returns the scalar at a path without wildcards, if the value is JSON and has one there.
pub(super) fn find_term<'a>(value: &'a [u8], path: &[String]) -> Option<Term<'a>> {
    Term::parse(path.iter().try_fold(json_of(value, None)?, |json, name| visit(json, Child(name))?)?)
}

/// The parts of some values that got no entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Skipped {
    /// Values without a row, unless an empty array is the only cause.
    pub(crate) values: u64,
    /// Values that exceed [`MAX_ELEMENTS`], or have two arrays.
    pub(crate) truncated: u64,
    pub(crate) elements: u64,
    /// Whether the fields of a row lie in two separate arrays.
    pub(crate) has_two_arrays: bool,
}

/// A term with its encoding. The rows of an array share those of the other fields, which may be long.
pub(super) struct EncodedTerm {
    pub(super) term: Term<'static>,
    pub(super) bytes: Vec<u8>,
}

/// The terms of one row, in the order of the index's fields.
#[derive(Default)]
pub(crate) struct Row(pub(super) Vec<Arc<EncodedTerm>>);

impl Row {
    pub(crate) fn to_json(&self) -> Vec<serde_json::Value> {
        self.0.iter().map(|field| field.term.to_json()).collect()
    }
}

/// A field of one value, followed as far as its first array.
#[derive(Clone)]
enum Field<'a> {
    Scalar(Arc<EncodedTerm>),
    /// The array's JSON, and the path from each element to the field.
    InArray(&'a str, &'a [String]),
}

impl<'a> Field<'a> {
    fn find(mut json: &'a str, path: &'a [String], version: IndexVersion) -> Option<Self> {
        for (level, name) in path.iter().enumerate() {
            if name == WILDCARD && version != IndexVersion::V1 && json.trim_start().starts_with('[') {
                return Some(Self::InArray(json, &path[level + 1..]));
            }
            json = visit(json, Child(name))??;
        }

        // An array directly within an array is not expanded.
        if json.starts_with('[') && !path.is_empty() {
            return Some(Self::InArray(json, &[]));
        }

        let term = Term::parse(json)?.into_owned();
        let mut bytes = Vec::with_capacity(32);
        term.encode(&mut bytes);
        Some(Self::Scalar(Arc::new(EncodedTerm { term, bytes })))
    }

    const fn array(&self) -> Option<&'a str> {
        if let Self::InArray(array, _) = self { Some(array) } else { None }
    }

    fn into_scalar(self) -> Option<Arc<EncodedTerm>> {
        if let Self::Scalar(term) = self { Some(term) } else { None }
    }
}

/// The rows of one value.
#[derive(Default)]
pub(super) struct Rows {
    version: IndexVersion,
    found: Vec<Row>,
    skipped_elements: u64,
    is_truncated: bool,
    has_two_arrays: bool,
}

impl Rows {
    /// Returns a value's rows, which may repeat, and adds the rest of the value to `skipped`.
    pub(super) fn of(
        paths: &[Path],
        version: IndexVersion,
        value: &[u8],
        content_type: Option<&str>,
        skipped: &mut Skipped,
    ) -> Vec<Row> {
        let mut rows = Self { version, ..Self::default() };
        let has_fields = json_of(value, content_type).and_then(|json| rows.add_value(json, paths)).is_some();

        skipped.values += u64::from(!has_fields || rows.found.is_empty() && rows.skipped_elements > 0);
        skipped.truncated += u64::from(rows.is_truncated || rows.has_two_arrays);
        skipped.elements += rows.skipped_elements;
        skipped.has_two_arrays |= rows.has_two_arrays;
        rows.found
    }

    fn add_value(&mut self, json: &str, paths: &[Path]) -> Option<()> {
        let fields: Vec<_> = paths.iter().map(|path| Field::find(json, path, self.version)).collect::<Option<_>>()?;
        let has_later_array = fields.iter().skip(1).any(|field| field.array().is_some());
        if has_later_array && self.version == IndexVersion::V1 {
            self.has_two_arrays = has_two_arrays(&fields);
            return None;
        }
        self.add(fields)
    }

    /// Adds a row for each element of the fields' array, or one row if they have none. Returns `None` for two arrays.
    fn add(&mut self, fields: Vec<Field<'_>>) -> Option<()> {
        let Some(array) = fields.iter().find_map(Field::array) else {
            self.found.push(Row(fields.into_iter().filter_map(Field::into_scalar).collect()));
            return Some(());
        };
        if has_two_arrays(&fields) {
            self.has_two_arrays = true;
            return None;
        }

        let add_element = |position, element| {
            let is_beyond_limit = position >= MAX_ELEMENTS || self.found.len() >= MAX_ELEMENTS;
            self.is_truncated |= is_beyond_limit;
            let is_skipped = is_beyond_limit || self.add_element(&fields, element).is_none();
            self.skipped_elements += u64::from(is_skipped);
        };
        visit(array, EachElement(add_element))
    }

    fn add_element<'a>(&mut self, fields: &[Field<'a>], element: &'a str) -> Option<()> {
        let within = fields.iter().map(|field| match field {
            Field::Scalar(_) => Some(field.clone()),
            Field::InArray(_, path) => Field::find(element, path, self.version),
        });
        self.add(within.collect::<Option<_>>()?)
    }
}

fn has_two_arrays(fields: &[Field<'_>]) -> bool {
    let mut arrays = fields.iter().filter_map(Field::array);
    arrays.next().is_some_and(|first| arrays.any(|other| !std::ptr::eq(other, first)))
}

/// Returns the text of a value that may be JSON.
fn json_of<'a>(value: &'a [u8], content_type: Option<&str>) -> Option<&'a str> {
    let family = content_type.and_then(|name| name.trim_start().get(..COLLECTION_TYPES.len()));
    if family.is_some_and(|family| family.eq_ignore_ascii_case(COLLECTION_TYPES)) {
        return None;
    }
    Some(std::str::from_utf8(value).ok()?.trim_start_matches('\u{feff}'))
}

fn visit<'a, V: Visitor<'a>>(json: &'a str, visitor: V) -> Option<V::Value> {
    let mut parser = serde_json::Deserializer::from_str(json);
    let value = parser.deserialize_any(visitor).ok()?;
    parser.end().ok()?;
    Some(value)
}

/// A visitor that calls a function with the position and JSON of each element.
struct EachElement<F>(F);

impl<'a, F: FnMut(usize, &'a str)> Visitor<'a> for EachElement<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<(), A::Error> {
        for position in 0.. {
            let Some(element) = elements.next_element::<&RawValue>()? else { break };
            self.0(position, element.get());
        }
        Ok(())
    }
}

/// A visitor that returns the JSON of the named member or element. Of two members with that name, the last counts.
struct Child<'a>(&'a str);

impl<'a> Visitor<'a> for Child<'_> {
    type Value = Option<&'a str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or array")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(is_wanted) = members.next_key_seed(IsName(self.0))? {
            if is_wanted {
                found = Some(members.next_value::<&RawValue>()?.get());
            } else {
                _ = members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let wanted = self.0.parse::<usize>().ok().filter(|position| position.to_string() == self.0);
        let mut found = None;
        for position in 0.. {
            let Some(element) = elements.next_element::<&RawValue>()? else { break };
            found = found.or((wanted == Some(position)).then(|| element.get()));
        }
        Ok(found)
    }
}

/// A visitor that compares a member's name without copying it.
struct IsName<'a>(&'a str);

impl<'a> DeserializeSeed<'a> for IsName<'_> {
    type Value = bool;

    fn deserialize<D: serde::Deserializer<'a>>(self, name: D) -> Result<bool, D::Error> {
        name.deserialize_bytes(self)
    }
}

impl Visitor<'_> for IsName<'_> {
    type Value = bool;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a member's name")
    }

    fn visit_bytes<E>(self, name: &[u8]) -> Result<bool, E> {
        Ok(name == self.0.as_bytes())
    }
}
