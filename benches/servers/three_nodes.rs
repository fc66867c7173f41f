//! Three Quorate nodes with a third of the cores each, for benchmarks that bring their own clients.

use std::path::PathBuf;
use std::time::Instant;

use tokio::time::sleep;

use crate::cluster::READY_DEADLINE;
use crate::nodes::{Nodes, POLL_INTERVAL};
use crate::options::Options;
use crate::{Result, launch, process};

pub(crate) const NODES: usize = 3;

#[derive(Default)]
pub(crate) struct Setup {
    pub(crate) settings: &'static [&'static str],
    /// The names and contents of files that `settings` and `client_flags` refer to.
    pub(crate) files: Vec<(&'static str, String)>,
    pub(crate) client_flags: &'static str,
    /// Whether the nodes encrypt their traffic to each other, as on separate machines.
    pub(crate) encrypts_peers: bool,
}

pub(crate) struct ThreeNodes {
    pub(crate) nodes: Nodes,
    /// The client ports.
    pub(crate) ports: Vec<u16>,
    binary: PathBuf,
    client_flags: &'static str,
}

impl ThreeNodes {
    /// Starts the nodes and waits until each can write to all replicas.
    pub(crate) async fn start(options: &Options, setup: Setup) -> Result<Self> {
        let mut settings: Vec<_> = setup.settings.iter().map(ToString::to_string).collect();
        settings.extend_from_slice(&options.settings);
        let mut plan = launch::quorate(options.quorate(), NODES, &settings, options.first_port)?;
        if setup.encrypts_peers {
            // This form of 127.0.0.1 counts as a name that may lead to another machine.
            for (node, [.., peer]) in plan.nodes.iter_mut().zip(&plan.quorate_ports) {
                *node += &format!(" --advertise 127.1:{peer}");
            }
        }
        let threads = Some(process::async_threads(NODES));
        let mut cluster = Self {
            nodes: Nodes::start_with_threads(&plan.program, &plan.nodes, &setup.files, threads)?,
            ports: plan.quorate_ports.iter().map(|[client, ..]| *client).collect(),
            binary: plan.program,
            client_flags: setup.client_flags,
        };
        let started = Instant::now();
        for &port in &cluster.ports {
            while let Err(error) = cluster.command(&[port], "put ready key x --blind -w all").await {
                cluster.nodes.check_running()?;
                if started.elapsed() > READY_DEADLINE {
                    return Err(format!("the cluster was not ready within {READY_DEADLINE:?}: {error}").into());
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(cluster)
    }

    /// Runs a client command of the `quorate` binary against the nodes at `ports`, and returns its output.
    pub(crate) async fn command(&self, ports: &[u16], arguments: &str) -> Result<String> {
        let endpoints: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let arguments = format!("{arguments} --endpoint {} {}", endpoints.join(","), self.client_flags);
        launch::command_in(self.nodes.dir(0), &self.binary, &arguments).await
    }
}
