//! Top-level request dispatch.
//!
//! Nearly all requests are for objects, so they are matched by path prefix before axum, whose routing would add a tenth
//! to the cost of a small read. Everything else goes to a [`Router`]. No path is handled by both.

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
use super::browsers::{self, AllowedOrigin};
use super::kv::{self, ObjectResponse, ShedRequest};
use crate::listener::connections::Connection;
use crate::listener::response_budget::ResponseBudget;

/// Response body from either the object handlers or the router.
pub(super) type AnyBody = Either<Full<Bytes>, Body>;

/// The routes served by one listener.
#[derive(Clone, Debug)]
pub struct Routes {
    /// State for the object handlers, if this listener serves objects.
    objects: Option<Arc<Api>>,
    rest: TowerToHyperService<Router>,
}

impl Routes {
    /// Serves objects from `api` and all other paths from `rest`.
    pub(super) fn with_objects(api: Arc<Api>, rest: Router) -> Self {
        Self { objects: Some(api), rest: TowerToHyperService::new(rest) }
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

    /// Handles one request received on `connection`.
    pub(super) async fn handle(&self, connection: &Connection, mut request: Request<Incoming>) -> Response<AnyBody> {
        if connection.take_malformed_flag() {
            request.extensions_mut().insert(TruncatedTarget);
        }
        let origin = self.objects.as_ref().and_then(|api| AllowedOrigin::of(&api.security, request.headers()));
        if let Some(origin) = &origin {
            request.extensions_mut().insert(origin.clone());
        }
        let mut response = match &self.objects {
            _ if origin.is_some() && request.method() == Method::OPTIONS => browsers::preflight().map(Either::Right),
            Some(api) if kv::is_object_path(request.uri().path()) => {
                let to_head = request.method() == Method::HEAD;
                let answer = kv::route(api, connection, request).await;
                if to_head { without_body(answer) } else { answer }.map(Either::Left)
            }
            _ => {
                if let Some(remote) = connection.remote {
                    request.extensions_mut().insert(remote);
                }
                let Ok(answer) = Box::pin(self.rest.call(request)).await;
                answer.map(Either::Right)
            }
        };
        if let Some(origin) = origin {
            origin.expose(response.headers_mut());
        }
        response
    }
}

impl From<Router> for Routes {
    fn from(rest: Router) -> Self {
        Self { objects: None, rest: TowerToHyperService::new(rest) }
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
