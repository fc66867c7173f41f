//! The health check behind `PING`, which load balancers and connection pools use to choose a node.

use std::time::Duration;

use super::database::Levels;
use super::server::Server;
use crate::kv::keyspace::{Keyspace, KeyspaceKind};
use crate::protocol::quorum::Level;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{Bucket, Mono};

/// Time for which a result is reused. A check can visit every partition, and some pools send `PING` before each command.
const REUSE_TIME: Duration = Duration::from_millis(250);
/// Maximum number of results that are kept.
const MAX_RESULTS: usize = 256;

/// The reason that clients should use another node.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Unhealthy {
    #[error("this node is not ready: {0}")]
    NotReady(String),
    #[error("this node reaches too few replicas of bucket {0}")]
    NoQuorum(Bucket),
}

struct Check {
    database: usize,
    levels: Levels,
    at: Mono,
    result: Result<(), Unhealthy>,
}

/// The results of recent checks.
#[derive(Default)]
pub(super) struct HealthChecks(Mutex<Vec<Check>>);

impl HealthChecks {
    /// Checks that the node is ready, and can serve reads or writes of a database at a connection's levels.
    pub(super) fn check(&self, server: &Server, database: usize, levels: Levels) -> Result<(), Unhealthy> {
        let mut recent = self.0.lock();
        let now = server.env.clock.now();
        recent.retain(|check| now.since(check.at) < REUSE_TIME);
        if let Some(check) = recent.iter().find(|check| check.database == database && check.levels == levels) {
            return check.result.clone();
        }
        let result = assess(server, &server.buckets[database], levels);
        if recent.len() < MAX_RESULTS {
            recent.push(Check { database, levels, at: now, result: result.clone() });
        }
        result
    }
}

fn assess(server: &Server, bucket: &Bucket, levels: Levels) -> Result<(), Unhealthy> {
    let node = &server.node;
    node.ready().map_err(Unhealthy::NotReady)?;
    let can_serve = match node.kind(bucket).map_err(|error| Unhealthy::NotReady(error.detail))? {
        KeyspaceKind::Cache | KeyspaceKind::OriginCache | KeyspaceKind::BackedCache => true,
        // The first command makes an unconfigured bucket linearizable.
        KeyspaceKind::Linearizable | KeyspaceKind::Unconfigured => node.can_meet_level(bucket, Level::Quorum, false),
        KeyspaceKind::LastWriteWins | KeyspaceKind::Mergeable(_) | KeyspaceKind::Siblings => {
            let defaults = server.limits.get().for_bucket(node, bucket);
            let read = levels.read.unwrap_or(defaults.r);
            let write = levels.write.unwrap_or(defaults.w);
            [read, write].into_iter().any(|level| node.can_meet_level(bucket, level, defaults.sloppy))
        }
    };
    if can_serve { Ok(()) } else { Err(Unhealthy::NoQuorum(bucket.clone())) }
}
