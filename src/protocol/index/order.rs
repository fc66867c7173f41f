//! A bucket's `order_by`, which ranks the versions of a key as an index would sort them. `causality::order` has the merge.

use std::fmt;
use std::time::Duration;

use thiserror::Error;

use super::extract::{find_term, path_of};
use super::spec::{IndexError, IndexSpec, WILDCARD, excerpt};
use super::term::{CUT, Term};
use crate::protocol::causality::Payload;

/// The JSON Pointer of the field by which a bucket orders the values of a key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct OrderBy(String);

/// An invalid `order_by`, or a value that has no order.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub(crate) enum OrderError {
    #[error("order_by: {0}")]
    Pointer(IndexError),
    #[error("order_by must name one field, but {0:?} has the wildcard *")]
    Wildcard(String),
    #[error("the bucket has order_by={0}, so a value must be JSON with a number or a string there")]
    NoField(OrderBy),
    #[error("the bucket has order_by={0}, so the string there must be at most {CUT} bytes")]
    LongString(OrderBy),
}

impl OrderBy {
    pub(crate) fn parse(pointer: &str) -> Result<Self, OrderError> {
        IndexSpec::new([pointer]).check().map_err(OrderError::Pointer)?;
        if pointer.split('/').any(|name| name == WILDCARD) {
            return Err(OrderError::Wildcard(excerpt(pointer)));
        }
        Ok(Self(pointer.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns bytes that compare as the field of `value` does.
    pub(crate) fn term_of(&self, value: &[u8]) -> Result<Vec<u8>, OrderError> {
        match find_term(value, &path_of(&self.0)) {
            // An index sorts longer strings by a hash.
            Some(Term::String(text)) if text.len() > CUT => Err(OrderError::LongString(self.clone())),
            Some(term @ (Term::Number { .. } | Term::String(_))) => {
                let mut bytes = Vec::new();
                term.encode(&mut bytes);
                Ok(bytes)
            }
            _ => Err(OrderError::NoField(self.clone())),
        }
    }

    /// Gives a put or a delete its order. `ttl` is the lifetime of a delete.
    pub(crate) fn rank(&self, payload: &mut Payload, ttl: Option<Duration>) -> Result<(), OrderError> {
        match payload.value.as_deref().map(|value| self.term_of(value)).transpose()? {
            Some(term) => payload.set_order(&term),
            None => payload.set_final(ttl),
        }
        Ok(())
    }
}

impl fmt::Display for OrderBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn term(field: &str) -> Result<Vec<u8>, OrderError> {
        OrderBy::parse("/a/0").unwrap().term_of(format!(r#"{{"a": [{field}]}}"#).as_bytes())
    }

    #[test]
    fn numbers_rise_by_value_and_then_strings_by_bytes() {
        let rising =
            ["-1", "0.5", "2", "10", "9007199254740992", "9007199254740993", r#""""#, r#""10""#, r#""2""#, r#""2a""#];
        assert!(rising.map(|field| term(field).unwrap()).is_sorted_by(|lower, higher| lower < higher));
        assert_eq!(term("1.0"), term("1"));
    }

    #[test]
    fn other_fields_have_no_order() {
        for field in ["", "null", "true", "[1]", "{}", "1e999", "1]"] {
            assert!(matches!(term(field), Err(OrderError::NoField(_))), "{field}");
        }
        assert!(term(&format!("{:?}", "x".repeat(CUT))).is_ok());
        assert!(matches!(term(&format!("{:?}", "x".repeat(CUT + 1))), Err(OrderError::LongString(_))));
        assert!(["", "step", "/a/*", "/~2"].iter().all(|pointer| OrderBy::parse(pointer).is_err()));
    }
}
