//! TLS with rustls: PEM files, a node's validated identity, and handshake errors in plain words.

pub(crate) mod error;
pub(crate) mod identity;
pub(crate) mod pem;
