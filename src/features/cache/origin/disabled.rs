//! Rejects origins in a build without an HTTP client.

use std::path::Path;

use super::{LoadError, OriginRequest};
use crate::features::cache::messages::CacheRecord;
use crate::kv::Error;
use crate::platform::env::Env;
use crate::platform::security::file::FileError;

const UNSUPPORTED: &str = "this node cannot use HTTP origins; build it with the `client` feature";

#[derive(Default)]
pub(crate) struct Origins {}

impl Origins {
    pub(in crate::features::cache) async fn fetch(
        &self,
        _: &Env,
        _: &OriginRequest<'_>,
    ) -> Result<CacheRecord, LoadError> {
        Err(Error::origin_failure(UNSUPPORTED).into())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct OriginHeaders {}

impl OriginHeaders {
    pub(crate) fn load(path: &Path) -> Result<Self, FileError> {
        Err(FileError::new(path, UNSUPPORTED))
    }
}

pub(crate) fn check_origin(_template: &str, _allowed: &[String]) -> Result<(), Error> {
    Err(Error::bad_parameter(UNSUPPORTED))
}
