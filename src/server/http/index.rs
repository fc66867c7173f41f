//! The page at `/` of both listeners, which leads to the APIs and the console.
//!
//! It needs no token, so it shows no name, version or address of the node, only its two port numbers. Like the
//! console's files, it is for people and not part of an OpenAPI document.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::body::Body;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request, header};
use hyper::body::Incoming;

use super::api::Api;
use super::console::ListenAddresses;
use super::problem::Problem;
use super::route_table::{Reply, typed_response};
use super::{body, browsers, negotiation};
use crate::kv::wire::ADMIN_ELSEWHERE;

const OBJECTS: &str = "/v1/kv/BUCKET/KEY";
const ENTRIES: [(&str, Port, &str); 5] = [
    ("Web console", Port::Admin, "/console/"),
    ("PUT, GET, DELETE", Port::Client, OBJECTS),
    ("Client API", Port::Client, "/v1/openapi.json"),
    ("Admin API", Port::Admin, "/admin/openapi.json"),
    ("Cluster status", Port::Admin, "/admin/status"),
];

/// One of a node's two HTTP listeners.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Port {
    Client,
    Admin,
}

impl Port {
    fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Admin => "admin",
        }
    }

    fn address(self, addresses: ListenAddresses) -> SocketAddr {
        match self {
            Self::Client => addresses.client,
            Self::Admin => addresses.admin,
        }
    }
}

/// The index page of one listener.
#[derive(Clone, Debug)]
pub(super) struct Index {
    pub(super) api: Arc<Api>,
    pub(super) port: Port,
    pub(super) has_admin_token: bool,
    /// `None` if the node has only this listener, or the application runs the listeners itself.
    pub(super) addresses: Option<ListenAddresses>,
}

impl Index {
    /// Answers a request for `/`: with HTML for a browser, otherwise with plain text.
    pub(super) fn answer(&self, request: Request<Incoming>) -> Reply {
        let start = self.api.start_request();
        let (parts, unread) = request.into_parts();
        body::discard_unread(&self.api, parts.headers.contains_key(header::EXPECT), Body::new(unread));
        let mut response = self.api.finish(&parts.method, start, self.page(&parts));
        if self.port == Port::Client
            && !self.addresses.is_some_and(|bound| has_admin_on_next_port(bound, &parts.headers))
        {
            response.headers_mut().insert(ADMIN_ELSEWHERE, HeaderValue::from_static("true"));
        }
        response
    }

    fn page(&self, request: &Parts) -> Result<Reply, Problem> {
        self.api.check_head(request)?;
        if !matches!(request.method, Method::GET | Method::HEAD) {
            return Err(Problem::method_not_allowed("GET, HEAD"));
        }
        let is_html = negotiation::alternative(&request.headers, "text/plain", &["text/html"]).is_some();
        let mut lines = vec![format!("This is the {} port of a Quorate node.\n", self.port.name())];
        for (label, port, path) in ENTRIES {
            let location = match (self.base_url(port, &request.headers), self.addresses) {
                (Some(base), _) if is_html && path != OBJECTS => {
                    // A relative link also works below a proxy's path prefix.
                    let target = if port == self.port { "." } else { base.as_str() };
                    format!("<a href=\"{target}{path}\">{base}{path}</a>")
                }
                (Some(base), _) => format!("{base}{path}"),
                (None, Some(bound)) => {
                    format!("{path} on the node's {} port ({})", port.name(), port.address(bound).port())
                }
                (None, None) => continue,
            };
            lines.push(format!("  {label:<18}{location}"));
        }
        if self.api.security.policy().tokens.is_some() {
            lines.push("\nThe APIs need a token; send it as Authorization: Bearer TOKEN".to_owned());
        } else if self.has_admin_token {
            lines.push("\nThe admin API needs a token; send it as Authorization: Bearer TOKEN".to_owned());
        }
        let text = lines.join("\n") + "\n";
        if is_html {
            let html = format!("<!doctype html>\n<html lang=\"en\">\n<title>Quorate</title>\n<pre>{text}</pre>\n");
            return Ok(typed_response(html.into(), "text/html; charset=utf-8"));
        }
        Ok(typed_response(text.into(), "text/plain; charset=utf-8"))
    }

    /// Returns the text to put before a path on `port`, or `None` if the caller's way to that port is unknown.
    fn base_url(&self, port: Port, request: &HeaderMap) -> Option<String> {
        let scheme = if self.api.security.policy().tls_mode.is_some() { "https" } else { "http" };
        let authority =
            self.addresses.and_then(|bound| authority_of(port.address(bound), self.port.address(bound), request));
        match authority {
            Some(authority) => Some(format!("{scheme}://{authority}")),
            None => (port == self.port).then(String::new),
        }
    }
}

/// Returns whether the admin listener has the port after the client listener's, on the host that a request names.
fn has_admin_on_next_port(ListenAddresses { client, admin }: ListenAddresses, request: &HeaderMap) -> bool {
    let named = browsers::authority(request);
    client.port().checked_add(1) == Some(admin.port()) && named.is_some_and(|it| listens_on(admin, client, it.host()))
}

/// Returns whether the listener `target` is on `host`, under which the listener `called` was reached.
fn listens_on(target: SocketAddr, called: SocketAddr, host: &str) -> bool {
    match target.ip() {
        ip if ip == called.ip() => true,
        ip if ip.is_unspecified() => ip.is_ipv4() == called.is_ipv4(),
        ip if host == "localhost" => ip.is_loopback(),
        ip => host.trim_matches(['[', ']']).parse::<IpAddr>() == Ok(ip),
    }
}

/// Returns the `host:port` of the listener `target` for the sender of a request to the listener `called`. The result
/// needs no escaping in HTML or on a terminal.
fn authority_of(target: SocketAddr, called: SocketAddr, request: &HeaderMap) -> Option<String> {
    // Another port number means a proxy, a tunnel or a container's port mapping.
    let authority = browsers::authority(request).filter(|given| given.port_u16() == Some(called.port()))?;
    let host = authority.host();
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)) {
        return None;
    }
    listens_on(target, called, host).then(|| format!("{host}:{}", target.port()))
}
