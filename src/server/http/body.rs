//! Reading of request bodies, with limits on size, time and total memory.
//!
//! A body counts against [`RequestLimits::max_bodies`] until its request completes. Above that limit, large bodies are
//! rejected with 503. Small ones are always accepted, so that many slow uploads cannot block small requests. Memory use
//! is therefore at most the limit plus one small body per connection.
//!
//! [`RequestLimits::max_bodies`]: super::RequestLimits::max_bodies

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use http::{HeaderMap, header};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::api::Api;
use super::codes;
use super::problem::Problem;
use crate::kv::admin::LARGEST_OBJECT;
use crate::kv::{Error, ErrorCode, Update};
use crate::protocol::types::json;
use crate::protocol::types::secret::without_bom;
use crate::server::listener::body_budget::{BodyReservation, SMALL_BODY_BYTES};
use crate::server::listener::work_budget::{FEW_VALUES, WorkReservation};

/// Maximum bytes of a rejected body to read and discard, so that a client that sends before reading gets the error
/// instead of a connection reset. Equals the largest value any bucket accepts.
const MAX_DISCARD_BYTES: usize = LARGEST_OBJECT as usize;

/// Maximum size of a JSON body in an admin or bucket request.
const MAX_JSON_BYTES: usize = 1 << 20;

/// Levels of an update that become values in memory. The values of a map's fields stay text.
pub(super) const UPDATE_LEVELS: usize = 2;

/// A complete body and its memory reservation.
pub(super) type BufferedBody<'a> = (Bytes, BodyReservation<'a>);

/// Reads a JSON body, treating an empty one as `{}`. Request types reject unknown fields, so that a typo cannot
/// silently weaken a request.
pub(super) async fn read_json<T: DeserializeOwned>(api: &Api, headers: &HeaderMap, body: Body) -> Result<T, Problem> {
    let (bytes, _guard) = read_value(api, headers, body, MAX_JSON_BYTES).await?;
    parse_object(if bytes.is_empty() { &b"{}"[..] } else { without_bom(&bytes) }, usize::MAX)
}

/// Refuses a body that may hold options, as `curl -d` sends them. A deletion that ignored one could delete too much.
pub(super) async fn refuse_options(api: &Api, headers: &HeaderMap, body: Body) -> Result<(), Problem> {
    match read_bounded(api, headers, body, SMALL_BODY_BYTES).await? {
        Some((bytes, _)) if matches!(bytes.trim_ascii(), b"" | b"{}" | b"null") => Ok(()),
        _ => {
            Err(Problem::bad_parameter("this request takes no body; put its parameters in the URL, as `curl -G` does"))
        }
    }
}

/// Reads the body of a `PATCH`, which may hold a value of `max_value` bytes.
pub(super) async fn read_update<'a>(
    api: &'a Api,
    headers: &HeaderMap,
    body: Body,
    max_value: usize,
    timeout: Duration,
) -> Result<(Update, (BodyReservation<'a>, WorkReservation<'a>)), Problem> {
    let (bytes, buffer) = read_value(api, headers, body, max_value.saturating_add(MAX_JSON_BYTES)).await?;
    let work = reserve_values(api, &bytes, UPDATE_LEVELS, timeout).await?;
    Ok((parse_update(without_bom(&bytes)).map_err(invalid_body)?, (buffer, work)))
}

/// Reserves the memory for the values in the outer `levels` of a JSON body. Waits for up to half of the request's timeout.
pub(super) async fn reserve_values<'a>(
    api: &'a Api,
    text: &[u8],
    levels: usize,
    timeout: Duration,
) -> Result<WorkReservation<'a>, Problem> {
    let values = json::count_values(text, levels);
    let max_bodies = api.limits.get().max_bodies;
    let reserve = api.bodies.work.reserve_values(values, max_bodies);
    if values <= FEW_VALUES {
        return Ok(reserve.await);
    }

    let detail = "the node has reached its memory limit for large requests (node.limits.bodies); retry later";
    Box::pin(api.env.timeout(timeout / 2, reserve)).await.map_err(|_| Error::overloaded(detail).into())
}

/// Parses an update. JavaScript sends NaN as null, so a null `increment` must not pass as an update that does nothing.
pub(super) fn parse_update(text: &[u8]) -> serde_json::Result<Update> {
    #[derive(Deserialize)]
    struct Increment {
        #[serde(default, deserialize_with = "json::present")]
        increment: Option<Option<IgnoredAny>>,
    }
    json::check_count(text, UPDATE_LEVELS)?;
    let update: Update = json::from_object(text)?;
    if !update.names_entries() && matches!(json::from_slice(text)?, Increment { increment: Some(None) }) {
        return Err(serde::de::Error::custom("increment must be an integer, not null"));
    }
    Ok(update)
}

/// Parses a JSON object, of which the outer `levels` become values in memory.
pub(super) fn parse_object<T: DeserializeOwned>(text: &[u8], levels: usize) -> Result<T, Problem> {
    json::check_count(text, levels).and_then(|()| json::from_object(text)).map_err(invalid_body)
}

fn invalid_body(cause: serde_json::Error) -> Problem {
    Problem::bad_parameter(format!("invalid request body: {cause}"))
}

/// Reads a whole body, failing with `value_too_large` if it exceeds `max`.
pub(super) async fn read_value<'a>(
    api: &'a Api,
    headers: &HeaderMap,
    body: Body,
    max: usize,
) -> Result<BufferedBody<'a>, Problem> {
    read_bounded(api, headers, body, max).await?.ok_or_else(|| too_large(max))
}

/// Reads a whole body, returning `None` if it exceeds `max` bytes.
pub(super) async fn read_bounded<'a>(
    api: &'a Api,
    headers: &HeaderMap,
    mut body: Body,
    max: usize,
) -> Result<Option<BufferedBody<'a>>, Problem> {
    if let Err(problem) = check_transfer_encoding(headers) {
        discard_unread(api, headers.contains_key(header::EXPECT), body);
        return Err(problem);
    }
    let announced = body.size_hint().lower();
    if usize::try_from(announced).map_or(true, |length| length > max) {
        if !headers.contains_key(header::EXPECT) {
            drain(api, body);
        }
        return Ok(None);
    }

    // Created lazily, so a body that has already arrived needs no timer.
    let body_time = api.limits.get().body_time;
    let deadline = async { api.env.clock.sleep(body_time).await };
    let ended = tokio::select! {
        biased;
        ended = collect(api, max, &mut body) => ended,
        () = deadline => {
            let detail = format!("the request body was not received within {body_time:?}");
            return Err(Problem::new(codes::BODY_TIMEOUT, detail));
        }
    };

    match ended? {
        ReadOutcome::Complete(whole) => Ok(Some(whole)),
        ReadOutcome::TooLong => {
            drain(api, body);
            Ok(None)
        }
        ReadOutcome::OverBudget => {
            drain(api, body);
            let detail = "the node has reached its memory limit for request bodies; retry later";
            Err(Error::overloaded(detail).into())
        }
    }
}

/// Rejects transfer codings other than a single `chunked`, because hyper passes their output through undecoded.
fn check_transfer_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    let values = headers.get_all(header::TRANSFER_ENCODING).into_iter();
    let codings = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    // hyper has already checked that the last coding is `chunked`.
    if codings.filter(|coding| !coding.is_empty() && !coding.eq_ignore_ascii_case(b"identity")).count() <= 1 {
        return Ok(());
    }
    Err(Problem::new(
        codes::UNSUPPORTED_ENCODING,
        "Transfer-Encoding must be chunked alone; send the body uncompressed",
    ))
}

/// Discards an unread body without delaying the response, so that a client that sends before reading still gets the
/// error. Does nothing for `Expect: 100-continue`, since that client will not send the body.
pub(super) fn discard_unread(api: &Api, expects_continue: bool, mut body: Body) {
    if expects_continue {
        return;
    }
    let mut read = 0;
    while read <= SMALL_BODY_BYTES && !body.is_end_stream() {
        // Discard buffered data inline to avoid spawning a task.
        match body.frame().now_or_never() {
            Some(Some(Ok(frame))) => read += frame.data_ref().map_or(0, Bytes::len),
            Some(_) => return,
            None => break,
        }
    }
    if !body.is_end_stream() {
        drain(api, body);
    }
}

enum ReadOutcome<'a> {
    Complete(BufferedBody<'a>),
    /// The body exceeds its size limit.
    TooLong,
    /// The memory budget shared by all bodies is exhausted.
    OverBudget,
}

fn too_large(max: usize) -> Problem {
    Error::refused(ErrorCode::ValueTooLarge, format!("the value must be at most {max} bytes")).into()
}

async fn collect<'a>(api: &'a Api, limit: usize, body: &mut Body) -> Result<ReadOutcome<'a>, Problem> {
    let mut reservation = BodyReservation::new(&api.bodies);
    let mut first = Bytes::new();
    let mut more = BytesMut::new();
    while let Some(frame) = body.frame().await {
        let cut = |_| Problem::new(codes::BAD_BODY, "the request body ended early");
        let Ok(data) = frame.map_err(cut)?.into_data() else {
            continue;
        };
        if first.len() + more.len() + data.len() > limit {
            return Ok(ReadOutcome::TooLong);
        }
        if !reservation.grow(data.len(), api.limits.get().max_bodies) {
            return Ok(ReadOutcome::OverBudget);
        }

        // A body of one frame is not copied.
        if first.is_empty() && more.is_empty() {
            first = data;
        } else {
            if more.is_empty() {
                more.extend_from_slice(&std::mem::take(&mut first));
            }
            more.extend_from_slice(&data);
        }
    }
    Ok(ReadOutcome::Complete((if more.is_empty() { first } else { more.freeze() }, reservation)))
}

/// Discards a rejected body in the background, up to [`MAX_DISCARD_BYTES`] and the body timeout. There is at most one
/// such task per connection, because the next request cannot start before it ends.
fn drain(api: &Api, mut body: Body) {
    let deadline = api.env.clock.sleep(api.limits.get().body_time);
    api.env.tasks.spawn(async move {
        let discard = async {
            let mut left = MAX_DISCARD_BYTES;
            while let Some(Ok(frame)) = body.frame().await {
                let size = frame.data_ref().map_or(0, Bytes::len);
                match left.checked_sub(size) {
                    Some(rest) => left = rest,
                    None => break,
                }
            }
        };
        tokio::select! {
            biased;
            () = discard => {}
            () = deadline => {}
        }
    });
}
