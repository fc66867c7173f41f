//! Embedded members that find each other over loopback TCP through one name, whose addresses the test controls.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::options::NodeOptions;
use quorate::platform::env::{BoxFuture, Env};
use quorate::platform::transport::tcp::{Listener, Net, Stream, TcpConfig, TcpTransport, TokioNet};
use quorate::{BucketHandle, Builder, Level, Node};
use serde_json::json;

use crate::support::ports::free_addresses;
use crate::support::wait::until;

/// The shortest `cluster.remove_after` that a fleet accepts.
pub(super) const REMOVE_AFTER: Duration = Duration::from_secs(5);
const SEED: &str = "peers.test:7402";
/// A limit that a busy machine does not reach, for requests and hand-overs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Real sockets, with a name server that knows only [`SEED`].
#[derive(Default)]
pub(super) struct Dns {
    addresses: Mutex<Vec<String>>,
    lookups: AtomicUsize,
}

impl Dns {
    /// Adds an address to the name. Answers are not sorted.
    pub(super) fn list(&self, address: &str) {
        self.addresses.lock().unwrap().insert(0, address.to_owned());
    }

    pub(super) fn unlist(&self, address: &str) {
        self.addresses.lock().unwrap().retain(|listed| listed != address);
    }

    pub(super) fn lookups(&self) -> usize {
        self.lookups.load(Ordering::Relaxed)
    }

    /// Prepares a node at `address` whose only seed is the name. With `RUST_LOG` set, it logs.
    pub(super) async fn builder(self: &Arc<Self>, address: &str) -> Builder {
        if std::env::var_os("RUST_LOG").is_some() {
            let _already_installed = tracing_subscriber::fmt::try_init();
        }
        let tcp = TcpConfig { listen: Some(address.to_owned()), ..TcpConfig::default() };
        let transport = TcpTransport::bind(Env::real(), Arc::clone(self) as Arc<dyn Net>, tcp).await.unwrap();
        Node::builder().transport(Arc::new(transport)).peer_listen(address).seeds([SEED])
    }
}

impl Net for Dns {
    fn bind(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        TokioNet.bind(address)
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<String>>> {
        let mut answer = vec![address.to_owned()];
        if address == SEED {
            self.lookups.fetch_add(1, Ordering::Relaxed);
            answer.clone_from(&self.addresses.lock().unwrap());
        }
        Box::pin(async move { Ok(answer) })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        assert_ne!(address, SEED, "the name must be resolved first");
        TokioNet.connect(address)
    }
}

/// The instances of an application, as its orchestrator sees them.
pub(super) struct Fleet {
    /// The running members, oldest first.
    pub(super) nodes: Vec<Node>,
    dns: Arc<Dns>,
    founders: usize,
}

impl Fleet {
    /// Starts one member for each entry of `regions`, and waits until they are one cluster.
    pub(super) async fn start(regions: &[&str]) -> Self {
        let mut fleet = Self { nodes: Vec::new(), dns: Arc::default(), founders: regions.len() };
        fleet.add(regions).await;
        fleet.wait_until_settled().await;
        fleet
    }

    /// Starts members at new addresses, and waits until they are ready.
    pub(super) async fn add(&mut self, regions: &[&str]) {
        for (address, region) in free_addresses(regions.len()).iter().zip(regions) {
            self.dns.list(address);
            let node = self.start_member(address, region).await;
            self.nodes.push(node);
        }
        wait_until_ready(&self.nodes[self.nodes.len() - regions.len()..]).await;
    }

    async fn start_member(&self, address: &str, region: &str) -> Node {
        let mut options = NodeOptions::default();
        options.fleet.remove_after = REMOVE_AFTER;
        let builder = self.dns.builder(address).await.options(options).ephemeral(true).bootstrap_expect(self.founders);
        builder.region(region).link_faults().start().await.unwrap()
    }

    /// Shuts down the oldest members together, and checks that each handed over.
    pub(super) async fn stop_oldest(&mut self, count: usize) {
        let stopping: Vec<Node> = self.nodes.drain(..count).collect();
        let stops = stopping.iter().map(async |node| {
            node.shutdown_within(TIMEOUT).await.unwrap();
            self.dns.unlist(&node.config().node.peer_address);
        });
        join_all(stops).await;
    }

    /// Crashes the oldest members together. The name keeps their addresses.
    pub(super) async fn crash_oldest(&mut self, count: usize) -> Vec<Node> {
        let crashed: Vec<Node> = self.nodes.drain(..count).collect();
        join_all(crashed.iter().map(Node::crash)).await;
        crashed
    }

    /// Starts empty members with the names, addresses and regions of crashed ones, and waits until they are ready.
    pub(super) async fn restart(&mut self, crashed: Vec<Node>) {
        for old in &crashed {
            let node = self.start_member(&old.config().node.peer_address, &old.config().node.region).await;
            self.nodes.push(node);
        }
        wait_until_ready(&self.nodes).await;
    }

    pub(super) async fn wait_until_settled(&self) {
        wait_until_settled(&self.nodes).await;
    }

    /// Creates the cache bucket `pages` through every member, as the instances of an application do.
    pub(super) async fn ensure_cache(&self) {
        for node in &self.nodes {
            bucket(node, "pages").ensure(json!({"role": "cache", "ttl": "10m"})).await.unwrap();
        }
        self.wait_until_settled().await;
    }

    /// Checks that each member's puts to `pages` are hits on every member of its region.
    pub(super) async fn assert_cache_works(&self, value: &'static str) {
        for (index, writer) in self.nodes.iter().enumerate() {
            let region = &writer.config().node.region;
            for key in (0..10).map(|number| format!("{value}-{index}-{number}")) {
                bucket(writer, "pages").put(&key, value).await.unwrap();
                for reader in self.nodes.iter().filter(|reader| reader.config().node.region == *region) {
                    assert_eq!(bucket(reader, "pages").get(&key).await.unwrap(), Some(value.into()), "{key}");
                }
            }
        }
    }

    /// Shuts down all members together, so that none stays to take the data.
    pub(super) async fn stop(mut self) {
        self.stop_oldest(self.nodes.len()).await;
    }
}

pub(super) async fn wait_until_ready(nodes: &[Node]) {
    for node in nodes {
        let waited = tokio::time::timeout(2 * TIMEOUT, node.wait_until_ready()).await;
        assert!(matches!(waited, Ok(Ok(()))), "not ready: {waited:?}, {:?}, {:?}", node.ready(), node.status());
    }
}

/// Waits until exactly `nodes` are the members of one cluster, all are up, and no layout change is in progress.
pub(super) async fn wait_until_settled(nodes: &[Node]) {
    let is_settled = |node: &Node| {
        let status = node.status();
        let first = nodes[0].status();
        let are_all_up = status.members.len() == nodes.len() && status.members.iter().all(|peer| peer.state == "up");
        let agrees = status.cluster == first.cluster && status.layout == first.layout;
        are_all_up && agrees && node.ring().live.len() == 1 && node.ready().is_ok()
    };
    until(&format!("{} members have settled", nodes.len()), async || nodes.iter().all(is_settled)).await;
}

pub(super) fn has_warning(node: &Node, code: &str) -> bool {
    node.status().attention.iter().any(|warning| warning.code == code)
}

pub(super) fn bucket(node: &Node, name: &str) -> BucketHandle {
    node.open_bucket(name).unwrap().timeout(TIMEOUT)
}

/// Writes `count` keys to the store bucket `orders`. Each value equals its key.
pub(super) async fn write_orders(node: &Node, count: usize, level: Level) {
    let orders = bucket(node, "orders").write_level(level);
    for key in (0..count).map(|number| format!("order-{number}")) {
        orders.put(&key, key.clone()).await.unwrap();
    }
}

/// Checks that a quorum read through every node returns each key that [`write_orders`] wrote.
pub(super) async fn assert_orders_are_readable(nodes: &[Node], count: usize) {
    for node in nodes {
        let orders = bucket(node, "orders");
        for key in (0..count).map(|number| format!("order-{number}")) {
            let found = orders.get(&key).await.unwrap();
            assert_eq!(found, Some(key.into()), "through {}", node.config().node.name);
        }
    }
}
