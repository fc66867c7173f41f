//! Interrupted uploads, prunes beside them, and objects that are lost or changed.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate::kv::wire::date::parse_rfc3339;
use serde_json::{Value, json};

use super::{Cluster, Store, entries, fail, json_of, succeed};
use crate::support::cpu;
use crate::support::faults::check_strace;
use crate::support::process::Process;
use crate::support::server::pause;
use crate::support::skip::skip;

/// Starts a backup that cannot finish, and waits until it is listed.
pub(super) async fn start_slow_backup(cluster: &Cluster, store: &Store, name: &str) -> Process {
    let mut command = cluster.backup(store, &format!("create --name {name} --rate 1KiB"));
    let mut uploader = Process(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap());
    while !store.states().contains(&format!("{name} unfinished")) {
        assert_eq!(uploader.0.try_wait().unwrap(), None);
        pause(Duration::from_millis(50)).await;
    }
    uploader
}

pub(super) async fn survive_faults(store: &Store, objects: &Objects) {
    let root = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::new(1, root.path()).start().await;
    // The table file needs an upload in parts.
    cluster.fill("first", 100).await;
    let first = json_of(cluster.backup(store, "create --name first"));
    let second = json_of(cluster.backup(store, "create --name second"));
    let uploaded = |backup: &Value| backup["uploaded_bytes"].as_u64().unwrap();
    assert!(uploaded(&first) > 10_000_000 && uploaded(&second) * 20 < uploaded(&first), "{first} {second}");
    fail(cluster.backup(store, "create --name second"), 7, "already exists");
    cluster.servers[0].terminate();
    cluster.servers[0].start();
    cluster.servers[0].wait_until_ready().await;
    let metrics = cluster.servers[0].client().metrics().await.unwrap();
    let last = metrics.lines().find_map(|line| line.strip_prefix("quorate_backup_last_timestamp_seconds ")).unwrap();
    assert_eq!(last.parse::<u64>().unwrap(), parse_rfc3339(second["began"].as_str().unwrap()).unwrap().0 / 1000);

    // The running backup is the only one left that needs the first table file.
    cluster.fill("more", 20).await;
    let uploader = start_slow_backup(&cluster, store, "third").await;
    assert_eq!(store.json("prune --keep 1")["backups"], json!(["first"]));
    assert!(store.json("delete --name second --yes")["bytes"].as_u64().unwrap() < 1_000_000);
    uploader.signal("KILL");
    drop(uploader);
    assert_eq!(store.states(), ["third unfinished"]);
    fail(store.command("verify --name third"), 3, "is unfinished");
    fail(cluster.backup(store, "restore --name third --overwrite"), 3, "is unfinished");
    let third = json_of(cluster.backup(store, "create --name third"));
    assert!((2_000_000..4_000_000).contains(&uploaded(&third)), "{third}");
    assert_eq!(store.states(), ["third complete"]);
    assert_eq!(entries(&cluster.servers[0].directory.join("snapshots")), [] as [PathBuf; 0]);
    succeed(store.command("verify --name third"));

    let largest = objects.largest_file().await;
    let restore = || cluster.backup(store, "restore --name third --bucket first --into copy");
    let mut changed = objects.read(&largest).await;
    changed[5_000_000] ^= 1;
    objects.write(&largest, Some(changed)).await;
    fail(store.command("verify"), 1, &format!("the object {largest}, which holds"));
    fail(restore(), 1, "has changed");
    objects.write(&largest, None).await;
    fail(store.command("verify"), 1, "is missing");
    fail(restore(), 1, "is missing");
    assert_eq!(store.states(), ["third damaged"]);
    assert!(cluster.export("copy").is_empty());

    // A new backup uploads the lost file again, which also repairs the old one.
    succeed(cluster.backup(store, "create --name fourth"));
    succeed(restore());
    assert!(cluster.export("copy") == cluster.export("first"));

    // An interrupted prune may still delete the files in its list.
    let largest = objects.largest_file().await;
    let list = format!("prunes/{}", "0".repeat(32));
    objects.write(&list, Some(largest.trim_start_matches("files/").into())).await;
    assert!(uploaded(&json_of(cluster.backup(store, "create --name fifth"))) > 10_000_000);
    objects.write(&largest, None).await;
    succeed(store.command("verify --name fifth"));

    let manifest = String::from_utf8(objects.read("backups/fourth.json").await).unwrap();
    objects.write("backups/fourth.json", Some(manifest.replacen("CURRENT", "CURRENT.old", 1).into())).await;
    fail(store.command("verify --name fourth"), 1, "backups/fourth.json has changed");
    assert_eq!(store.states(), ["third complete", "fourth complete", "fifth complete"], "its spare is intact");
    objects.write("spares/fourth.json", None).await;
    fail(store.command("prune --keep 1"), 1, "backups/fourth.json has changed");
    assert_eq!(store.states(), ["fourth damaged", "third complete", "fifth complete"]);
    for name in ["fourth", "third", "fifth"] {
        succeed(store.command(&format!("delete --name {name} --yes")));
    }
    for directory in ["files", "prunes", "spares"] {
        assert_eq!(objects.list(directory).await, [], "{directory}");
    }
}

/// Direct access to the objects under a backup URL.
pub(super) enum Objects {
    Directory(PathBuf),
    /// The URL at which a SeaweedFS filer serves them.
    Filer(reqwest::Client, String),
}

impl Objects {
    /// Returns the sizes and names of a directory's objects.
    async fn list(&self, directory: &str) -> Vec<(u64, String)> {
        let named = |bytes, path: &Path| (bytes, format!("{directory}/{}", path.file_name().unwrap().display()));
        match self {
            Self::Directory(root) => {
                entries(&root.join(directory)).iter().map(|path| named(path.metadata().unwrap().len(), path)).collect()
            }
            Self::Filer(http, url) => {
                let request = http.get(format!("{url}/{directory}/?limit=10000")).header("accept", "application/json");
                let listing = request.send().await.unwrap().bytes().await.unwrap();
                let listing: Value = serde_json::from_slice(&listing).unwrap_or_default();
                let object = |entry: &Value| {
                    named(entry["FileSize"].as_u64().unwrap(), Path::new(entry["FullPath"].as_str().unwrap()))
                };
                listing["Entries"].as_array().into_iter().flatten().map(object).collect()
            }
        }
    }

    async fn largest_file(&self) -> String {
        self.list("files").await.into_iter().max().unwrap().1
    }

    async fn read(&self, name: &str) -> Vec<u8> {
        match self {
            Self::Directory(root) => std::fs::read(root.join(name)).unwrap(),
            Self::Filer(http, url) => {
                http.get(format!("{url}/{name}")).send().await.unwrap().bytes().await.unwrap().into()
            }
        }
    }

    /// Stores or deletes an object.
    async fn write(&self, name: &str, contents: Option<Vec<u8>>) {
        match (self, contents) {
            (Self::Directory(root), Some(contents)) => std::fs::write(root.join(name), contents).unwrap(),
            (Self::Directory(root), None) => std::fs::remove_file(root.join(name)).unwrap(),
            (Self::Filer(http, url), contents) => {
                let url = format!("{url}/{name}");
                let request = contents.map_or_else(|| http.delete(&url), |contents| http.put(&url).body(contents));
                request.send().await.unwrap().error_for_status().unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_end_in_a_retry_or_a_named_cause() {
    let (_cpu, directory) = (cpu::shared().await, tempfile::tempdir().unwrap());
    survive_faults(&Store::directory(directory.path()), &Objects::Directory(directory.path().to_owned())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn signal_removes_the_snapshot() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (cluster, store) = (Cluster::new(3, root.path()).start().await, Store::directory(root.path()));
    cluster.fill("first", 5).await;
    let snapshots =
        || Vec::from_iter(cluster.servers.iter().flat_map(|server| entries(&server.directory.join("snapshots"))));
    for signal in ["INT", "TERM"] {
        let mut uploader = start_slow_backup(&cluster, &store, signal).await;
        assert_eq!(snapshots().len(), 3);
        uploader.signal(signal);
        assert_eq!(uploader.0.wait().unwrap().code(), Some(1));
        assert_eq!(snapshots(), [] as [PathBuf; 0]);
    }
}

/// strace makes `link` fail, as it does on exFAT and on some network file systems.
#[tokio::test(flavor = "multi_thread")]
async fn directory_needs_no_hard_links() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    if let Err(error) = check_strace() {
        return skip(&error.to_string());
    }
    let (cluster, store) = (Cluster::new(1, root.path()).start().await, Store::directory(root.path()));
    cluster.fill("first", 1).await;
    let (create, trace) = (store.command("create --name monday"), root.path().join("trace"));
    let mut traced = Command::new("strace");
    traced.args(["-f", "-e", "trace=link,linkat", "-e", "inject=link,linkat:error=EPERM", "-o"]).arg(&trace);
    traced.arg(create.get_program()).args(create.get_args());
    succeed(cluster.aim(traced));
    assert!(std::fs::read_to_string(trace).unwrap().contains("INJECTED"));
    succeed(store.command("verify --name monday"));
}
