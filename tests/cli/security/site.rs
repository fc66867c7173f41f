//! A directory with a CA, tokens and a configuration file, and the nodes that use it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::process::{quorate, stdout};
use crate::support::server::Server;
use crate::support::skip::skip;

/// Settings that turn on TLS and tokens. `DIR` stands for the site's directory.
pub(super) const TLS: &str =
    "tls.cert_file = 'DIR/certs/node.crt'\ntls.key_file = 'DIR/certs/node.key'\ntls.ca_file = 'DIR/certs/ca.crt'\n";
pub(super) const TOKENS: &str = "access.tokens_file = 'DIR/tokens'\n";

pub(super) struct Site {
    pub(super) nodes: Vec<Server>,
    dir: tempfile::TempDir,
}

impl Site {
    /// Prepares the files and nodes without starting them. The token `root` has every right.
    pub(super) fn new(size: usize, settings: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut nodes = Server::cluster(size, dir.path());
        for node in &mut nodes {
            node.flags.push(format!("--config={}/quorate.toml", dir.path().display()));
        }
        let site = Self { nodes, dir };
        site.configure(settings);
        site.run("quorate cert ca; quorate cert node node; echo the secret of a test site > secret");
        site.create_token("root", "--admin --read '*' --write '*' --manage '*'");
        site
    }

    pub(super) fn start(mut self) -> Self {
        self.nodes.iter_mut().for_each(Server::start);
        self.nodes.iter().for_each(|node| wait_for_log(node, "serves on", 1));
        self
    }

    /// Writes the configuration file with these lines in `[node]`.
    pub(super) fn configure(&self, settings: &[&str]) {
        let cluster = format!("secret_file = 'DIR/secret'\npartitions = 16\nn = {}", self.nodes.len());
        let text = format!("[cluster]\n{cluster}\n[node]\ntimeout = '20s'\n{}", settings.concat());
        let text = text.replace("DIR", self.dir.path().to_str().unwrap());
        std::fs::write(self.path("quorate.toml"), text).unwrap();
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn create_token(&self, name: &str, rights: &str) {
        self.run(&format!("quorate token create {name} --file tokens {rights} > {name}.token"));
    }

    pub(super) fn secret(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(&format!("{name}.token"))).unwrap().trim().to_owned()
    }

    /// Runs a shell script and returns its success and output. `$CLIENT`, `$ADMIN` and `$PEER` are the first node's.
    pub(super) fn try_run(&self, script: &str) -> (bool, String) {
        let command = quorate(["version"]);
        let programs = Path::new(command.get_program()).parent().unwrap();
        let (ports, mut shell) = (&self.nodes[0].ports, Command::new("bash"));
        shell.env_clear().env("PATH", format!("{}:{}", programs.display(), std::env::var("PATH").unwrap()));
        for (name, port) in [("CLIENT", ports.client), ("ADMIN", ports.admin), ("PEER", ports.peer)] {
            shell.env(name, format!("127.0.0.1:{port}"));
        }
        shell.env("QUORATE_ENDPOINTS", self.nodes[0].client_address()).env("QUORATE_TOKEN_FILE", "root.token");
        shell.env("HOME", self.dir.path()).current_dir(&self.dir).stdin(Stdio::null());
        let output = shell.args(["-euc", &format!("exec 2>&1\n{script}")]).output().unwrap();
        (output.status.success(), stdout(&output))
    }

    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        let (success, output) = self.try_run(script);
        assert!(success, "{script}\n{output}");
        output
    }

    #[track_caller]
    pub(super) fn assert_prints(&self, script: &str, expected: &str) {
        let output = self.run(script);
        assert!(output.contains(expected), "{script}\nshould print {expected:?}:\n{output}");
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, script: &str, expected: &str) {
        let (success, output) = self.try_run(script);
        assert!(!success && output.contains(expected), "{script}\nshould fail with {expected:?}:\n{output}");
    }
}

/// Sends SIGHUP and waits until the reload has succeeded.
#[track_caller]
pub(super) fn reload(node: &Server) {
    let before = node.log().matches("configuration reloaded").count();
    node.signal("HUP");
    wait_for_log(node, "configuration reloaded", before + 1);
}

#[track_caller]
pub(super) fn wait_for_log(node: &Server, text: &str, times: usize) {
    assert!(eventually(|| node.log().matches(text).count() >= times), "no {text:?} in:\n{}", node.log());
}

/// Returns whether the condition becomes true within a minute.
pub(super) fn eventually(condition: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if condition() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    false
}

/// Marks the test as skipped if a program is not installed.
pub(super) fn lacks(program: &str) -> bool {
    let missing = Command::new(program).arg("--version").output().is_err();
    if missing {
        skip(&format!("{program} is not installed"));
    }
    missing
}
