//! The demo cluster: three child processes on free loopback ports.

use std::fs::File;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cli::commands::dev::ScratchDir;
use crate::cli::support::output::Failure;
use crate::platform::env::Env;

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const FIRST_PORT: u16 = 31_000;
const PORT_GROUPS: u16 = 350;

/// One node, running or not.
struct Member {
    name: &'static str,
    /// Client, admin, peer and Redis ports.
    ports: [u16; 4],
    /// A fifth port, which keeps another demo from choosing the others while this node is not running.
    _claim: TcpListener,
    process: Option<Child>,
}

/// The demo's nodes. Dropping it kills them and deletes their data.
pub(super) struct DemoCluster {
    members: Vec<Member>,
    // Declared after `members`, so that the processes are gone before the directory is deleted.
    scratch: Option<ScratchDir>,
    env: Env,
}

impl DemoCluster {
    /// Allocates ports and a directory, without starting any node.
    pub(super) fn plan(env: Env) -> Result<Self, Failure> {
        let failure = |error: std::io::Error| Failure::general(format!("no free ports: {error}"), "");
        let mut members = Vec::new();
        for name in NAMES {
            let (ports, _claim) = claim_consecutive_ports().map_err(failure)?;
            members.push(Member { name, ports, _claim, process: None });
        }
        Ok(Self { members, scratch: Some(ScratchDir::new("quorate-demo")?), env })
    }

    fn directory(&self, node: usize) -> PathBuf {
        let place = self.scratch.as_ref().map(ScratchDir::path).unwrap_or(std::path::Path::new("."));
        place.join(self.members[node].name)
    }

    /// Returns the `quorate server` arguments for a node.
    fn arguments(&self, node: usize) -> Vec<String> {
        let [client, admin, peer, redis] = self.members[node].ports.map(|port| format!("127.0.0.1:{port}"));
        let directory = self.directory(node).display().to_string();
        let zone = char::from(b'a' + u8::try_from(node).unwrap_or_default()).to_string();
        let mut arguments: Vec<String> =
            ["server", "--enable-faults", "--name", self.members[node].name, "--zone", &zone, "--data-dir"]
                .map(str::to_owned)
                .to_vec();
        arguments.push(directory);
        for (flag, value) in [("--client-listen", client), ("--admin-listen", admin), ("--peer-listen", peer)] {
            arguments.extend([flag.to_owned(), value]);
        }
        arguments.extend(["--redis-listen".to_owned(), redis]);
        // The disk may be nearly full, so reserve a small fixed size instead of a percentage.
        arguments.extend(["--set", "node.disk_reserve=64MiB"].map(str::to_owned));
        for member in &self.members {
            arguments.extend(["--seed".to_owned(), format!("127.0.0.1:{}", member.ports[2])]);
        }
        arguments
    }

    /// Starts a node as a child process.
    pub(super) fn start(&mut self, node: usize) -> Result<(), Failure> {
        let name = self.members[node].name;
        let fail = |what: &str, error: std::io::Error| Failure::general(format!("{name}: {what}: {error}"), "");
        let directory = self.directory(node);
        std::fs::create_dir_all(&directory).map_err(|error| fail("cannot create its directory", error))?;
        let log = File::options().create(true).append(true).open(directory.join("log"));
        let log = log.map_err(|error| fail("cannot create its log", error))?;
        let program = std::env::current_exe().map_err(|error| fail("cannot find this program", error))?;
        let mut command = Command::new(program);
        command.args(self.arguments(node)).stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        // Do not inherit settings meant for the user's other clusters.
        for (variable, _) in std::env::vars_os() {
            if variable.to_string_lossy().starts_with("QUORATE_") {
                command.env_remove(variable);
            }
        }
        // A separate process group makes Ctrl-C reach only the demo, which then stops its nodes.
        let process = command.process_group(0).spawn().map_err(|error| fail("cannot be started", error))?;
        self.members[node].process = Some(process);
        Ok(())
    }

    /// Kills a node with SIGKILL and returns its process ID.
    pub(super) fn kill(&mut self, node: usize) -> Option<u32> {
        let mut process = self.members[node].process.take()?;
        let id = process.id();
        // This fails only if the process has already exited.
        let _gone = process.kill();
        let _gone = process.wait();
        Some(id)
    }

    pub(super) fn name(&self, node: usize) -> &'static str {
        self.members[node].name
    }

    pub(super) fn process_id(&self, node: usize) -> Option<u32> {
        self.members[node].process.as_ref().map(Child::id)
    }

    pub(super) fn len(&self) -> usize {
        self.members.len()
    }

    pub(super) fn client_url(&self, node: usize) -> String {
        format!("http://127.0.0.1:{}", self.members[node].ports[0])
    }

    pub(super) fn admin_url(&self, node: usize) -> String {
        format!("http://127.0.0.1:{}", self.members[node].ports[1])
    }

    pub(super) fn redis_port(&self, node: usize) -> u16 {
        self.members[node].ports[3]
    }

    /// Polls `/readyz` until the node is ready, and returns the time taken.
    pub(super) async fn wait_ready(&mut self, node: usize, http: &reqwest::Client) -> Result<Duration, Failure> {
        const READY_TIMEOUT: Duration = Duration::from_secs(20);
        let began = self.env.clock.now();
        let deadline = self.env.deadline(began + READY_TIMEOUT);
        let url = format!("{}/readyz", self.admin_url(node));
        loop {
            if http.get(&url).send().await.is_ok_and(|answer| answer.status().is_success()) {
                return Ok(self.env.clock.now().since(began));
            }
            let name = self.members[node].name;
            if let Some(Ok(Some(status))) = self.members[node].process.as_mut().map(Child::try_wait) {
                return Err(Failure::general(format!("{name} exited unexpectedly: {status}"), ""));
            }
            if !deadline.pause(Duration::from_millis(10)).await {
                return Err(Failure::general(format!("{name} was not ready within {READY_TIMEOUT:?}"), ""));
            }
        }
    }

    /// Returns the last three lines of each node's log, for error reports.
    pub(super) fn log_tails(&self) -> String {
        let mut text = String::new();
        for node in 0..self.len() {
            let log = std::fs::read_to_string(self.directory(node).join("log")).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            text += &format!("\n  last log lines of {}:", self.name(node));
            for line in &lines[lines.len().saturating_sub(3)..] {
                text += &format!("\n    {line}");
            }
        }
        text
    }

    /// Leaves the nodes running and returns instructions for using and stopping them.
    pub(super) fn keep(mut self) -> String {
        let mut text = "The cluster stays up:\n".to_owned();
        let mut ids = Vec::new();
        for node in 0..self.len() {
            let line = format!("{}  (admin {})", self.client_url(node), self.admin_url(node));
            // Dropping a `Child` does not kill the process.
            if let Some(process) = self.members[node].process.take() {
                ids.push(process.id().to_string());
            }
            text += &format!("  {:6} {line}\n", self.name(node));
        }
        let urls: Vec<String> = (0..self.len()).map(|node| self.client_url(node)).collect();
        let place = self.scratch.take().map(ScratchDir::keep).unwrap_or_default();
        text += &format!(
            "\nConsole: {}/console/\n\nTo use it:\n  export QUORATE_ENDPOINTS={}\n  quorate status\n  redis-cli -p {} GET lock\n\n\
             To stop it:\n  kill -9 {}; rm -r {}\n",
            self.admin_url(0),
            urls.join(","),
            self.redis_port(0),
            ids.join(" "),
            place.display()
        );
        text
    }
}

/// Finds four free consecutive ports, because other commands expect the admin port to be the client port + 1, and binds the
/// next one.
///
/// They are below the kernel's ephemeral range, in which an outgoing connection could take the port of a killed node.
fn claim_consecutive_ports() -> std::io::Result<([u16; 4], TcpListener)> {
    let bind = |port| TcpListener::bind(("127.0.0.1", port));
    let claim = |first: u16| {
        let (claim, ports) = (bind(first + 4)?, [first, first + 1, first + 2, first + 3]);
        ports.into_iter().try_for_each(|port| bind(port).map(drop))?;
        Ok((ports, claim))
    };

    // Start at random, so that a kept demo's stopped node is unlikely to lose its ports either.
    let start = u16::try_from(crate::platform::env::Entropy::system().below(PORT_GROUPS.into())).unwrap_or_default();
    let mut claimed = Err(std::io::ErrorKind::AddrInUse.into());
    for group in start..start + PORT_GROUPS {
        claimed = claimed.or_else(|_| claim(FIRST_PORT + group % PORT_GROUPS * 5));
    }
    claimed
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        for node in 0..self.members.len() {
            self.kill(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_of_a_node_that_is_not_running_stay_taken() {
        let claimed: Vec<_> = (0..PORT_GROUPS / 3).map(|_| claim_consecutive_ports().unwrap()).collect();
        let distinct: std::collections::BTreeSet<_> = claimed.iter().flat_map(|(ports, _)| *ports).collect();
        assert_eq!(distinct.len(), 4 * claimed.len());
    }
}
