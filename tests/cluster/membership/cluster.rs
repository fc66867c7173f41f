//! A cluster of named server processes, with helpers that change its layout and wait for the result.

use std::collections::BTreeSet;
use std::process::Output;
use std::time::Duration;

use quorate::kv::Kv;
use quorate::kv::admin::Status;
use quorate::kv::admin::layouts::LayoutView;
use quorate::protocol::quorum::Level;
use serde_json::Value;

use crate::support::data::{for_each_concurrent, id, write};
use crate::support::is_full_run;
use crate::support::server::{Server, pause};

/// Names of the initial nodes.
const NAMES: [&str; 12] = ["n1", "n2", "n3", "n4", "n5", "n6", "n7", "n8", "n9", "n10", "n11", "n12"];

/// The cluster's nodes, in the order they were added.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<(&'static str, Server)>,
    seeds: Vec<String>,
    /// Settings of every node, including later ones.
    settings: Vec<(&'static str, &'static str)>,
    root: tempfile::TempDir,
}

impl Cluster {
    /// Bootstraps a cluster of `size` nodes.
    pub(crate) async fn of(size: usize) -> Self {
        let mut cluster = Self::new(size, &[]);
        cluster.start().await;
        cluster
    }

    /// Configures `size` nodes, without starting them.
    pub(crate) fn new(size: usize, settings: &[(&'static str, &'static str)]) -> Self {
        let root = tempfile::tempdir().unwrap();
        let mut servers = Server::cluster(size, root.path());
        let seeds = servers[0].seeds.clone();
        for (server, name) in servers.iter_mut().zip(NAMES) {
            server.set("node.name", name);
            shrink_ring(server);
            settings.iter().for_each(|(key, value)| server.set(key, value));
        }
        Self { nodes: NAMES.into_iter().zip(servers).collect(), seeds, settings: settings.to_vec(), root }
    }

    /// Starts all nodes and waits until each sees all of them up.
    pub(crate) async fn start(&mut self) {
        self.nodes.iter_mut().for_each(|(_, server)| server.start());
        for server in self.servers() {
            server.wait_until_up(self.nodes.len()).await;
        }
    }

    /// Writes the records at quorum, rotating over the nodes.
    pub(crate) async fn fill(&self, records: &[(String, String)]) {
        let clients: Vec<_> = self.nodes.iter().map(|(_, server)| server.client()).collect();
        for_each_concurrent(records.iter().enumerate(), |(index, (key, value))| {
            let client = &clients[index % clients.len()];
            async move {
                client.put(id(key), value.clone().into(), write(Level::Quorum)).await.unwrap();
            }
        })
        .await;
    }

    /// Adds an empty node with the cluster's seeds, without starting it.
    pub(crate) fn fresh(&mut self, name: &'static str) -> &mut Server {
        let mut server = Server::fresh(self.root.path(), name, &self.seeds);
        shrink_ring(&mut server);
        self.settings.iter().for_each(|(key, value)| server.set(key, value));
        self.nodes.push((name, server));
        &mut self.nodes.last_mut().unwrap().1
    }

    pub(crate) fn node(&mut self, name: &str) -> &mut Server {
        &mut self.nodes.iter_mut().find(|(found, _)| *found == name).unwrap().1
    }

    pub(crate) fn running(&self) -> Vec<&Server> {
        self.nodes.iter().map(|(_, server)| server).filter(|server| server.is_running()).collect()
    }

    /// Returns all nodes, running or not.
    pub(crate) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.nodes.iter().map(|(_, server)| server)
    }

    /// Polls a node's `/admin/layout` until it satisfies `wanted`.
    pub(crate) async fn until(&self, node: &Server, what: &str, wanted: impl Fn(&LayoutView) -> bool) -> LayoutView {
        let client = node.client();
        let mut last = String::new();
        for _ in 0..4800 {
            match client.layout().await {
                Ok(view) if wanted(&view) => return view,
                Ok(view) => last = format!("{view:?}"),
                Err(error) => last = error.to_string(),
            }
            pause(Duration::from_millis(25)).await;
        }
        for (name, server) in &self.nodes {
            println!("-- {name}\n{}", server.log());
        }
        panic!("timed out waiting until {what}: {last}");
    }

    /// Waits until every running node has a single, complete layout with exactly these members, all up, and `quorate
    /// status` agrees. Returns the layout version.
    pub(crate) async fn wait_for_members(&self, members: &[&str]) -> u64 {
        let names = |items: &mut dyn Iterator<Item = &String>| items.cloned().collect::<BTreeSet<String>>();
        let wanted: BTreeSet<String> = members.iter().map(|name| (*name).to_owned()).collect();
        let mut version = 0;
        for server in self.running() {
            let settled = |view: &LayoutView| {
                view.complete
                    && view.live.len() == 1
                    && view.head.as_ref().is_some_and(|head| head.version == view.reads_in)
                    && view.leaving.is_empty()
                    && names(&mut view.trackers.iter().map(|tracker| &tracker.member)) == wanted
            };
            let view = self.until(server, &format!("{members:?} are the members"), settled).await;
            version = version.max(view.reads_in);
            server.wait_until_up(members.len()).await;
        }
        for server in self.running() {
            let reported = quorate(server, &["status"]);
            let reported = reported.unwrap_or_else(|message| panic!("quorate status: {message}"));
            let listed = reported["members"].as_array().unwrap().iter().map(|member| member["name"].as_str().unwrap());
            assert_eq!(listed.map(str::to_owned).collect::<BTreeSet<String>>(), wanted, "{reported}");
            assert!(reported["layout"].as_u64() >= Some(version), "{reported}");
            wait_until_listed_up(server, &wanted).await;
        }
        version
    }

    /// Waits until every running node reports `change` as its latest completed change, in both text and JSON status.
    pub(crate) async fn wait_for_change(&self, change: &str) {
        for server in self.running() {
            let shown = |status: &Status| {
                let last = status.change.as_ref().filter(|last| last.complete);
                last.is_some_and(|last| last.changes.iter().any(|words| words.contains(change)))
            };
            server.wait_for(&format!("{change:?} is complete"), shown).await;
            let reported = quorate(server, &["status"]).unwrap();
            let words: Vec<&str> =
                reported["change"]["changes"].as_array().unwrap().iter().map(|words| words.as_str().unwrap()).collect();
            assert!(words.iter().any(|words| words.contains(change)), "{reported}");
            assert_eq!(reported["change"]["complete"], true, "{reported}");
            let screen = screen(server, &["status"]);
            let line = screen.lines().nth(1).unwrap();
            assert!(line.starts_with("layout ") && line.contains(change) && line.ends_with("; complete"), "{screen}");
        }
    }

    /// Waits until the nodes have deleted at least `objects` objects that they no longer own and the count is stable.
    pub(crate) async fn wait_for_cleanup(&self, objects: u64) {
        let (mut before, mut calm) = (0, 0);
        while calm < 1200 {
            let mut forgotten = 0;
            for server in self.running() {
                let answer = reqwest::get(format!("{}/metrics", server.admin_address())).await.unwrap();
                let text = answer.text().await.unwrap();
                let count = text.lines().find_map(|line| line.strip_prefix("quorate_forgotten_objects_total "));
                forgotten += count.unwrap().parse::<u64>().unwrap();
            }
            calm = if forgotten == before { calm + 1 } else { 0 };
            if forgotten >= objects && calm == 30 {
                return;
            }
            before = forgotten;
            pause(Duration::from_millis(100)).await;
        }
        panic!("former owners deleted only {before} of {objects} objects");
    }

    /// Plans and commits a layout change through the CLI and waits for it. Replans if an automatic change intervenes.
    pub(crate) fn change(&self, at: &Server, plan: &[&str]) {
        let mut refused = String::new();
        for _ in 0..20 {
            let planned = match quorate(at, &[&["layout", "plan"], plan].concat()) {
                Ok(planned) => planned,
                Err(message) if message.contains("unfinished") || message.contains("conflict") => {
                    refused = message;
                    std::thread::sleep(Duration::from_millis(250));
                    continue;
                }
                Err(message) => panic!("layout plan {plan:?}: {message}"),
            };
            let (id, version) = (planned["id"].as_str().unwrap(), planned["version"].to_string());
            match quorate(at, &["layout", "commit", id, "--version", &version, "--wait"]) {
                Ok(ended) => {
                    assert_eq!(ended["state"], "done", "{ended}");
                    return;
                }
                Err(message) if message.contains("was committed first") => refused = message,
                Err(message) => panic!("layout commit of {plan:?}: {message}"),
            }
        }
        panic!("{plan:?} was never committed: {refused}");
    }
}

/// Uses fewer partitions, except in a full run. The duration of a small layout change grows with their number.
fn shrink_ring(server: &mut Server) {
    if !is_full_run() {
        server.set("cluster.partitions", "128");
    }
}

/// Waits until `quorate status` lists exactly these members as up. A restarted node may briefly be marked down again.
async fn wait_until_listed_up(server: &Server, wanted: &BTreeSet<String>) {
    let wanted: BTreeSet<Vec<&str>> = wanted.iter().map(|name| vec![name.as_str(), "up"]).collect();
    let mut shown = String::new();
    for _ in 0..200 {
        shown = screen(server, &["status"]);
        let rows = shown.lines().skip_while(|line| !line.starts_with("MEMBER")).skip(1);
        let rows = rows.take_while(|line| !line.is_empty()).map(|line| line.split_whitespace().take(2).collect());
        if rows.collect::<BTreeSet<Vec<&str>>>() == wanted {
            return;
        }
        pause(Duration::from_millis(50)).await;
    }
    panic!("the members are {wanted:?}, and status shows\n{shown}");
}

/// Runs an admin command against a node and returns its JSON output, or its stderr on failure.
pub(crate) fn quorate(at: &Server, words: &[&str]) -> Result<Value, String> {
    let output = run(&[words, &["-o", "json", "--admin", &at.admin_address()]].concat());
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    serde_json::from_slice(&output.stdout).map_err(|error| format!("{error}: {:?}", output.stdout))
}

/// Runs an admin command against a node and returns its text output.
pub(crate) fn screen(at: &Server, words: &[&str]) -> String {
    let output = run(&[words, &["--admin", &at.admin_address()]].concat());
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Runs an admin command, asserts its exit code and returns its stderr.
pub(crate) fn fails(at: &Server, code: i32, words: &[&str]) -> String {
    let output = run(&[words, &["--admin", &at.admin_address()]].concat());
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{words:?}: {message}");
    message
}

/// Runs `quorate` without blocking the runtime's other tasks.
pub(crate) fn run(words: &[&str]) -> Output {
    let mut command = crate::support::process::quorate(words);
    tokio::task::block_in_place(|| command.output()).unwrap()
}

/// Loads the first `QUORATE_GROWTH_RECORDS` sample records (a number or `all`; default 2,000).
pub(crate) fn records() -> Vec<(String, String)> {
    let mut records = crate::support::data::records();
    match std::env::var("QUORATE_GROWTH_RECORDS").as_deref() {
        Ok("all") => {}
        Ok(number) => records.truncate(number.parse().expect("QUORATE_GROWTH_RECORDS is a number, or all")),
        Err(_) => records.truncate(2000),
    }
    records
}
