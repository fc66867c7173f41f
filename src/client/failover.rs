//! Runs the attempts of one call.
//!
//! The client fails over between nodes when that is safe: the request was definitely not applied, is a read, or has an
//! idempotency key. If any attempt has an unknown outcome, so does a failed call (I-HONEST), unless the key has
//! recorded its rejection. The call's timeout covers all attempts and backoff, and the remaining time is sent to the node.
//!
//! After an attempt that may have been applied, a write carries its age, so that it cannot apply twice (I-RETRY).
//!
//! If a node has not responded after half the time, the next is tried. A read stays open on the first node, and moves
//! on sooner if that node is frozen. A write is limited to that half and never moves on sooner, because two nodes
//! coordinating it at once could each create a version.
//!
//! Connecting counts toward the timeout, and a call that gets no connection is not applied. While another node can be
//! tried, an attempt gets [`CONNECT_TIME`] to connect. That doubles whenever it runs out, so a slow network still connects.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::OptionFuture;
use futures_util::stream::FuturesUnordered;
use reqwest::Method;

use super::attempt::{Request, SuccessResponse, Timing, header};
use super::retry::{Failure, Retry, RetryDecision};
use super::target::{Route, Target};
use super::{Client, Inner, MAX_TIMEOUT};
use crate::kv::admin::DEGRADED_HEADER;
use crate::kv::context_read::lacks_replicas;
use crate::kv::{Error, ErrorCode, Outcome, wire};
use crate::platform::env::Moment;
use crate::platform::request::RequestContext;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::Mono;

/// Extra time to wait for a response beyond the timeout sent to the node.
const GRACE: Duration = Duration::from_millis(250);
const CONNECT_TIME: Duration = Duration::from_secs(1);
/// An attempt of a read that the caller can do without gets a fifth of the timeout, but at least this long.
const MIN_OPTIONAL_WAIT: Duration = Duration::from_secs(1);
/// Further delay after a refusal by a `max_rate`. A node saves up the rate of one second, so this wastes none.
pub(super) const RATE_BACKOFF: Backoff = Backoff { base: Duration::from_millis(20), cap: Duration::from_millis(500) };

impl Client {
    /// Returns a client for a bulk command, which a `max_rate` slows down however long that takes.
    #[cfg(feature = "cli")]
    pub(crate) fn outwaiting_rate_limits(self) -> Self {
        Self { outwaits_rate_limits: true, ..self }
    }

    /// Sends a request with failover and retries until it succeeds, fails permanently or exhausts `budget`. `safe`
    /// means it is idempotent. `timed` sends the remaining time to the node.
    pub(super) async fn execute(
        &self,
        route: Route<'_>,
        request: Request,
        budget: Duration,
        safe: bool,
        timed: bool,
    ) -> Result<SuccessResponse, Error> {
        if matches!(route, Route::Admin(_)) {
            Box::pin(self.check_expected_member(&request.method)).await?;
        }
        self.execute_unchecked(route, request, budget, safe, timed).await
    }

    /// Like [`Client::execute`], but does not check which node is at an admin endpoint.
    pub(super) async fn execute_unchecked(
        &self,
        route: Route<'_>,
        request: Request,
        mut budget: Duration,
        safe: bool,
        timed: bool,
    ) -> Result<SuccessResponse, Error> {
        let inner @ Inner { config, env, .. } = &*self.inner;
        let called = Moment::now(&*env.clock);
        let mut targets = self.targets(route, called.mono);
        if self.probes_endpoints {
            Box::pin(self.put_responder_first(&mut targets, budget)).await;
        }
        let start = env.clock.now();
        let first_half = budget / 2;
        let probing_time = start.since(called.mono);
        if self.probes_endpoints && targets.len() > 1 && probing_time >= budget {
            return Err(Error::refused(ErrorCode::Unreachable, "no endpoint responded in time"));
        }
        budget = budget.saturating_sub(probing_time);

        let left = |budget: Duration| budget.saturating_sub(env.clock.now().since(start).saturating_sub(request.wait));
        let is_optional = RequestContext::read(|context| Some(context.is_optional)).unwrap_or(false);
        let longest_attempt =
            if is_optional { (budget / 5).clamp(MIN_OPTIONAL_WAIT, MAX_TIMEOUT) } else { MAX_TIMEOUT };
        let send =
            |at: usize, began: Mono, (time, grace): (Duration, Duration), connect_time: Duration, is_retry: bool| {
                let target = &targets[at];
                let request = &request;
                let time = time.clamp(Duration::from_millis(1), longest_attempt);
                let timing = Timing {
                    connect_by: began + time.min(connect_time),
                    deadline: began + time,
                    sends_timeout: timed,
                    retry_since: is_retry.then_some(called),
                };
                async move {
                    let sent = target.send(inner, request, Some(&timing));
                    let late = |_| Err(Failure::NoResponse(format!("{} did not respond in time", target.url(inner))));
                    (at, began, env.timeout(request.wait + time + grace, sent).await.unwrap_or_else(late))
                }
            };
        let mut retry = Retry::new(safe, config.max_attempts);
        let reads = request.method == Method::GET;
        let mut started = 0_usize;
        let mut in_flight = FuturesUnordered::new();
        let mut pending: Vec<(usize, Mono)> = Vec::new();
        let mut probe = if reads && request.wait.is_zero() { self.latency_probe(&targets, start) } else { None };
        // The latest attempt's target, and a future that completes if it is frozen.
        let mut watched = None;
        // Start time of the next attempt. `None` means wait until an in-flight attempt fails.
        let mut next = Some(start);
        let mut rate_refusals = 0;
        let mut connect_time = CONNECT_TIME;
        loop {
            if next.is_some_and(|at| at <= env.clock.now()) {
                let is_first = started == 0 && rate_refusals == 0;
                let now = if is_first { start } else { env.clock.now() };
                let at = started % targets.len();
                // Reserve time for the nodes not yet tried.
                let others = safe && started + 1 < targets.len() && retry.may_begin(started + 1);
                let half = if is_first { first_half.min(left(budget)) } else { left(budget) / 2 };
                let time = if others && !reads { (half, GRACE.min(half / 4)) } else { (left(budget), GRACE) };
                let can_move_on = targets.len() > 1 && retry.may_begin(started + 1);
                let probe = if is_first { probe } else { None };
                for at in [Some(at), probe].into_iter().flatten() {
                    in_flight.push(send(
                        at,
                        now,
                        time,
                        if can_move_on { connect_time } else { MAX_TIMEOUT },
                        request.retry_age.is_some() || !reads && retry.may_have_applied(),
                    ));
                    pending.push((at, now));
                }
                // Without a probe, a frozen node would hold a request for its whole wait.
                let is_probed = self.routes || self.probes_endpoints || !request.wait.is_zero();
                watched =
                    (is_probed && targets.len() > 1).then(|| (at, Box::pin(targets[at].until_frozen(inner, &request))));
                started += 1;
                next = (others && reads).then_some(now + request.wait + half);
            }
            let wait = next.map(|at| at.since(env.clock.now()));
            let (at, began, result) = tokio::select! {
                biased;
                Some(done) = in_flight.next() => done,
                () = env.clock.sleep(wait.unwrap_or(MAX_TIMEOUT)), if wait.is_some() => continue,
                Some(()) = OptionFuture::from(watched.as_mut().map(|(_, frozen)| frozen)) => {
                    let now = env.clock.now();
                    watched.take().into_iter().for_each(|(at, _)| targets[at].avoid(inner, now));
                    next = next.map(|_| now);
                    continue;
                }
            };
            pending.retain(|one| *one != (at, began));
            watched.take_if(|(watched, _)| *watched == at);
            let now = env.clock.now();
            // This was only a latency probe, so keep waiting for the main attempt.
            if probe == Some(at) && began == start && !pending.is_empty() {
                match (result, targets[at].endpoint_index()) {
                    (Err(failure), _) => targets[at].record_failure(inner, &failure, now),
                    (Ok(_), index) => index.into_iter().for_each(|index| inner.health.record_probe_win(index, now)),
                }
                probe = None;
                continue;
            }
            let failure = match result {
                Ok(mut response) => {
                    targets[at].record_success(inner, &response, now);
                    if self.probes_endpoints && !matches!(targets[at], Target::Member(_)) {
                        inner.last_responses.record(targets[at].url(inner), now);
                    }
                    if let Some(slower) = probe.and_then(|at| targets[at].endpoint_index()) {
                        inner.health.record_probe_loss(slower);
                    }
                    let overtaken = pending.iter().filter(|(_, earlier)| *earlier < began);
                    overtaken.for_each(|(at, _)| targets[*at].avoid(inner, now));
                    if let Some(version) = header(&response, wire::LAYOUT).and_then(|text| text.parse().ok()) {
                        inner.router.observe_layout(version);
                    }
                    let degraded = header(&response, DEGRADED_HEADER).and_then(|text| text.parse().ok());
                    inner.router.observe_degraded(degraded.unwrap_or(0));
                    response.other_attempt_may_apply = retry.is_unknown() || !pending.is_empty();
                    response.follows_unproven_refusal = retry.has_unproven_refusal();
                    return Ok(response);
                }
                Err(failure) => failure,
            };
            targets[at].record_failure(inner, &failure, now);
            if matches!(failure, Failure::NotSent(_)) && now.since(began) >= connect_time {
                connect_time *= 2;
            }
            let min = match &failure {
                Failure::Rejected(error) => error.retry_after.unwrap_or_default(),
                Failure::NotSent(_) | Failure::NoResponse(_) => Duration::ZERO,
            };
            let is_limited = failure.is_rate_limit();
            let is_unavailable = matches!(&failure, Failure::Rejected(error) if lacks_replicas(error.code));
            match retry.on_failure(failure) {
                // A write still in flight on another node may yet be applied.
                RetryDecision::GiveUp(error) if reads || pending.is_empty() => return Err(error),
                RetryDecision::GiveUp(error) => return Err(Error { outcome: Outcome::Unknown, ..error }),
                RetryDecision::Again if is_unavailable && started >= targets.len() && is_optional => {
                    return Err(retry.final_error());
                }
                RetryDecision::Again => {}
            }
            let wait = if is_limited {
                // The same node is tried again, because another would only add to the excess.
                started = started.saturating_sub(1);
                rate_refusals += 1;
                min + RATE_BACKOFF.delay(rate_refusals, env.entropy.u64())
            } else {
                self.retry_delay(retry.attempts(), &targets, min)
            };
            if is_limited && self.outwaits_rate_limits {
                budget = budget.saturating_add(now.since(began) + wait);
            }
            // A read that is still open elsewhere may yet succeed, but must not delay a node that is untried.
            let wait = if pending.is_empty() || started < targets.len() { wait } else { wait.max(left(budget) / 2) };
            next = (left(budget) > wait && retry.may_begin(started)).then(|| env.clock.now() + wait);
            if pending.is_empty() && next.is_none() {
                return Err(retry.final_error());
            }
        }
    }

    /// Returns the position of a configured endpoint whose latency to compare with the first target's, if that is due.
    fn latency_probe(&self, targets: &[Target<'_>], now: Mono) -> Option<usize> {
        let probed = self.inner.health.next_probe(targets.first()?.endpoint_index()?, now)?;
        targets.iter().position(|target| target.endpoint_index() == Some(probed))
    }

    /// Returns zero while untried nodes remain, then the server's minimum delay `min` plus exponential backoff with
    /// full jitter.
    fn retry_delay(&self, attempts: u32, targets: &[Target<'_>], min: Duration) -> Duration {
        let Inner { config, env, .. } = &*self.inner;
        if (attempts as usize) < targets.len() {
            return Duration::ZERO;
        }
        // Discovered members do not lengthen a round, so that the attempts span as long an outage as without them.
        let configured = targets.iter().filter(|target| !matches!(target, Target::Member(_))).count();
        let round = (attempts as usize / configured).saturating_sub(1).min(16);
        let cap = config.backoff.saturating_mul(1 << round).min(config.max_backoff);
        let micros = u64::try_from(cap.as_micros()).unwrap_or(u64::MAX).max(1);
        min + Duration::from_micros(env.entropy.below(micros))
    }
}
