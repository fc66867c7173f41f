//! Top-level request dispatch.
//!
//! Nearly all requests are for objects, so they are matched by path prefix before axum, whose routing would add a tenth
//! to the cost of a small read. Everything else goes to a [`Router`]. No path is handled by both.

use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{Either, Full};
use hyper::body::{Body as _, Incoming};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use super::api::{Api, TruncatedTarget};
use super::body;
use super::browsers::{self, AllowedOrigin};
use super::console::{Console, Dispatch, ListenAddresses};
use super::index::{Index, Port};
use super::kv::{self, ObjectResponse, ShedRequest};
use super::own_addresses::OwnAddresses;
use crate::server::listener::connections::Connection;
use crate::server::listener::response_budget::ResponseBudget;

/// Response body from either the object handlers or the router.
pub(super) type AnyBody = Either<Full<Bytes>, Body>;

/// The routes served by one listener.
#[derive(Clone, Debug)]
pub struct Routes {
    /// State for the object handlers, if this listener serves objects.
    objects: Option<Arc<Api>>,
    rest: TowerToHyperService<Router>,
    /// The page at `/`, unless the routes are the application's own.
    index: Option<Index>,
    /// The web console, if this is an admin listener.
    console: Option<Console>,
    /// The client listener's routes, to which the console may pass requests.
    client: Option<Arc<Routes>>,
    /// The port of the console that may call this listener, if this is a client listener.
    console_port: Option<u16>,
    /// The host names in the node's addresses, or `None` if this listener answers under any name.
    own_names: Option<Arc<[String]>>,
    /// `node.advertise_client`, if this is a node's client listener.
    advertised: Option<Arc<str>>,
}

impl Routes {
    /// Serves objects from `api` and all other paths from `rest`.
    pub(super) fn with_objects(api: Arc<Api>, rest: Router) -> Self {
        let index = Index { api: Arc::clone(&api), port: Port::Client, has_admin_token: false, addresses: None };
        Self { objects: Some(api), index: Some(index), ..rest.into() }
    }

    /// Serves the web console, and all other paths from `rest`.
    pub(super) fn with_console(console: Console, rest: Router) -> Self {
        let has_admin_token = console.admin_token.is_some();
        let index = Index { api: Arc::clone(&console.api), port: Port::Admin, has_admin_token, addresses: None };
        Self { console: Some(console), index: Some(index), ..rest.into() }
    }

    /// Lets the console use the routes of the client listener, as far as the listeners' addresses allow, and
    /// links each index page to the other listener.
    pub(crate) fn connect_console(&mut self, client: &mut Self, addresses: ListenAddresses) {
        if let Some(console) = &mut self.console {
            console.addresses = Some(addresses);
            self.client = Some(Arc::new(client.clone()));
            client.console_port = Some(addresses.admin.port());
            for index in self.index.iter_mut().chain(client.index.iter_mut()) {
                index.addresses = Some(addresses);
                index.has_admin_token = console.admin_token.is_some();
            }
        }
    }

    /// Refuses requests under other host names than these and the allowed ones, for as long as the node has no tokens.
    pub(crate) fn restrict_hosts(&mut self, own_names: Arc<[String]>) {
        self.own_names = Some(own_names);
    }

    /// Sets the address under which the cluster knows this listener.
    pub(crate) fn advertise(&mut self, address: &str) {
        self.advertised = Some(address.into());
    }

    /// Returns the node's addresses, for a connection that has arrived at `local`.
    pub(super) fn own_addresses(&self, local: Option<SocketAddr>) -> OwnAddresses<'_> {
        OwnAddresses { local, advertised: self.advertised.as_deref() }
    }

    /// Returns the refusal of a request that has a foreign host name, or else the request.
    fn check_host(&self, request: Request<Incoming>) -> ControlFlow<Response<AnyBody>, Request<Incoming>> {
        let Some((names, Index { api, .. })) = self.own_names.as_ref().zip(self.index.as_ref()) else {
            return ControlFlow::Continue(request);
        };
        let Err(problem) = browsers::check_host(&api.security, names, request.headers()) else {
            return ControlFlow::Continue(request);
        };
        let (parts, unread) = request.into_parts();
        body::discard_unread(api, parts.headers.contains_key(header::EXPECT), Body::new(unread));
        ControlFlow::Break(api.finish(&parts.method, api.start_request(), Err(problem)).map(Either::Right))
    }

    pub(super) fn serves_objects(&self) -> bool {
        self.objects.is_some()
    }

    /// Returns the response budget, if this listener serves objects.
    pub(super) fn response_budget(&self) -> Option<&Arc<ResponseBudget>> {
        self.objects.as_ref().map(|api| &api.responses)
    }

    /// Returns a rejection if this is an object request and the node is overloaded.
    pub(super) fn try_shed(&self, method: &str, target: &str) -> Option<ShedRequest> {
        ShedRequest::if_overloaded(self.objects.as_ref()?, method, target)
    }

    pub(super) fn has_console(&self) -> bool {
        self.console.is_some()
    }

    /// Lets the console answer a request or choose its API. Also returns the budget that the response counts against.
    pub(super) async fn handle_with_console(
        &self,
        connection: &Connection,
        request: Request<Incoming>,
    ) -> (Response<AnyBody>, Option<&Arc<ResponseBudget>>) {
        let mut request = match self.check_host(request) {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(refusal) => return (refusal, None),
        };
        mark_if_truncated(connection, &mut request);
        let dispatch = match &self.console {
            Some(console) => console.dispatch(request, connection.remote).await,
            None => Dispatch::AdminApi(request),
        };
        let (routes, request) = match dispatch {
            Dispatch::Answered(response) => return (response.map(Either::Right), None),
            Dispatch::ClientApi(request) => (self.client.as_deref().unwrap_or(self), request),
            Dispatch::AdminApi(request) => (self, request),
        };
        (routes.handle(connection, request).await, routes.response_budget())
    }

    /// Handles one request received on `connection`.
    pub(super) async fn handle(&self, connection: &Connection, request: Request<Incoming>) -> Response<AnyBody> {
        let mut request = match self.check_host(request) {
            ControlFlow::Continue(request) => request,
            ControlFlow::Break(refusal) => return refusal,
        };
        mark_if_truncated(connection, &mut request);

        let may_embed = self
            .objects
            .as_ref()
            .is_some_and(|api| browsers::is_embedded_by_allowed_page(&api.security, request.headers()));
        let origin = self.objects.as_ref().and_then(|api| AllowedOrigin::of(&api.security, request.headers()));
        let origin = origin.or_else(|| AllowedOrigin::of_admin_port(request.headers(), self.console_port?));
        if let Some(origin) = &origin {
            request.extensions_mut().insert(origin.clone());
        }

        let may_write = self.serves_objects() && !request.method().is_safe();
        let is_batch = may_write && request.uri().path() == "/v1/batch";
        let mut response = match (&self.objects, &self.index) {
            _ if origin.is_some() && request.method() == Method::OPTIONS => browsers::preflight().map(Either::Right),
            (Some(api), _) if kv::is_object_path(request.uri().path()) => {
                let to_head = request.method() == Method::HEAD;
                let answer = kv::route(api, connection, request).await;
                if to_head { without_body(answer) } else { answer }.map(Either::Left)
            }
            (_, Some(index)) if request.uri().path() == "/" => index.answer(request).map(Either::Right),
            _ => {
                if let Some(remote) = connection.remote {
                    request.extensions_mut().insert(remote);
                }
                let may_wait = ["/changes", "/invalidations"].iter().any(|end| request.uri().path().ends_with(end));
                let has_wait = || request.uri().query().is_some_and(|query| query.contains("wait="));
                let _waiting = if may_wait { Some(connection.begin_wait(has_wait())) } else { None };
                let Ok(answer) = Box::pin(self.rest.call(request)).await;
                answer.map(Either::Right)
            }
        };

        // A batch succeeds even if it refuses its operations.
        if is_batch || may_write && !response.status().is_success() {
            self.own_addresses(connection.local).add_to(response.headers_mut());
        }
        if may_embed {
            browsers::allow_embedding(response.headers_mut());
        }
        if let Some(origin) = origin {
            origin.expose(response.headers_mut());
        }
        response
    }
}

impl From<Router> for Routes {
    fn from(rest: Router) -> Self {
        Self {
            objects: None,
            rest: TowerToHyperService::new(rest),
            index: None,
            console: None,
            client: None,
            console_port: None,
            own_names: None,
            advertised: None,
        }
    }
}

fn mark_if_truncated(connection: &Connection, request: &mut Request<Incoming>) {
    if connection.take_malformed_flag() {
        request.extensions_mut().insert(TruncatedTarget);
    }
}

/// Strips the body for a HEAD response, keeping `Content-Length`.
fn without_body(mut answer: ObjectResponse) -> ObjectResponse {
    if let Some(length) = answer.body().size_hint().exact() {
        answer.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from(length));
    }
    *answer.body_mut() = Full::default();
    answer
}
