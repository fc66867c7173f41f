//! Commands that describe the server. A node presents itself as a standalone Redis.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::failure::Failure;
use super::key_counts::KeyCounter;
use super::session::{Session, keyword};
use crate::datatypes::redis::{
    Access, Command, CommandError, KeyPositions, Reply, Scope, all_commands, find, glob_matches, parse_integer,
};
use crate::features::pubsub::TopicKind;
use crate::kv::keyspace::{KeyCount, KeyspaceKind};
use crate::protocol::quorum::Level;
use crate::protocol::types::{Bucket, Wall};

/// The version whose commands and replies Quorate follows. Clients choose features by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";
const SECTIONS: [&str; 8] =
    ["Server", "Clients", "Memory", "Persistence", "Stats", "Replication", "Cluster", "Keyspace"];
/// Time for which `INFO` waits for new counts of the keys, without and with an argument.
const SHORT_COUNT_WAIT: Duration = Duration::from_millis(250);
const LONG_COUNT_WAIT: Duration = Duration::from_secs(3);

impl Session<'_> {
    fn kind(&self) -> KeyspaceKind {
        self.server.kind_of(self.bucket()).unwrap_or(KeyspaceKind::Unconfigured)
    }

    /// Returns the Redis policy that is closest to the selected database's. Job queues check it.
    fn eviction_policy(&self) -> &'static str {
        if self.kind().is_cache() { "allkeys-lru" } else { "noeviction" }
    }

    /// Returns the memory that the selected database may fill before it evicts keys, or 0.
    fn max_memory(&self) -> i64 {
        if self.kind().is_cache() { self.server.metrics.cache.capacity.get() } else { 0 }
    }

    pub(super) async fn info(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let wanted: Vec<_> = args.iter().map(|name| keyword(name)).collect();
        let has = |name: &str| wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name));
        let is_shown = |name: &str| wanted.is_empty() || ["default", "all", "everything", name].into_iter().any(has);
        let mut text = Vec::new();
        for name in SECTIONS.into_iter().filter(|name| is_shown(name)) {
            let fields = match name {
                // Many clients send a plain `INFO` when they connect.
                "Keyspace" => self.keyspace(if wanted.is_empty() { SHORT_COUNT_WAIT } else { LONG_COUNT_WAIT }).await?,
                _ => self.section(name),
            };
            text.push(format!("# {name}\n{fields}"));
        }
        Ok(Reply::text(text.join("\n").replace('\n', "\r\n")))
    }

    fn section(&self, name: &str) -> String {
        let server = self.server;
        let metrics = &self.server.metrics.redis;
        let uptime = server.env.clock.now().since(server.started).as_secs();
        match name {
            "Server" => format!(
                "redis_version:{REDIS_VERSION}\nredis_mode:standalone\nquorate_version:{}\nprocess_id:{}\n\
                 uptime_in_seconds:{uptime}\nuptime_in_days:{}\n",
                env!("CARGO_PKG_VERSION"),
                std::process::id(),
                uptime / 86_400,
            ),
            "Clients" => format!(
                "connected_clients:{}\nblocked_clients:{}\ntracking_clients:{}\n",
                server.clients.len(),
                metrics.waiters.get(),
                server.tracker.client_count(),
            ),
            "Memory" => format!(
                "{}maxmemory:{}\nmaxmemory_policy:{}\n",
                process_memory(),
                self.max_memory(),
                self.eviction_policy()
            ),
            "Persistence" => "loading:0\n".to_owned(),
            "Stats" => format!(
                "total_connections_received:{}\ntotal_commands_processed:{}\nkeyspace_hits:{}\nkeyspace_misses:{}\n\
                 pubsub_channels:{}\npubsub_patterns:{}\ntracking_total_keys:{}\n",
                server.clients.accepted(),
                metrics.commands.get(),
                metrics.hits.get(),
                metrics.misses.get(),
                server.broker.local_topics(TopicKind::Channel),
                server.broker.local_topics(TopicKind::Pattern),
                server.tracker.key_count(),
            ),
            "Replication" => "role:master\nconnected_slaves:0\n".to_owned(),
            _ => "cluster_enabled:0\n".to_owned(),
        }
    }

    /// Describes the databases that have keys, and on which the caller has a right.
    async fn keyspace(&self, wait: Duration) -> Result<String, Failure> {
        let server = self.server;
        let caller = self.caller("info", self.bucket())?;
        let is_shown = |bucket: &Bucket| {
            caller.can_see(bucket.as_str())
                && server
                    .kind_of(bucket)
                    .is_ok_and(|kind| !matches!(kind, KeyspaceKind::Unconfigured | KeyspaceKind::Siblings))
        };
        let line = async |database| {
            let KeyCount { keys, expiring } =
                KeyCounter::get(server, database, wait).await.filter(|count| count.keys > 0)?;
            Some(format!("db{database}:keys={keys},expires={expiring},avg_ttl=0\n"))
        };
        let databases: Vec<_> =
            (0..server.buckets.len()).filter(|database| is_shown(&server.buckets[*database])).collect();
        Ok(join_all(databases.into_iter().map(line)).await.into_iter().flatten().collect())
    }

    /// Runs `WAIT`. A write is acknowledged only once its level is met, so there is nothing to wait for.
    pub(super) fn wait(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        parse_integer(&args[0]).ok_or(CommandError::NotAnInteger)?;
        if parse_integer(&args[1]).ok_or(Failure::invalid("timeout is not an integer or out of range"))? < 0 {
            return Err(Failure::invalid("timeout is negative"));
        }
        let server = self.server;
        let kind = self.kind();
        let view = server.node.bucket(self.bucket()).map_err(Failure::of_read)?;
        let fewest = view.regions.values().copied().filter(|n| *n > 0).min().unwrap_or(view.n);
        let replicas = usize::from(fewest).min(server.node.status().members.len());
        let level = if kind.is_atomic() { None } else { self.levels.write };
        let copies = match level.unwrap_or(server.limits.get().for_bucket(&server.node, self.bucket()).w) {
            _ if kind.is_cache() => 1,
            _ if kind.is_atomic() => replicas / 2 + 1,
            Level::Quorum | Level::LocalQuorum | Level::EachQuorum => replicas / 2 + 1,
            Level::All => replicas,
            level => level.number().unwrap_or(1),
        };
        Ok(Reply::count(copies.saturating_sub(1)))
    }

    pub(super) fn config(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let ("get", patterns @ [_, ..]) = (keyword(&args[0]).as_str(), &args[1..]) else {
            return Err(Failure::subcommand("config", "GET"));
        };
        let settings = [
            ("appendonly", if self.kind().is_cache() { "no" } else { "yes" }.to_owned()),
            ("cluster-enabled", "no".to_owned()),
            ("databases", self.server.buckets.len().to_string()),
            ("maxmemory", self.max_memory().to_string()),
            ("maxmemory-policy", self.eviction_policy().to_owned()),
            ("notify-keyspace-events", String::new()),
            ("save", String::new()),
            ("timeout", "0".to_owned()),
        ];
        let patterns: Vec<_> = patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).collect();
        let is_wanted = |name: &str| patterns.iter().any(|pattern| glob_matches(pattern, name.as_bytes()));
        let wanted = settings.into_iter().filter(|(name, _)| is_wanted(name));
        Ok(Reply::Map(wanted.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect()))
    }
}

/// Returns the fields about this process's resident memory, which only Linux reports.
fn process_memory() -> String {
    let field = |(name, label): (&str, &str)| {
        let bytes = crate::platform::metrics::process_bytes(label)?;
        Some(format!("{name}:{bytes}\n{name}_human:{:.2}M\n", bytes as f64 / 1024.0 / 1024.0))
    };
    [("used_memory", "VmRSS:"), ("used_memory_rss", "VmRSS:"), ("used_memory_peak", "VmHWM:")]
        .into_iter()
        .filter_map(field)
        .collect()
}

pub(super) fn function(args: &[Bytes]) -> Result<Reply, Failure> {
    match (keyword(&args[0]).as_str(), &args[1..]) {
        ("flush", []) => Ok(Reply::OK),
        ("flush", [mode]) if matches!(keyword(mode).as_str(), "sync" | "async") => Ok(Reply::OK),
        ("list", _) => Ok(Reply::Array(Vec::new())),
        _ => Err(Failure::subcommand("function", "FLUSH and LIST, but no functions; use EVAL")),
    }
}

pub(super) fn time(now: Wall) -> Reply {
    Reply::bulks([now.0 / 1000, now.0 % 1000 * 1000].map(|number| number.to_string().into()))
}

pub(super) fn command(args: &[Bytes]) -> Result<Reply, Failure> {
    let is_supported = |command: &&Command| !matches!(command.scope, Scope::Unsupported(_));
    let supported = all_commands().filter(is_supported);
    let subcommand = args.first().map_or_else(|| "info".to_owned(), |name| keyword(name));
    Ok(match (subcommand.as_str(), args.get(1..).unwrap_or_default()) {
        ("info", []) => Reply::Array(supported.map(describe).collect()),
        ("info", names) => Reply::Array(
            names.iter().map(|name| find(name).filter(is_supported).map_or(Reply::Null, describe)).collect(),
        ),
        ("count", []) => Reply::count(supported.count()),
        ("list", []) => Reply::bulks(supported.map(|command| command.name.into())),
        // redis-cli requests the documentation when it starts.
        ("docs", _) => Reply::Map(Vec::new()),
        _ => return Err(Failure::subcommand("command", "INFO, COUNT, LIST and DOCS")),
    })
}

/// Returns a command's entry in `COMMAND INFO`: its name, arity, flags and key positions, and four empty lists.
fn describe(command: &Command) -> Reply {
    let flag = match command.access {
        Access::None => None,
        Access::Read => Some("readonly"),
        Access::Write | Access::Manage => Some("write"),
    };
    let flags = flag.into_iter().chain(
        matches!(
            command.scope,
            Scope::Script
                | Scope::Across(KeyPositions::Counted(_) | KeyPositions::CountedAfterTimeout | KeyPositions::Streams)
        )
        .then_some("movablekeys"),
    );

    let (first, last, step) = match command.scope {
        Scope::Key | Scope::Across(KeyPositions::First | KeyPositions::Counted(1)) => (1, 1, 1),
        Scope::Across(KeyPositions::Second) => (2, 2, 1),
        Scope::Across(KeyPositions::AllButFirst) => (2, -1, 1),
        Scope::Across(KeyPositions::AllButLast) => (1, -2, 1),
        Scope::Across(KeyPositions::FirstTwo) => (1, 2, 1),
        Scope::Keys { step } | Scope::Across(KeyPositions::Every(step)) => (1, -1, step),
        _ => (0, 0, 0),
    };

    let mut fields = vec![Reply::bulk(command.name), Reply::Integer(command.arity.into())];
    fields.push(Reply::Set(flags.map(Reply::status).collect()));
    fields.extend([Reply::Integer(first), Reply::Integer(last), Reply::count(step)]);
    fields.resize(10, Reply::Set(Vec::new()));
    Reply::Array(fields)
}
