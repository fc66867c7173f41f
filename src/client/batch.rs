//! Client support for batches: one request for each owner, retried as a whole when that is safe.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use reqwest::Method;

use super::attempt::Request;
use super::failover::RATE_BACKOFF;
use super::proxy::{self, MAX_PROXIED_BODY};
use super::retry::{include_earlier_attempts, is_rate_limited, is_worth_retrying};
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::batch::{BatchItem, BatchKv, BatchResult, Operation, check_count, run_in_order};
use crate::kv::wire::ENVELOPE_TYPE;
use crate::kv::wire::batch::{BatchDocument, OperationDocument, ResultDocument, Results};
use crate::kv::{Error, ErrorCode, Outcome, ReadOptions, WriteRequest};
use crate::platform::env::BoxFuture;
use crate::protocol::types::ObjectId;

/// Least time that an operation must have left to be sent again. With less, it could end with an unknown outcome.
const MIN_TIME_LEFT: Duration = Duration::from_millis(100);

/// The operations of a batch that go to one node.
struct Part {
    /// The object by which the part is routed.
    first: ObjectId,
    /// Each operation's position in the batch, and whether it is a read.
    operations: Vec<(usize, bool)>,
    request: Request,
    safe: bool,
}

/// Returns the least delay before an operation is sent again, or `None` if its result stands. `has_attempts` is whether
/// `max_attempts` allows another, which a refusal by a `max_rate` does not need.
fn resend_delay(result: &BatchResult, has_attempts: bool) -> Option<Duration> {
    let error = result.error()?;
    // The caller cannot safely repeat such a write, because it does not know its idempotency key.
    let is_unproven = error.was_refused() && error.outcome == Outcome::Unknown;
    let is_resent = is_rate_limited(error) || is_unproven && has_attempts && is_worth_retrying(error);
    is_resent.then(|| error.retry_after.unwrap_or_default())
}

impl Client {
    /// Sends up to 100 operations, split by owner and size. Those on one object run in order, in separate requests, as in
    /// [`kv::batch::batch`](crate::kv::batch::batch). Results are in request order. The batch is not atomic.
    ///
    /// By default every write gets an idempotency key, so a part can be retried on another node. An operation that a
    /// `max_rate` refuses is sent again within its timeout, as is a write that a node cannot serve behind a proxy. Other
    /// failed ones are not; check each error's outcome.
    /// The longest timeout of any operation applies to all.
    ///
    /// # Errors
    /// Fails if every part is rejected or gets no response. The error's outcome then applies to every write. If only some
    /// parts fail, each of their operations has the part's error.
    pub async fn batch(&self, operations: Vec<Operation>) -> Result<Vec<BatchResult>, Error> {
        run_in_order(operations, |items| self.send_items(items)).await
    }

    /// Sends operations that may all run concurrently. They can have fixed expiry times, conditions and patches.
    pub(crate) async fn send_items(&self, mut operations: Vec<BatchItem>) -> Result<Vec<BatchResult>, Error> {
        check_count(operations.len())?;
        let env = &self.inner.env;
        let began = env.clock.now();
        let has_own_keys = self.add_idempotency_keys(&mut operations);
        let mut results = self.send_once(operations.clone(), has_own_keys).await?;
        for round in 0.. {
            let delay_of = |result: &BatchResult| resend_delay(result, round + 1 < self.inner.config.max_attempts);
            let Some(delay) = results.iter().filter_map(delay_of).max() else { break };
            let delay = delay + env.backoff(RATE_BACKOFF, round);
            let spent = env.clock.now().since(began) + delay;

            let is_repeated =
                |at: &usize| delay_of(&results[*at]).is_some() && operations[*at].timeout() > spent + MIN_TIME_LEFT;
            let repeated: Vec<_> = (0..results.len()).filter(is_repeated).collect();
            if repeated.is_empty() || self.inner.config.max_attempts <= 1 {
                break;
            }

            env.clock.sleep(delay).await;
            let items = repeated.iter().map(|at| operations[*at].clone().delayed_by(spent)).collect();
            let again = self.send_once(items, has_own_keys).await.unwrap_or_else(|error| {
                repeated
                    .iter()
                    .map(|at| BatchResult::failure(matches!(operations[*at], BatchItem::Read(..)), &error))
                    .collect()
            });
            for (at, mut result) in repeated.into_iter().zip(again) {
                if let (Some(earlier), BatchResult::Wrote(Err(error))) = (results[at].error(), &mut result) {
                    include_earlier_attempts(error, false, earlier.outcome == Outcome::Unknown);
                }
                results[at] = result;
            }
        }
        Ok(results)
    }

    /// Gives each write a key for all its attempts, since a proxy's copy of a refused one may have applied. Returns whether
    /// the caller has chosen any key.
    fn add_idempotency_keys(&self, operations: &mut [BatchItem]) -> bool {
        let mut has_own_keys = false;
        for item in operations {
            let BatchItem::Write(WriteRequest { options, .. }) = item else { continue };
            has_own_keys |= options.idempotency_key.is_some();
            if options.idempotency_key.is_none() && self.inner.config.idempotent {
                options.idempotency_key = Some(Bytes::from(format!("{:032x}", self.inner.env.entropy.u128())));
            }
        }
        has_own_keys
    }

    async fn send_once(&self, operations: Vec<BatchItem>, has_own_keys: bool) -> Result<Vec<BatchResult>, Error> {
        let budget = operations.iter().map(BatchItem::timeout).max().unwrap_or(ReadOptions::default().timeout);
        let mut by_owner = BTreeMap::<_, Vec<_>>::new();
        for (position, item) in operations.into_iter().enumerate() {
            by_owner.entry(self.routed_address(item.id())).or_default().push((position, item));
        }
        // Encode all parts first, so that an invalid operation fails the batch before any is sent.
        let mut parts = Vec::new();
        for items in by_owner.into_values() {
            self.encode_parts(&items, &mut parts)?;
        }
        if !has_own_keys {
            parts.iter_mut().for_each(|part| part.request.mark_first_attempt());
        }

        let responses = join_all(parts.iter().map(|part| self.send_part(part, budget))).await;
        if responses.iter().all(Result::is_err) {
            let errors = responses.into_iter().filter_map(Result::err);
            return errors
                .max_by_key(|error| (!error.was_refused(), error.outcome != Outcome::NotApplied))
                .map_or(Ok(Vec::new()), Err);
        }
        let mut results = BTreeMap::new();
        for (part, response) in parts.iter().zip(responses) {
            let failed = |error: Error| {
                part.operations.iter().map(|(_, is_read)| BatchResult::failure(*is_read, &error)).collect()
            };
            results.extend(part.operations.iter().map(|(position, _)| *position).zip(response.unwrap_or_else(failed)));
        }
        Ok(results.into_values().collect())
    }

    /// Builds requests that a proxy's default limit allows, unless one operation alone exceeds it.
    fn encode_parts(&self, items: &[(usize, BatchItem)], parts: &mut Vec<Part>) -> Result<(), Error> {
        let part = self.encode_part(items.to_vec())?;
        if items.len() == 1 || part.request.body.as_ref().is_none_or(|body| body.len() <= MAX_PROXIED_BODY) {
            parts.push(part);
            return Ok(());
        }

        drop(part);
        let (first, second) = items.split_at(items.len() / 2);
        self.encode_parts(first, parts)?;
        self.encode_parts(second, parts)
    }

    /// Builds the request for some operations, of which there is at least one.
    fn encode_part(&self, items: Vec<(usize, BatchItem)>) -> Result<Part, Error> {
        let first = items[0].1.id().clone();
        let mut operations = Vec::with_capacity(items.len());
        let mut ops = Vec::with_capacity(items.len());
        let mut explain = false;
        let mut safe = true;
        let mut trace = None;
        let mut oldest_retry = None;
        for (position, item) in items {
            operations.push((position, matches!(item, BatchItem::Read(..))));
            match &item {
                BatchItem::Read(_, options) => {
                    explain |= options.explain;
                    trace = trace.or(options.trace);
                }
                BatchItem::Write(WriteRequest { options, retry_age, .. }) => {
                    oldest_retry = oldest_retry.max(*retry_age);
                    explain |= options.explain;
                    trace = trace.or(options.trace);
                    safe &= options.idempotency_key.is_some();
                }
            }
            let mut document = OperationDocument::of_item(item)?;
            document.r.take_if(|_| self.inherit.r);
            document.w.take_if(|_| self.inherit.w);
            document.sloppy.take_if(|_| self.inherit.sloppy);
            ops.push(document);
        }
        let mut request = Request::new(Method::POST, ("/v1/batch".to_owned(), Vec::new()));
        request.header("accept", ENVELOPE_TYPE);
        request.retry_age = oldest_retry;
        request.trace(trace);
        if explain {
            request.param("explain", "1");
        }
        let body = serde_json::to_vec(&BatchDocument { ops })
            .map_err(|error| Error::bad_parameter(format!("cannot encode the request as JSON: {error}")))?;
        request.json(body);
        Ok(Part { first, operations, request, safe })
    }

    async fn send_part(&self, part: &Part, budget: Duration) -> Result<Vec<BatchResult>, Error> {
        let response = self.execute(Route::Owners(&part.first), part.request.clone(), budget, part.safe, true).await?;
        let Results { results } = decode_json(&response)?;
        let returned = results.len();
        let sent = part.operations.len();
        if returned != sent {
            let detail = format!("the server returned {returned} results for {sent} operations");
            return Err(Error::new(ErrorCode::Internal, Outcome::Unknown, detail));
        }
        let decode = |(result, &(_, read)): (ResultDocument, &(usize, bool))| {
            let status = result.status;
            let mut result = result.done(read);
            if let BatchResult::Wrote(Err(error)) = &mut result
                && error.outcome == Outcome::NotApplied
            {
                let is_unproven = !response.is_sent_once && proxy::may_hide_write(status, error.code, part.safe);
                let has_unproven_refusal = is_unproven || response.follows_unproven_refusal;
                include_earlier_attempts(error, response.other_attempt_may_apply, has_unproven_refusal);
            }
            result
        };
        Ok(results.into_iter().zip(&part.operations).map(decode).collect())
    }
}

impl BatchKv for Client {
    fn send_batch(&self, operations: Vec<BatchItem>) -> BoxFuture<'_, Result<Vec<BatchResult>, Error>> {
        Box::pin(self.send_items(operations))
    }
}
