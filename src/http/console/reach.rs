//! Decides whether the admin listener may pass a request to the client API.
//!
//! Operators open the admin port to monitoring systems that must not see data, and a node cannot see their firewall. So
//! it passes a request on only if the caller could have sent it to the client listener:
//!
//! - With tokens, the client listener must cover the admin listener's address. The token's rights then decide.
//! - Without tokens, the admin listener must be on loopback, and the caller on this machine.
//!
//! Both listeners share one TLS policy, and neither asks for a client certificate.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, header};

use crate::http::browsers::{self, Host};
use crate::http::codes;
use crate::http::problem::Problem;

/// The bound addresses of a node's HTTP listeners.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ListenAddresses {
    pub(crate) client: SocketAddr,
    pub(crate) admin: SocketAddr,
}

/// The reason why the admin listener does not pass a request on.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this node has no client listener, so its admin port serves no data")]
    NoClientListener,
    #[error(
        "the admin port listens on an address that the client port does not, so it serves no data; change \
         node.client_listen or node.admin_listen"
    )]
    WiderThanClientListener,
    #[error(
        "without tokens, the admin port serves data only if it listens on loopback and is opened as localhost or \
         127.0.0.1, without a proxy; set node.access.tokens_file to use data from elsewhere"
    )]
    NeedsTokens,
    #[error("fault injection is disabled; use `quorate dev`, or start the nodes with --enable-faults")]
    FaultsDisabled,
    #[error(
        "the console controls other nodes only if they listen on loopback, without TLS, and each admin port is the \
         client port + 1; use `quorate fault` instead"
    )]
    NotALocalCluster,
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::new(codes::FORBIDDEN, refusal.to_string())
    }
}

pub(super) fn check(addresses: Option<ListenAddresses>, has_tokens: bool, request: &HeaderMap) -> Result<(), Refusal> {
    let ListenAddresses { client, admin } = addresses.ok_or(Refusal::NoClientListener)?;
    match has_tokens {
        true if covers(client.ip(), admin.ip()) => Ok(()),
        true => Err(Refusal::WiderThanClientListener),
        false if admin.ip().is_loopback() && is_local(request) => Ok(()),
        false => Err(Refusal::NeedsTokens),
    }
}

/// Returns whether every host that can connect to `admin` can also connect to `client`.
fn covers(client: IpAddr, admin: IpAddr) -> bool {
    admin.is_loopback() || client == admin || (client.is_unspecified() && client.is_ipv4() == admin.is_ipv4())
}

/// Returns `false` for a page that reached loopback by DNS rebinding, and for a request that a proxy has marked.
fn is_local(request: &HeaderMap) -> bool {
    let proxied = [header::FORWARDED.as_str(), "x-forwarded-for", "x-forwarded-host", "x-real-ip"];
    browsers::host(request) == Host::Loopback && !proxied.iter().any(|name| request.contains_key(*name))
}
