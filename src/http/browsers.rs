//! Protection against cross-site requests, and CORS for the allowed origins.
//!
//! Any web page can make a browser send a POST, even to loopback. Browsers add `Origin` to every request that is not a
//! GET or HEAD, so such a request is refused unless the origin is allowed. The node's own origin is no exception: it
//! serves no application, and DNS rebinding can give that origin to a foreign page.

use axum::body::Body;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};

use super::codes;
use super::problem::Problem;
use crate::security::Security;

/// Request extension with the `Origin` header of a page that may use the client API.
#[derive(Clone)]
pub(super) struct AllowedOrigin(HeaderValue);

impl AllowedOrigin {
    pub(super) fn of(security: &Security, request: &HeaderMap) -> Option<Self> {
        let origin = request.get(header::ORIGIN)?;
        security.policy().origins.iter().any(|allowed| origin == allowed).then(|| Self(origin.clone()))
    }

    /// Lets the page read the response.
    pub(super) fn expose(self, response: &mut HeaderMap) {
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
        response.append(header::VARY, HeaderValue::from_static("origin"));
    }
}

/// Answers the CORS preflight of an allowed origin.
pub(super) fn preflight() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response.headers_mut().extend([
        (header::ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, HEAD, PUT, PATCH, POST, DELETE")),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization, *")),
        (header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600")),
    ]);
    response
}

/// Rejects a change requested by a web page whose origin is not allowed.
pub(super) fn check_origin(request: &Parts) -> Result<(), Problem> {
    if matches!(request.method, Method::GET | Method::HEAD) || request.extensions.get::<AllowedOrigin>().is_some() {
        return Ok(());
    }
    let advice = "node.access.allowed_origins lists the pages that may use the client API";
    if request.headers.get("sec-fetch-site").is_some_and(|site| site == "cross-site") {
        let detail = format!("cross-site browser requests cannot make changes (Sec-Fetch-Site); {advice}");
        return Err(Problem::bad_parameter(detail));
    }
    if request.headers.contains_key(header::ORIGIN) {
        return Err(Problem::new(codes::FORBIDDEN, format!("requests with this Origin cannot make changes; {advice}")));
    }
    Ok(())
}
