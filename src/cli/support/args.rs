//! Argument groups shared by several commands, and the arguments of the server and single-key commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::credentials::CredentialArgs;
use super::output::Format;
use crate::cli::config;
use crate::cli::lab::spec::{RoundTrips, Topology};
use crate::kv::admin::plans::quoted;
use crate::kv::{Condition, InvalidVersion, Lifetime};
use crate::node::SampleRate;
use crate::protocol::quorum::Level;

/// Client URL of a node with the default configuration.
pub(super) const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:7400";

/// Connection and output options shared by the client commands.
#[derive(Args, Debug, Clone)]
pub(crate) struct ConnectionArgs {
    /// A node's client URL. If several are given, the next is tried when one does not respond.
    #[arg(
        long = "endpoint",
        value_name = "URL",
        env = "QUORATE_ENDPOINTS",
        value_delimiter = ',',
        default_value = DEFAULT_ENDPOINT
    )]
    pub(crate) endpoints: Vec<String>,
    #[command(flatten)]
    pub(crate) credentials: CredentialArgs,
    /// Request timeout.
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = config::duration)]
    pub(crate) timeout: Duration,
    /// Output format.
    #[arg(short, long, value_name = "FORMAT")]
    pub(crate) output: Option<Format>,
}

/// The bucket and key that a command operates on.
#[derive(Args, Debug, Clone)]
pub(crate) struct ObjectArgs {
    /// The bucket, or BUCKET/KEY.
    pub(crate) bucket: String,
    /// The key, which may contain slashes.
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: Option<String>,
}

impl ObjectArgs {
    /// Removes and returns the argument after BUCKET/KEY, which clap has parsed as the key.
    pub(crate) fn take_next_argument(&mut self) -> Option<String> {
        self.key.take_if(|_| self.bucket.contains('/'))
    }
}

#[derive(Args, Debug, Clone, Default)]
pub(crate) struct ServerArgs {
    /// The configuration file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// The node's data directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// The node's name.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Listen address for clients.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) client_listen: Option<String>,
    /// Listen address for the admin API.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) admin_listen: Option<String>,
    /// Listen address for other nodes.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) peer_listen: Option<String>,
    /// Listen address for Redis clients. Off by default.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) redis_listen: Option<String>,
    /// Peer address advertised to other nodes, if it differs from --peer-listen.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) advertise: Option<String>,
    /// Peer address used to bootstrap or join the cluster. Give the same list on every node.
    #[arg(long = "seed", value_name = "HOST:PORT")]
    pub(crate) seeds: Vec<String>,
    /// Number of new nodes that the first seed waits for before it bootstraps the cluster.
    #[arg(long, value_name = "N")]
    pub(crate) bootstrap_expect: Option<u32>,
    /// The node's region.
    #[arg(long)]
    pub(crate) region: Option<String>,
    /// The node's zone.
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// The node's share of the data, relative to other nodes.
    #[arg(long)]
    pub(crate) weight: Option<u32>,
    /// Start without the secret and tokens that addresses beyond loopback need. For tests only.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Allow fault injection with `quorate fault`. Do not use in production.
    #[arg(long)]
    pub(crate) enable_faults: bool,
    /// Override any setting listed by `quorate config default`.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) settings: Vec<(String, String)>,
}

/// Error for a malformed `NAME=VALUE` argument.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PairError {
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("the weight must be a whole number, got {0:?}")]
    Weight(String),
    #[error("the address {0}")]
    Address(String),
}

pub(crate) fn parse_key_value(text: &str) -> Result<(String, String), PairError> {
    let (key, value) = text.split_once('=').ok_or(PairError::Expected("KEY=VALUE, such as node.zone=b"))?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

impl ServerArgs {
    /// Returns the flags as (setting, value) pairs. `--set` comes first, so dedicated flags override it.
    pub(crate) fn flags(&self) -> Vec<(String, String)> {
        let texts = [
            ("node.data_dir", self.data_dir.clone()),
            ("node.name", self.name.clone()),
            ("node.client_listen", self.client_listen.clone()),
            ("node.admin_listen", self.admin_listen.clone()),
            ("node.peer_listen", self.peer_listen.clone()),
            ("node.redis_listen", self.redis_listen.clone()),
            ("node.advertise", self.advertise.clone()),
            ("node.seeds", (!self.seeds.is_empty()).then(|| self.seeds.join(","))),
            ("node.bootstrap_expect", self.bootstrap_expect.map(|n| n.to_string())),
            ("node.region", self.region.clone()),
            ("node.zone", self.zone.clone()),
            ("node.weight", self.weight.map(|n| n.to_string())),
            ("node.insecure", self.insecure.then(|| "true".to_owned())),
        ];
        let given = texts.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
        self.settings.iter().cloned().chain(given).collect()
    }
}

#[derive(Args, Debug)]
pub(crate) struct DevArgs {
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=16))]
    pub(crate) nodes: u16,
    /// Regions and their numbers of nodes, such as eu=3,us=3.
    #[arg(long, value_name = "NAME=NODES,...", conflicts_with = "nodes", value_parser = Topology::parse_local)]
    pub(crate) regions: Option<Topology>,
    /// Round trips to add between regions, up to 400ms: 80ms for all pairs, or a list such as
    /// eu:us=72ms,eu:ap=191ms,us:ap=140ms.
    #[arg(long, value_name = "[A:B=]TIME,...", requires = "regions", conflicts_with = "nodes")]
    pub(crate) wan: Option<RoundTrips>,
    /// Share of weak reads to check for `quorate staleness`, such as 100%.
    #[arg(long, value_name = "PERCENT")]
    pub(crate) staleness_sample: Option<SampleRate>,
    /// Allow cache buckets to load from this HTTP origin. Can be repeated.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) allow_origin: Vec<String>,
    /// The first node's client port.
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub(crate) base_port: u16,
    /// Keep the data in this directory instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Override a setting on every node, such as node.access.allowed_origins=http://localhost:5173 for a browser application.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    pub(crate) settings: Vec<(String, String)>,
}

#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// Leave the cluster up, and print its addresses.
    #[arg(long)]
    pub(crate) keep: bool,
}

#[derive(Args, Debug)]
pub(crate) struct PutArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// The value; `-` reads it from stdin.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: Option<String>,
    /// The value's media type.
    #[arg(long, value_name = "TYPE")]
    pub(crate) content_type: Option<String>,
    /// Time to live: 60 (seconds), 500ms, 1h30m, 7d, never. Default: the bucket's TTL.
    #[arg(long, value_name = "TIME")]
    pub(crate) ttl: Option<Lifetime>,
    /// Keep the expiry of a key that has a value. The time to live then applies only to a new key.
    #[arg(long)]
    pub(crate) keep_ttl: bool,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
#[command(group = clap::ArgGroup::new("range").multiple(true).conflicts_with_all(["key", "context", "explain", "if_absent", "if_match"]))]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Delete every key with this prefix, and all its siblings.
    #[arg(long, group = "range")]
    pub(crate) prefix: Option<String>,
    /// Delete this key and those above it, up to --end.
    #[arg(long, value_name = "KEY", group = "range")]
    pub(crate) start: Option<String>,
    /// Delete the keys below this one, from --start.
    #[arg(long, value_name = "KEY", group = "range")]
    pub(crate) end: Option<String>,
    /// With a prefix or range, list the keys and delete nothing.
    #[arg(long, requires = "range", conflicts_with = "key")]
    pub(crate) dry_run: bool,
    /// With a prefix or range, skip the confirmation prompt.
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// Options shared by `put` and `delete`.
#[derive(Args, Debug)]
pub(crate) struct WriteArgs {
    /// Replicas that must acknowledge the write: a number, one, quorum, all.
    #[arg(short, value_name = "W")]
    pub(crate) w: Option<Level>,
    /// Replicas that must respond to the read that precedes the write.
    #[arg(short, value_name = "R")]
    pub(crate) r: Option<Level>,
    /// Default for both -r and -w. Without it, the bucket's settings apply.
    #[arg(long, value_name = "LEVEL")]
    pub(crate) consistency: Option<Level>,
    /// Use a sloppy quorum: hints stored for down replicas count toward W.
    #[arg(long)]
    pub(crate) sloppy: bool,
    /// Overwrite only the versions that this causal context covers.
    #[arg(long, conflicts_with = "blind")]
    pub(crate) context: Option<String>,
    /// Send no context: a put may create a sibling, and a delete removes all versions in its quorum.
    #[arg(long)]
    pub(crate) blind: bool,
    /// Succeed only if the key has no value. Needs a linearizable bucket, or a cache without a source.
    #[arg(long, conflicts_with_all = ["context", "blind", "if_match"])]
    if_absent: bool,
    /// Succeed only if the key's value has this ETag, or for `*` if it has any value.
    #[arg(long, value_name = "ETAG", value_parser = parse_if_match, conflicts_with_all = ["context", "blind"])]
    if_match: Option<Condition>,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    pub(crate) explain: bool,
}

impl WriteArgs {
    pub(crate) fn condition(&self) -> Option<Condition> {
        self.if_match.or(self.if_absent.then_some(Condition::Absent))
    }
}

fn parse_if_match(text: &str) -> Result<Condition, InvalidVersion> {
    if text == "*" { Ok(Condition::Exists) } else { text.trim_matches('"').parse().map(Condition::Version) }
}

#[derive(Args, Debug)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    /// Replicas that must respond: a number, one, quorum, all.
    #[arg(short, value_name = "R")]
    pub(crate) r: Option<Level>,
    /// Default for -r. Without it, the bucket's settings apply.
    #[arg(long, value_name = "LEVEL")]
    pub(crate) consistency: Option<Level>,
    /// Also query the fallback nodes that store hints for down replicas.
    #[arg(long)]
    pub(crate) sloppy: bool,
    /// Print only the newest sibling. If it is a tombstone, the key counts as not found.
    #[arg(long)]
    pub(crate) latest: bool,
    /// Print a per-replica trace to stderr.
    #[arg(long)]
    pub(crate) explain: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug)]
pub(crate) struct WhereArgs {
    #[command(flatten)]
    pub(crate) object: ObjectArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Args, Debug, Clone)]
pub(crate) struct AdminArgs {
    /// A node's admin address. Default: one port above each endpoint, if that is the same node.
    #[arg(long = "admin", value_name = "URL", env = "QUORATE_ADMIN_ENDPOINTS", value_delimiter = ',')]
    pub(crate) admin: Vec<String>,
    /// The file with the admin token.
    #[arg(
        long,
        value_name = "FILE",
        env = "QUORATE_ADMIN_TOKEN_FILE",
        hide_env_values = true,
        allow_hyphen_values = true
    )]
    pub(crate) admin_token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

impl AdminArgs {
    /// Returns the flags that make a suggested follow-up command contact the same nodes in the same order.
    ///
    /// Includes values from the environment, which may differ for that command. Names the token file, never the token.
    pub(crate) fn connection_flags(&self) -> String {
        let endpoints = Some(self.connection.endpoints.join(",")).filter(|urls| urls != DEFAULT_ENDPOINT);
        let admin = Some(self.admin.join(",")).filter(|urls| !urls.is_empty());
        let file = |path: &Option<PathBuf>| path.as_ref().map(|path| path.display().to_string());
        let flags = [
            ("endpoint", endpoints),
            ("admin", admin),
            ("admin-token-file", file(&self.admin_token_file)),
            ("token-file", file(&self.connection.credentials.token_file)),
            ("ca-file", file(&self.connection.credentials.ca_file)),
        ];
        flags.into_iter().filter_map(|(flag, value)| Some(format!(" --{flag} {}", quoted(&value?)))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_flags_reproduce_endpoints_and_token_file() {
        let admin_args = |endpoints: &[&str], admin: &[&str], file: Option<&str>| AdminArgs {
            admin: admin.iter().map(|url| (*url).to_owned()).collect(),
            admin_token_file: file.map(PathBuf::from),
            connection: ConnectionArgs {
                credentials: CredentialArgs::default(),
                endpoints: endpoints.iter().map(|url| (*url).to_owned()).collect(),
                timeout: Duration::from_secs(1),
                output: None,
            },
        };
        assert_eq!(admin_args(&[DEFAULT_ENDPOINT], &[], None).connection_flags(), "");
        let two = admin_args(&[DEFAULT_ENDPOINT], &["http://a:7401", "http://b:7401"], None);
        assert_eq!(two.connection_flags(), " --admin http://a:7401,http://b:7401");
        let all = admin_args(&["http://10.0.0.1:7400"], &["http://a:7401"], Some("/etc/the token"));
        let flags = " --endpoint http://10.0.0.1:7400 --admin http://a:7401 --admin-token-file '/etc/the token'";
        assert_eq!(all.connection_flags(), flags);
    }

    #[test]
    fn server_flags_map_to_setting_keys() {
        let args = ServerArgs {
            seeds: vec!["a:1".into(), "b:2".into()],
            weight: Some(7),
            settings: vec![("node.zone".into(), "z".into())],
            ..ServerArgs::default()
        };
        let flags = [("node.zone", "z"), ("node.seeds", "a:1,b:2"), ("node.weight", "7")];
        assert_eq!(args.flags(), flags.map(|(key, value)| (key.to_owned(), value.to_owned())));
    }
}
