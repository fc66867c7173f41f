//! Client support for key listing. Cursors are valid on every node, so [`Pages`](crate::kv::Pages) can fail over
//! between endpoints.

use reqwest::Method;

use super::attempt::Request;
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::wire;
use crate::kv::wire::range::{FolderDocument, KeyDocument, PageDocument};
use crate::kv::{Error, ErrorCode, KeyPage, ListOptions, Outcome};
use crate::protocol::quorum::Level;
use crate::protocol::types::Bucket;

impl Client {
    /// Fetches a page at the level `r`, or at the bucket's.
    pub(crate) async fn fetch_page(
        &self,
        bucket: &Bucket,
        options: &ListOptions,
        r: Option<Level>,
    ) -> Result<KeyPage, Error> {
        let range = &options.range;
        options.check()?;
        range.check()?;

        let mut request = Request::new(Method::GET, (super::buckets::path(bucket, "/keys")?, Vec::new()));
        if !options.prefix.is_empty() {
            request.param("prefix_b64", wire::to_base64(&options.prefix));
        }
        request.param("limit", options.limit.to_string());
        if !range.start.is_empty() {
            request.param("start_b64", wire::to_base64(&range.start));
        }
        if let Some(end) = &range.end {
            request.param("end_b64", wire::to_base64(end));
        }

        if let Some(query) = &range.index {
            request.param("index", &query.name);
            let begins_with = query.begins_with.clone().map(serde_json::Value::from);
            for (name, operands) in [
                ("eq", &query.eq[..]),
                ("from", query.from.as_slice()),
                ("below", query.below.as_slice()),
                ("through", query.through.as_slice()),
                ("begins_with", begins_with.as_slice()),
            ] {
                operands.iter().for_each(|operand| request.param(name, operand.to_string()));
            }
        }
        if let Some(delimiter) = &range.delimiter {
            request.param("delimiter_b64", wire::to_base64(delimiter));
        }
        if range.reverse {
            request.param("reverse", "1");
        }
        if range.repairs_deletes {
            request.header(wire::TOMBSTONES, "repair");
        }

        if let Some(r) = r {
            request.param("r", r.to_string());
        }
        if options.allow_gaps {
            request.param("allow_gaps", "1");
        }
        if options.values {
            request.param("values", "1");
        }
        if let Some(cursor) = &options.cursor {
            request.param("cursor", cursor.0.clone());
        }
        request.trace(options.trace);

        let answer = self.execute(Route::AnyNode, request, options.timeout, true, true).await?;
        let PageDocument { keys, folders, cursor, gaps, layout, .. } = decode_json(&answer)?;
        let keys: Option<Vec<_>> = keys.into_iter().map(KeyDocument::view).collect();
        let folders: Option<Vec<_>> = folders.into_iter().flatten().map(FolderDocument::decode).collect();
        let malformed = || Error::new(ErrorCode::Internal, Outcome::Unknown, "the response has a malformed key entry");
        let page = KeyPage {
            keys: keys.ok_or_else(malformed)?,
            folders: folders.ok_or_else(malformed)?,
            cursor,
            gaps,
            layout,
        };
        page.check_gaps(bucket, options)
    }
}
