//! Nodes that run as `quorate server` child processes on loopback, each with its own data directory.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::kv::admin::Status;
use quorate::platform::env::Env;

/// The ports of one node.
#[derive(Clone, Debug)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    pub(crate) admin: u16,
    pub(crate) peer: u16,
}

/// A node's configuration and, while it runs, its process.
pub(crate) struct Server {
    pub(crate) ports: Ports,
    pub(crate) directory: PathBuf,
    pub(crate) seeds: Vec<String>,
    /// Extra command-line flags.
    pub(crate) flags: Vec<String>,
    /// Optional wrapper command, such as `strace`.
    pub(crate) runner: Vec<String>,
    /// The `quorate` executable to run.
    pub(crate) binary: PathBuf,
    child: Option<Child>,
}

/// Reserves ports for `count` nodes.
pub(crate) fn free_ports(count: usize) -> Vec<Ports> {
    let ports = super::ports::reserve(3 * count);
    ports.chunks(3).map(|three| Ports { client: three[0], admin: three[1], peer: three[2] }).collect()
}

/// Returns the executable of the nodes. `QUORATE_SERVER_BINARY` selects another build, to see a test fail on it.
fn server_binary() -> PathBuf {
    std::env::var_os("QUORATE_SERVER_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_quorate").into()).into()
}

impl Server {
    /// Configures nodes that bootstrap a cluster together, without starting them.
    pub(crate) fn cluster(size: usize, root: &Path) -> Vec<Self> {
        let ports = free_ports(size);
        let seeds: Vec<String> = if size == 1 {
            Vec::new()
        } else {
            ports.iter().map(|ports| format!("127.0.0.1:{}", ports.peer)).collect()
        };
        let server = |(index, ports): (usize, Ports)| Self {
            ports,
            directory: root.join(format!("n{}", index + 1)),
            seeds: seeds.clone(),
            flags: Vec::new(),
            runner: Vec::new(),
            binary: server_binary(),
            child: None,
        };
        ports.into_iter().enumerate().map(server).collect()
    }

    /// Configures a node that joins through `seeds`, without starting it.
    pub(crate) fn fresh(root: &Path, name: &str, seeds: &[String]) -> Self {
        let mut server = Self {
            ports: free_ports(1).remove(0),
            directory: root.join(name),
            seeds: seeds.to_vec(),
            flags: Vec::new(),
            runner: Vec::new(),
            binary: server_binary(),
            child: None,
        };
        server.set("node.name", name);
        server
    }

    /// Overrides a setting from the next start on.
    pub(crate) fn set(&mut self, key: &str, value: &str) {
        self.flags.retain(|flag| !flag.starts_with(&format!("--set={key}=")));
        self.flags.push(format!("--set={key}={value}"));
    }

    /// Requires the tokens in a file from the next start on. They need a cluster secret, which this also sets.
    pub(crate) fn require_tokens(&mut self, file: &Path) {
        let secret = self.directory.with_extension("secret");
        std::fs::write(&secret, "the secret of a test cluster").unwrap();
        self.set("cluster.secret_file", secret.to_str().unwrap());
        self.set("node.access.tokens_file", file.to_str().unwrap());
    }

    /// Sets `node.limits.transfer_rate` in a configuration file, which a running node reloads. The first call must
    /// precede the start.
    pub(crate) fn set_transfer_rate(&mut self, rate: &str) {
        let path = self.directory.with_extension("toml");
        std::fs::write(&path, format!("[node.limits]\ntransfer_rate = '{rate}'\n")).unwrap();
        let flag = format!("--config={}", path.display());
        if self.is_running() {
            assert!(self.flags.contains(&flag), "the node was started without the file");
            self.signal("HUP");
        } else if !self.flags.contains(&flag) {
            self.flags.push(flag);
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().unwrap().id()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Deletes the data directory of a stopped node.
    pub(crate) fn wipe(&self) {
        assert!(!self.is_running(), "stop the node before wiping it");
        std::fs::remove_dir_all(&self.directory).unwrap();
    }

    pub(crate) fn start(&mut self) {
        assert!(self.child.is_none(), "the node is already running");
        let is_ephemeral = self.flags.iter().any(|flag| flag == "--set=cluster.ephemeral=true");
        if !is_ephemeral {
            std::fs::create_dir_all(&self.directory).unwrap();
        }
        let log =
            std::fs::OpenOptions::new().create(true).append(true).open(self.directory.with_extension("log")).unwrap();
        let mut words: Vec<String> = self.runner.clone();
        words.push(self.binary.display().to_string());
        words.extend(["server".into(), "--data-dir".into(), self.directory.display().to_string()]);
        for (flag, port) in [
            ("--client-listen", self.ports.client),
            ("--admin-listen", self.ports.admin),
            ("--peer-listen", self.ports.peer),
        ] {
            words.extend([flag.into(), format!("127.0.0.1:{port}")]);
        }
        // The default reserve is a percentage and may exceed the free space on a large disk.
        words.extend(["--set".into(), "node.disk_reserve=64MiB".into()]);
        for seed in &self.seeds {
            words.extend(["--seed".into(), seed.clone()]);
        }
        words.extend(self.flags.clone());
        let mut command = Command::new(&words[0]);
        // Servers must work with the default stack size.
        command.env_remove("RUST_MIN_STACK");
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(name);
            }
        }
        command.args(&words[1..]).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
    }

    /// Sends SIGKILL to the node and its wrapper command, if any.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().unwrap();
        let traced = format!("/proc/{0}/task/{0}/children", child.id());
        for pid in std::fs::read_to_string(traced).unwrap_or_default().split_whitespace() {
            let _ = Command::new("kill").args(["-KILL", pid]).status();
        }
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends SIGTERM and waits for the process to exit.
    pub(crate) fn terminate(&mut self) -> std::process::ExitStatus {
        let mut child = self.child.take().unwrap();
        let sent = Command::new("kill").args(["-TERM", &child.id().to_string()]).status().unwrap();
        assert!(sent.success());
        child.wait().unwrap()
    }

    /// Waits for the process to exit by itself.
    pub(crate) async fn wait_for_exit(&mut self) -> std::process::ExitStatus {
        let child = self.child.as_mut().unwrap();
        super::wait::until("the server exits", async || child.try_wait().unwrap().is_some()).await;
        self.child.take().unwrap().wait().unwrap()
    }

    /// Sends a signal by name.
    pub(crate) fn signal(&self, name: &str) {
        let id = self.child.as_ref().unwrap().id().to_string();
        assert!(Command::new("kill").args([format!("-{name}"), id]).status().unwrap().success());
    }

    /// Returns whether all threads have stopped. Threads handle SIGSTOP individually, and late on a busy machine.
    pub(crate) fn is_suspended(&self) -> bool {
        let tasks = format!("/proc/{}/task", self.child.as_ref().unwrap().id());
        std::fs::read_dir(tasks).unwrap().all(|task| {
            let stat = std::fs::read_to_string(task.unwrap().path().join("stat")).unwrap();
            // The state follows the thread name, which may contain any character.
            stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
        })
    }

    pub(crate) fn client_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.client)
    }

    pub(crate) fn admin_address(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports.admin)
    }

    /// Returns a client that uses only this node and never retries.
    pub(crate) fn client(&self) -> Client {
        let mut config = ClientConfig::new([format!("http://{}", self.client_address())]);
        config.admin_endpoints = vec![self.admin_address()];
        config.max_attempts = 1;
        config.idempotent = false;
        Client::new(config, Env::real()).unwrap().without_routing()
    }

    /// Returns the node's log so far.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.directory.with_extension("log")).unwrap_or_default()
    }

    /// Polls the node's status until it satisfies `wanted`. The wait does not time out while a layout change advances.
    pub(crate) async fn wait_for(&self, what: &str, wanted: impl Fn(&Status) -> bool) -> Status {
        let client = self.client();
        let (mut last, mut furthest, mut polls_without_progress) = (String::new(), None, 0);
        while polls_without_progress < 1200 {
            polls_without_progress += 1;
            match client.status().await {
                Ok(status) if wanted(&status) => return status,
                Ok(status) => {
                    let progress = status.change.as_ref().map(|change| (change.layout, change.done));
                    if progress > furthest {
                        (furthest, polls_without_progress) = (progress, 0);
                    }
                    last = format!("{status:?}");
                }
                Err(error) => last = error.to_string(),
            }
            pause(Duration::from_millis(25)).await;
        }
        panic!("{}: timed out waiting until {what}: {last}\n{}", self.directory.display(), self.log());
    }

    /// Returns the status code and body of `/readyz`.
    pub(crate) async fn readyz(&self) -> reqwest::Result<(u16, String)> {
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build()?;
        let response = http.get(format!("{}/readyz", self.admin_address())).send().await?;
        Ok((response.status().as_u16(), response.text().await?))
    }

    /// Polls `/readyz` until it succeeds, and returns its body.
    pub(crate) async fn wait_until_ready(&self) -> String {
        let mut last = None;
        for _ in 0..12_000 {
            match self.readyz().await {
                Ok((200, body)) => return body,
                other => last = Some(other),
            }
            pause(Duration::from_millis(10)).await;
        }
        panic!("{}: timed out waiting for readiness: {last:?}\n{}", self.directory.display(), self.log());
    }

    /// Waits until the next node may be stopped. Once this one is ready, it may only list degraded members, which a stall
    /// of the machine's disk can cause at any time.
    pub(crate) async fn wait_until_safe(&self) {
        super::wait::until("no member is degraded", async || {
            let body = self.wait_until_ready().await;
            assert!(
                body.lines().all(|line| line == "ok" || line.contains(" is degraded: ")),
                "ready too early: {body}"
            );
            body == "ok\n"
        })
        .await;
    }

    /// Waits until the node is serving and sees exactly `members` nodes up.
    pub(crate) async fn wait_until_up(&self, members: usize) {
        let up = |status: &Status| status.members.iter().filter(|member| member.state == "up").count();
        self.wait_for("all are up", |status| status.health != "not_serving" && up(status) == members).await;
    }

    /// Waits until the node has every member's gossip, which includes its release, for the newest layout.
    pub(crate) async fn wait_for_gossip(&self) {
        let has_all = |status: &Status| status.members.iter().all(|member| member.layout >= status.layout);
        self.wait_for("it has every member's gossip", has_all).await;
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.child.is_some() {
            self.kill();
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(20)..].join("\n");
            println!("the log of {} ends with:\n{last}", self.directory.display());
        }
    }
}

/// Sleeps between polls.
#[allow(clippy::disallowed_methods, reason = "real processes live in real time")]
pub(crate) async fn pause(time: Duration) {
    tokio::time::sleep(time).await;
}

/// Starts all nodes and waits until each sees all of them up.
pub(crate) async fn start_all(servers: &mut [Server]) {
    for server in servers.iter_mut() {
        server.start();
    }
    let size = servers.len();
    for server in servers.iter() {
        server.wait_until_up(size).await;
    }
}
