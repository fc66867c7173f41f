//! The conditions of a listing that follows a secondary index.

use serde_json::Value;

/// A query of a secondary index: equality on its leading fields, and a range on the next one.
///
/// Each operand is null, a boolean, a number or a string. The bounds mean the same in both directions.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct IndexQuery {
    /// The index's name.
    pub name: String,
    /// The values of the leading fields, in order.
    pub eq: Vec<Value>,
    /// The inclusive lower bound of the next field.
    pub from: Option<Value>,
    /// The exclusive upper bound of the next field.
    pub below: Option<Value>,
    /// The inclusive upper bound of the next field, in place of `below`.
    pub through: Option<Value>,
    /// The start of the next field, which must be a string.
    pub begins_with: Option<String>,
}

impl IndexQuery {
    /// Selects all rows of an index.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), eq: Vec::new(), from: None, below: None, through: None, begins_with: None }
    }

    /// Fixes the next leading field.
    #[must_use]
    pub fn equal_to(mut self, value: impl Into<Value>) -> Self {
        self.eq.push(value.into());
        self
    }

    /// Keeps the rows whose first unfixed field has the type of `bound`, and is not below it.
    #[must_use]
    pub fn at_least(self, bound: impl Into<Value>) -> Self {
        Self { from: Some(bound.into()), ..self }
    }

    /// Keeps the rows whose first unfixed field has the type of `bound`, and is below it.
    #[must_use]
    pub fn below(self, bound: impl Into<Value>) -> Self {
        Self { below: Some(bound.into()), ..self }
    }

    /// Keeps the rows whose first unfixed field has the type of `bound`, and is not above it.
    #[must_use]
    pub fn at_most(self, bound: impl Into<Value>) -> Self {
        Self { through: Some(bound.into()), ..self }
    }

    /// Keeps the rows whose first unfixed field is a string that begins with `start`.
    #[must_use]
    pub fn begins_with(self, start: impl Into<String>) -> Self {
        Self { begins_with: Some(start.into()), ..self }
    }
}
