//! The header `Quorate-Address`, which lets a client see that no proxy is between it and the node (I-HONEST).
//!
//! A proxy can send a write again after losing its reply, and need not add a header. A refusal then says nothing about the
//! first copy. A client that finds the address which it dialled in this header knows that there was only one copy.

use std::fmt;
use std::net::SocketAddr;

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::kv::wire;

/// The addresses under which a client reaches this node directly.
#[derive(Clone, Copy)]
pub(super) struct OwnAddresses<'a> {
    /// The node's end of the connection.
    pub(super) local: Option<SocketAddr>,
    /// `node.advertise_client`.
    pub(super) advertised: Option<&'a str>,
}

impl OwnAddresses<'_> {
    pub(super) fn add_to(self, response: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::try_from(self.to_string()) {
            response.insert(const { HeaderName::from_static(wire::ADDRESS) }, value);
        }
    }

    /// Adds the header to a response that bypasses hyper.
    pub(super) fn add_to_rendered(self, mut response: Vec<u8>) -> Vec<u8> {
        if let Some(end) = memchr::memchr(b'\r', &response) {
            response.splice(end..end, format!("\r\n{}: {self}", wire::ADDRESS).into_bytes());
        }
        response
    }
}

impl fmt::Display for OwnAddresses<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        if let Some(local) = self.local {
            // A socket that accepts both families shows an IPv4 address as an IPv6 one.
            let local = SocketAddr::new(local.ip().to_canonical(), local.port());
            write!(f, "{local}")?;
            if local.ip().is_loopback() {
                write!(f, ", localhost:{}", local.port())?;
            }
            separator = ", ";
        }
        self.advertised.map_or(Ok(()), |advertised| write!(f, "{separator}{advertised}"))
    }
}
