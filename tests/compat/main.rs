//! Enforces the two compatibility promises in `docs/upgrade.md`: programs keep compiling, and stored data keeps opening.
#![cfg(feature = "backup")]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

#[rustfmt::skip]
mod api_0_1_0;
#[rustfmt::skip]
mod api_0_2_0;
#[rustfmt::skip]
mod api_0_3_0;
#[rustfmt::skip]
mod api_0_4_0;
#[rustfmt::skip]
mod api_0_5_0;
#[rustfmt::skip]
mod api_0_6_0;
#[rustfmt::skip]
mod api_0_7_0;
mod cache_upgrade;
mod fleet_upgrade;
mod format_2_data;
mod format_2_upgrade;
mod format_3_data;
mod format_3_upgrade;
mod format_4_data;
mod format_5_data;
mod format_6_data;
mod rolling_upgrade;
mod stored_data;
mod token_file;

use std::path::PathBuf;
use std::process::Command;

use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use support::redis::Connection;
use support::server::Server;
use tempfile::TempDir;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Release {
    V0_1_0,
    V0_2_0,
    V0_3_0,
    V0_4_0,
    V0_5_0,
    V0_6_0,
    V0_7_0,
}

impl Release {
    fn version(self) -> &'static str {
        match self {
            Self::V0_1_0 => "0.1.0",
            Self::V0_2_0 => "0.2.0",
            Self::V0_3_0 => "0.3.0",
            Self::V0_4_0 => "0.4.0",
            Self::V0_5_0 => "0.5.0",
            Self::V0_6_0 => "0.6.0",
            Self::V0_7_0 => "0.7.0",
        }
    }

    fn has_caches_and_token_files(self) -> bool {
        self >= Self::V0_2_0
    }

    /// Returns whether the release has linearizable and mergeable buckets, change feeds and the Redis listener.
    fn has_format_2(self) -> bool {
        self >= Self::V0_3_0
    }

    /// Returns whether the release has transactions, collections with pages, streams and backups.
    fn has_format_3(self) -> bool {
        self >= Self::V0_4_0
    }

    /// Returns whether the release has groups, excluded regions and guard rails.
    fn has_format_4(self) -> bool {
        self >= Self::V0_5_0
    }

    /// Returns whether the release has secondary indexes and zstd.
    fn has_format_5(self) -> bool {
        self >= Self::V0_6_0
    }

    /// Returns whether the release has indexes of version 2 and archives.
    fn has_format_6(self) -> bool {
        self >= Self::V0_7_0
    }

    /// Returns the path of the release's binary, which `scripts/test-upgrade` builds.
    fn binary(self) -> PathBuf {
        let directory = std::env::var_os("QUORATE_RELEASES").expect("run this test through scripts/test-upgrade");
        PathBuf::from(directory).join(format!("quorate-{}", self.version()))
    }

    /// Returns the path of the archive with data that the release wrote.
    fn fixture(self) -> String {
        format!("{}/tests/compat/data-{}.tar.gz", env!("CARGO_MANIFEST_DIR"), self.version())
    }

    fn unpack_fixture(self) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        run(Command::new("tar").args(["-xzf", &self.fixture(), "-C"]).arg(root.path()));
        root
    }
}

/// Builds a request for a path below `/v1/` of a node's client API.
fn api_request(server: &Server, method: Method, path: &str) -> RequestBuilder {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    client.request(method, format!("http://{}/v1/{path}", server.client_address()))
}

/// Builds a request for an object. `target` is `bucket/key`, with an optional query.
fn request(server: &Server, method: Method, target: &str) -> RequestBuilder {
    api_request(server, method, &format!("kv/{target}"))
}

/// Sends a request and panics unless it succeeds.
async fn send(request: RequestBuilder) -> Response {
    let response = request.send().await.unwrap();
    assert!(response.status().is_success(), "{}: {:?}", response.url().clone(), response.text().await);
    response
}

/// Sends a request that must succeed, and parses its response.
async fn send_for_json(request: RequestBuilder) -> Value {
    serde_json::from_slice(&send(request).await.bytes().await.unwrap()).unwrap()
}

/// Gives each node a Redis listener from its next start on.
fn enable_redis(servers: &mut [Server]) {
    for server in servers {
        server.set("node.redis_listen", &support::ports::free_addresses(1)[0]);
    }
}

/// Connects to the listener that [`enable_redis`] configured.
async fn connect_redis(server: &Server) -> Connection {
    let address = server.flags.iter().find_map(|flag| flag.strip_prefix("--set=node.redis_listen="));
    Connection::open(address.unwrap()).await.unwrap()
}

/// Runs a command and returns its stdout. Panics with its output if it fails.
fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    output.stdout
}

/// Runs a `quorate` subcommand against a node, using the node's own binary.
fn run_cli(server: &Server, arguments: &str) {
    run(Command::new(&server.binary)
        .args(arguments.split(' '))
        .env("QUORATE_ENDPOINTS", format!("http://{}", server.client_address()))
        .env("QUORATE_ADMIN_ENDPOINTS", server.admin_address()));
}
