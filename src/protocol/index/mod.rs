//! Secondary indexes on JSON fields: their definitions, the entries of a value, and the entries that a query selects.
//!
//! A *term* is the value of one indexed field. An *entry* encodes a value's terms and its key, so that byte order is the
//! order of a query's rows. See `docs/internals/indexes.md`.

mod bounds;
mod entry;
mod extract;
mod order;
mod spec;
mod term;
#[cfg(test)]
mod tests;

pub(crate) use bounds::QueryBounds;
#[cfg(feature = "http")]
pub(crate) use bounds::parse_operand;
pub(crate) use entry::{EntryCodec, MAX_ENTRY_BYTES};
pub(crate) use extract::{MAX_ELEMENTS, Row, Skipped, may_exceed_array_limits};
pub(crate) use order::OrderBy;
#[cfg(feature = "cli")]
pub(crate) use order::OrderError;
pub(crate) use spec::{IndexError, IndexId, IndexVersion, MAX_PER_BUCKET, MAX_PER_CLUSTER, check_name};
pub use spec::{IndexScope, IndexSpec};
