//! The HTTP side of [access control](crate::server::listener::access): bearer tokens, browser origins and refusals.

use std::net::SocketAddr;

use http::request::Parts;
use http::{HeaderMap, header};

use super::api::Api;
use super::problem::Problem;
use super::{AdminToken, browsers, codes};
use crate::kv::{Error, ErrorCode};
use crate::platform::security::tokens::InvalidToken;
use crate::protocol::types::secret::without_bom;
use crate::server::listener::access::{self, Denial, Request};

/// The sender of an HTTP request.
pub(super) type Caller<'a> = access::Caller<'a, HttpRequest<'a>>;

impl<'a> Caller<'a> {
    /// Returns the caller of a route that needs no token.
    pub(super) fn anonymous(api: &'a Api, request: &'a Parts, remote: Option<SocketAddr>) -> Self {
        api.access.anonymous(HttpRequest(request), remote)
    }

    /// Checks the request's browser origin and bearer token.
    pub(super) fn authenticate(
        api: &'a Api,
        request: &'a Parts,
        remote: Option<SocketAddr>,
        admin_token: Option<&AdminToken>,
    ) -> Result<Self, Problem> {
        let caller = Self::anonymous(api, request, remote);
        browsers::check_origin(request).map_err(|problem| caller.deny(problem))?;
        caller.identify(bearer_secret(&request.headers), admin_token)
    }
}

pub(super) struct HttpRequest<'a>(&'a Parts);

impl Request for HttpRequest<'_> {
    type Refusal = Problem;

    fn method(&self) -> &str {
        self.0.method.as_str()
    }

    fn logged_path(&self) -> &str {
        let path = self.0.uri.path();
        let has_key =
            ["/v1/kv/", "/v1/owners/", "/v1/replicas/", "/nodes/"].iter().any(|start| path.starts_with(start));
        match path.match_indices('/').nth(3) {
            Some((at, _)) if has_key => &path[..at],
            _ => path,
        }
    }

    fn refusal(denial: Denial) -> Problem {
        let challenge = match denial {
            Denial::Token(_) => "Bearer realm=\"quorate\"",
            Denial::WrongAdminToken => "Bearer realm=\"quorate admin\"",
            Denial::MissingRight { .. } => return Problem::new(codes::FORBIDDEN, denial.to_string()),
        };
        let wanted = if matches!(denial, Denial::Token(InvalidToken::Expired { .. })) { "a new one" } else { "it" };
        let detail = format!("{denial}; send {wanted} as Authorization: Bearer <token>");
        Problem::from(Error::refused(ErrorCode::Unauthorized, detail)).header(header::WWW_AUTHENTICATE, challenge)
    }

    fn reason(problem: &Problem) -> &str {
        problem.detail()
    }
}

/// Returns the secret in an `Authorization: Bearer` header.
fn bearer_secret(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, secret) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| without_bom(secret))
}
