//! Backups of real processes. The tests use a directory; `scripts/test backup` repeats three of them on S3.

mod archives;
mod contents;
mod damage;
mod faults;
mod fencing;
mod mock_s3;
mod restore;
mod round_trip;
mod s3;
mod sick_members;

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stderr, stdout};
use crate::support::redis::Connection;
use crate::support::server::{Server, pause, start_all};

/// A backup URL, with the variables that reach it.
#[derive(Clone)]
struct Store {
    url: String,
    variables: Vec<(&'static str, String)>,
}

impl Store {
    fn directory(path: &Path) -> Self {
        Self { url: format!("file://{}", path.display()), variables: Vec::new() }
    }

    /// Builds `quorate backup VERB URL ARGUMENTS` from `VERB ARGUMENTS`.
    fn command(&self, line: &str) -> Command {
        let words: Vec<_> = line.split(' ').collect();
        self.program(&[&["backup", words[0], &self.url], &words[1..]].concat())
    }

    /// Builds a command that inherits no credentials and no proxy.
    fn program(&self, arguments: &[&str]) -> Command {
        let mut command = quorate(arguments);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.env("NO_PROXY", "*").env("no_proxy", "*").envs(self.variables.clone());
        command
    }

    fn json(&self, line: &str) -> Value {
        json_of(self.command(line))
    }

    /// Returns each backup as `NAME STATE`, oldest first.
    fn states(&self) -> Vec<String> {
        let state =
            |backup: &Value| format!("{} {}", backup["name"].as_str().unwrap(), backup["state"].as_str().unwrap());
        self.json("list")["backups"].as_array().unwrap().iter().map(state).collect()
    }
}

fn succeed(mut command: Command) -> Output {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{:?}: {}{}", command.get_args(), stdout(&output), stderr(&output));
    output
}

fn json_of(mut command: Command) -> Value {
    command.args(["-o", "json"]);
    serde_json::from_slice(&succeed(command).stdout).unwrap()
}

/// Checks a command's exit code and that its output names `cause`. Returns that output.
fn fail(mut command: Command, code: i32, cause: &str) -> String {
    let output = command.output().unwrap();
    let text = stdout(&output) + &stderr(&output);
    assert!(
        output.status.code() == Some(code) && text.contains(cause),
        "{:?}: {}: {text}",
        command.get_args(),
        output.status
    );
    text
}

struct Cluster {
    servers: Vec<Server>,
    /// The Redis address of the first node, through which all commands go.
    redis: String,
    http: reqwest::Client,
}

impl Cluster {
    fn new(size: usize, root: &Path) -> Self {
        let (mut servers, redis) = (Server::cluster(size, root), free_addresses(1).remove(0));
        for (number, server) in (1..).zip(&mut servers) {
            server.set("node.name", &format!("n{number}"));
            server.set("cluster.partitions", &(16 * size.next_power_of_two()).to_string());
        }
        servers[0].set("node.redis_listen", &redis);
        Self { servers, redis, http: reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap() }
    }

    async fn start(mut self) -> Self {
        start_all(&mut self.servers).await;
        for server in &self.servers {
            server.wait_until_ready().await;
        }
        self
    }

    fn aim(&self, mut command: Command) -> Command {
        let server = &self.servers[0];
        command
            .env("QUORATE_ENDPOINTS", server.client_address())
            .env("QUORATE_ADMIN_ENDPOINTS", server.admin_address());
        command
    }

    fn run(&self, line: &str) -> String {
        let mut command = self.aim(quorate(line.split(' ')));
        command.args(["--timeout", "20s"]);
        stdout(&succeed(command))
    }

    /// Creates `single`, and waits until reads use its one replica.
    async fn create_single_replica_bucket(&self) {
        self.run("bucket set single n=1");
        for server in &self.servers {
            server
                .wait_for("the bucket is placed", |status| status.change.as_ref().is_some_and(|change| change.complete))
                .await;
        }
    }

    fn backup(&self, store: &Store, line: &str) -> Command {
        self.aim(store.command(line))
    }

    /// Sends a request to `/v1/kv/PATH`. A write has no context, so it adds a sibling.
    async fn send(&self, method: &str, path: &str, body: impl Into<reqwest::Body>) {
        let separator = if path.contains('?') { '&' } else { '?' };
        let url = format!("http://{}/v1/kv/{path}{separator}timeout=20s", self.servers[0].client_address());
        let mut request = self.http.request(method.parse().unwrap(), url).body(body);
        if method == "PUT" {
            request = request.header("quorate-meta-colour", "green").header("content-type", "text/x-test");
        }
        let response = request.send().await.unwrap();
        assert!(response.status().is_success(), "{method} {path}: {}", response.text().await.unwrap());
    }

    /// Stores incompressible values of 100 kB.
    async fn fill(&self, bucket: &str, count: usize) {
        for key in 0..count {
            let mut value = vec![0; 100_000];
            blake3::Hasher::new().update(format!("{bucket}/{key}").as_bytes()).finalize_xof().fill(&mut value);
            self.send("PUT", &format!("{bucket}/{key}"), value).await;
        }
    }

    async fn connect(&self) -> Connection {
        Connection::open(&self.redis).await.unwrap()
    }

    /// Returns a bucket's keys with their siblings, metadata and expiry times.
    fn export(&self, bucket: &str) -> Vec<Value> {
        let line = |line: &str| {
            let mut key: Value = serde_json::from_str(line).unwrap();
            key["siblings"].as_array_mut().unwrap().sort_by_key(Value::to_string);
            // The marks of the first and last line depend on the other keys.
            key["bucket"]["export"] = Value::Null;
            key
        };
        self.run(&format!("export {bucket}")).lines().map(line).collect()
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// Sends `COMMAND ELEMENT...` with 500 elements at a time.
async fn add_elements(connection: &mut Connection, command: &str, count: usize, element: fn(usize) -> String) {
    for start in (0..count).step_by(500) {
        let elements: Vec<_> = (start..count.min(start + 500)).map(element).collect();
        let (line, mut refusals) = (format!("{command} {}", elements.join(" ")), 0);
        while let Some(error) = connection.call(&line).await.strip_prefix('-') {
            assert!(error.starts_with("TRYAGAIN") && refusals < 300, "{command}: {error}");
            refusals += 1;
            pause(Duration::from_millis(100)).await;
        }
    }
}
