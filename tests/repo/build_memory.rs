//! The scripts choose their compiler jobs by the available memory.

use std::fs;
use std::process::{Command, Output};

use crate::root;

/// Runs a shell command after `scripts/lib.sh`, as if the machine had this much memory and eight cores.
fn run(megabytes: &str, command: &str) -> Output {
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", &format!(". scripts/lib.sh; {command}")]).current_dir(root());
    shell.env("QUORATE_BUILD_MEMORY_MB", megabytes).env("CARGO_BUILD_JOBS", "8").output().unwrap()
}

#[test]
fn jobs_follow_the_memory_up_to_the_cores() {
    for (megabytes, jobs) in [("4000", b"1\n"), ("5999", b"2\n"), ("64000", b"8\n")] {
        assert_eq!(run(megabytes, "job_count 4000 1000").stdout, jobs, "{megabytes}");
    }
}

#[test]
fn too_little_memory_stops_a_script_before_it_installs_or_compiles() {
    let cache = tempfile::tempdir().unwrap();
    for script in ["demo", "build", "test", "check lint"] {
        for (megabytes, cause) in [("2000", "2000 MB are available"), ("8GB", "must be a number")] {
            let output = run(megabytes, &format!("CARGO_TARGET_DIR={:?} scripts/{script}", cache.path()));
            let message = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && message.contains(cause), "{script}: {message}");
        }
    }
    assert_eq!(fs::read_dir(&cache).unwrap().count(), 0);
}

#[test]
fn limit_of_a_container_counts_its_processes_but_not_its_file_cache() {
    let group = tempfile::tempdir().unwrap();
    fs::write(group.path().join("memory.stat"), "anon 500000000\nfile 3000000000\n").unwrap();
    for (limit, available) in [("4000000000\n", "3500\n"), ("max\n", "")] {
        fs::write(group.path().join("memory.max"), limit).unwrap();
        assert_eq!(run("", &format!("cgroup_memory {:?}", group.path())).stdout, available.as_bytes());
    }
}
