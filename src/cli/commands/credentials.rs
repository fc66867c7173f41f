//! `quorate credentials`: creates all that a cluster needs to listen beyond loopback. It needs no running node.

use std::path::{Path, PathBuf};

use clap::Args;

use super::cert::{self, parse_host};
use super::token;
use crate::cli::support::output::{Failure, note};
use crate::cli::support::staged_file::{StagedFile, write_failure};
use crate::platform::storage::privacy;

pub(super) const CREDENTIALS: &str = "\
Writes these files, and keeps any that exist. To add a node, run it again with that node's name.

  secret, tokens, ca.crt     for every node
  NODE.crt, NODE.key         for that node; valid for a year
  ops.token                  for operators: all data, and the admin API
  app.token                  for applications: all data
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
    cert::create_missing(dir, nodes, hosts)?;

    let secret = dir.join("secret");
    if secret.exists() {
        note(&format!("kept {}", secret.display()));
    } else {
        write_secret(&secret, &token::random_text()?)?;
    }

    let tokens = dir.join("tokens");
    if tokens.exists() {
        // A token that is missing from it may have been revoked.
        note(&format!("kept {}", tokens.display()));
        return Ok(());
    }
    for (name, grants) in TOKENS {
        let grants = grants.iter().map(|grant| grant.parse().expect("the grants above are valid")).collect();
        token::add(&tokens, name, grants, None, None, |secret| {
            write_secret(&dir.join(format!("{name}.token")), secret)
        })?;
    }
    note(&format!("wrote {}", tokens.display()));
    Ok(())
}

fn write_secret(path: &Path, secret: &str) -> Result<(), Failure> {
    if path.exists() {
        return Err(Failure::general(
            format!("{} already exists", path.display()),
            "move it away, or use another --dir",
        ));
    }
    StagedFile::create(path, 0o600)?.commit(&format!("{secret}\n"))?;
    note(&format!("wrote {}", path.display()));
    Ok(())
}
