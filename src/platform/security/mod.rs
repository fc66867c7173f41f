//! TLS certificates, access tokens and allowed browser origins: their settings, files and reloading.
//!
//! The peer transport and the client listeners enforce them. `docs/guides/security.md` has the threat model.
#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "each front end uses a subset"))]

pub(crate) mod expiry;
pub(crate) mod file;
mod options;
pub(crate) mod policy;
#[cfg(tls)]
pub(crate) mod tls;
pub(crate) mod tokens;

pub use options::{AccessOptions, TlsMode, TlsOptions};
pub use policy::Security;
