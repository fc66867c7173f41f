//! Parts that all client protocols share: sockets, TLS, limits and defaults, access control and the audit log.
//!
//! A protocol only parses requests and formats replies. It implements [`accept::Protocol`] to be served by
//! [`accept::accept_loop`], and [`access::Request`] to have its callers checked and audited. It passes large
//! replies through the node's [`response_budget`].

pub(crate) mod accept;
pub(crate) mod access;
pub(crate) mod admin_token;
pub(crate) mod body_budget;
pub(crate) mod connections;
pub(crate) mod limits;
pub(crate) mod open_files;
pub(crate) mod response_budget;
pub(crate) mod socket;
#[cfg(tls)]
pub(crate) mod tls;
pub(crate) mod work_budget;
mod write_timeout;
