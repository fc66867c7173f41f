//! Forwards `/nodes/NAME/PATH` to the admin listener of another node in a local test cluster.
//!
//! To show a partition, the console must read from a node that is cut off and then heal it, which no peer message can
//! do. The relay adds no reach and no rights: it runs only from loopback to loopback, and the receiving node checks the
//! request and its token as if it had come directly. That node also checks that it is `NAME`.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::Body;
use http::{HeaderMap, HeaderValue, Request, Uri, header};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::Console;
use super::reach::Refusal;
use crate::kv::{Error, ErrorCode, Outcome};
use crate::platform::env::Env;
use crate::server::http::problem::Problem;
use crate::server::http::route_table::Reply;
use crate::server::http::uri::percent_decode;

/// Longer than the longest `timeout` of a request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(35);

/// Splits `/nodes/NAME/PATH` into `NAME` and `/PATH`.
pub(super) fn split(target: &str) -> Option<(&str, &str)> {
    let rest = target.strip_prefix("/nodes/")?;
    Some(rest.split_at(rest.find('/')?))
}

pub(super) fn remove_prefix(uri: &mut Uri) {
    if let Some(rest) = uri.path_and_query().and_then(|target| split(target.as_str())?.1.parse().ok()) {
        *uri = rest;
    }
}

pub(super) fn check_enabled(console: &Console) -> Result<(), Refusal> {
    console.api.node.faults_view().map_err(|_| Refusal::FaultsDisabled)?;
    let is_local = console.addresses.is_some_and(|own| own.client.ip().is_loopback() && own.admin.ip().is_loopback());
    if is_local && !console.api.security.policy().requires_tls() { Ok(()) } else { Err(Refusal::NotALocalCluster) }
}

/// Returns the admin address of the member with this percent-encoded name, or `None` if it is this node.
pub(super) fn destination(console: &Console, name: &str, request: &HeaderMap) -> Result<Option<SocketAddr>, Problem> {
    check_enabled(console)?;
    let name = percent_decode(name).unwrap_or_default();
    let status = console.api.node.status();
    if name == status.node {
        return Ok(None);
    }
    // A request is forwarded at most once.
    let member = status.members.iter().find(|member| name == member.name && !request.contains_key(header::VIA));
    let Some(member) = member else {
        let detail = format!("{} cannot forward a request to {:?}", status.node, String::from_utf8_lossy(&name));
        return Err(Error::refused(ErrorCode::NotKnown, detail).into());
    };
    let reported = console
        .api
        .node
        .services()
        .state
        .inspector
        .admin_addresses()
        .remove(&member.name)
        .ok_or_else(|| Error::not_serving(format!("{} has not reported an admin address", member.name)))?;
    let address = reported.parse().ok().filter(|address: &SocketAddr| address.ip().is_loopback());
    Ok(Some(address.ok_or(Refusal::NotALocalCluster)?))
}

pub(super) async fn forward(env: &Env, address: SocketAddr, mut request: Request<Incoming>) -> Result<Reply, Problem> {
    let failure = |outcome, cause: &dyn std::fmt::Display| {
        Problem::from(Error::new(ErrorCode::NotServing, outcome, format!("no response from {address}: {cause}")))
    };
    request.headers_mut().insert(header::VIA, HeaderValue::from_static("1.1 quorate"));
    let exchange = async {
        let stream = TcpStream::connect(address).await.map_err(|error| failure(Outcome::NotApplied, &error))?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|error| failure(Outcome::NotApplied, &error))?;
        // The task ends when the response has been read or dropped. Its errors also reach the response.
        env.tasks.spawn(async move { drop(connection.await) });
        sender.send_request(request).await.map_err(|error| failure(Outcome::Unknown, &error))
    };
    let response = env.timeout(RESPONSE_TIMEOUT, exchange).await;
    Ok(response.map_err(|_| failure(Outcome::Unknown, &"timed out"))??.map(Body::new))
}
