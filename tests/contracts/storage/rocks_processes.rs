//! RocksDB stores in child processes: killed during commits, idle, or holding the directory lock.
//!
//! The test binary re-executes itself to run [`child`], whose role is set by an environment variable.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate::platform::storage::rocks::{RocksOptions, RocksStorage};
use quorate::platform::storage::{Durability, Storage, StorageError};

use super::rocks_files::{committed_prefix, numbered, small};

const ROLE: &str = "STORAGE_CONTRACT_ROLE";
const DIR: &str = "STORAGE_CONTRACT_DIR";

fn spawn(role: &str, dir: &Path) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "storage::rocks_processes::child", "--ignored", "--nocapture", "--test-threads=1"])
        .env(ROLE, role)
        .env(DIR, dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// Returns the child's `child: ` lines, ignoring test harness output.
fn lines(child: &mut Child) -> impl Iterator<Item = String> + use<> {
    let reported = BufReader::new(child.stdout.take().unwrap()).lines();
    reported.map_while(Result::ok).filter_map(|line| line.strip_prefix("child: ").map(str::to_owned))
}

fn report(what: &str) {
    // One write per line, so that a kill never leaves a partial line.
    let mut out = std::io::stdout().lock();
    out.write_all(format!("\nchild: {what}\n").as_bytes()).unwrap();
    out.flush().unwrap();
}

#[test]
#[ignore = "entry point for the child processes of other tests"]
fn child() {
    let (Ok(role), Some(dir)) = (std::env::var(ROLE), std::env::var_os(DIR).map(PathBuf::from)) else { return };
    match role.as_str() {
        "commit" => {
            let storage = RocksStorage::open(&dir, &small()).unwrap();
            for n in committed_prefix(&storage).. {
                // Both durability levels survive a process crash.
                let durability = if n % 4 == 3 { Durability::Os } else { Durability::Flush };
                storage.commit(numbered(n, vec![b'v'; 3000]), durability).unwrap();
                report(&n.to_string());
            }
        }
        "idle" => {
            let storage = RocksStorage::open(&dir, &RocksOptions::default()).unwrap();
            storage.commit(numbered(0, Vec::new()), Durability::Flush).unwrap();
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            report(status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap().trim());
        }
        "hold" => {
            let _storage = RocksStorage::open(&dir, &small()).unwrap();
            report("open");
            // Block until the parent kills this process or exits.
            let _ = std::io::stdin().read_line(&mut String::new());
        }
        other => panic!("no such role: {other}"),
    }
}

#[test]
fn kill_9_loses_nothing_that_was_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let mut acknowledged = 0;
    for after in [1, 40, 350, 7, 120] {
        let mut child = spawn("commit", dir.path());
        let mut reported = lines(&mut child);
        let mut last: Option<u32> = reported.by_ref().take(after).last().map(|line| line.parse().unwrap());
        child.kill().unwrap();
        // Include acknowledgements printed just before the kill.
        last = reported.last().map(|line| line.parse().unwrap()).or(last);
        child.wait().unwrap();
        let last = last.expect("the child acknowledged something");
        assert!(last >= acknowledged, "batch {acknowledged} was acknowledged before the restart");
        acknowledged = last + 1;
        let found = committed_prefix(&RocksStorage::open(dir.path(), &small()).unwrap());
        assert!(found >= acknowledged, "{acknowledged} acknowledged, {found} there");
        assert!(
            found <= acknowledged + 1,
            "at most one batch was in flight: {acknowledged} acknowledged, {found} stored"
        );
    }
    assert!(acknowledged >= 518);
}

#[test]
fn another_process_holds_the_lock_until_it_dies() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = spawn("hold", dir.path());
    assert_eq!(lines(&mut child).next().as_deref(), Some("open"));
    let answer = RocksStorage::open(dir.path(), &small()).map(|_| ());
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(matches!(answer, Err(StorageError::Locked(_))), "{answer:?}");
    RocksStorage::open(dir.path(), &small()).unwrap();
}

#[test]
fn idle_store_fits_the_memory_budget() {
    let dir = tempfile::tempdir().unwrap();
    let mut child = spawn("idle", dir.path());
    let reported = lines(&mut child).last().unwrap();
    child.wait().unwrap();
    println!("resident: {reported}");
    let kibibytes: u64 = reported.trim_end_matches(" kB").parse().unwrap();
    assert!(kibibytes <= 48 << 10, "the store alone takes {reported} of the node's 64 MiB");
}
