//! Route tables. The router, the OpenAPI document and the API reference are all generated from a listener's table, and
//! any path, method or parameter not in it is rejected. To add an endpoint, add an entry with a handler in `client_api`
//! or `admin`.
//!
//! Object requests bypass the router (see `routes`). Their entries are documentation only, checked by a test.

use std::collections::BTreeSet;
use std::future::ready;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::routing::any;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::access::Caller;
use super::api::{Api, RequestStart};
use super::body;
use super::codes::Code;
use super::fields::FieldSpec;
use super::params::Query;
use super::problem::Problem;
use super::uri::percent_decode;
use crate::kv::{Error, ErrorCode};
use crate::platform::env::BoxFuture;
use crate::protocol::types::Bucket;
use crate::server::listener::access::Requirement;
use crate::server::listener::admin_token::AdminToken;

/// Response returned by a route handler.
pub(super) type Reply = Response<Body>;
pub(super) type Handler = for<'a> fn(Call<'a>) -> BoxFuture<'a, Result<Reply, Problem>>;

pub(super) const JSON: &str = "application/json";

/// A route table entry: one method on one path.
#[derive(Clone, Copy)]
pub(super) struct Endpoint {
    pub(super) method: Verb,
    /// Path in axum syntax, where `{*name}` matches the remainder.
    pub(super) path: &'static str,
    /// Unique OpenAPI `operationId`, which generated clients use as the method name.
    pub(super) id: &'static str,
    pub(super) description: &'static str,
    /// The permission that a caller needs. Read it with [`Endpoint::requirement`].
    pub(super) requires: Requirement,
    /// Accepted query parameters, from [`fields::parameters`](super::fields::parameters).
    pub(super) parameters: &'static [&'static str],
    pub(super) headers: &'static [FieldSpec],
    pub(super) body: Option<BodyFormat>,
    /// Example request body.
    pub(super) example: &'static str,
    pub(super) answers: &'static [Success],
    /// Possible error codes, in addition to those common to all endpoints.
    pub(super) problems: &'static [&'static [Code]],
    /// The handler, or `None` if the request bypasses the router.
    pub(super) serve: Option<Handler>,
}

impl Endpoint {
    /// Returns the permission that a caller needs. The monitor right never permits a change.
    pub(super) fn requirement(&self) -> Requirement {
        if self.requires == Requirement::Monitor && self.method != Verb::Get {
            Requirement::Admin
        } else {
            self.requires
        }
    }
}

/// An HTTP method. `Get` also matches HEAD.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verb {
    Get,
    Put,
    Patch,
    Post,
    Delete,
}

/// Media type and schema of a request or response body.
#[derive(Clone, Copy)]
pub(super) struct BodyFormat {
    pub(super) media_type: &'static str,
    pub(super) schema: fn(&mut SchemaGenerator) -> Schema,
}

/// Description of a successful response.
#[derive(Clone, Copy)]
pub(super) struct Success {
    pub(super) status: u16,
    pub(super) description: &'static str,
    pub(super) forms: &'static [BodyFormat],
    pub(super) headers: &'static [FieldSpec],
    pub(super) links: &'static [Link],
}

/// An OpenAPI link from a response to a follow-up request.
#[derive(Clone, Copy)]
pub(super) struct Link {
    /// `operationId` of the follow-up request.
    pub(super) to: &'static str,
    /// Parameters of the follow-up request, as OpenAPI runtime expressions.
    pub(super) with: &'static [(&'static str, &'static str)],
    /// A body field of the follow-up request, as an OpenAPI runtime expression.
    pub(super) body: Option<(&'static str, &'static str)>,
}

/// Default field values for table entries.
pub(super) const GET: Endpoint = Endpoint {
    method: Verb::Get,
    path: "",
    id: "",
    description: "",
    requires: Requirement::Undeclared,
    parameters: &[],
    headers: &[],
    body: None,
    example: "",
    answers: &[],
    problems: &[],
    serve: None,
};
pub(super) const POST: Endpoint = Endpoint { method: Verb::Post, ..GET };

/// Describes a JSON body of type `T`.
pub(super) const fn json_of<T: JsonSchema>() -> BodyFormat {
    BodyFormat { media_type: JSON, schema: schema::<T> }
}

pub(super) fn schema<T: JsonSchema>(generator: &mut SchemaGenerator) -> Schema {
    generator.subschema_for::<T>()
}

/// Describes a 200 response with one of these body formats.
pub(super) const fn ok(forms: &'static [BodyFormat]) -> Success {
    Success { status: 200, description: "", forms, headers: &[], links: &[] }
}

impl Verb {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Put => "PUT",
            Self::Patch => "PATCH",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }

    fn matches(self, method: &Method) -> bool {
        method.as_str() == self.as_str() || (self == Self::Get && method == Method::HEAD)
    }
}

/// A routed request, as passed to its handler.
pub(super) struct Call<'a> {
    pub(super) api: &'a Arc<Api>,
    pub(super) parts: &'a Parts,
    pub(super) caller: &'a Caller<'a>,
    /// Query parameters, already checked against those the endpoint accepts.
    pub(super) query: Query<'a>,
    /// Request body. A handler that reads it takes it out; otherwise it is discarded.
    pub(super) body: &'a mut Body,
    pub(super) begun: RequestStart,
    /// Returns the listener's OpenAPI document.
    pub(super) openapi: fn() -> Bytes,
    /// Path template of the matched endpoint.
    path: &'static str,
}

impl<'a> Call<'a> {
    /// Returns the undecoded path segment that matched `{name}`.
    pub(super) fn path_param(&self, name: &str) -> &'a str {
        let parameter_name = |part: &str| part.strip_prefix('{').and_then(|part| part.strip_suffix('}')) == Some(name);
        let index = self.path.split('/').position(parameter_name);
        index.and_then(|at| self.parts.uri.path().split('/').nth(at)).unwrap_or_default()
    }

    /// Returns the text of the path segment that matched `{name}`.
    pub(super) fn decoded_param(&self, name: &str) -> Result<String, Problem> {
        let decoded = percent_decode(self.path_param(name)).and_then(|bytes| String::from_utf8(bytes.to_vec()).ok());
        decoded.ok_or_else(|| Problem::bad_parameter(format!("the {name} in the path is not percent-encoded UTF-8")))
    }

    /// Returns the bucket in the path.
    pub(super) fn bucket(&self) -> Result<Bucket, Problem> {
        let bad = || Problem::bad_parameter("a % in the path is not followed by two hexadecimal digits");
        let name = percent_decode(self.path_param("bucket")).ok_or_else(bad)?;
        Bucket::new(&String::from_utf8_lossy(&name)).map_err(|invalid| Problem::bad_bucket(&invalid))
    }

    /// Returns the `timeout` parameter, or `default` if it is absent.
    pub(super) fn timeout(&self, default: Duration) -> Result<Duration, Problem> {
        self.query.timeout(default)
    }

    /// Reads and parses the JSON request body.
    pub(super) async fn json_body<T: DeserializeOwned>(self) -> Result<T, Problem> {
        body::read_json(self.api, &self.parts.headers, take(self.body)).await
    }
}

/// Wraps the result of a synchronous handler in a future.
pub(super) fn immediate<'a>(answer: Result<Reply, Problem>) -> BoxFuture<'a, Result<Reply, Problem>> {
    Box::pin(ready(answer))
}

/// Builds a 200 response with a JSON body.
pub(super) fn json<B: From<Bytes>>(document: &impl Serialize) -> Result<Response<B>, Problem> {
    let body = serde_json::to_vec(document)
        .map_err(|error| Error::refused(ErrorCode::Internal, format!("cannot encode the response as JSON: {error}")))?;
    Ok(typed_response(body.into(), JSON))
}

/// Builds a 202 response for an operation that continues in the background.
pub(super) fn accepted(document: &impl Serialize) -> Result<Reply, Problem> {
    let mut response = json(document)?;
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// Builds a 200 response with the given media type.
pub(super) fn typed_response<B: From<Bytes>>(body: Bytes, media_type: &'static str) -> Response<B> {
    let mut response = Response::new(B::from(body));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// A listener's route table and the state its handlers share.
pub(super) struct RouteTable {
    pub(super) api: Arc<Api>,
    pub(super) table: &'static [Endpoint],
    /// Returns the listener's OpenAPI document.
    pub(super) openapi: fn() -> Bytes,
    /// The token from `node.admin_token_file`, which grants every route of the admin listener.
    pub(super) token: Option<AdminToken>,
}

impl RouteTable {
    /// Builds the axum router.
    pub(super) fn router(self) -> Router {
        let routed = self.table.iter().filter(|endpoint| endpoint.serve.is_some());
        let paths: BTreeSet<&str> = routed.map(|endpoint| endpoint.path).collect();
        let mut router = Router::new();
        for path in paths {
            let answer =
                move |State(served): State<Arc<Self>>, request| async move { served.handle(Some(path), request).await };
            router = router.route(path, any(answer));
        }
        let nowhere = async |State(served): State<Arc<Self>>, request: Request| served.handle(None, request).await;
        router.fallback(nowhere).with_state(Arc::new(self))
    }

    async fn handle(&self, path: Option<&'static str>, request: Request) -> Reply {
        let mut start = self.api.start_request();
        let (parts, mut body) = request.into_parts();
        let answer = self.dispatch(path, &parts, &mut body, &mut start).await;
        body::discard_unread(&self.api, parts.headers.contains_key(header::EXPECT), body);
        self.api.finish(&parts.method, start, answer)
    }

    async fn dispatch(
        &self,
        path: Option<&'static str>,
        parts: &Parts,
        body: &mut Body,
        start: &mut RequestStart,
    ) -> Result<Reply, Problem> {
        self.api.check_head(parts)?;
        let endpoints = || self.table.iter().filter(move |endpoint| Some(endpoint.path) == path);
        let remote = parts.extensions.get().copied();
        let caller = if path.is_some() && endpoints().all(|endpoint| endpoint.requires == Requirement::Public) {
            Caller::anonymous(&self.api, parts, remote)
        } else {
            Caller::authenticate(&self.api, parts, remote, self.token.as_ref())?
        };

        let path = path.ok_or_else(Problem::unrouted)?;
        let mut for_method = endpoints().filter(|endpoint| endpoint.method.matches(&parts.method));
        let taken = for_method.find_map(|endpoint| Some((endpoint, endpoint.serve?)));
        let (endpoint, serve) = taken.ok_or_else(|| Problem::method_not_allowed(&allow_header(endpoints())))?;

        // Health probes and metric scrapers may add arbitrary query parameters. None of these routes has more than one.
        let is_probe = matches!(path, "/livez" | "/readyz" | "/metrics");
        let is_known = |pair: &&str| pair.split('=').next().is_some_and(|name| endpoint.parameters.contains(&name));
        let raw = parts.uri.query().and_then(|raw| if is_probe { raw.split('&').find(is_known) } else { Some(raw) });
        let query = Query::of_request(raw, &parts.headers, endpoint.parameters)?;
        // Validate `timeout` even if the handler does not use it.
        query.timeout(Duration::ZERO)?;
        start.waits = query.get("wait").is_some();
        // A batch explains each operation.
        if query.explain()? && endpoint.id != "batch" {
            super::explain::start(start);
        }

        let begun = *start;
        let call = Call { api: &self.api, parts, caller: &caller, query, body, begun, openapi: self.openapi, path };
        caller.authorize(endpoint.requirement(), || call.bucket())?;
        let mut action = caller.audit(endpoint.requirement());
        let answer = serve(call).await;
        if let Some(action) = &mut action {
            action.finish(answer.as_ref().map_or_else(Problem::status, Response::status));
        }
        answer
    }
}

/// Formats the methods of these endpoints as an `Allow` header value.
pub(super) fn allow_header<'a>(endpoints: impl Iterator<Item = &'a Endpoint>) -> String {
    let methods =
        endpoints.map(|endpoint| if endpoint.method == Verb::Get { "GET, HEAD" } else { endpoint.method.as_str() });
    methods.collect::<Vec<_>>().join(", ")
}
