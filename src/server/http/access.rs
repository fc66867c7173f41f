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
        without_key(self.0.uri.path())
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

/// Returns the part of a path that cannot hold a key. A client or proxy may have sent one to a path that is no route.
fn without_key(path: &str) -> &str {
    let segments = match path.split('/').skip(1).take(4).collect::<Vec<_>>()[..] {
        ["metrics"] | ["admin", ..] | ["v1", "snapshots", ..] | ["v1", "buckets", _, "indexes"] => return path,
        ["v1", "buckets", ..] => 4,
        ["v1", "kv" | "owners" | "replicas", ..] | ["nodes", ..] => 3,
        ["v1", ..] => 2,
        _ => return "/...",
    };
    let next_segment = path.match_indices('/').nth(segments).map(|(at, _)| at);
    // An escaped slash can also separate a key from its bucket.
    &path[..next_segment.into_iter().chain(path.find('%')).min().unwrap_or(path.len())]
}

/// Returns the secret in an `Authorization: Bearer` header.
fn bearer_secret(headers: &HeaderMap) -> Option<&[u8]> {
    let (scheme, secret) = headers.get(header::AUTHORIZATION)?.as_bytes().split_at_checked(7)?;
    scheme.eq_ignore_ascii_case(b"bearer ").then(|| without_bom(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_path_has_no_key() {
        for (path, logged) in [
            ("/v1/kv/b/KEY/MORE", "/v1/kv/b"),
            ("/v1/kv/b%2FKEY", "/v1/kv/b"),
            ("/v1/buckets/b/keys/KEY", "/v1/buckets/b/keys"),
            ("/v1/b/KEY", "/v1/b"),
            ("//v1/kv/b/KEY", "/..."),
            ("/db/v1/kv/b/KEY", "/..."),
            ("/KEY", "/..."),
        ] {
            assert_eq!(without_key(path), logged);
        }
        for path in ["/metrics", "/v1/batch", "/v1/buckets/b/indexes/city", "/admin/layout/plans/7/commit"] {
            assert_eq!(without_key(path), path);
        }
    }
}
