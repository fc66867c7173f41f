//! `quorate server`: runs one node until it receives a shutdown signal.

use std::sync::Arc;

use tokio::signal::unix::{Signal, SignalKind};
use tracing::{info, warn};

use crate::cli::daemon::hosts::OwnProcess;
use crate::cli::daemon::logs::Logs;
use crate::cli::daemon::notify::ServiceManager;
use crate::cli::daemon::reload::reload;
use crate::cli::daemon::restart::RestartCheck;
use crate::cli::daemon::running::{RunningNode, has_durable_storage};
use crate::cli::daemon::settings::{load, settings_failure};
use crate::cli::daemon::startup::report_until_ready;
use crate::cli::support::args::ServerArgs;
use crate::cli::support::build_profile::{IS_UNOPTIMISED, UNOPTIMISED_WARNING};
use crate::cli::support::output::{Failure, print};
use crate::cli::support::signals::{Signals, listen_for};
use crate::dynamo::cluster::JoinState;
use crate::node::FaultHost;
use crate::platform::env::Env;

pub(super) async fn server(args: ServerArgs) -> Result<(), Failure> {
    let resolved = load(&args)?.resolve().map_err(settings_failure)?;
    let logs = Logs::start(&resolved.settings.log, &resolved.settings.config.node.name)?;
    let signals = Signals::for_server()?;
    let hangup = listen_for(SignalKind::hangup())?;
    let settings = &resolved.settings;
    if IS_UNOPTIMISED {
        warn!("{UNOPTIMISED_WARNING}");
    }
    for ignored in &settings.ignored {
        warn!(ignored, "ignoring an environment variable");
    }
    if let Err(missing) = settings.exposure().check() {
        warn!(
            missing = missing.entry,
            "running with node.insecure: anyone who reaches this node has full access to its data"
        );
    }
    if !has_durable_storage() {
        warn!("this build has no durable storage: data is kept in memory and lost on exit");
    }
    let host = args.enable_faults.then(|| Arc::new(OwnProcess { env: Env::real() }) as Arc<dyn FaultHost>);
    if host.is_some() {
        warn!("--enable-faults is set: anyone with access to the admin API can crash or isolate this node");
    }
    let manager = ServiceManager::from_env();
    let mut process = Process { args, logs, signals, hangup, manager, restart_check: RestartCheck::default() };
    let mut running = RunningNode::start(resolved, host.clone()).await?;
    let stopped_by = loop {
        if let Some(signal) = process.supervise(&mut running).await {
            break signal;
        }
        warn!("restarting the node, because its store accepts writes again only after it is reopened");
        let resolved = running.resolved();
        running.stop().await?;
        running = RunningNode::start(resolved, host.clone()).await?;
    };
    info!(signal = stopped_by, "stopping: rejecting new requests and finishing those in flight");
    process.manager.stopping("finishing in-flight requests");
    let advice = running.unclean_stop_advice();
    tokio::select! {
        biased;
        ended = running.stop() => {
            ended?;
            info!("stopped cleanly");
            Ok(())
        }
        name = process.signals.next() => {
            Err(Failure::general(format!("received a second {name}: stopped immediately"), advice))
        }
    }
}

/// The parts of the server that outlive a restart of its node.
struct Process {
    args: ServerArgs,
    logs: Logs,
    signals: Signals,
    hangup: Signal,
    manager: ServiceManager,
    restart_check: RestartCheck,
}

impl Process {
    /// Reports the node's startup and reloads its settings. Returns the name of a shutdown signal, or `None` if the node
    /// needs a restart.
    async fn supervise(&mut self, running: &mut RunningNode) -> Option<&'static str> {
        let settings = running.settings.clone();
        let node = running.node.clone();
        node.env().tasks.spawn(crate::cli::daemon::log_queue::count_drops(node.clone()));
        info!(
            clients = settings.client_listen,
            admin = settings.admin_listen,
            peers = settings.peer_listen,
            redis = settings.options.redis.listen,
            data_dir =
                (!settings.options.fleet.ephemeral).then(|| tracing::field::display(settings.data_dir.display())),
            "listening"
        );
        let mut startup = std::pin::pin!(report_until_ready(&node, &self.manager, &settings.client_listen));
        let mut announced = false;
        let mut is_ready = false;
        let mut needs_restart = std::pin::pin!(self.restart_check.wait_until_needed(&node));
        loop {
            tokio::select! {
                biased;
                name = self.signals.next() => break Some(name),
                () = &mut needs_restart => break None,
                _ = self.hangup.recv() => reload(&self.args, &self.logs, running),
                () = &mut startup, if !is_ready => is_ready = true,
                join_state = node.wait_until_serving(), if !announced => {
                    announced = true;
                    match join_state {
                        JoinState::Refused(reason) => {
                            warn!(why = reason, "this node refuses to join the cluster; its admin API stays available until it \
                                is stopped");
                        }
                        _ => {
                            let name = &settings.config.node.name;
                            let clients = &settings.client_listen;
                            let admin = &settings.admin_listen;
                            let scheme = settings.options.tls.scheme();
                            let line = format!("{name} serves on {scheme}://{clients} (admin {scheme}://{admin})\n");
                            print_in_background(line);
                        }
                    }
                }
            }
        }
    }
}

/// Prints from a detached thread, because a closed or full stdout must not stop the node.
fn print_in_background(line: String) {
    std::thread::spawn(move || {
        if let Err(Failure { text: problem, .. }) = print(line) {
            warn!(problem, "cannot print the startup message to stdout");
        }
    });
}
