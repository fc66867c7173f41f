//! One process of the service. The test binary includes the example, and runs the current test again to become it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::fleet::members::REMOVE_AFTER;
use crate::support::wait::until;

#[path = "../../../../examples/regional_tier.rs"]
mod regional_tier;

const IN_CHILD: &str = "REGIONAL_TIER_PROCESS";

/// Runs the service and returns true if [`Instance::start`] started this process. The test must then return.
#[must_use]
pub(super) fn ran_as_instance() -> bool {
    let is_instance = std::env::var_os(IN_CHILD).is_some();
    if is_instance {
        std::thread::spawn(|| regional_tier::main().unwrap()).join().unwrap();
    }
    is_instance
}

pub(super) fn http_client() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap()
}

/// Sends a request. Returns the body of a 200 response, and describes any other result.
pub(super) async fn send(request: reqwest::RequestBuilder) -> Result<String, String> {
    let response = request.send().await.map_err(|error| format!("{error:?}"))?;
    let heading = format!("{} from {}", response.status(), response.url());
    let is_ok = response.status() == 200;
    let body = response.text().await.map_err(|error| format!("{heading}: {error:?}"))?;
    if is_ok { Ok(body) } else { Err(format!("{heading}: {body}")) }
}

/// A running instance, which is killed on drop.
pub(super) struct Instance {
    pub(super) region: &'static str,
    pub(super) http: String,
    pub(super) peer: String,
    child: Child,
    log: PathBuf,
}

impl Instance {
    /// Starts an instance that logs to a file in `logs`. Call it on the test's own thread.
    pub(super) fn start(region: &'static str, peer: &str, seeds: &[String], logs: &Path) -> Self {
        Self::start_with(region, peer, seeds, logs, &[])
    }

    pub(super) fn start_with(
        region: &'static str,
        peer: &str,
        seeds: &[String],
        logs: &Path,
        variables: &[(&str, String)],
    ) -> Self {
        let http = crate::support::ports::free_addresses(1).remove(0);
        let log = logs.join(format!("{region}-{peer}.log"));
        let thread = std::thread::current();
        let test = thread.name().expect("the harness names each thread after its test");
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "--nocapture", "--include-ignored", test]).env(IN_CHILD, "1").env("NO_COLOR", "1");
        command.env("TIER_REGION", region).env("TIER_HTTP", &http).env("TIER_PEER", peer);
        command.env("TIER_SEEDS", seeds.join(",")).env("TIER_REMOVE_AFTER", REMOVE_AFTER.as_secs().to_string());
        command.envs(variables.iter().cloned());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        Self { region, http, peer: peer.to_owned(), child: command.spawn().unwrap(), log }
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.http)
    }

    pub(super) async fn wait_until_ok(&self, path: &str) {
        let client = http_client();
        until(&format!("{} answers {path}", self.peer), async || send(client.get(self.url(path))).await.is_ok()).await;
    }

    /// Waits until the instance has `count` members that are all up, and no layout change is in progress.
    pub(super) async fn wait_for_members(&self, count: usize) {
        let client = http_client();
        let wanted =
            [format!("quorate_members {count}"), format!("quorate_peers_up {count}"), "quorate_layouts_live 1".into()];
        until(&format!("{} has {count} members", self.peer), async || {
            let metrics = send(client.get(self.url("/metrics"))).await.unwrap();
            wanted.iter().all(|wanted| metrics.lines().any(|line| line == wanted))
        })
        .await;
    }

    pub(super) fn signal(&self, name: &str) {
        let sent = Command::new("kill").args([format!("-{name}"), self.child.id().to_string()]).status().unwrap();
        assert!(sent.success());
    }

    /// Waits for the process to exit, and checks that its hand-over succeeded.
    pub(super) async fn wait_for_clean_exit(mut self) {
        until(&format!("{} exits", self.peer), async || self.child.try_wait().unwrap().is_some()).await;
        let status = self.child.wait().unwrap();
        assert!(status.success(), "{}: {status}", self.peer);
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        let _may_have_exited = self.child.kill();
        let _status = self.child.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            println!("{} ends with:\n{}", self.log.display(), lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}
