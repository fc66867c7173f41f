//! Enforces the promises of `docs/upgrade.md`: every release's stored data opens, and the previous release's nodes work
//! beside this checkout's. The ignored tests need released binaries, which `scripts/test upgrade` builds.
#![cfg(feature = "backup")]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "tests may panic and run in real time")]

#[path = "../support/mod.rs"]
mod support;

/// Defines a test for each release, which calls the function `$check`.
macro_rules! test_releases {
    ($check:ident: $($release:ident),+) => {
        #[allow(non_snake_case, reason = "a test has the name of its release")]
        mod $check {
            $(
                #[tokio::test]
                async fn $release() {
                    super::$check(crate::Release::$release).await;
                }
            )+
        }
    };
}

mod ballast;
mod export_data;
mod fixture_writer;
mod fleet_upgrade;
mod format_2_data;
mod format_3_data;
mod format_4_data;
mod format_5_data;
mod format_6_data;
mod join_upgrade;
mod ordered_upgrade;
mod refused_release;
mod rolling_upgrade;
mod stored_data;
mod token_file;
mod unfinished_join;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use support::redis::Connection;
use support::server::Server;
use support::wait::until;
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
    V0_8_0,
}

impl Release {
    /// The only release that works beside this checkout.
    const PREVIOUS: Self = Self::V0_8_0;
    /// The newest release that this checkout refuses as a peer.
    const REFUSED: Self = Self::V0_7_0;

    fn version(self) -> &'static str {
        match self {
            Self::V0_1_0 => "0.1.0",
            Self::V0_2_0 => "0.2.0",
            Self::V0_3_0 => "0.3.0",
            Self::V0_4_0 => "0.4.0",
            Self::V0_5_0 => "0.5.0",
            Self::V0_6_0 => "0.6.0",
            Self::V0_7_0 => "0.7.0",
            Self::V0_8_0 => "0.8.0",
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

    /// Returns the path of the release's binary, which `scripts/test upgrade` builds.
    fn binary(self) -> PathBuf {
        let directory = std::env::var_os("QUORATE_RELEASES").expect("run this test through scripts/test upgrade");
        PathBuf::from(directory).join(format!("quorate-{}", self.version()))
    }

    /// Returns the name of the archive with data that the release wrote.
    fn fixture(self) -> String {
        format!("data-{}.tar.gz", self.version())
    }

    fn unpack_fixture(self) -> TempDir {
        unpack(&self.fixture())
    }
}

fn current_binary() -> PathBuf {
    env!("CARGO_BIN_EXE_quorate").into()
}

fn fixture_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat").join(name)
}

fn unpack(fixture: &str) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    run(Command::new("tar").arg("-xzf").arg(fixture_path(fixture)).arg("-C").arg(root.path()));
    root
}

/// Replaces a fixture with the contents of `root`, except the logs and the `excluded` patterns.
fn pack(fixture: &str, root: &Path, excluded: &[&str]) {
    let excluded = ["LOG*", "n?.log"].iter().chain(excluded).map(|pattern| format!("--exclude={pattern}"));
    run(Command::new("tar").arg("-czf").arg(fixture_path(fixture)).args(excluded).arg("-C").arg(root).arg("."));
}

/// Returns the name that these tests give a node, which is also that of its directory.
fn name_of(server: &Server) -> &str {
    server.directory.file_name().unwrap().to_str().unwrap()
}

/// Waits until every running node has the same single live layout.
async fn wait_for_one_layout(servers: &[Server]) {
    until("the layout change is complete", async || {
        let mut live = Vec::new();
        for server in servers.iter().filter(|server| server.is_running()) {
            live.push(server.client().ring().await.map(|ring| ring.live).unwrap_or_default());
        }
        live.iter().all(|versions| versions.len() == 1 && *versions == live[0])
    })
    .await;
}

/// Builds a request for a path below `/v1/` of a node's client API.
fn api_request(server: &Server, method: Method, path: &str) -> RequestBuilder {
    // A pooled connection would outlive its node, or the runtime of its test.
    static CLIENT: LazyLock<reqwest::Client> = LazyLock::new(|| {
        reqwest::Client::builder().no_proxy().tls_certs_only([]).pool_max_idle_per_host(0).build().unwrap()
    });
    CLIENT.request(method, format!("http://{}/v1/{path}", server.client_address()))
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
