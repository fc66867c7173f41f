//! `quorate credentials`: creates all that a cluster needs to listen beyond loopback. It needs no running node.

use std::path::{Path, PathBuf};

use clap::Args;

use super::cert::{self, parse_host};
use super::token;
use crate::cli::support::output::{Failure, note};
use crate::cli::support::staged_file::{StagedFile, write_failure};
use crate::cli::support::text_file;
use crate::platform::storage::privacy;

pub(super) const CREDENTIALS: &str = "\
Writes these files, and keeps any that exist. To add a node, add its name to the same command.

  secret, tokens, ca.crt     for every node
  NODE.crt, NODE.key         for that node; valid for a year
  ops.token                  for operators: all data, and the admin API
  app.token                  for applications: read, write, purge and delete any bucket
  monitor.token              for Prometheus: status and metrics
  ca.key                     signs certificates; keep it off the nodes

Clients need ca.crt and a token. `quorate token` adds tokens with fewer rights.

Examples:
  quorate credentials alpha.example.net beta.example.net gamma.example.net
  quorate credentials 10.0.0.1 10.0.0.2 10.0.0.3 --host db.example.net";

const TOKENS: [(&str, &[&str]); 3] = [
    ("ops", &["admin", "read:*", "write:*", "manage:*"]),
    ("app", &["read:*", "write:*", "manage:*"]),
    ("monitor", &["monitor"]),
];

#[derive(Args, Debug)]
pub(super) struct CredentialsArgs {
    /// The DNS name or IP address of each node, as in its `node.advertise`.
    #[arg(required = true, value_name = "NODE", value_delimiter = ',', value_parser = parse_host)]
    nodes: Vec<String>,
    /// Another name or address at which clients reach any node, such as that of a TCP load balancer.
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,
    /// The directory of the files.
    #[arg(long, value_name = "DIR", default_value = "credentials")]
    dir: PathBuf,
}

pub(super) fn credentials(CredentialsArgs { nodes, hosts, dir }: &CredentialsArgs) -> Result<(), Failure> {
    privacy::create(dir).map_err(|error| write_failure(dir, &error))?;
    let (tokens, secret) = (dir.join("tokens"), dir.join("secret"));
    // The token file is written last. Staging it now keeps a second run out.
    let staged = StagedFile::create(&tokens, token::FILE_MODE)?;
    let has_run_before = tokens.exists();

    if has_run_before || secret.exists() {
        keep_secret(&secret)?;
    } else {
        write_secret(&secret, &token::random_text()?)?;
    }
    cert::create_missing(dir, nodes, hosts)?;

    if has_run_before {
        // A token that is missing from it may have been revoked.
        note(&format!("kept {}", tokens.display()));
        return Ok(());
    }
    let path_of = |name: &str| dir.join(format!("{name}.token"));
    if let Some(path) = TOKENS.iter().map(|(name, _)| path_of(name)).find(|path| path.exists()) {
        let text = format!("{} exists, but {} does not", path.display(), tokens.display());
        return Err(Failure::general(text, "copy `tokens` from a node, or remove the .token files to get new tokens"));
    }
    let mut text = String::new();
    for (name, grants) in TOKENS {
        let grants = grants.iter().map(|grant| grant.parse().expect("the grants above are valid")).collect();
        let (secret, token) = token::generate(name, grants)?;
        write_secret(&path_of(name), &secret)?;
        text.extend([token.to_string().as_str(), "\n"]);
    }
    staged.commit(&text)?;
    note(&format!("wrote {}", tokens.display()));
    Ok(())
}

/// Checks that the cluster secret is there. A new one would keep an added node out of the cluster.
fn keep_secret(path: &Path) -> Result<(), Failure> {
    let problem = match text_file::read_secret(path) {
        Ok(text) if text.trim().is_empty() => "it is empty".to_owned(),
        Ok(_) => {
            note(&format!("kept {}", path.display()));
            return Ok(());
        }
        Err(error) => error.to_string(),
    };
    let next = "copy the cluster secret there from a node, or use another --dir for a new cluster";
    Err(Failure::general(format!("cannot use {}: {problem}", path.display()), next))
}

fn write_secret(path: &Path, secret: &str) -> Result<(), Failure> {
    StagedFile::create(path, 0o600)?.commit(&format!("{secret}\n"))?;
    note(&format!("wrote {}", path.display()));
    Ok(())
}
