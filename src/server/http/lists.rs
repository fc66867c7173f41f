//! Handler for `/v1/buckets/{bucket}/keys`: one JSON page, a count, or all keys streamed as NDJSON.
//!
//! The stream fetches pages only as the client reads, and stops on disconnect. Its last line is a trailer with the
//! resume cursor and any gaps. A stream without a trailer was truncated.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::Method;
use schemars::JsonSchema;
use serde::Serialize;

use super::api::Api;
use super::compact::{CompactKey, CompactPage};
use super::explain;
use super::negotiation;
use super::params::repairs_deletes;
use super::problem::Problem;
use super::response_size;
use super::route_table::{Call, Reply, typed_response};
use crate::kv::ErrorReason;
use crate::kv::folders::Listed;
use crate::kv::usage::MIN_RETRY_DELAY;
use crate::kv::wire::range::{FolderDocument, KeyDocument, PageDocument};
use crate::kv::wire::{LINES_TYPE, ListTrailer, TrailerLine};
use crate::kv::{Error, ErrorCode, FEW_KEYS, GapsSeen, KeyPage, ListCursor, ListOptions, ListRange, MAX_PAGE_KEYS};
use crate::platform::request::Continuation;
use crate::protocol::types::{Bucket, PageSize};
use crate::server::listener::response_budget::Reservation;

pub(super) async fn keys(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let bucket = call.bucket()?;
    let by_line = negotiation::alternative(&call.parts.headers, "application/json", &[LINES_TYPE]).is_some();
    let is_count = call.query.flag("count")?;
    let (options, limit) = call.query.list_options(by_line || is_count)?;
    if is_count && options.values {
        return Err(Problem::bad_parameter("a count has no values; remove count or values"));
    }
    if is_count && options.allow_gaps {
        return Err(Problem::bad_parameter("a count cannot report gaps; remove count or allow_gaps"));
    }

    let range = ListRange { repairs_deletes: repairs_deletes(&call.parts.headers)?, ..call.query.list_range()? };
    api.wait_for_settings(&bucket).await?;
    let r = call.query.read_level(api.limits_of(&bucket).r)?;
    let options = ListOptions { range, r, trace: call.begun.trace(&call.parts.headers), ..options };
    let is_compact = call.query.flag("compact")?;
    let to_head = call.parts.method == Method::HEAD;
    let begun = call.begun;
    drop(call);

    if is_count {
        let count = count(api, &bucket, options, limit.unwrap_or(u64::MAX)).await;
        return explain::json(api, begun, &count.map_err(Problem::of_read)?);
    }

    let (page, _reservation) = fetch_page(api, &bucket, &options).await.map_err(Problem::of_read)?;
    if !by_line {
        let folders = options.range.delimiter.as_ref().map(|_| page.folders.iter().map(FolderDocument::from).collect());
        return if is_compact {
            explain::json(api, begun, &CompactPage::new(&bucket, &page, folders))
        } else {
            explain::json(api, begun, &document(&bucket, &page, folders))
        };
    }

    let mut answer = typed_response(Bytes::new(), LINES_TYPE);
    if !to_head {
        let lines = KeyStream {
            api: Arc::clone(api),
            bucket,
            options,
            is_compact,
            left: limit.unwrap_or(u64::MAX),
            page: Some(page),
            gaps: GapsSeen::default(),
            keys: 0,
        };
        *answer.body_mut() = lines.into_body();
    }
    Ok(answer)
}

/// The number of keys and folders in a list, or of rows in a query.
#[derive(Serialize, JsonSchema)]
pub(super) struct KeyCount {
    /// The number that this request has counted.
    count: u64,
    /// Null if the count is complete. Otherwise repeat the request with this cursor, and add up the counts.
    cursor: Option<ListCursor>,
}

/// Counts pages until the list ends, the count reaches `limit`, or half the timeout has passed.
async fn count(api: &Api, bucket: &Bucket, mut options: ListOptions, limit: u64) -> Result<KeyCount, Error> {
    let began = api.env.clock.now();
    let timeout = options.timeout;
    let mut count = 0;
    loop {
        options.limit = (limit - count).min(MAX_PAGE_KEYS as u64) as usize;
        let page = match fetch_page(api, bucket, &options).await {
            Err(error) if error.is_rate_limited() && count > 0 => break,
            fetched => fetched?.0,
        };
        count += page.entry_count() as u64;
        options.cursor = page.cursor;
        options.timeout = timeout.saturating_sub(api.env.clock.now().since(began));
        if options.cursor.is_none() || count >= limit || options.timeout < timeout / 2 {
            break;
        }
    }
    Ok(KeyCount { count, cursor: options.cursor })
}

fn group_by(api: &Api, bucket: &Bucket) -> Option<char> {
    api.node.group_by(bucket)
}

/// Fetches a page and reserves the memory of its response.
async fn fetch_page<'a>(
    api: &'a Api,
    bucket: &Bucket,
    options: &ListOptions,
) -> Result<(KeyPage, Reservation<'a>), Error> {
    let fetch = |page_size, timeout| {
        let expected = if page_size == PageSize::Small { 0 } else { response_size::expected_of_page(options) };
        let list = move |timeout| {
            let mut options = ListOptions { timeout, ..options.clone() };
            options.range.page_size = page_size;
            api.kv.list(bucket.clone(), options)
        };
        api.responses.load(expected, timeout, list, response_size::of_page)
    };

    let is_small = options.has_small_pages(group_by(api, bucket));
    // Most queries have a small result, and must not wait for the memory of a large one.
    let may_be_small = is_small || options.range.index.is_some() && options.cursor.is_none();
    if !may_be_small {
        return fetch(PageSize::Large, options.timeout).await;
    }

    let began = api.env.clock.now();
    let (page, reservation) = fetch(PageSize::Small, options.timeout).await?;
    let spent = api.env.clock.now().since(began);
    if is_small || page.cursor.is_none() || page.keys.len() >= options.limit || spent > options.timeout / 4 {
        return Ok((page, reservation));
    }

    drop(reservation);
    let _same_request = Continuation::begin();
    match fetch(PageSize::Large, options.timeout - spent).await {
        Err(error) if error.code == ErrorCode::Overloaded && options.limit <= FEW_KEYS => {
            Ok((page, api.responses.reservation()))
        }
        fetched => fetched,
    }
}

fn document(bucket: &Bucket, page: &KeyPage, folders: Option<Vec<FolderDocument>>) -> PageDocument {
    PageDocument {
        bucket: bucket.to_string(),
        keys: page.keys.iter().map(KeyDocument::from).collect(),
        folders,
        cursor: page.cursor.clone(),
        gaps: page.gaps.clone(),
        layout: page.layout,
    }
}

/// State of a streamed key listing.
struct KeyStream {
    api: Arc<Api>,
    bucket: Bucket,
    options: ListOptions,
    is_compact: bool,
    /// Number of keys remaining under the request's limit.
    left: u64,
    /// The first page, fetched before the response started.
    page: Option<KeyPage>,
    gaps: GapsSeen,
    keys: u64,
}

impl KeyStream {
    fn into_body(self) -> Body {
        Body::from_stream(stream::unfold(Some(self), |lines| async {
            let (text, lines) = lines?.next().await;
            Some((Ok::<_, Infallible>(text), lines))
        }))
    }

    /// Returns the lines of the next non-empty page, ending with the trailer if the listing is finished.
    async fn next(mut self) -> (Bytes, Option<Self>) {
        let mut text = Vec::new();
        loop {
            let page = match self.page.take() {
                Some(page) => Ok(page),
                None => {
                    self.options.limit = usize::try_from(self.left).unwrap_or(MAX_PAGE_KEYS).min(self.options.limit);
                    fetch_page(&self.api, &self.bucket, &self.options).await.map(|(page, _)| page)
                }
            };
            let mut page = match page {
                Ok(page) => page,
                Err(error) if error.reason() == Some(ErrorReason::RateLimited) => {
                    self.api.env.clock.sleep(MIN_RETRY_DELAY).await;
                    continue;
                }
                Err(error) => return self.end(text, Some(error)),
            };

            let listed = page.entry_count() as u64;
            for entry in &page.take_entries(&self.options.range) {
                match entry {
                    Listed::Key(key) if self.is_compact => append_json_line(&mut text, &CompactKey::from(key)),
                    Listed::Key(key) => append_json_line(&mut text, &KeyDocument::from(key)),
                    Listed::Folder(folder) => append_json_line(&mut text, &FolderDocument::from(folder)),
                }
            }

            self.gaps.add(&page.gaps);
            self.keys += listed;
            self.left = self.left.saturating_sub(listed);
            self.options.cursor = page.cursor;
            if self.options.cursor.is_none() || self.left == 0 {
                return self.end(text, None);
            }
            if !text.is_empty() {
                return (text.into(), Some(self));
            }
        }
    }

    fn end(self, mut text: Vec<u8>, error: Option<Error>) -> (Bytes, Option<Self>) {
        let cursor = self.options.cursor;
        let trailer = ListTrailer {
            complete: error.is_none() && cursor.is_none() && self.gaps.count() == 0,
            keys: self.keys,
            cursor,
            gaps: self.gaps.gaps().to_vec(),
            error: error.map(|error| Problem::of_read(error).stream_error()),
        };
        append_json_line(&mut text, &TrailerLine { trailer });
        (text.into(), None)
    }
}

fn append_json_line(text: &mut Vec<u8>, document: &impl Serialize) {
    let before = text.len();
    match serde_json::to_writer(&mut *text, document) {
        Ok(()) => text.push(b'\n'),
        // Unreachable: these types contain only strings and numbers.
        Err(_) => text.truncate(before),
    }
}
