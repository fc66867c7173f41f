//! `quorate dev`: runs a development cluster in one process.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::cli::config::{LogFormat, LogSettings, ResolvedSettings, Settings, SettingsError};
use crate::cli::daemon::hosts::{NodeAction, SharedProcess};
use crate::cli::daemon::logs::Logs;
use crate::cli::daemon::running::{RunningNode, has_durable_storage};
use crate::cli::support::args::DevArgs;
use crate::cli::support::output::{Failure, OutputStyle, note, print};
use crate::cli::support::signals::Signals;
use crate::cli::support::staged_file::write_failure;
use crate::dynamo::cluster::JoinState;
use crate::dynamo::replica::Reserve;
use crate::node::FaultHost;
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::platform::storage::privacy;

/// Capacity of the queue of kill and restart requests.
const NODE_ACTION_CAPACITY: usize = 64;
/// Maximum time to wait for the local cluster to bootstrap.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// The settings that differ between the nodes, so that `--set` cannot give them.
const PER_NODE_SETTINGS: [&str; 10] = [
    "node.name",
    "node.data_dir",
    "node.region",
    "node.seeds",
    "node.client_listen",
    "node.admin_listen",
    "node.peer_listen",
    "node.redis_listen",
    "node.advertise",
    "node.advertise_client",
];

/// A temporary directory that is deleted on drop.
pub(super) struct ScratchDir(PathBuf);

impl ScratchDir {
    pub(super) fn new(name: &str) -> Result<Self, Failure> {
        let unique = Env::real().entropy.u64();
        let path = std::env::temp_dir().join(format!("{name}-{}-{unique:016x}", std::process::id()));
        std::fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| {
            let text = format!("cannot create the temporary directory {}: {error}", path.display());
            Failure::general(text, "set TMPDIR to a writable directory")
        })?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Disables deletion and returns the directory's path.
    pub(super) fn keep(mut self) -> PathBuf {
        std::mem::take(&mut self.0)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if self.0.as_os_str().is_empty() {
            return;
        }
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            note(&format!("note: {} could not be removed: {error}", self.0.display()));
        }
    }
}

pub(super) async fn dev(mut args: DevArgs) -> Result<(), Failure> {
    if let Some(regions) = &args.regions {
        args.nodes = u16::try_from(regions.nodes()).expect("the parser limits the nodes");
        if let Some(Err(error)) = args.wan.as_ref().map(|wan| wan.check(regions)) {
            return Err(Failure::usage(format!("--wan: {error}"), "list each pair of the --regions once"));
        }
    }
    if let Some((key, _)) = args.settings.iter().find(|(key, _)| PER_NODE_SETTINGS.contains(&key.as_str())) {
        let text = format!("--set cannot change {key}, which `quorate dev` chooses for each node");
        return Err(Failure::usage(text, "use --base-port, --data-dir or --regions, or run `quorate server`"));
    }

    // The nodes share one log.
    let mut shared =
        Settings { log: LogSettings { filter: "warn".into(), format: LogFormat::Text }, ..Settings::default() };
    shared.apply_flags(&args.settings).map_err(usage_failure)?;
    Logs::start(&shared.log, "dev")?;
    let mut signals = Signals::for_terminal()?;
    let last = u32::from(args.base_port) + 10 * u32::from(args.nodes - 1) + 3;
    if last > u32::from(u16::MAX) {
        let text = format!(
            "{} nodes starting at port {} need ports up to {last}, but the highest port is 65535",
            args.nodes, args.base_port
        );
        return Err(Failure::usage(text, "--base-port 7400"));
    }
    let scratch = match &args.data_dir {
        None => Some(ScratchDir::new("quorate-dev")?),
        Some(_) => None,
    };
    let root = match (&args.data_dir, &scratch) {
        (Some(path), _) => path.clone(),
        (None, Some(scratch)) => scratch.path().to_owned(),
        (None, None) => PathBuf::new(),
    };
    let is_node = |path: &Path| (1..=args.nodes).any(|node| path.ends_with(format!("n{node}")));
    privacy::create(&root).map_err(|error| write_failure(&root, &error))?;
    privacy::restrict_own(&root, is_node);
    let (sender, mut actions) = mpsc::channel(NODE_ACTION_CAPACITY);
    let host: Arc<dyn FaultHost> = Arc::new(SharedProcess::new(sender));
    let mut nodes = Vec::new();
    let started = start(&args, &root, &mut nodes, &host);
    let ended = tokio::select! {
        biased;
        name = signals.next() => Err(Failure::general(format!("received {name} before the cluster was up"), "")),
        started = started => started,
    };
    if ended.is_ok() {
        print(welcome(&args))?;
        let description = match (&args.data_dir, has_durable_storage()) {
            (_, false) => "in memory (this build has no durable storage)".to_owned(),
            (None, _) => "temporary".to_owned(),
            (Some(path), _) => format!("in {}", path.display()),
        };
        note(&format!("data: {description}. Ctrl-C stops it."));
        loop {
            tokio::select! {
                biased;
                _ = signals.next() => break,
                Some(action) = actions.recv() => apply_node_action(&mut nodes, action, &host).await,
            }
        }
    }
    for stopped in join_all(nodes.into_iter().filter_map(|member| member.running).map(RunningNode::stop)).await {
        stopped?;
    }
    ended
}

/// A node of the development cluster, with the settings needed to restart it.
struct Member {
    resolved: ResolvedSettings,
    /// `None` while the node is killed.
    running: Option<RunningNode>,
    /// Peer addresses in other regions, with the round-trip time to emulate.
    distant_peers: Vec<(String, Duration)>,
}

impl Member {
    async fn start(&mut self, host: &Arc<dyn FaultHost>) -> Result<(), Failure> {
        let running = RunningNode::start(self.resolved.clone(), Some(Arc::clone(host))).await?;
        for (address, round_trip) in &self.distant_peers {
            crate::node::emulate_round_trip(&running.node, address, *round_trip);
        }
        self.running = Some(running);
        Ok(())
    }
}

fn distant_peers(node: u16, args: &DevArgs, addresses: &[String]) -> Vec<(String, Duration)> {
    let (Some(regions), Some(wan)) = (&args.regions, &args.wan) else { return Vec::new() };
    let home = regions.region_of(node.into());
    let distant = addresses.iter().enumerate().filter(|(peer, _)| regions.region_of(*peer) != home);
    distant.map(|(peer, address)| (address.clone(), wan.between(home, regions.region_of(peer)))).collect()
}

/// Crashes or restarts a node. A crash discards its memory but keeps its data directory.
async fn apply_node_action(nodes: &mut [Member], action: NodeAction, host: &Arc<dyn FaultHost>) {
    let name = match &action {
        NodeAction::Kill(name) | NodeAction::Restart(name) => name,
    };
    let Some(member) = nodes.iter_mut().find(|member| member.resolved.settings.config.node.name == *name) else {
        return;
    };
    match (&action, member.running.take()) {
        (NodeAction::Kill(_), Some(running)) => {
            running.crash().await;
            note(&format!("{name} was killed; `quorate fault heal {name}` starts it again"));
        }
        (NodeAction::Restart(_), None) => match member.start(host).await {
            Ok(()) => note(&format!("{name} was started again")),
            Err(failure) => note(&format!("{name} could not be started again: {}", failure.text)),
        },
        (_, running) => member.running = running,
    }
}

/// Starts all nodes, and waits until all of them serve.
async fn start(args: &DevArgs, root: &Path, nodes: &mut Vec<Member>, host: &Arc<dyn FaultHost>) -> Result<(), Failure> {
    let port = |node: u16, service: u16| args.base_port + 10 * node + service;
    let seeds: Vec<String> = (0..args.nodes).map(|node| format!("127.0.0.1:{}", port(node, 2))).collect();
    let secret = super::token::random_text()?;
    for node in 0..args.nodes {
        let address = |service| format!("127.0.0.1:{}", port(node, service));
        let resolved = node_settings(node, args, root, &seeds, &secret, address)?;
        let mut member = Member { resolved, running: None, distant_peers: distant_peers(node, args, &seeds) };
        member.start(host).await?;
        nodes.push(member);
    }
    let env = Env::real();
    let serving = join_all(
        nodes.iter().filter_map(|member| member.running.as_ref()).map(|running| running.node.wait_until_serving()),
    );
    let join_states = env.timeout(BOOTSTRAP_TIMEOUT, serving).await.map_err(|_| {
        let text = format!("the cluster was not up within {} s", BOOTSTRAP_TIMEOUT.as_secs());
        Failure::general(
            text,
            "if you reuse a --data-dir, give the same --nodes, --regions and --base-port as when it was created",
        )
    })?;
    for join_state in join_states {
        if let JoinState::Refused(reason) = join_state {
            return Err(Failure::general(format!("a node refuses to join the cluster: {reason}"), ""));
        }
    }
    // Until its first heartbeats return, a node treats the others as down and rejects quorum
    // requests.
    join_all(nodes.iter().filter_map(|member| Some(member.running.as_ref()?.node.wait_until_ready()))).await;
    Ok(())
}

fn node_settings(
    node: u16,
    args: &DevArgs,
    root: &Path,
    seeds: &[String],
    secret: &str,
    address: impl Fn(u16) -> String,
) -> Result<ResolvedSettings, Failure> {
    let mut settings = Settings {
        data_dir: root.join(format!("n{}", node + 1)),
        name: Some(format!("n{}", node + 1)),
        client_listen: address(0),
        admin_listen: address(1),
        peer_listen: address(2),
        shutdown_timeout: Duration::from_secs(5),
        ..Settings::default()
    };
    settings.config.cluster.name = "dev".into();
    // A development disk may be nearly full, so reserve a small fixed size instead of a percentage.
    settings.config.node.disk_reserve = Reserve::Bytes(64 << 20);
    settings.config.node.zone = char::from(b'a' + u8::try_from(node).unwrap_or_default()).to_string();
    if let Some(regions) = &args.regions {
        settings.config.node.region = regions.region_of(node.into()).to_string();
    }
    settings.options.redis.listen = Some(address(3));
    settings.config.node.seeds = if args.nodes > 1 { seeds.to_vec() } else { Vec::new() };

    settings.apply_flags(&args.settings).map_err(usage_failure)?;
    if settings.options.access.tokens_file.is_some() && settings.config.cluster.secrets.is_empty() {
        // Tokens need a secret. A `cluster.secret_file` replaces this one.
        settings.config.cluster.secrets = vec![secret.into()];
    }
    settings.options.cache.allowed_origins.extend_from_slice(&args.allow_origin);
    if let Some(rate) = args.staleness_sample {
        settings.options.staleness_sample = rate;
    }
    settings.resolve().map_err(usage_failure)
}

fn usage_failure(error: SettingsError) -> Failure {
    Failure::usage(error.to_string(), "")
}

fn welcome(args: &DevArgs) -> String {
    let paint = OutputStyle::stdout();
    let mut text = String::new();
    for node in 0..args.nodes {
        let port = args.base_port + 10 * node;
        let name = paint.bold(&format!("n{}", node + 1));
        let region = args
            .regions
            .as_ref()
            .map_or_else(String::new, |regions| format!("  region {}", regions.region_of(node.into())));
        let admin = port + 1;
        let redis = port + 3;
        text += &format!("{name}  http://127.0.0.1:{port}  (admin http://127.0.0.1:{admin}, Redis :{redis}){region}\n");
    }
    let first = args.base_port;
    let other = first + if args.nodes > 1 { 10 } else { 0 };
    let endpoint = if first == 7400 { String::new() } else { format!(" --endpoint http://127.0.0.1:{first}") };
    text + &format!(
        "\nConsole: http://127.0.0.1:{}/console/\n\nTry:\n  curl -i -X PUT --data hello http://127.0.0.1:{first}/v1/kv/greetings/world\n  \
         curl -i http://127.0.0.1:{other}/v1/kv/greetings/world\n  quorate where greetings world{endpoint}\n  \
         redis-cli -p {} INCR visits\n",
        first + 1,
        first + 3
    )
}
