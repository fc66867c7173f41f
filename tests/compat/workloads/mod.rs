//! The requests with which the upgrade tests use a cluster that runs two releases.
//!
//! [`Load`] runs all the time. [`Checks`] runs between the steps of an upgrade, and sends each kind of request through
//! every node.

mod bucket_changes;
mod caches;
mod load;
mod retries;
mod touches;
mod transactions;
mod updates;

use std::path::Path;

use caches::Caches;
pub(crate) use load::Load;
use transactions::Transactions;
use updates::Updates;

use crate::support::server::Server;
use crate::{format_5_data, format_6_data};

/// What the checks expect from their earlier runs.
pub(crate) struct Checks {
    caches: Caches,
    updates: Updates,
    transactions: Transactions,
    runs: usize,
}

impl Checks {
    /// Creates every kind of bucket, and an archive below `root`.
    pub(crate) async fn create(server: &Server, root: &Path) -> Self {
        format_5_data::write(server).await;
        format_6_data::write(server, root).await;
        retries::create(server);
        Self {
            caches: Caches::create(server),
            updates: Updates::create(server).await,
            transactions: Transactions::create(server, root),
            runs: 0,
        }
    }

    pub(crate) async fn run(&mut self, servers: &[Server], stage: &str) {
        let running: Vec<&Server> = servers.iter().filter(|server| server.is_running()).collect();
        for server in &running {
            server.wait_until_up(running.len()).await;
        }
        self.runs += 1;

        // These two use many keys at once. The others send few requests at a time, so they can share a turn.
        self.caches.check(&running, stage).await;
        self.updates.check(&running, stage).await;
        tokio::join!(
            format_5_data::assert_indexes(servers),
            format_6_data::assert_array_index(servers),
            self.transactions.check(&running, stage),
            retries::check(&running, self.runs, stage),
            touches::check(&running, self.runs, stage),
        );
        if running.len() == servers.len() {
            bucket_changes::check(servers, self.runs, stage).await;
        }
        println!("{stage}: every check passed on {} nodes", running.len());
    }
}

/// The number of keys that a check reuses in every run. Every node is almost certainly the first owner of one.
const KEYS: usize = 16;

/// Pairs each node with the next.
fn pairs<'a>(running: &'a [&'a Server]) -> impl Iterator<Item = (&'a Server, &'a Server)> {
    running.iter().copied().zip(running.iter().copied().cycle().skip(1))
}
