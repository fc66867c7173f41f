//! Finds a value's terms without building a tree of its JSON, which could take a hundred times its size.

use std::fmt;

use serde::Deserializer as _;
use serde::de::{DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::term::Term;

/// Number of an array's elements that are indexed.
pub(crate) const MAX_ELEMENTS: usize = 1000;
/// The start of the content types of Redis collections. Their JSON is replaced by pages as they grow.
const COLLECTION_TYPES: &str = "application/vnd.quorate.";

/// The member names or array positions on the way to a field.
pub(super) type Path = Vec<String>;

pub(super) fn path_of(pointer: &str) -> Path {
    pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~")).collect()
}

/// The terms of one value.
#[derive(Default)]
pub(super) struct Terms<'a> {
    /// The first field, or each of its scalars if it is an array.
    pub(super) first: Vec<Term<'a>>,
    pub(super) others: Vec<Term<'a>>,
    pub(super) skipped_elements: u64,
}

impl<'a> Terms<'a> {
    /// Returns `None` unless the value is JSON and has all the fields.
    pub(super) fn of(paths: &[Path], value: &'a [u8], content_type: Option<&str>) -> Option<Self> {
        let family = content_type.and_then(|name| name.trim_start().get(..COLLECTION_TYPES.len()));
        if family.is_some_and(|family| family.eq_ignore_ascii_case(COLLECTION_TYPES)) {
            return None;
        }
        let json = std::str::from_utf8(value).ok()?.trim_start_matches('\u{feff}');
        let mut fields = paths.iter().map(|path| path.iter().try_fold(json, |json, name| visit(json, Child(name))?));
        let mut terms = match fields.next()?? {
            array if array.starts_with('[') => visit(array, Self::default())?,
            scalar => Self { first: vec![Term::parse(scalar)?], ..Self::default() },
        };
        terms.others = fields.map(|field| Term::parse(field?)).collect::<Option<_>>()?;
        Some(terms)
    }
}

fn visit<'a, V: Visitor<'a>>(json: &'a str, visitor: V) -> Option<V::Value> {
    let mut parser = serde_json::Deserializer::from_str(json);
    parser.deserialize_any(visitor).ok().filter(|_| parser.end().is_ok())
}

impl<'a> Visitor<'a> for Terms<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<Self, A::Error> {
        for position in 0.. {
            let Some(element) = elements.next_element::<&RawValue>()? else { break };
            match (position < MAX_ELEMENTS).then(|| Term::parse(element.get())).flatten() {
                Some(term) => self.first.push(term),
                None => self.skipped_elements += 1,
            }
        }
        Ok(self)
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
            match is_wanted {
                true => found = Some(members.next_value::<&RawValue>()?.get()),
                false => _ = members.next_value::<IgnoredAny>()?,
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
