//! Rejects origins in a build without an HTTP client.

use super::{LoadError, OriginRequest};
use crate::env::Env;
use crate::kv::{Error, ErrorCode};
use crate::transport::messages::cache::CacheRecord;

const UNSUPPORTED: &str = "this node cannot use HTTP origins; build it with the `client` feature";

#[derive(Default)]
pub(crate) struct Origins {}

impl Origins {
    pub(in crate::cache) async fn fetch(&self, _: &Env, _: &OriginRequest<'_>) -> Result<CacheRecord, LoadError> {
        Err(Error::origin_failure(UNSUPPORTED).into())
    }
}

pub(crate) fn check_origin(_template: &str, _allowed: &[String]) -> Result<(), Error> {
    Err(Error::refused(ErrorCode::BadParameter, UNSUPPORTED))
}
