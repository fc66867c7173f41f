//! Archives of real processes: `backup follow`, `restore --at` and `undo`.

mod advice;
mod health;
mod interruptions;
mod model;
mod operation;
mod recovery;
mod refusals;
mod restore;
mod stores;
mod touches;
mod transactions;
mod undo;

use std::process::Command;

use quorate::kv::wire::date::rfc3339;
use quorate::platform::env::Env;
use quorate::protocol::types::Wall;
use serde_json::Value;
use tempfile::NamedTempFile;

use super::{Cluster, Store};
use crate::support::process::Process;
use crate::support::wait::until;

const ALL_BUCKETS: &str = "*";

/// A running `backup follow`. A test that fails prints its log.
struct Follower {
    bucket: &'static str,
    process: Process,
    log: NamedTempFile,
}

impl Follower {
    fn start(cluster: &Cluster, store: &Store, bucket: &'static str) -> Self {
        Self::spawn(cluster.backup(store, "follow"), bucket)
    }

    fn spawn(mut command: Command, bucket: &'static str) -> Self {
        let log = NamedTempFile::new().unwrap();
        command.args(if bucket == ALL_BUCKETS { vec!["--all-buckets"] } else { vec!["--bucket", bucket] });
        command.args(["--interval", "200ms"]).stderr(log.reopen().unwrap());
        Self { bucket, process: Process(command.spawn().unwrap()), log }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap()
    }

    fn assert_running(&mut self) {
        assert_eq!(self.process.0.try_wait().unwrap(), None, "the follower of {} has exited", self.bucket);
    }

    async fn wait_for_log(&mut self, text: &str) {
        until(&format!("the follower of {} logs {text:?}", self.bucket), async || {
            self.assert_running();
            self.log().contains(text)
        })
        .await;
    }

    fn kill(mut self) {
        self.process.0.kill().unwrap();
        self.process.0.wait().unwrap();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("the log of a follower of {}:\n{}", self.bucket, self.log());
        }
    }
}

/// Returns a time after everything so far, and before everything that follows. Such times sort as text.
async fn mark_time() -> String {
    let clock = Env::real().clock;
    // A follower rounds the end of a point up.
    let time = Wall(clock.wall().0 + 2);
    until("the clock advances", async || clock.wall() > time).await;
    rfc3339(time)
}

fn chains(store: &Store) -> Vec<Value> {
    store.json("list")["archives"].as_array().unwrap().clone()
}

/// Waits until each follower's bucket has a point with all writes so far. Returns a time that selects such a point.
async fn wait_for_points(store: &Store, followers: &mut [Follower]) -> String {
    let time = mark_time().await;
    until(&format!("the archives cover {time}"), async || {
        followers.iter_mut().for_each(Follower::assert_running);
        let mut covering = chains(store);
        covering.retain(|chain| chain["covers"].as_str() >= Some(&time));
        followers.iter().all(|follower| covering.iter().any(|chain| chain["bucket"] == follower.bucket))
    })
    .await;
    mark_time().await
}

/// Returns a time for `--from`. There is a point before it, and one that proves that nothing has changed until then.
async fn mark_start(store: &Store, followers: &mut [Follower]) -> String {
    let time = wait_for_points(store, followers).await;
    wait_for_points(store, followers).await;
    time
}
