//! The token and CA with which commands connect to a cluster.

use std::path::{Path, PathBuf};

use clap::Args;

use super::output::Failure;
use super::text_file;
use crate::platform::security::file::printable_name;
use crate::platform::security::tokens::SECRET_PREFIX;
use crate::protocol::types::parse;

// Without `hide_env_values` and `allow_hyphen_values`, clap would print a secret given in place of its file.
#[derive(Args, Debug, Clone, Default)]
pub(crate) struct CredentialArgs {
    /// The file with a token from `quorate token create`.
    #[arg(long, value_name = "FILE", env = "QUORATE_TOKEN_FILE", hide_env_values = true, allow_hyphen_values = true)]
    pub(crate) token_file: Option<PathBuf>,
    /// The CA for https endpoints. Default: the system's.
    #[arg(long, value_name = "FILE", env = "QUORATE_CA_FILE", hide_env_values = true, allow_hyphen_values = true)]
    pub(crate) ca_file: Option<PathBuf>,
}

impl CredentialArgs {
    /// Reads the token file, if one was given.
    pub(crate) fn token(&self) -> Result<Option<String>, Failure> {
        let Some(path) = &self.token_file else { return Ok(None) };
        text_file::read(path).map(Some).map_err(|error| unreadable_token("--token-file", path, &error))
    }

    /// Completes an endpoint to a URL. The scheme defaults to `https` if a CA was given.
    pub(crate) fn url(&self, endpoint: &str) -> String {
        parse::endpoint_with_scheme(endpoint, if self.ca_file.is_some() { "https" } else { "http" })
    }

    /// Returns the URL of a discovered `host:port`, with the scheme of the endpoints that the user gave.
    pub(crate) fn discovered_url(&self, given: &[String], address: &str) -> String {
        let uses_tls = given.iter().any(|endpoint| self.url(endpoint).starts_with("https:"));
        parse::endpoint_with_scheme(address, if uses_tls { "https" } else { "http" })
    }
}

/// Reports a token file that cannot be read. A path that is itself a token is not repeated.
pub(crate) fn unreadable_token(flag: &str, path: &Path, error: &std::io::Error) -> Failure {
    let text = if path.to_string_lossy().starts_with(SECRET_PREFIX) {
        format!("{flag} takes the name of a file, not the token itself")
    } else {
        format!("{flag}: {} cannot be read: {error}", printable_name(path))
    };
    Failure::usage(text, format!("save the token in a file, and pass its name to {flag}"))
}
