//! Finds an endpoint that responds before a request is sent, for short-lived clients that know nothing about theirs.
//!
//! A request that is not safe to repeat cannot move on from a frozen node, and a long one would wait for it too long.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use reqwest::{Method, Url};

use super::attempt::{self, Destination, Request};
use super::retry::Failure;
use super::target::Target;
use super::{Client, Inner};
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Time for which a response shows that its node is not frozen.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// Time for which an endpoint may be slower than the next, and still be used.
const HEAD_START: Duration = Duration::from_millis(250);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time of each endpoint's last response.
#[derive(Default)]
pub(super) struct LastResponses(Mutex<BTreeMap<Url, Mono>>);

impl LastResponses {
    pub(super) fn record(&self, url: &Url, now: Mono) {
        self.0.lock().insert(url.clone(), now);
    }

    fn of(&self, url: &Url) -> Option<Mono> {
        self.0.lock().get(url).copied()
    }
}

impl Client {
    /// Returns a client that checks that an endpoint responds before using it, if it has others.
    #[cfg(feature = "cli")]
    pub(crate) fn probing_endpoints(self) -> Self {
        Self { probes_endpoints: true, ..self }
    }

    /// Moves the first target that responds to the front. Later admin requests stay with that node.
    pub(super) async fn put_responder_first(&self, targets: &mut [Target<'_>], budget: Duration) {
        let inner @ Inner { env, last_responses, .. } = &*self.inner;
        if targets.len() < 2 || matches!(targets[0], Target::Member(_)) {
            return;
        }
        if matches!(targets[0], Target::Admin(_)) {
            targets.sort_by_key(|target| std::cmp::Reverse(last_responses.of(target.url(inner))));
        }
        if last_responses.of(targets[0].url(inner)).is_some_and(|at| env.clock.now().since(at) < FRESH_FOR) {
            return;
        }

        // The last probe starts within half the call's timeout.
        let count = targets.len() as u32;
        let head_start = HEAD_START.min(budget / 2 / (count - 1));
        let limit = budget.min(PROBE_TIMEOUT + head_start * count);
        if let Ok(Some(first)) = env.timeout(limit, self.race(targets, head_start)).await {
            last_responses.record(targets[first].url(inner), env.clock.now());
            targets[..=first].rotate_right(1);
        }
    }

    /// Probes one more target after each failure or `head_start`, and returns the position of the first to respond.
    async fn race(&self, targets: &[Target<'_>], head_start: Duration) -> Option<usize> {
        let mut waiting = targets.iter().enumerate();
        let mut probes = FuturesUnordered::new();
        loop {
            probes.extend(waiting.next().map(|(at, target)| async move { self.responds(target).await.then_some(at) }));
            tokio::select! {
                biased;
                result = probes.next() => match result? {
                    None => {}
                    first => return first,
                },
                () = self.inner.env.clock.sleep(head_start), if waiting.len() > 0 => {}
            }
        }
    }

    async fn responds(&self, target: &Target<'_>) -> bool {
        let path = if matches!(target, Target::Admin(_)) { "/livez" } else { "/v1/identity" };
        let request = Request::new(Method::GET, (path.to_owned(), Vec::new()));
        let destination = match target {
            // The address may be a guess.
            Target::Admin(url) => Destination::anonymous(url),
            _ => self.inner.destination(target.url(&self.inner)),
        };
        matches!(attempt::send(&self.inner.http, destination, &request, None).await, Ok(_) | Err(Failure::Rejected(_)))
    }
}
