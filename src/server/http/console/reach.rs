//! Decides how the console reaches the client API.
//!
//! Operators open the admin port to monitoring systems that must not see data, and a node cannot see their firewall,
//! proxy or tunnel. The admin listener therefore passes a request to the client API in only two cases:
//!
//! - With tokens, if the client listener covers the admin listener's address. The token's rights then decide.
//! - Without tokens, on a test node: it has fault injection, listens on loopback and is called from this machine.
//!
//! On other nodes without tokens, the page sends its requests to the client port, which the browser must reach itself.
//!
//! Both listeners share one TLS policy, and neither asks for a client certificate.

use std::net::{IpAddr, SocketAddr};

use http::{HeaderMap, header};

use super::Console;
use crate::server::http::browsers::{self, Host};
use crate::server::http::codes;
use crate::server::http::problem::Problem;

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
        "without tokens, the admin port serves no data, and the console can use the client port only if it is opened \
         as localhost or by an IPv4 address, on the admin port's own number; otherwise set node.access.tokens_file"
    )]
    NeedsTokens,
    #[error("fault injection is disabled; use `quorate dev`, or start the nodes with --enable-faults")]
    FaultsDisabled,
    #[error(
        "the console controls other nodes only if they listen on loopback, without TLS; use \
         `quorate fault`, or each node's own console"
    )]
    NotALocalCluster,
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self::new(codes::FORBIDDEN, refusal.to_string())
    }
}

/// Checks that the admin listener may pass this request to the client API.
pub(super) fn check(console: &Console, request: &HeaderMap) -> Result<(), Refusal> {
    let ListenAddresses { client, admin } = console.addresses.ok_or(Refusal::NoClientListener)?;
    let is_test_node = || admin.ip().is_loopback() && console.api.node.faults_view().is_ok();
    if console.api.security.policy().tokens.is_some() {
        if covers(client.ip(), admin.ip()) { Ok(()) } else { Err(Refusal::WiderThanClientListener) }
    } else if is_test_node() && is_local(request) {
        Ok(())
    } else {
        Err(Refusal::NeedsTokens)
    }
}

/// Returns the client listener's `host:port` if the page that this request loads must use it directly.
pub(super) fn direct_address(console: &Console, request: &HeaderMap) -> Option<String> {
    let ListenAddresses { client, admin } = console.addresses?;
    let page = browsers::authority(request).filter(|page| browsers::is_console(page, admin.port()))?;
    (check(console, request) == Err(Refusal::NeedsTokens)).then(|| format!("{}:{}", page.host(), client.port()))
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
