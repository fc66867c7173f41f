//! Clients that write without a pause, to keys of their own and to keys that they share. Any failed request fails the test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use quorate::options::{ClientConfig, WriteOptions};
use quorate::platform::env::Env;
use quorate::{BucketHandle, Client, ContextToken, Kv, Level};
use tokio::task::JoinSet;

use crate::run_cli;
use crate::support::data::{self, for_each_concurrent};
use crate::support::server::Server;
use crate::support::wait::until;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Number of rounds to wait for in each state of the cluster. A round has four writes.
const ROUNDS_PER_STAGE: usize = 125;
const REGISTERS: &str = "load-registers";
const COUNTERS: &str = "load-counters";
const SHARED_KEY: &str = "shared";

/// The latest round of each client.
type Progress = BTreeMap<usize, usize>;

#[derive(Default)]
struct Shared {
    rounds: AtomicUsize,
    stop: AtomicBool,
}

pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: JoinSet<()>,
}

impl Load {
    /// Starts a client for each node. Each prefers a different one, so both releases coordinate requests.
    pub(crate) fn start(servers: &[Server]) -> Self {
        run_cli(&servers[0], &format!("bucket set {REGISTERS} mode=linearizable --timeout 10s"));
        run_cli(&servers[0], &format!("bucket set {COUNTERS} mode=counter --timeout 10s"));

        let shared = Arc::new(Shared::default());
        let mut endpoints: Vec<_> = servers.iter().map(|node| format!("http://{}", node.client_address())).collect();
        let mut clients = JoinSet::new();
        for number in 0..servers.len() {
            endpoints.rotate_left(1);
            let client = Client::new(ClientConfig::new(endpoints.clone()), Env::real()).unwrap();
            clients.spawn(run_client(number, client.without_routing(), Arc::clone(&shared)));
        }
        Self { shared, clients }
    }

    pub(crate) async fn wait_for_more_writes(&mut self) {
        let rounds = || self.shared.rounds.load(Ordering::Relaxed);
        let target = rounds() + ROUNDS_PER_STAGE;
        until("the clients make progress", async || rounds() >= target).await;
        assert!(self.clients.try_join_next().is_none(), "a client has failed");
    }

    /// Lets each client finish its round, and returns the number of rounds.
    pub(crate) async fn stop(self) -> usize {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        self.shared.rounds.load(Ordering::Relaxed)
    }

    /// Checks that each write of the rounds has been applied exactly once.
    pub(crate) async fn assert_stored(server: &Server, rounds: usize, r: Level) {
        let client = &server.client();
        for_each_concurrent(0..rounds, |round| assert_own_key(client, round, r)).await;

        let expected = i64::try_from(rounds).ok();
        assert_eq!(open(client, REGISTERS).json::<i64>().get(SHARED_KEY).await.unwrap(), expected);
        assert_eq!(open(client, COUNTERS).counters().get(SHARED_KEY).await.unwrap(), expected);
        assert_eq!(read_progress(client).await.0.values().max(), Some(&(rounds - 1)));
    }
}

async fn run_client(number: usize, client: Client, shared: Arc<Shared>) {
    let (registers, counters) = (open(&client, REGISTERS), open(&client, COUNTERS).counters());
    let mut previous = None;
    while !shared.stop.load(Ordering::Relaxed) {
        let round = shared.rounds.fetch_add(1, Ordering::Relaxed);
        client.put(data::id(&round.to_string()), round.to_string().into(), data::write(Level::Quorum)).await.unwrap();
        assert_own_key(&client, round, Level::Quorum).await;

        registers.increment(SHARED_KEY, 1).await.unwrap();
        counters.increment(SHARED_KEY, 1).await.unwrap();

        let (mut progress, context) = read_progress(&client).await;
        assert_eq!(progress.insert(number, round), previous.replace(round), "client {number} has lost its update");
        let options = WriteOptions { context: Some(context), ..data::write(Level::Quorum) };
        client.put(data::id(SHARED_KEY), serde_json::to_string(&progress).unwrap().into(), options).await.unwrap();
    }
}

fn open(client: &Client, bucket: &str) -> BucketHandle {
    BucketHandle::new(client.clone(), bucket).unwrap().timeout(TIMEOUT)
}

async fn assert_own_key(client: &Client, round: usize, r: Level) {
    let read = client.get(data::id(&round.to_string()), data::read(r)).await.unwrap();
    assert!(!read.siblings.is_empty(), "acknowledged write {round} is missing");
    for sibling in read.siblings {
        assert_eq!(sibling.value.unwrap().bytes, round.to_string());
    }
}

/// Reads the key that all clients update, and merges its siblings.
async fn read_progress(client: &Client) -> (Progress, ContextToken) {
    let read = client.get(data::id(SHARED_KEY), data::read(Level::Quorum)).await.unwrap();
    let mut merged = Progress::new();
    for sibling in read.siblings {
        for (number, round) in serde_json::from_slice::<Progress>(&sibling.value.unwrap().bytes).unwrap() {
            let latest = merged.entry(number).or_default();
            *latest = round.max(*latest);
        }
    }
    (merged, read.context)
}
