//! Running servers, and the built-in load generator that sends them requests.

use std::ops::Range;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::{self, Protocol};
use crate::launch::Plan;
use crate::load::{Generator, Load};
use crate::measurement::Measurement;
use crate::nodes::{Nodes, POLL_INTERVAL};

pub(crate) const READY_DEADLINE: Duration = Duration::from_secs(90);

pub(crate) struct Cluster {
    pub(crate) nodes: Nodes,
    protocol: Protocol,
    entry_ports: Vec<u16>,
    quorate_ports: Vec<[u16; 3]>,
    generator: Generator,
}

impl Cluster {
    /// Starts the nodes, stores `keys` values and warms up the read path.
    pub(crate) async fn start(plan: Plan, value_size: usize, keys: u64) -> Result<Self> {
        let Plan { program, nodes, protocol, entry_ports, quorate_ports } = plan;
        let (nodes, generator) = (Nodes::start(&program, &nodes, &[])?, Generator::new(value_size));
        let mut cluster = Self { nodes, protocol, entry_ports, quorate_ports, generator };
        cluster.ready_port().await?;
        let loading = cluster.measure(Load::insert(keys)).await?;
        eprintln!("loaded {keys} keys into {}: {loading}", program.display());
        cluster.measure(Load::read(Duration::from_millis(300))).await?;
        Ok(cluster)
    }

    /// Applies a load. Its cost includes the background work that it leaves behind, such as compaction.
    pub(crate) async fn measure(&mut self, load: Load) -> Result<Measurement> {
        self.measure_with(async |cluster, port| cluster.generator.run(cluster.protocol, port, load).await).await
    }

    /// Like [`Cluster::measure`], for a load that `apply` generates on the given entry port.
    pub(crate) async fn measure_with(
        &mut self,
        apply: impl AsyncFnOnce(&Self, u16) -> Result<Measurement>,
    ) -> Result<Measurement> {
        let port = self.entry_port().await?;
        let before = self.nodes.usage()?;
        let result = apply(self, port).await;
        self.nodes.add_usage(before, result).await
    }

    /// Returns a metric of some Quorate nodes, summed over the nodes and its labels.
    pub(crate) async fn metric(&self, nodes: Range<usize>, name: &str) -> Result<f64> {
        let mut sum = 0.0;
        for [_, admin_port, _] in &self.quorate_ports[nodes] {
            sum += client::metric(*admin_port, name).await?;
        }
        Ok(sum)
    }

    pub(crate) async fn entry_port(&mut self) -> Result<u16> {
        // Only etcd has several candidates, because its leader can change.
        if let [only] = self.entry_ports[..] { Ok(only) } else { self.ready_port().await }
    }

    async fn ready_port(&mut self) -> Result<u16> {
        let (started, mut reason) = (Instant::now(), "no response".to_owned());
        while started.elapsed() < READY_DEADLINE {
            self.nodes.check_running()?;
            for &port in &self.entry_ports {
                match timeout(READY_DEADLINE / 6, client::check_ready(self.protocol, port)).await {
                    Ok(Ok(())) => return Ok(port),
                    Ok(Err(error)) => reason = error.to_string(),
                    Err(_) => {}
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(format!("the cluster was not ready within {READY_DEADLINE:?}: {reason}").into())
    }
}
