//! The `[node.tls]` and `[node.access]` settings.

use std::fmt::Display;
use std::path::PathBuf;

/// The extent to which a node with a certificate uses TLS.
///
/// A running cluster moves through the modes in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum TlsMode {
    /// Accepts TLS and clear text, and connects to peers without TLS. Even without a certificate, it admits the peers of
    /// release 0.8.0, which do not encrypt.
    Allowed,
    /// Accepts TLS and clear text, and connects to peers with TLS.
    Preferred,
    /// Uses only TLS.
    #[default]
    Required,
}

/// TLS settings of a node's listeners and peer connections. Set all three PEM files, or none.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct TlsOptions {
    /// The node's certificate, followed by any intermediate CAs.
    pub cert_file: Option<PathBuf>,
    /// The certificate's unencrypted private key.
    pub key_file: Option<PathBuf>,
    /// The CAs that sign the cluster's node certificates.
    pub ca_file: Option<PathBuf>,
    /// The name that every node's certificate must have, instead of the host of that node's peer address.
    pub peer_name: Option<String>,
    /// The extent to which TLS is used once the files are set.
    pub mode: TlsMode,
}

impl TlsOptions {
    /// Returns whether any of the files is set.
    pub(crate) fn is_enabled(&self) -> bool {
        self.cert_file.is_some() || self.key_file.is_some() || self.ca_file.is_some()
    }

    /// Returns the URL scheme with which to reach the node.
    pub(crate) fn scheme(&self) -> &'static str {
        if self.is_enabled() { "https" } else { "http" }
    }
}

/// Access control settings of a node's HTTP listeners.
///
/// They do not restrict calls on an embedded node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct AccessOptions {
    /// The file that `quorate token` maintains. If set, every request that it does not grant is denied.
    pub tokens_file: Option<PathBuf>,
    /// Web origins, such as `https://app.example.com`, whose pages may use the client API.
    pub allowed_origins: Vec<String>,
    /// Host names under which a node without tokens answers, besides `localhost` and those in its addresses.
    pub allowed_hosts: Vec<String>,
}

impl AccessOptions {
    /// Returns the allowed origins in the form that browsers send.
    pub(super) fn origins(&self) -> Result<Vec<String>, InvalidSetting> {
        let invalid = |text| {
            let problem = format!("must be origins such as https://app.example.com, without a path or *, got {text:?}");
            InvalidSetting::new("node.access.allowed_origins", problem)
        };
        self.allowed_origins.iter().map(|text| normalize_origin(text).ok_or_else(|| invalid(text))).collect()
    }

    /// Returns the allowed host names.
    pub(super) fn hosts(&self) -> Result<Vec<String>, InvalidSetting> {
        let parse = |text: &String| {
            let name = text.trim().trim_end_matches('.');
            if !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c)) {
                return Ok(name.to_owned());
            }
            let problem = format!("must be names such as db.example.com, without a scheme, port or *, got {text:?}");
            Err(InvalidSetting::new("node.access.allowed_hosts", problem))
        };
        self.allowed_hosts.iter().map(parse).collect()
    }
}

fn normalize_origin(text: &str) -> Option<String> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let (scheme, host) = text.split_once("://")?;
    let host = match (scheme, host.rsplit_once(':')) {
        ("http", Some((host, "80"))) | ("https", Some((host, "443"))) => host,
        _ => host,
    };
    let valid =
        |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:[]".contains(c));
    (valid(scheme) && valid(host)).then(|| format!("{scheme}://{host}"))
}

/// A setting whose value or file cannot be used.
#[derive(Debug)]
pub(crate) struct InvalidSetting {
    pub(crate) setting: &'static str,
    pub(crate) problem: String,
}

impl InvalidSetting {
    pub(super) fn new(setting: &'static str, problem: impl Display) -> Self {
        Self { setting, problem: problem.to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_take_the_form_that_browsers_send() {
        assert_eq!(normalize_origin("HTTPS://App.Example:443/").as_deref(), Some("https://app.example"));
        assert_eq!(normalize_origin("http://[::1]:443").as_deref(), Some("http://[::1]:443"));
        for invalid in ["*", "null", "app.example", "https://*.example", "https://app.example/shop"] {
            assert_eq!(normalize_origin(invalid), None, "{invalid}");
        }
    }
}
