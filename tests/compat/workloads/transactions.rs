//! Uses transactions, collections with pages, a stream and backups through every node of a cluster that runs two
//! releases.

use std::path::Path;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use super::pairs;
use crate::format_3_data::pages_created;
use crate::support::server::Server;
use crate::support::wait::until;
use crate::{api_request, connect_redis, request, run_cli, send_for_json};

/// Enough keys that every node is almost certainly the first owner of one.
const KEYS: usize = 16;
/// Number of elements that one update appends to the list, enough for a new page.
const ELEMENTS_PER_UPDATE: usize = 20;

pub(super) struct Transactions {
    /// The number of updates that each key has received.
    updates: usize,
    backup_url: String,
}

fn element(n: usize) -> String {
    format!("{n:01000}")
}

/// Counts the pages that any node has created, because a node may hand a command to an owner of its key.
async fn count_pages(running: &[&Server]) -> u64 {
    join_all(running.iter().map(|server| pages_created(server))).await.iter().sum()
}

impl Transactions {
    pub(super) fn create(server: &Server, root: &Path) -> Self {
        run_cli(server, "bucket set bank mode=linearizable --timeout 10s");
        Self { updates: 0, backup_url: format!("file://{}/backups", root.display()) }
    }

    /// Updates every key through each running node, reads the result through the next one, and takes a backup.
    pub(super) async fn check(&mut self, running: &[&Server], stage: &str) {
        for (writer, reader) in pairs(running) {
            self.updates += 1;
            self.check_transaction(writer, reader, stage).await;
            self.check_collections(running, writer, reader).await;
        }
        let (url, name) = (&self.backup_url, self.updates);
        run_cli(running[0], &format!("backup create {url} --name b{name}"));
        run_cli(running[running.len() - 1], &format!("backup verify {url} --name b{name}"));
    }

    /// Runs a transaction through `writer` and retries it through `reader`, which must replay its receipt.
    async fn check_transaction(&self, writer: &Server, reader: &Server, stage: &str) {
        let ops: Vec<_> =
            (0..KEYS).map(|key| json!({"op": "increment", "key": key.to_string(), "amount": 1})).collect();
        for server in [writer, reader] {
            let post = api_request(server, Method::POST, "buckets/bank/transaction?timeout=10s");
            send_for_json(post.header("idempotency-key", self.updates).body(json!({ "ops": ops }).to_string())).await;
        }
        for key in 0..KEYS {
            let value = send_for_json(request(reader, Method::GET, &format!("bank/{key}?timeout=10s"))).await;
            assert_eq!(value, self.updates, "{stage}: bank/{key}");
        }
    }

    async fn check_collections(&self, running: &[&Server], writer: &Server, reader: &Server) {
        let length = self.updates * ELEMENTS_PER_UPDATE;
        let elements: Vec<_> = (0..length).map(element).collect();
        let pages_before = count_pages(running).await;
        let mut redis = connect_redis(writer).await;
        let added = elements[length - ELEMENTS_PER_UPDATE..].join(" ");
        redis.expect(&[(&format!("RPUSH paged {added}"), &length.to_string())]).await;
        redis.expect(&[(&format!("XADD stream {}-0 job 1", self.updates), &format!("{}-0", self.updates))]).await;
        // A writer that finds the key locked, or whose flush fails, leaves the flush to the sweeper.
        until("the list has a new page", async || count_pages(running).await > pages_before).await;

        let mut redis = connect_redis(reader).await;
        redis.expect(&[("LRANGE paged 0 -1", &format!("[{}]", elements.join(", ")))]).await;
        redis.expect(&[("XLEN stream", &self.updates.to_string())]).await;
    }
}
