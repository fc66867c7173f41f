//! Client support for key listing. Cursors are valid on every node, so [`Pages`](crate::kv::Pages) can fail over
//! between endpoints.

use reqwest::Method;

use super::attempt::{Request, SuccessResponse};
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::wire::{self, KeyDocument, PageDocument};
use crate::kv::{Error, ErrorCode, KeyPage, ListOptions, Outcome};
use crate::protocol::types::Bucket;

impl Client {
    pub(super) async fn fetch_page(&self, bucket: &Bucket, options: &ListOptions) -> Result<KeyPage, Error> {
        options.check()?;
        let mut request = Request::new(Method::GET, (super::buckets::path(bucket, "/keys")?, Vec::new()));
        if !options.prefix.is_empty() {
            request.param("prefix_b64", wire::to_base64(&options.prefix));
        }
        request.param("limit", options.limit.to_string());
        request.param("r", options.r.to_string());
        if options.values {
            request.param("values", "1");
        }
        if let Some(cursor) = &options.cursor {
            request.param("cursor", cursor.0.clone());
        }
        request.trace(options.trace);
        let answer: SuccessResponse = self.execute(Route::AnyNode, request, options.timeout, true, true).await?;
        let PageDocument { keys, cursor, gaps, layout, .. } = decode_json(&answer)?;
        let keys: Option<Vec<_>> = keys.into_iter().map(KeyDocument::view).collect();
        let malformed = || Error::new(ErrorCode::Internal, Outcome::Unknown, "the response has a malformed key entry");
        Ok(KeyPage { keys: keys.ok_or_else(malformed)?, cursor, gaps, layout })
    }
}
