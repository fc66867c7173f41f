//! The server side of the web console, on the admin listener.
//!
//! That listener serves these paths besides the admin API:
//!
//! | Path | Content |
//! |---|---|
//! | `/console/` | The page's files, and what this listener and the caller's token let it do. They are public |
//! | `/v1/` | The client API, with tokens or on a test node (see [`reach`]) |
//! | `/nodes/NAME/` | These same paths on another node of a local test cluster (see [`relay`]) |

mod files;
mod reach;
mod relay;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use serde_json::json;

use super::access::Caller;
use super::api::{Api, RequestStart};
use super::browsers::{self, AllowedOrigin};
use super::problem::Problem;
use super::route_table::{Reply, json};
use super::{AdminToken, body, codes};
pub(crate) use reach::ListenAddresses;
use reach::Refusal;

/// The routing decision for a request on the admin listener.
pub(super) enum Dispatch {
    Answered(Reply),
    ClientApi(Request<Incoming>),
    AdminApi(Request<Incoming>),
}

#[derive(Clone, Debug)]
pub(super) struct Console {
    pub(super) api: Arc<Api>,
    pub(super) admin_token: Option<AdminToken>,
    /// `None` if the node has no client listener, or the application runs the listeners itself.
    pub(super) addresses: Option<ListenAddresses>,
}

impl Console {
    /// Answers a request of the console, or names the API that serves it.
    pub(super) async fn dispatch(&self, request: Request<Incoming>, remote: Option<SocketAddr>) -> Dispatch {
        let (mut parts, body) = request.into_parts();
        if let Some(origin) = AllowedOrigin::of_console(&parts.headers, self.needs_token()) {
            parts.extensions.insert(origin);
        }

        let path = parts.uri.path();
        let is_file = path == "/console" || path.starts_with("/console/");
        let is_data = path.starts_with("/v1/");
        let relayed = relay::split(path);
        if !is_file && !is_data && relayed.is_none() {
            return Dispatch::AdminApi(Request::from_parts(parts, body));
        }

        if is_file {
            let start = self.api.start_request();
            let answer = self.serve_file(&parts, remote);
            let mut response = self.answer(&parts, body, start, answer);
            files::add_policy(response.headers_mut(), reach::direct_address(self, &parts.headers).as_deref());
            return Dispatch::Answered(response);
        }

        let checked = self.admit(&parts, remote).and_then(|()| match relayed {
            Some((name, _)) => relay::destination(self, name, &parts.headers),
            None => Ok(None),
        });
        match (checked, relayed) {
            (Err(problem), _) => Dispatch::Answered(self.answer(&parts, body, self.api.start_request(), Err(problem))),
            (Ok(None), None) => Dispatch::ClientApi(Request::from_parts(parts, body)),
            (Ok(None), Some((_, rest))) => {
                let is_data = rest.starts_with("/v1/");
                relay::remove_prefix(&mut parts.uri);
                let request = Request::from_parts(parts, body);
                if is_data { Dispatch::ClientApi(request) } else { Dispatch::AdminApi(request) }
            }
            (Ok(Some(address)), _) => {
                let start = self.api.start_request();
                let method = parts.method.clone();
                let answer = relay::forward(&self.api.env, address, Request::from_parts(parts, body)).await;
                Dispatch::Answered(answer.unwrap_or_else(|problem| self.api.finish(&method, start, Err(problem))))
            }
        }
    }

    fn answer(&self, parts: &Parts, unread: Incoming, start: RequestStart, answer: Result<Reply, Problem>) -> Reply {
        body::discard_unread(&self.api, parts.headers.contains_key(header::EXPECT), Body::new(unread));
        self.api.finish(&parts.method, start, answer)
    }

    fn serve_file(&self, parts: &Parts, remote: Option<SocketAddr>) -> Result<Reply, Problem> {
        self.api.check_head(parts)?;
        if !matches!(parts.method, Method::GET | Method::HEAD) {
            return Err(Problem::method_not_allowed("GET, HEAD"));
        }
        match parts.uri.path().strip_prefix("/console/") {
            None => {
                let mut redirect = Response::new(Body::empty());
                *redirect.status_mut() = StatusCode::PERMANENT_REDIRECT;
                redirect.headers_mut().insert(header::LOCATION, HeaderValue::from_static("console/"));
                Ok(redirect)
            }
            Some("access.json") => {
                // The page asks before it has a token, and that is not worth a line in the audit log.
                let grants = if self.needs_token() && !parts.headers.contains_key(header::AUTHORIZATION) {
                    None
                } else {
                    Some(Caller::authenticate(&self.api, parts, remote, self.admin_token.as_ref())?.grants())
                };

                let data = reach::check(self, &parts.headers);
                let direct = reach::direct_address(self, &parts.headers);
                let reason = |checked: Result<(), Refusal>| checked.err().map(|refusal| refusal.to_string());
                json(&json!({
                    "needs_token": self.needs_token(),
                    "grants": grants,
                    "data_refusal": if direct.is_some() { None } else { reason(data) },
                    "client_address": direct,
                    "relay_refusal": reason(relay::check_enabled(self).and(data)),
                }))
            }
            Some(name) => files::get(name).ok_or_else(Problem::unrouted),
        }
    }

    /// Checks that a request may pass from this listener to the client API, which then checks the token's rights.
    fn admit(&self, parts: &Parts, remote: Option<SocketAddr>) -> Result<(), Problem> {
        self.api.check_head(parts)?;
        let caller = Caller::authenticate(&self.api, parts, remote, self.admin_token.as_ref())?;
        // A link or a script tag cannot set the header, so no stored value is loaded as part of the console.
        if !browsers::is_from_script(&parts.headers) {
            let detail = "this is the admin port; send requests for data to the client port";
            return Err(Problem::new(codes::NO_SUCH_ROUTE, detail));
        }
        reach::check(self, &parts.headers).map_err(|refusal| caller.deny(refusal.into()))
    }

    fn needs_token(&self) -> bool {
        self.admin_token.is_some() || self.api.security.policy().tokens.is_some()
    }
}
