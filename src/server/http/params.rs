//! Parsing of query parameters and headers into request options. Unknown and inapplicable parameters are rejected, so
//! that a typo in `w` cannot silently weaken a write.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use super::fields::{self, FieldSpec};
use super::option_headers;
use super::problem::Problem;
use super::uri::percent_decode;
use crate::kv::wire::batch::BatchDefaults;
use crate::kv::{
    ChangeCursor, ChangeOptions, ContextToken, Error, ErrorCode, FloorToken, IndexQuery, Lifetime, LifetimeError,
    ListCursor, ListOptions, ListRange, MAX_PAGE_KEYS, ReadOptions, RepairMode, Value, WriteOptions, check_wait, wire,
};
use crate::protocol::causality::MAX_CONTEXT_LEN;
use crate::protocol::index::parse_operand;
use crate::protocol::quorum::{Level, LevelError};
use crate::protocol::types::parse::{self, ParseError, excerpt};
use crate::protocol::types::retry::AttemptLookup;
use crate::protocol::types::{Wall, closest};
use crate::server::listener::limits::RequestLimits;

/// Maximum length of a media type in bytes.
const MAX_CONTENT_TYPE: usize = 255;

/// The longest timeout a request may ask for.
const MAX_TIMEOUT: Duration = RequestLimits::MAX_TIMEOUT;

/// Longest time limit of a worker's pause.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The parameters whose values are compared with the fields of an index.
const OPERANDS: [&str; 5] = ["eq", "from", "below", "through", "begins_with"];

/// The parameters whose values are compared with keys.
const KEY_PARTS: [&str; 4] = ["prefix", "start", "end", "delimiter"];

/// The parameters of one request, decoded.
pub(super) struct Query<'a>(Vec<(&'static str, Cow<'a, str>)>);

impl<'a> Query<'a> {
    /// Parses a query string together with the headers that are equivalent to parameters.
    pub(super) fn of_request(raw: Option<&'a str>, headers: &'a HeaderMap, allowed: &[&str]) -> Result<Self, Problem> {
        let mut query = Self::parse(raw, allowed)?;
        query.allow_only(allowed)?;
        if allowed.contains(&"consistency") {
            let options = option_headers::collect(headers, allowed)?;
            option_headers::check_against_query(&options, allowed, |name| query.get(name))?;
            query.0.extend(options.iter().map(|option| (option.parameter, Cow::Borrowed(option.value))));
        }
        Ok(query)
    }

    /// Parses a query string, rejecting unknown and repeated parameters. Errors suggest only names in `allowed`.
    pub(super) fn parse(raw: Option<&'a str>, allowed: &[&str]) -> Result<Self, Problem> {
        let mut found: Vec<(&'static str, Cow<'a, str>)> = Vec::with_capacity(usize::from(raw.is_some()));
        for pair in raw.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, raw_value) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(field @ FieldSpec { name, .. }) = fields::parameter(name) else {
                return Err(unknown_parameter(name, allowed));
            };
            if !field.may_repeat() && found.iter().any(|(earlier, _)| earlier == name) {
                return Err(Problem::bad_parameter(format!("the parameter {name} is given twice")));
            }
            // `decode_data` decodes these, because a key need not be UTF-8, and `+` differs from `%2B`.
            let is_data = KEY_PARTS.contains(name) || OPERANDS.contains(name);
            let value = if is_data { Cow::Borrowed(raw_value) } else { decode(name, raw_value)? };
            found.push((*name, value));
        }
        Ok(Self(found))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(candidate, _)| *candidate == name).map(|(_, value)| &**value)
    }

    /// Rejects any parameter that is not in `allowed`.
    fn allow_only(&self, allowed: &[&str]) -> Result<(), Problem> {
        match self.0.iter().find(|(name, _)| !allowed.contains(name)) {
            Some((name, _)) => Err(inapplicable_parameter(name, allowed)),
            None => Ok(()),
        }
    }

    /// Rejects a literal `+` in a key. It is a space in forms and a plus sign in URLs, and a delete must not guess.
    pub(super) fn refuse_plus(&self) -> Result<(), Problem> {
        let Some((name, _)) = self.0.iter().find(|(name, raw)| KEY_PARTS.contains(name) && raw.contains('+')) else {
            return Ok(());
        };
        Err(Problem::bad_parameter(format!("a + in {name} is ambiguous; use %20 for a space or %2B for a plus sign")))
    }

    fn parsed<T>(&self, name: &str, parser: impl FnOnce(&str) -> Result<T, ParseError>) -> Result<Option<T>, Problem> {
        self.get(name).map(parser).transpose().map_err(|error| Problem::bad_parameter(format!("{name} {error}")))
    }

    /// Parses a parameter that has a fixed set of values.
    fn one_of<T: Copy>(&self, name: &str, words: &[(&str, T)]) -> Result<Option<T>, Problem> {
        self.parsed(name, |text| parse::one_of(text, words))
    }

    pub(super) fn boolean(&self, name: &str) -> Result<Option<bool>, Problem> {
        self.parsed(name, parse::boolean)
    }

    /// Returns a boolean that is false by default.
    pub(super) fn flag(&self, name: &str) -> Result<bool, Problem> {
        Ok(self.boolean(name)? == Some(true))
    }

    fn level(&self, own: &str, default: Level) -> Result<Level, Problem> {
        let mut level = default;
        for name in ["consistency", own] {
            let Some(text) = self.get(name) else {
                continue;
            };
            level = text.parse().map_err(|invalid: LevelError| Problem::bad_parameter(format!("{name}: {invalid}")))?;
        }
        if (level, own) == (Level::Any, "r") {
            return Err(Problem::bad_parameter(LevelError::AnyReads.to_string()));
        }
        Ok(level)
    }

    /// Returns the `timeout` parameter, or `default` if it is absent.
    pub(super) fn timeout(&self, default: Duration) -> Result<Duration, Problem> {
        match self.parsed("timeout", parse::duration)? {
            None => Ok(default),
            Some(Duration::ZERO) => Err(Problem::bad_parameter("timeout must be at least 1ms")),
            Some(time) if time <= MAX_TIMEOUT => Ok(time),
            Some(_) => Err(Problem::bad_parameter(format!("timeout must be at most {}s", MAX_TIMEOUT.as_secs()))),
        }
    }

    fn sloppy(&self) -> Result<Option<bool>, Problem> {
        self.boolean("sloppy")
    }

    pub(super) fn explain(&self) -> Result<bool, Problem> {
        self.flag("explain")
    }

    pub(super) fn read_options(&self, headers: &HeaderMap, default: &RequestLimits) -> Result<ReadOptions, Problem> {
        let modes = [("sync", RepairMode::Sync), ("async", RepairMode::Async), ("off", RepairMode::Off)];
        Ok(ReadOptions {
            r: self.level("r", default.r)?,
            timeout: self.timeout(default.timeout)?,
            repair: self.one_of("repair", &modes)?,
            hedge: self.boolean("hedge")?.unwrap_or(true),
            explain: self.explain()?,
            sloppy: self.sloppy()?.unwrap_or(default.sloppy),
            floor: floor(headers)?,
            ..ReadOptions::default()
        })
    }

    /// Returns the defaults for the operations of a batch.
    pub(super) fn batch_options(&self, default: &RequestLimits) -> Result<BatchDefaults, Problem> {
        // `any` is invalid only for reads, so each operation validates it.
        let r = match (self.get("r"), self.get("consistency")) {
            (None, Some(text)) if text.parse() == Ok(Level::Any) => Level::Any,
            _ => self.level("r", default.r)?,
        };
        Ok(BatchDefaults {
            r,
            w: self.level("w", default.w)?,
            sloppy: default.sloppy,
            said_sloppy: self.sloppy()?,
            durable: self.durable()?.into(),
            timeout: self.timeout(default.timeout)?,
            explain: self.explain()?,
            trace: None,
        })
    }

    fn durable(&self) -> Result<u8, Problem> {
        let Some(text) = self.get("durable") else { return Ok(0) };
        match text.parse() {
            Ok(number) if text.bytes().all(|byte| byte.is_ascii_digit()) => Ok(number),
            _ => Err(Problem::bad_parameter(format!("durable must be a number of replicas, got {text:?}"))),
        }
    }

    /// Returns the per-page options and the requested limit. For a stream or a count (`spans_pages`), the limit is a total and
    /// may exceed one page.
    pub(super) fn list_options(&self, spans_pages: bool) -> Result<(ListOptions, Option<u64>), Problem> {
        let default = ListOptions::default();
        let prefix = self.prefix()?;
        let limit = self.limit(if spans_pages { u64::MAX } else { MAX_PAGE_KEYS as u64 })?;
        let options = ListOptions {
            prefix,
            limit: limit
                .map_or(default.limit, |limit| usize::try_from(limit).unwrap_or(MAX_PAGE_KEYS).min(MAX_PAGE_KEYS)),
            cursor: self.get("cursor").map(|text| ListCursor(text.to_owned())),
            values: self.flag("values")?,
            r: self.level("r", default.r)?,
            allow_gaps: self.flag("allow_gaps")?,
            timeout: self.timeout(default.timeout)?,
            ..default
        };
        options.check()?;
        Ok((options, limit))
    }

    /// Returns the options of a change feed, except for the wait.
    pub(super) fn change_options(&self) -> Result<ChangeOptions, Problem> {
        let default = ChangeOptions::default();
        let options = ChangeOptions {
            cursor: self.get("cursor").map(ChangeCursor::new),
            complete: self.flag("complete")?,
            pause: self.flag("pause")?,
            prefix: self.prefix()?,
            limit: self.limit(MAX_PAGE_KEYS as u64)?.map_or(default.limit, |limit| limit as usize),
            values: self.flag("values")?,
            timeout: self.timeout(default.timeout)?,
            ..default
        };
        options.check()?;
        Ok(options)
    }

    pub(super) fn wait(&self) -> Result<Option<Duration>, Problem> {
        let wait = self.parsed("wait", parse::duration)?;
        check_wait(wait.unwrap_or_default())?;
        Ok(wait)
    }

    pub(super) fn pause_time(&self) -> Result<Option<Duration>, Problem> {
        match self.parsed("for", parse::duration)? {
            Some(time) if time > MAX_PAUSE => Err(Problem::bad_parameter("for must be at most 1h")),
            time => Ok(time),
        }
    }

    pub(super) fn list_range(&self) -> Result<ListRange, Problem> {
        let range = ListRange {
            index: self.index_query()?.map(Box::new),
            start: self.key_bytes("start", "start_b64")?.unwrap_or_default(),
            end: self.key_bytes("end", "end_b64")?,
            delimiter: self.key_bytes("delimiter", "delimiter_b64")?,
            reverse: self.flag("reverse")?,
            ..ListRange::default()
        };
        range.check()?;
        Ok(range)
    }

    fn index_query(&self) -> Result<Option<IndexQuery>, Problem> {
        let Some(name) = self.get("index") else {
            let stray = OPERANDS.into_iter().find(|name| self.get(name).is_some());
            let refusal = |name| format!("{name} needs the parameter index; start and end bound the keys themselves");
            return stray.map_or(Ok(None), |name| Err(Problem::bad_parameter(refusal(name))));
        };
        let begins_with = self.operands("begins_with")?.pop();
        Ok(Some(IndexQuery {
            name: name.to_owned(),
            eq: self.operands("eq")?,
            from: self.operands("from")?.pop(),
            below: self.operands("below")?.pop(),
            through: self.operands("through")?.pop(),
            begins_with: begins_with.and_then(|start| start.as_str().map(str::to_owned)),
        }))
    }

    fn operands(&self, name: &'static str) -> Result<Vec<serde_json::Value>, Problem> {
        let parse = |raw: &str| {
            let bytes = decode_data(name, raw)?;
            let json = str::from_utf8(&bytes).map_err(|_| Problem::bad_parameter(format!("{name} is not UTF-8")))?;
            if name == "begins_with" && serde_json::from_str::<String>(json).is_err() {
                let detail = format!("begins_with must be a string in double quotes, got {}", excerpt(json));
                return Err(Problem::bad_parameter(detail));
            }
            Ok(parse_operand(name, json).map_err(Error::from)?)
        };
        self.0.iter().filter(|(candidate, _)| *candidate == name).map(|(_, raw)| parse(raw)).collect()
    }

    /// Returns the requested read level, or `default`.
    pub(super) fn read_level(&self, default: Level) -> Result<Level, Problem> {
        self.level("r", default)
    }

    fn prefix(&self) -> Result<Bytes, Problem> {
        Ok(self.key_bytes("prefix", "prefix_b64")?.unwrap_or_default())
    }

    /// Returns a key or a part of one, which is given either percent-encoded or in base64.
    fn key_bytes(&self, name: &str, name_b64: &str) -> Result<Option<Bytes>, Problem> {
        let decoded = match (self.get(name), self.get(name_b64)) {
            (None, None) => return Ok(None),
            (Some(_), Some(_)) => Err(format!("the {name} is given twice: as {name} and as {name_b64}")),
            (Some(raw), None) => Ok(decode_data(name, raw)?),
            (None, Some(text)) => {
                wire::from_base64(text).ok_or_else(|| format!("{name_b64} is not base64 or base64url"))
            }
        };
        decoded.map(Some).map_err(Problem::bad_parameter)
    }

    fn limit(&self, max: u64) -> Result<Option<u64>, Problem> {
        let Some(text) = self.get("limit") else { return Ok(None) };
        let plain = text.bytes().all(|byte| byte.is_ascii_digit());
        let limit = text.parse::<u64>().ok().filter(|limit| plain && (1..=max).contains(limit));
        let invalid = || Problem::bad_parameter(format!("limit must be a number from 1 to {max}, got {text:?}"));
        limit.map(Some).ok_or_else(invalid)
    }

    /// Returns whether the client requested only the newest sibling.
    pub(super) fn resolve_latest(&self) -> Result<bool, Problem> {
        Ok(self.one_of("resolve", &[("latest", true)])?.unwrap_or(false))
    }

    pub(super) fn ttl(&self) -> Result<Lifetime, Problem> {
        let ttl = self.get("ttl").map_or(Ok(Lifetime::UNSPECIFIED), str::parse);
        ttl.map_err(|invalid: LifetimeError| Problem::bad_parameter(format!("ttl: {invalid}")))
    }

    pub(super) fn write_options(&self, headers: &HeaderMap, default: &RequestLimits) -> Result<WriteOptions, Problem> {
        let w = self.level("w", default.w)?;
        let sloppy = match self.sloppy()? {
            Some(false) if w == Level::Any => {
                return Err(Problem::bad_parameter(
                    "consistency level any counts hints, so it conflicts with sloppy=off; use level one",
                ));
            }
            specified => specified.unwrap_or(default.sloppy),
        };
        Ok(WriteOptions {
            w,
            sloppy,
            durable: self.durable()?.into(),
            timeout: self.timeout(default.timeout)?,
            context: context(headers)?,
            idempotency_key: idempotency_key(headers)?,
            ttl: self.ttl()?,
            return_body: self.one_of("return", &[("body", true)])?.unwrap_or(false),
            explain: self.explain()?,
            floor: floor(headers)?,
            trace: None,
        })
    }
}

/// Parses `expires_at`, which is valid only on a write that stores a value without a lease.
pub(super) fn expires_at(text: &str, stores_value: bool) -> Result<Wall, Problem> {
    if !stores_value {
        return Err(Problem::bad_parameter("expires_at applies only to a put without a lease, or a patch; remove it"));
    }
    wire::date::parse_rfc3339(text).ok_or_else(|| {
        Problem::bad_parameter(format!(
            "expires_at must be a time such as 2030-01-01T00:00:00Z, got {:?}",
            excerpt(text)
        ))
    })
}

/// Decodes a part of a key, or an operand. Most encoders write a space as `+`.
fn decode_data(name: &str, raw: &str) -> Result<Bytes, Problem> {
    percent_decode(&raw.replace('+', "%20"))
        .ok_or_else(|| Problem::bad_parameter(format!("a % in {name} is not followed by two hexadecimal digits")))
}

fn decode<'a>(name: &str, raw: &'a str) -> Result<Cow<'a, str>, Problem> {
    if !raw.contains('%') {
        return Ok(Cow::Borrowed(raw));
    }
    percent_decode(raw)
        .and_then(|bytes| String::from_utf8(bytes.into()).ok())
        .map(Cow::Owned)
        .ok_or_else(|| Problem::bad_parameter(format!("the value of {name} is badly encoded")))
}

fn unknown_parameter(name: &str, allowed: &[&str]) -> Problem {
    let advice = match (fields::advice_for_foreign_name(name, allowed), closest(name, allowed.iter().copied())) {
        (Some(advice), _) => advice,
        (None, Some(suggestion)) => format!("did you mean {suggestion}?"),
        (None, None) => describe_allowed(allowed),
    };
    Problem::bad_parameter(format!("unknown parameter {:?}: {advice}", excerpt(name)))
}

/// Explains a parameter that only other requests take.
fn inapplicable_parameter(name: &str, allowed: &[&str]) -> Problem {
    let uses = [
        (fields::READ, "reads"),
        (fields::WRITE, "writes"),
        (if fields::WRITE.contains(&name) { &[][..] } else { fields::PATCH }, "a PATCH"),
        (fields::LIST, "lists of stored keys"),
        (fields::CHANGES, "change feeds"),
        (&["all"][..], "lists of buckets"),
        (&["until"][..], "waiting for hints"),
        (&["for"][..], "pausing a worker"),
        (&["strict"][..], "readiness probes"),
    ];
    let used: Vec<&str> = uses.iter().filter(|(names, _)| names.contains(&name)).map(|(_, what)| *what).collect();

    let advice = match fields::advice_for_foreign_name(name, allowed) {
        Some(advice) => advice,
        None if used.is_empty() => describe_allowed(allowed),
        None => format!("it is for {}", used.join(" and ")),
    };
    Problem::bad_parameter(format!("the parameter {name} does not apply to this request; {advice}"))
}

fn describe_allowed(allowed: &[&str]) -> String {
    if allowed.is_empty() {
        return "this request takes no parameters".to_owned();
    }

    format!("this request takes {}", allowed.join(", "))
}

/// Returns a header's value, rejecting repeated and non-UTF-8 headers.
pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Result<Option<&'a str>, Problem> {
    let mut values = super::headers::values(headers, name);
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(_), Some(_)) => Err(Problem::bad_parameter(format!("the header {name} is given twice"))),
        (Some(value), None) => match std::str::from_utf8(value.as_bytes()) {
            Ok(text) => Ok(Some(text)),
            Err(_) => Err(Problem::bad_parameter(format!("the header {name} is not UTF-8"))),
        },
    }
}

fn context(headers: &HeaderMap) -> Result<Option<ContextToken>, Problem> {
    match header_text(headers, wire::CONTEXT)? {
        Some(token) if token.len() > MAX_CONTEXT_LEN => {
            let detail = format!(
                "the context is {} bytes but a header allows {MAX_CONTEXT_LEN}; send the write in a batch",
                token.len()
            );
            Err(Error::refused(ErrorCode::ContextTooLarge, detail).into())
        }
        token => Ok(token.map(|token| ContextToken(token.to_owned()))),
    }
}

fn floor(headers: &HeaderMap) -> Result<Option<FloorToken>, Problem> {
    Ok(header_text(headers, wire::FLOOR)?.map(|token| FloorToken(token.to_owned())))
}

pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<Bytes>, Problem> {
    let mut values = super::headers::values(headers, wire::IDEMPOTENCY_KEY);
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(key), None) if (1..=wire::MAX_IDEMPOTENCY_KEY).contains(&key.len()) => {
            Ok(Some(Bytes::copy_from_slice(key.as_bytes())))
        }
        _ => Err(Problem::bad_parameter(format!(
            "Idempotency-Key must be sent once and be 1 to {} bytes",
            wire::MAX_IDEMPOTENCY_KEY
        ))),
    }
}

/// Parses `Quorate-Tombstones`.
pub(super) fn repairs_deletes(headers: &HeaderMap) -> Result<bool, Problem> {
    match header_text(headers, wire::TOMBSTONES)? {
        None => Ok(false),
        Some(text) if text.eq_ignore_ascii_case("repair") => Ok(true),
        Some(text) => {
            Err(Problem::bad_parameter(format!("Quorate-Tombstones must be repair, got {:?}", excerpt(text))))
        }
    }
}

/// Parses `Quorate-Retry-Age`. An age that is too large to represent is older than any key remembers.
pub(super) fn retry_age(headers: &HeaderMap) -> Result<Option<Duration>, Problem> {
    let Some(text) = header_text(headers, wire::RETRY_AGE)? else { return Ok(None) };
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Problem::bad_parameter(format!(
            "Quorate-Retry-Age must be a whole number of milliseconds, got {:?}",
            excerpt(text)
        )));
    }
    Ok(Some(Duration::from_millis(text.parse().unwrap_or(u64::MAX))))
}

/// Returns whether a header that has only one valid value is present.
pub(super) fn has_mark(headers: &HeaderMap, (name, only): (&str, &str)) -> Result<bool, Problem> {
    match header_text(headers, name)? {
        Some(other) if !other.eq_ignore_ascii_case(only) => {
            Err(Problem::bad_parameter(format!("the header {name} must be {only}, got {:?}", excerpt(other))))
        }
        text => Ok(text.is_some()),
    }
}

/// Parses `Quorate-Attempt`.
pub(super) fn attempt_lookup(headers: &HeaderMap) -> Result<AttemptLookup, Problem> {
    Ok(if has_mark(headers, wire::ATTEMPT)? { AttemptLookup::UnlessMerged } else { AttemptLookup::Always })
}

/// Rejects a value from a JSON body whose content type could not be returned as a header.
pub(crate) fn check_header_safe(value: &Value) -> Result<(), Error> {
    let is_header = |text: &str| HeaderValue::from_str(text).is_ok();
    if value.content_type.as_ref().is_some_and(|kind| kind.len() > MAX_CONTENT_TYPE || !is_header(kind)) {
        let detail = format!("content_type must be at most {MAX_CONTENT_TYPE} bytes, without control characters");
        return Err(Error::bad_parameter(detail));
    }
    Ok(())
}

/// Builds a value from the body, `Content-Type` and the metadata headers. The metadata limit is that of the
/// key-value API.
pub(super) fn value(headers: &HeaderMap, bytes: Bytes) -> Result<Value, Problem> {
    let mut value = Value::from(bytes);
    if let Some(media_type) = header_text(headers, header::CONTENT_TYPE.as_str())? {
        if media_type.len() > MAX_CONTENT_TYPE {
            return Err(Problem::headers_too_large(format!("Content-Type must be at most {MAX_CONTENT_TYPE} bytes")));
        }
        value.content_type = Some(media_type.to_owned());
    }

    if let Some(text) = header_text(headers, wire::meta::METADATA)? {
        let invalid = || Problem::bad_parameter("Quorate-Metadata must be a JSON object of strings, in base64url");
        value.meta = wire::meta::decode(text).ok_or_else(invalid)?;
    }
    for name in headers.keys().map(HeaderName::as_str) {
        let Some(short) = name.strip_prefix(wire::META_PREFIX) else {
            continue;
        };
        if short.is_empty() {
            return Err(Problem::bad_parameter("a Quorate-Meta- header needs a name after the dash"));
        }
        let Some(content) = header_text(headers, name)? else {
            continue;
        };
        if value.meta.insert(short.to_owned(), content.to_owned()).is_some() {
            return Err(Problem::bad_parameter(format!("Quorate-Metadata repeats the header {name}; send only one")));
        }
    }

    let size: usize = value.meta.iter().map(|(name, content)| name.len() + content.len()).sum();
    if size > wire::MAX_META {
        let detail = format!("metadata names and values must total at most {} bytes, got {size}", wire::MAX_META);
        return Err(Problem::headers_too_large(detail));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn content_type_that_is_not_a_valid_header_is_rejected() {
        let described = |kind: &str| Value { content_type: Some(kind.to_owned()), ..Value::default() };
        assert!(check_header_safe(&described("text/plain")).is_ok());
        for invalid in ["a\nb", &"x".repeat(256)] {
            assert!(check_header_safe(&described(invalid)).unwrap_err().detail.contains("at most 255 bytes"));
        }
    }

    fn read(query: &str) -> Result<ReadOptions, String> {
        Query::of_request(Some(query), &HeaderMap::new(), fields::READ)
            .and_then(|query| query.read_options(&HeaderMap::new(), &RequestLimits::default()))
            .map_err(|problem| problem.detail().to_owned())
    }

    fn write(query: &str) -> Result<WriteOptions, String> {
        let parsed = Query::of_request(Some(query), &HeaderMap::new(), fields::WRITE)
            .and_then(|query| query.write_options(&HeaderMap::new(), &RequestLimits::default()));
        parsed.map_err(|problem| problem.detail().to_owned())
    }

    #[test]
    fn r_and_w_override_consistency() {
        assert_eq!(read("consistency=all&r=1").unwrap().r, Level::Count(1));
        assert_eq!(write("w=two&consistency=all").unwrap().w, Level::Two);
        assert_eq!(read("").unwrap(), ReadOptions::default());
        assert_eq!(write("").unwrap(), WriteOptions::default());
    }

    #[test]
    fn timeout_needs_a_unit_and_is_bounded() {
        assert_eq!(read("timeout=250ms").unwrap().timeout, Duration::from_millis(250));
        assert_eq!(read("timeout=30s").unwrap().timeout, MAX_TIMEOUT);
        for bad in ["", "1", "0s", "-1s", "+1s", "31s", "30001ms", "1m", "99999999999999999999s", "ms"] {
            assert!(read(&format!("timeout={bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_typo_names_the_nearest_known_parameter() {
        assert!(write("ww=3").unwrap_err().contains("did you mean w?"));
        assert!(write("consistancy=all").unwrap_err().contains("did you mean consistency?"));
        assert!(read("W=1").is_err() && read("n=1").is_err() && read("r=1&r=2").is_err());
    }

    #[test]
    fn read_and_write_parameters_are_not_interchangeable() {
        assert!(read("w=1").unwrap_err().contains("for writes"));
        assert!(write("r=1").unwrap_err().contains("for reads"));
    }

    #[test]
    fn every_inapplicable_parameter_gets_complete_advice() {
        for allowed in [&[][..], fields::READ, fields::LIST] {
            for FieldSpec { name, .. } in fields::parameters().filter(|field| !allowed.contains(&field.name)) {
                let problem = Query::of_request(Some(name), &HeaderMap::new(), allowed).err().unwrap();
                assert!(!problem.detail().ends_with(' '), "{}", problem.detail());
            }
        }
    }

    #[test]
    fn list_parameters_are_parsed_and_validated() {
        let list = |query: &str, lines: bool| {
            let parsed = Query::of_request(Some(query), &HeaderMap::new(), fields::LIST)
                .and_then(|query| query.list_options(lines));
            parsed.map_err(|problem| problem.detail().to_owned())
        };
        assert_eq!(list("", false).unwrap(), (ListOptions::default(), None));
        assert_eq!(list("prefix=a%2Fb%FF&limit=7", false).unwrap().0.prefix, Bytes::from_static(b"a/b\xff"));
        assert_eq!(list("prefix_b64=YQ&r=quorum&values=1", false).unwrap().0.prefix, Bytes::from_static(b"a"));
        for bad in
            ["limit=0", "limit=10001", "limit=+1", "limit=", "prefix=%f", "prefix_b64=*", "prefix=a&prefix_b64=YQ"]
        {
            assert!(list(bad, false).is_err(), "{bad}");
        }
        assert_eq!(list("prefix=a%20%2Bb", false).unwrap().0.prefix, Bytes::from_static(b"a +b"));
        assert_eq!(list("prefix=two+words", false).unwrap().0.prefix, "two words");
        assert_eq!(list("prefix_b64=+w", false).unwrap().0.prefix, Bytes::from_static(b"\xfb"));
        assert_eq!(list("limit=10001", true).unwrap().1, Some(10_001), "a stream can exceed one page");
        assert!(list("r=any", false).is_err() && list("w=1", false).is_err() && list("sloppy=on", false).is_err());
        assert!(list("perfix=a", false).unwrap_err().contains("did you mean prefix?"));
        assert!(read("prefix=a").unwrap_err().contains("for lists") && write("limit=1").is_err());
    }

    #[test]
    fn parameter_values_are_validated() {
        for bad in ["repair=maybe", "hedge=2", "explain=maybe", "r=0", "r=256", "r=most"] {
            assert!(read(bad).is_err(), "{bad}");
        }
        for bad in ["return=all", "durable=-1", "durable=x", "ttl=soon"] {
            assert!(write(bad).is_err(), "{bad}");
        }
        assert_eq!(read("r=any").unwrap_err(), LevelError::AnyReads.to_string());
        assert!(read("consistency=any").is_err() && write("sloppy=off&consistency=any").is_err());
        assert!(write("sloppy=maybe").is_err());
        let parse = |query: &str| write(query).map(|options| (options.w, options.sloppy));
        assert_eq!(parse("w=any"), Ok((Level::Any, false)));
        assert_eq!(parse("sloppy=on"), Ok((Level::Quorum, true)));
        assert_eq!(parse("sloppy=off&durable=2"), Ok((Level::Quorum, false)));
        assert!(read("sloppy=on").unwrap().sloppy && !read("").unwrap().sloppy);
        assert_eq!(write("ttl=10m").unwrap().ttl, Lifetime::For(Duration::from_secs(600)));
        assert_eq!(write("ttl=never").unwrap().ttl, Lifetime::Forever);
        assert!(read("ttl=60s").is_err());
    }
}
