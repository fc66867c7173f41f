//! Protection against cross-site requests, and CORS for the allowed origins.
//!
//! Any web page can make a browser send a POST, even to loopback. Browsers add `Origin` to every request that is not a
//! GET or HEAD, so such a request is refused unless the origin is allowed. The only other exception is the node's own
//! console. DNS rebinding can give a foreign page that same origin, but neither a token nor an IP address as its host
//! name. For the same reason, a listener without tokens answers only under the host names that it knows.
//!
//! A page can also embed a response as a script, image or frame, which needs no `Origin`. The response forbids that, unless
//! its `Referer` is an allowed origin.

use std::net::{IpAddr, Ipv4Addr};

use axum::body::Body;
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};

use super::problem::Problem;
use super::{codes, headers};
use crate::platform::security::Security;
use crate::protocol::types::parse::excerpt;

const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Request extension with the `Origin` header of a page that may make changes.
#[derive(Clone)]
pub(super) struct AllowedOrigin(HeaderValue);

impl AllowedOrigin {
    pub(super) fn of(security: &Security, request: &HeaderMap) -> Option<Self> {
        let origin = request.get(header::ORIGIN)?;
        security.policy().origins.iter().any(|allowed| origin == allowed).then(|| Self(origin.clone()))
    }

    /// Returns the origin of a request if it comes from the console that this listener serves.
    pub(super) fn of_console(request: &HeaderMap, needs_token: bool) -> Option<Self> {
        let origin = request.get(header::ORIGIN)?;
        let (_, authority) = origin.to_str().ok()?.split_once("://")?;
        let is_same_origin = request.get(header::HOST)? == authority && is_from_script(request);
        (is_same_origin && (needs_token || host(request) != Host::Name)).then(|| Self(origin.clone()))
    }

    /// Returns the origin of a request to the client listener if it is the console on `admin_port` of the same host.
    pub(super) fn of_admin_port(request: &HeaderMap, admin_port: u16) -> Option<Self> {
        let origin = request.get(header::ORIGIN)?;
        let page: Authority = origin.to_str().ok()?.split_once("://")?.1.parse().ok()?;
        (is_console(&page, admin_port) && page.host() == authority(request)?.host()).then(|| Self(origin.clone()))
    }

    /// Lets the page read the response.
    pub(super) fn expose(self, response: &mut HeaderMap) {
        response.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
        response.append(header::VARY, HeaderValue::from_static("origin"));
    }
}

/// The kind of host that a request is addressed to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Host {
    /// `localhost` or a loopback address.
    Loopback,
    /// Another IP address.
    Address,
    /// A DNS name, whose owner can point it at any address, or no valid host.
    Name,
}

pub(super) fn authority(request: &HeaderMap) -> Option<Authority> {
    Authority::try_from(request.get(header::HOST)?.as_bytes()).ok()
}

/// Returns whether a page at this address is a console that may use its host's client port. A DNS name could have been
/// rebound, and a content security policy cannot name an IPv6 address.
pub(super) fn is_console(page: &Authority, admin_port: u16) -> bool {
    page.port_u16() == Some(admin_port) && (page.host() == "localhost" || page.host().parse::<Ipv4Addr>().is_ok())
}

pub(super) fn host(request: &HeaderMap) -> Host {
    let authority = authority(request);
    let host = authority.as_ref().map_or("", Authority::host);
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) if address.is_loopback() => Host::Loopback,
        Ok(_) => Host::Address,
        Err(_) if host.eq_ignore_ascii_case("localhost") => Host::Loopback,
        Err(_) => Host::Name,
    }
}

/// Rejects a request under a host name that a foreign page may have pointed at this node. `own_names` are those in the node's
/// addresses.
pub(super) fn check_host(security: &Security, own_names: &[String], request: &HeaderMap) -> Result<(), Problem> {
    let policy = security.policy();
    // Browsers always send the header.
    if policy.tokens.is_some() || !request.contains_key(header::HOST) || host(request) != Host::Name {
        return Ok(());
    }

    let authority = authority(request);
    let name = authority.as_ref().map_or("", Authority::host).trim_end_matches('.');
    let known = own_names.iter().chain(&policy.hosts).map(|known| known.trim_end_matches('.'));
    if known.chain(["localhost"]).any(|known| known.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    let detail = format!(
        "a node without tokens does not answer under the host name {:?}; use its IP address, or add the name to \
         node.access.allowed_hosts",
        excerpt(name)
    );
    Err(Problem::new(codes::FORBIDDEN, detail))
}

/// Returns whether a request comes from a page of an allowed origin that embeds the response.
pub(super) fn is_embedded_by_allowed_page(security: &Security, request: &HeaderMap) -> bool {
    let Some(page) = request.get(header::REFERER) else { return false };
    let is_below =
        |origin: &String| page.as_bytes().strip_prefix(origin.as_bytes()).is_some_and(|path| path.starts_with(b"/"));
    security.policy().origins.iter().any(is_below)
}

/// Keeps pages of other origins from embedding a response.
pub(super) fn forbid_embedding(response: &mut HeaderMap) {
    response.insert(RESOURCE_POLICY, const { HeaderValue::from_static("same-origin") });
    response.insert(header::X_FRAME_OPTIONS, const { HeaderValue::from_static("SAMEORIGIN") });
}

/// Reverses [`forbid_embedding`].
pub(super) fn allow_embedding(response: &mut HeaderMap) {
    response.insert(RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
    response.remove(header::X_FRAME_OPTIONS);
}

/// Returns whether the request has the header that the console sends. A page of another origin could send it only after
/// a CORS preflight, which the admin listener never grants.
pub(super) fn is_from_script(request: &HeaderMap) -> bool {
    request.contains_key("x-requested-with")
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
    if headers::values(&request.headers, "sec-fetch-site").next().is_some_and(|site| site == "cross-site") {
        let detail = format!("cross-site browser requests cannot make changes (Sec-Fetch-Site); {advice}");
        return Err(Problem::bad_parameter(detail));
    }
    if request.headers.contains_key(header::ORIGIN) {
        return Err(Problem::new(codes::FORBIDDEN, format!("requests with this Origin cannot make changes; {advice}")));
    }
    Ok(())
}
