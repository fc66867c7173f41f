//! The nodes to which a call can go, and the record of how they responded.

use std::sync::Arc;
use std::time::Duration;

use reqwest::Url;

use super::attempt::{self, Destination, Request, SuccessResponse, Timing};
use super::liveness::{PROBE_DELAY, WAITING_PROBE_DELAY};
use super::retry::Failure;
use super::routing::{Member, identity_request};
use super::{Client, Inner, MAX_TIMEOUT};
use crate::kv::admin::STALLING_HEADER;
use crate::kv::{Error, ErrorCode};
use crate::protocol::types::{Mono, ObjectId};

/// Time for an idle member to confirm its address before a request goes to the next node.
const IDENTITY_TIMEOUT: Duration = Duration::from_millis(500);

/// The nodes that should serve a call.
#[derive(Clone, Copy)]
pub(super) enum Route<'a> {
    /// The object's owners, or else any node.
    Owners(&'a ObjectId),
    AnyNode,
    /// These admin endpoints, in order.
    Admin(&'a [Url]),
}

/// The node of one attempt.
pub(super) enum Target<'a> {
    Member(Arc<Member>),
    /// The configured endpoint with this index.
    Endpoint(usize),
    Admin(&'a Url),
}

impl Client {
    /// Returns the nodes to try, in order. The configured endpoints always follow the discovered members.
    pub(super) fn targets<'a>(&self, route: Route<'a>, now: Mono) -> Vec<Target<'a>> {
        let id = match route {
            Route::Admin(urls) => return urls.iter().map(Target::Admin).collect(),
            Route::Owners(id) => Some(id),
            Route::AnyNode => None,
        };
        self.start_discovery(now);
        let members = self.choose_members(id).into_iter().map(Target::Member);
        members.chain(self.inner.health.order(now).into_iter().map(Target::Endpoint)).collect()
    }
}

impl Target<'_> {
    pub(super) fn url<'a>(&'a self, client: &'a Inner) -> &'a Url {
        match self {
            Self::Member(member) => &member.url,
            Self::Endpoint(index) => &client.endpoints[*index],
            Self::Admin(url) => url,
        }
    }

    pub(super) const fn endpoint_index(&self) -> Option<usize> {
        match self {
            Self::Endpoint(index) => Some(*index),
            Self::Member(_) | Self::Admin(_) => None,
        }
    }

    /// Sends a request once. Without `timing`, the caller must limit the time.
    pub(super) async fn send(
        &self,
        client: &Inner,
        request: &Request,
        timing: Option<&Timing>,
    ) -> Result<SuccessResponse, Failure> {
        let now = client.env.clock.now();
        let left = timing.map_or(MAX_TIMEOUT, |timing| timing.deadline.since(now));
        let not_sent = |detail: String| Failure::NotSent(Error::refused(ErrorCode::Unreachable, detail));

        if let Self::Admin(url) = self {
            let confirmed =
                client.env.timeout(left, Box::pin(super::guessed_admin::confirm(client, url, timing))).await;
            confirmed.map_err(|_| not_sent(format!("{url} did not respond in time")))??;
        }
        let Self::Member(member) = self else {
            return attempt::send(&client.http, client.destination(self.url(client)), request, timing).await;
        };

        if !member.has_responded_recently(now) {
            let identified = client.env.timeout(IDENTITY_TIMEOUT.min(left), Box::pin(member.has_identity(client)));
            if !identified.await.unwrap_or(false) {
                return Err(not_sent(format!(
                    "{}: the member {:?} is no longer serving there",
                    member.url, member.name
                )));
            }
        }
        attempt::send(&client.http, member.destination(client), request, timing).await
    }

    /// Completes if the node stops responding. Poll it only while a request to the node is waiting.
    pub(super) async fn until_frozen(&self, client: &Inner, request: &Request) {
        let (liveness, destination) = match self {
            Self::Member(member) => (&member.liveness, Destination::anonymous(&member.url)),
            // Any response will do, but a proxy at the endpoint may log a request without a token as denied.
            Self::Endpoint(index) => (&client.liveness[*index], client.destination(self.url(client))),
            Self::Admin(_) => return std::future::pending().await,
        };
        let probe =
            || Box::pin(async move { attempt::send(&client.http, destination, &identity_request(), None).await });
        let delay = if request.wait.is_zero() { PROBE_DELAY } else { WAITING_PROBE_DELAY };
        liveness.until_frozen(&client.env, delay, probe).await;
    }

    pub(super) fn record_success(&self, client: &Inner, response: &SuccessResponse, now: Mono) {
        match self {
            Self::Member(member) => member.record_success(now),
            // The routing table ranks only members, so an endpoint says itself that it should be avoided.
            Self::Endpoint(_) if attempt::header(response, STALLING_HEADER).is_some() => self.avoid(client, now),
            Self::Endpoint(index) => client.health.record_success(*index, now),
            Self::Admin(_) => {}
        }
    }

    /// Makes later calls avoid the node, if the failure is the node's own.
    pub(super) fn record_failure(&self, client: &Inner, failure: &Failure, now: Mono) {
        match failure {
            Failure::NotSent(_) | Failure::NoResponse(_) => self.avoid(client, now),
            Failure::Rejected(error) if error.code == ErrorCode::NotServing && matches!(self, Self::Member(_)) => {
                self.avoid(client, now);
            }
            Failure::Rejected(_) => {}
        }
    }

    pub(super) fn avoid(&self, client: &Inner, now: Mono) {
        match self {
            Self::Member(member) => member.record_failure(now),
            Self::Endpoint(index) => client.health.record_failure(*index, now),
            Self::Admin(_) => {}
        }
    }
}
