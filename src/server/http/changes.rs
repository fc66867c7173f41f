//! Handler for `/v1/buckets/{bucket}/changes`: one JSON page, or a stream of NDJSON lines or server-sent events.
//!
//! A stream fetches its next page only when the client has read the previous one, so a client that stops reading
//! costs one page. Each page ends with its cursor, and an empty page serves as the heartbeat.

use std::convert::Infallible;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures_util::stream;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::OwnedSemaphorePermit;

use super::access::Caller;
use super::api::Api;
use super::negotiation;
use super::params::header_text;
use super::problem::Problem;
use super::response_size;
use super::route_table::{Call, Reply, typed_response};
use crate::kv::ErrorReason;
use crate::kv::usage::MIN_RETRY_DELAY;
use crate::kv::wire::changes::{ChangeDocument, ChangePageDocument, CursorLine};
use crate::kv::wire::{LINES_TYPE, ProblemDocument};
use crate::kv::{ChangeCursor, ChangeOptions, ChangePage, Error, ErrorCode};
use crate::platform::security::tokens::Right;
use crate::protocol::types::{Bucket, Mono};
use crate::server::listener::response_budget::Reservation;

pub(super) const EVENTS_TYPE: &str = "text/event-stream";
/// Maximum number of open streams on a node.
pub(super) const MAX_STREAMS: usize = 256;
/// Longest silence in a stream. It also bounds the time until a disconnect or a revoked token ends an idle stream.
const HEARTBEAT: Duration = Duration::from_secs(5);

/// The last line of a stream that failed.
#[derive(Serialize, JsonSchema)]
pub(super) struct ErrorLine {
    /// The error. Resume from the last cursor, unless the code is `cursor_expired`.
    error: ProblemDocument,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Lines,
    Events,
}

impl Format {
    /// Returns the stream format that the client accepts, if any.
    fn of(headers: &HeaderMap) -> Option<Self> {
        let formats = [Self::Lines, Self::Events];
        negotiation::alternative(headers, "application/json", &formats.map(Self::media_type))
            .map(|index| formats[index])
    }

    const fn media_type(self) -> &'static str {
        match self {
            Self::Lines => LINES_TYPE,
            Self::Events => EVENTS_TYPE,
        }
    }

    /// Appends a line or an event. JSON has no raw line breaks, so a key or value cannot end either.
    fn append(self, text: &mut Vec<u8>, event: &str, document: &impl Serialize) {
        // Writing to a `Vec` cannot fail, and these types contain only strings and numbers.
        if self == Self::Events {
            let _ = write!(text, "event: {event}\ndata: ");
        }
        let _ = serde_json::to_writer(&mut *text, document);
        text.extend_from_slice(if self == Self::Events { b"\n\n" } else { b"\n" });
    }

    fn page(self, page: &ChangePage) -> Bytes {
        let mut text = Vec::new();
        page.changes.iter().for_each(|change| self.append(&mut text, "change", &ChangeDocument::from(change)));
        if self == Self::Events {
            let _ = writeln!(text, "id: {}", page.cursor);
        }
        self.append(&mut text, "cursor", &CursorLine::from(page));
        text.into()
    }

    fn error(self, problem: Problem) -> Bytes {
        let mut text = Vec::new();
        // `EventSource` has an event of its own that is named `error`.
        self.append(&mut text, "problem", &ErrorLine { error: problem.stream_error() });
        text.into()
    }
}

pub(super) async fn changes(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let parts = call.parts;
    let bucket = call.bucket()?;
    let mut options = call.query.change_options()?;
    let wait = call.query.wait()?;
    options.trace = call.begun.trace(&parts.headers);
    let begun = call.begun;
    drop(call);

    // A browser reconnects with the original URL, so this takes precedence.
    if let Some(id) = header_text(&parts.headers, "last-event-id")?.filter(|id| !id.is_empty()) {
        options.cursor = Some(ChangeCursor::new(id));
    }

    let Some(format) = Format::of(&parts.headers) else {
        let options = options.with_wait(wait.unwrap_or_default());
        let (page, _reservation) = fetch_page(api, parts, &bucket, &options).await?;
        return super::explain::json(api, begun, &ChangePageDocument::new(&bucket, &page));
    };

    let slot = StreamSlot::acquire(api)?;
    // Fetched before the response starts, so that a bad request gets its status.
    let (first, _reservation) = fetch_page(api, parts, &bucket, &options).await?;
    let mut response = typed_response(Bytes::new(), format.media_type());
    // Tells nginx not to hold the stream back.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));

    if parts.method != Method::HEAD {
        let request = parts.clone();
        let last_change = api.env.clock.now();
        let idle_limit = wait.unwrap_or(Duration::MAX);
        let stream =
            ChangeStream { slot, request, bucket, options, format, idle_limit, last_change, first: Some(first) };
        *response.body_mut() = Body::from_stream(stream::unfold(Some(stream), |stream| async {
            let (text, stream) = stream?.next().await;
            Some((Ok::<_, Infallible>(text), stream))
        }));
    }
    Ok(response)
}

/// Fetches a page, reserves the memory of its response, and checks that the token is still valid.
async fn fetch_page<'a>(
    api: &'a Api,
    request: &Parts,
    bucket: &Bucket,
    options: &ChangeOptions,
) -> Result<(ChangePage, Reservation<'a>), Problem> {
    let mut loaded = load_page(api, bucket, options).await;
    // The wait has used up the time for which a request may queue for memory. `now` would move if it were repeated.
    let is_repeatable = !options.wait.is_zero() && !options.cursor.as_ref().is_some_and(ChangeCursor::is_now);
    let lacks_memory =
        |error: &Error| error.code == ErrorCode::Overloaded && error.reason() != Some(ErrorReason::RateLimited);
    if is_repeatable && loaded.as_ref().is_err_and(lacks_memory) {
        loaded = load_page(api, bucket, &options.clone().with_wait(Duration::ZERO)).await;
    }
    Caller::authenticate(api, request, request.extensions.get().copied(), None)?.require(Right::Read, bucket)?;
    loaded.map_err(Problem::of_read)
}

async fn load_page<'a>(
    api: &'a Api,
    bucket: &Bucket,
    options: &ChangeOptions,
) -> Result<(ChangePage, Reservation<'a>), Error> {
    let fetch = |timeout| api.kv.changes(bucket.clone(), ChangeOptions { timeout, ..options.clone() });
    let expected = response_size::expected_of_changes(options);
    api.responses.load(expected, options.timeout, fetch, response_size::of_changes).await
}

/// Guard that counts one open stream.
struct StreamSlot {
    api: Arc<Api>,
    _permit: OwnedSemaphorePermit,
}

impl StreamSlot {
    fn acquire(api: &Arc<Api>) -> Result<Self, Problem> {
        let permit = Arc::clone(&api.streams).try_acquire_owned().map_err(|_| {
            api.metrics.watch.rejected.inc();
            let detail = format!("this node already has {MAX_STREAMS} change streams; retry, or use another node");
            Problem::of_read(Error::overloaded(detail))
        })?;
        api.metrics.watch.streams.inc();
        Ok(Self { api: Arc::clone(api), _permit: permit })
    }
}

impl Drop for StreamSlot {
    fn drop(&mut self) {
        self.api.metrics.watch.streams.dec();
    }
}

struct ChangeStream {
    slot: StreamSlot,
    request: Parts,
    bucket: Bucket,
    options: ChangeOptions,
    format: Format,
    /// Time without a change after which the stream ends.
    idle_limit: Duration,
    last_change: Mono,
    first: Option<ChangePage>,
}

impl ChangeStream {
    /// Returns the text of the next page, and the stream unless it has ended.
    async fn next(mut self) -> (Bytes, Option<Self>) {
        let api = &self.slot.api;
        let page = loop {
            let page = match self.first.take() {
                Some(page) => Ok(page),
                None => fetch_page(api, &self.request, &self.bucket, &self.options).await.map(|(page, _)| page),
            };
            match page {
                Ok(page) => break page,
                Err(problem) if problem.reason() == Some(ErrorReason::RateLimited) => {}
                Err(problem) => return (self.format.error(problem), None),
            }
            api.env.clock.sleep(MIN_RETRY_DELAY).await;
        };
        let text = self.format.page(&page);
        let now = api.env.clock.now();
        if !page.changes.is_empty() {
            self.last_change = now;
        }
        let left = self.idle_limit.saturating_sub(now.since(self.last_change));
        self.options.wait = if page.more { Duration::ZERO } else { left.min(HEARTBEAT) };
        self.options.cursor = Some(page.cursor);
        (text, (page.more || !left.is_zero()).then_some(self))
    }
}
