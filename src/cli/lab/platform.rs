//! The clocks, disks and transports under the lab's nodes: simulated or real.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::error::LabError;
use super::spec::NodeIndex;
use crate::node::{Builder, StartError};
use crate::platform::env::{Blocking, BoxFuture, Buggify, Clock, Entropy, Env, SystemClock, Tasks};
use crate::platform::storage::memory::MemoryDisk;
use crate::platform::transport::Transport;
use crate::platform::transport::tcp::{TcpConfig, TcpTransport, TokioNet};
use crate::protocol::types::{Mono, Wall};
use crate::sim::net::{Link, SimNet};
use crate::sim::time::{SimClock, SimTime};
use crate::sim::transport::SimTransport;

/// A provider of the resources that a node needs.
pub(super) trait Platform {
    /// Returns the environment for a new process.
    fn env(&self) -> Env;
    /// Chooses a peer address for each node.
    fn addresses(&self, nodes: usize) -> Result<Vec<String>, LabError>;
    /// Creates a transport that listens at `address`.
    async fn transport(&self, env: &Env, address: &str) -> Result<Arc<dyn Transport>, LabError>;
    /// Gives a node its storage, which survives crashes.
    fn attach_storage(&self, node: usize, builder: Builder) -> Result<Builder, StartError>;
    /// Makes each flush take `time`, if the disks are simulated.
    fn set_flush_time(&self, _time: Duration) {}
}

/// Disks in memory, one per node.
struct MemoryDisks(Vec<MemoryDisk>);

impl MemoryDisks {
    fn new(nodes: usize) -> Self {
        // The disks inject no faults, so their seed has no effect.
        Self((0..nodes).map(|_| MemoryDisk::new(Arc::new(Entropy::seeded(0)))).collect())
    }

    fn attach(&self, node: usize, builder: Builder) -> Result<Builder, StartError> {
        // Release the lock of a crashed process.
        self.0[node].kill();
        Ok(builder.storage(Arc::new(self.0[node].open()?)))
    }
}

/// Virtual time and the simulator's network. Computation and disk reads take no time.
pub(super) struct Simulated {
    time: SimTime,
    net: SimNet,
    seeds: Entropy,
    disks: MemoryDisks,
}

impl Simulated {
    pub(super) fn new(time: SimTime, seed: u64, nodes: usize) -> Self {
        // The spec's delays are added on top. One tick keeps time moving even if they are zero.
        let tick = Duration::from_micros(1);
        let link = Link { delay_min: tick, delay_max: tick, ..Link::default() };
        let seeds = Entropy::seeded(seed);
        Self {
            time,
            net: SimNet::new(time, seeds.u64(), link, &Tasks::default()),
            seeds,
            disks: MemoryDisks::new(nodes),
        }
    }
}

impl Platform for Simulated {
    fn env(&self) -> Env {
        Env {
            clock: SimClock::new(self.time),
            entropy: Arc::new(Entropy::seeded(self.seeds.u64())),
            tasks: Tasks::default(),
            blocking: Blocking::Inline,
            buggify: Buggify::default(),
        }
    }

    fn addresses(&self, nodes: usize) -> Result<Vec<String>, LabError> {
        Ok((0..nodes).map(|node| format!("{}:7402", NodeIndex(node))).collect())
    }

    async fn transport(&self, _: &Env, _: &str) -> Result<Arc<dyn Transport>, LabError> {
        Ok(SimTransport::new(&self.net, SimClock::new(self.time)))
    }

    fn attach_storage(&self, node: usize, builder: Builder) -> Result<Builder, StartError> {
        self.disks.attach(node, builder)
    }

    fn set_flush_time(&self, time: Duration) {
        self.disks.0.iter().for_each(|disk| disk.set_flush_time(time));
    }
}

/// Real time, TCP on loopback, and RocksDB if the build has it.
pub(super) struct Real<'a> {
    directory: &'a Path,
    memory: Option<MemoryDisks>,
}

impl<'a> Real<'a> {
    pub(super) fn new(directory: &'a Path, nodes: usize) -> Self {
        Self { directory, memory: cfg!(not(feature = "rocksdb")).then(|| MemoryDisks::new(nodes)) }
    }
}

impl Platform for Real<'_> {
    fn env(&self) -> Env {
        precise_env()
    }

    fn addresses(&self, nodes: usize) -> Result<Vec<String>, LabError> {
        // Keep all the listeners open at once, so that their ports differ.
        let listeners = (0..nodes).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<Vec<_>, _>>()?;
        listeners.iter().map(|listener| Ok(listener.local_addr()?.to_string())).collect()
    }

    async fn transport(&self, env: &Env, address: &str) -> Result<Arc<dyn Transport>, LabError> {
        let config = TcpConfig { listen: Some(address.to_owned()), ..TcpConfig::default() };
        Ok(Arc::new(TcpTransport::bind(env.clone(), Arc::new(TokioNet), config).await?))
    }

    fn attach_storage(&self, node: usize, builder: Builder) -> Result<Builder, StartError> {
        match &self.memory {
            Some(disks) => disks.attach(node, builder),
            None => Ok(builder.data_dir(self.directory.join(NodeIndex(node).to_string()))),
        }
    }
}

/// Returns a real environment whose timers are accurate to well below a millisecond.
pub(super) fn precise_env() -> Env {
    Env { clock: Arc::new(PreciseClock::default()), ..Env::real() }
}

/// The most by which a tokio timer fires late on an idle machine. It would dwarf the delays of a LAN.
const TIMER_SLACK: Duration = Duration::from_millis(2);

/// The system clock, with the last [`TIMER_SLACK`] of each sleep spent on a blocking thread.
#[derive(Default)]
struct PreciseClock(Arc<SystemClock>);

impl Clock for PreciseClock {
    fn now(&self) -> Mono {
        self.0.now()
    }

    fn wall(&self) -> Wall {
        self.0.wall()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let clock = Arc::clone(&self.0);
        let end = self.now() + time;
        Box::pin(async move {
            if let Some(coarse) = end.since(clock.now()).checked_sub(TIMER_SLACK) {
                clock.sleep(coarse).await;
            }
            if clock.now() < end {
                // Fails only if the runtime is shutting down.
                let _ = tokio::task::spawn_blocking(move || std::thread::sleep(end.since(clock.now()))).await;
            }
        })
    }
}
