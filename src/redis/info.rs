//! Commands that describe the server. A node presents itself as a standalone Redis.

use bytes::Bytes;

use super::failure::Failure;
use super::session::{Session, keyword};
use crate::kv::keyspace::KeyspaceKind;
use crate::redis_core::{Access, Command, KeyPositions, Reply, Scope, all_commands, find, glob_matches};
use crate::types::Wall;

/// The version whose commands and replies Quorate follows. Clients choose features by it.
pub(super) const REDIS_VERSION: &str = "7.0.0";

impl Session<'_> {
    fn kind(&self) -> KeyspaceKind {
        self.server.kind_of(self.bucket()).unwrap_or(KeyspaceKind::Unconfigured)
    }

    /// Returns the Redis policy that is closest to the selected database's. Job queues check it.
    fn eviction_policy(&self) -> &'static str {
        if self.kind().is_cache() { "allkeys-lru" } else { "noeviction" }
    }

    pub(super) fn info(&self, args: &[Bytes]) -> Reply {
        let (server, metrics) = (self.server, &self.server.metrics);
        let (version, uptime) = (env!("CARGO_PKG_VERSION"), server.env.clock.now().since(server.started).as_secs());
        let identity = format!("redis_version:{REDIS_VERSION}\nredis_mode:standalone\nquorate_version:{version}");
        let sections = [
            ("Server", format!("{identity}\nuptime_in_seconds:{uptime}")),
            ("Clients", format!("connected_clients:{}", metrics.http.connections.get())),
            ("Memory", format!("maxmemory_policy:{}", self.eviction_policy())),
            ("Persistence", "loading:0".to_owned()),
            ("Stats", format!("total_commands_processed:{}", metrics.redis.commands.get())),
            ("Replication", "role:master\nconnected_slaves:0".to_owned()),
            ("Cluster", "cluster_enabled:0".to_owned()),
        ];
        let wanted: Vec<_> = args.iter().map(|name| keyword(name)).collect();
        let has = |name: &str| wanted.iter().any(|wanted| wanted.eq_ignore_ascii_case(name));
        let shows_all = wanted.is_empty() || ["default", "all", "everything"].into_iter().any(has);
        let shown = sections.iter().filter(|(name, _)| shows_all || has(name));
        let text = shown.map(|(name, fields)| format!("# {name}\n{fields}\n")).collect::<Vec<_>>().join("\n");
        Reply::Verbatim(text.replace('\n', "\r\n").into())
    }

    pub(super) fn config(&self, args: &[Bytes]) -> Result<Reply, Failure> {
        let ("get", patterns @ [_, ..]) = (keyword(&args[0]).as_str(), &args[1..]) else {
            return Err(Failure::Subcommand("config", "GET"));
        };
        let settings = [
            ("appendonly", if self.kind().is_cache() { "no" } else { "yes" }.to_owned()),
            ("cluster-enabled", "no".to_owned()),
            ("databases", self.server.buckets.len().to_string()),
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
        _ => return Err(Failure::Subcommand("command", "INFO, COUNT, LIST and DOCS")),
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
        matches!(command.scope, Scope::Script | Scope::Across(KeyPositions::Counted(_))).then_some("movablekeys"),
    );
    let (first, last, step) = match command.scope {
        Scope::Key | Scope::Across(KeyPositions::Counted(1)) => (1, 1, 1),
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
