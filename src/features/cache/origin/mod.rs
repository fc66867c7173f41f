//! Loads from an HTTP origin. This needs the `client` feature, and `tls` for HTTPS.

#[cfg(feature = "client")]
mod connections;
#[cfg(not(feature = "client"))]
mod disabled;
#[cfg(feature = "client")]
mod fetch;
#[cfg(feature = "client")]
mod fields;
#[cfg(feature = "client")]
mod freshness;
#[cfg(feature = "client")]
mod headers_file;
#[cfg(feature = "client")]
mod url;

#[cfg(not(feature = "client"))]
pub(crate) use disabled::{OriginHeaders, Origins, check_origin};
#[cfg(feature = "client")]
pub(crate) use {fetch::Origins, headers_file::OriginHeaders, url::check_origin};

use super::CacheOptions;
use super::catalog::Target;
use crate::features::cache::messages::CacheRecord;
use crate::kv::Error;

/// One key to load from an origin, and the limits that apply.
#[cfg_attr(not(feature = "client"), allow(dead_code, reason = "this build cannot send the request"))]
pub(super) struct OriginRequest<'a> {
    pub(super) target: &'a Target,
    pub(super) template: &'a str,
    /// The expired record to revalidate.
    pub(super) previous: Option<&'a CacheRecord>,
    pub(super) options: &'a CacheOptions,
    pub(super) max_bytes: u64,
}

/// A failed load.
#[derive(Debug)]
pub(super) struct LoadError {
    pub(super) error: Error,
    /// Whether the source has withdrawn or replaced the previous value, which must then never be served again.
    pub(super) withdraws: bool,
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        Self { error, withdraws: false }
    }
}
