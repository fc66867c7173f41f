//! A discovered member, and the check that its advertised address leads to it.
//!
//! An address can be unreachable, or lead to another cluster. The client therefore first requests the node's identity,
//! without its token and under the same TLS checks as for a configured endpoint. Every later request names the member,
//! so a node that takes over the address rejects it.

use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use reqwest::{Method, Url};

use crate::client::attempt::{self, Destination, Request};
use crate::client::liveness::Liveness;
use crate::client::transport::IDLE_TIMEOUT;
use crate::client::{Inner, decode_json};
use crate::kv::admin::MemberIdentity;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Time before the address of a failed member is checked again. Doubles with each failed check.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

pub(in crate::client) struct Member {
    pub(in crate::client) name: String,
    pub(in crate::client) url: Url,
    /// The `host:port` in `url`.
    pub(in crate::client) address: Arc<str>,
    pub(in crate::client) liveness: Liveness,
    pub(super) id: HeaderValue,
    state: Mutex<State>,
}

#[derive(Clone, Copy)]
enum State {
    /// The member receives no requests.
    Unconfirmed {
        failed_checks: u32,
        check_at: Mono,
    },
    Confirmed {
        last_response: Mono,
    },
}

pub(in crate::client) fn identity_request() -> Request {
    Request::new(Method::GET, ("/v1/identity".to_owned(), Vec::new()))
}

impl Member {
    pub(super) fn new(name: String, id: HeaderValue, url: Url) -> Self {
        let address = format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(0));
        let state = Mutex::new(State::Unconfirmed { failed_checks: 0, check_at: Mono::default() });
        Self { name, url, address: address.into(), liveness: Liveness::default(), id, state }
    }

    /// Returns the destination of a request with the client's token. Use it only once the address is confirmed.
    pub(in crate::client) fn destination<'a>(&'a self, client: &'a Inner) -> Destination<'a> {
        Destination { member: Some(&self.id), ..client.destination(&self.url) }
    }

    pub(super) fn is_usable(&self) -> bool {
        matches!(*self.state.lock(), State::Confirmed { .. })
    }

    pub(super) fn is_check_due(&self, now: Mono) -> bool {
        matches!(*self.state.lock(), State::Unconfirmed { check_at, .. } if check_at <= now)
    }

    /// Returns whether the member has responded so recently that its connections may still be open.
    pub(in crate::client) fn has_responded_recently(&self, now: Mono) -> bool {
        matches!(*self.state.lock(), State::Confirmed { last_response } if now.since(last_response) < IDLE_TIMEOUT)
    }

    /// Returns whether this member is serving at its address. Sends no token.
    pub(in crate::client) async fn has_identity(&self, client: &Inner) -> bool {
        let response = attempt::send(&client.http, Destination::anonymous(&self.url), &identity_request(), None).await;
        let identity = response.ok().and_then(|response| decode_json::<MemberIdentity>(&response).ok());
        identity.is_some_and(|identity| self.id == identity.member)
    }

    /// Returns whether the member accepts the client's token, which a node with an outdated tokens file does not.
    pub(super) async fn accepts_token(&self, client: &Inner) -> bool {
        let request = Request::new(Method::HEAD, ("/v1/buckets".to_owned(), Vec::new()));
        attempt::send(&client.http, self.destination(client), &request, None).await.is_ok()
    }

    pub(super) fn record_check(&self, passed: bool, now: Mono) {
        let mut state = self.state.lock();
        if passed {
            *state = State::Confirmed { last_response: now };
        } else if let State::Unconfirmed { failed_checks, check_at } = &mut *state {
            *check_at = now + (INITIAL_BACKOFF * (1 << (*failed_checks).min(16))).min(MAX_BACKOFF);
            *failed_checks = failed_checks.saturating_add(1);
        }
    }

    pub(in crate::client) fn record_success(&self, now: Mono) {
        if let State::Confirmed { last_response } = &mut *self.state.lock() {
            *last_response = now;
        }
    }

    /// Stops using the member until its address is confirmed again.
    pub(in crate::client) fn record_failure(&self, now: Mono) {
        let mut state = self.state.lock();
        if matches!(*state, State::Confirmed { .. }) {
            *state = State::Unconfirmed { failed_checks: 0, check_at: now + INITIAL_BACKOFF };
        }
    }
}
