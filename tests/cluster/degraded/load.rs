//! Every kind of request through every node, at a fixed rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::Client;
use quorate::kv::{Error, Kv, ReadOptions, WriteRequest};
use tokio::time::{Instant, sleep_until};

use super::{CACHE, COUNTERS, REGISTERS};
use crate::linearizable::id;
use crate::support::server::Server;

const PLAIN: &str = "plain";
const REQUESTS_PER_SECOND: u32 = 80;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Put,
    Get,
    Counter,
    LinearizablePut,
    CachePut,
}

impl Kind {
    pub(super) const ALL: [Self; 5] = [Self::Put, Self::Get, Self::Counter, Self::LinearizablePut, Self::CachePut];

    /// Sends one request for a new key, with the default level and timeout.
    pub(super) async fn send(self, client: &Client) -> Result<(), Error> {
        static KEYS: AtomicU64 = AtomicU64::new(0);
        let key = format!("key{}", KEYS.fetch_add(1, Ordering::Relaxed));
        let write = match self {
            Self::Get => return client.get(id(PLAIN, &key), ReadOptions::default()).await.map(drop),
            Self::Put => WriteRequest::put(id(PLAIN, &key), "value"),
            Self::Counter => WriteRequest::increment(id(COUNTERS, &key), 1),
            Self::LinearizablePut => WriteRequest::put(id(REGISTERS, &key), "value"),
            Self::CachePut => WriteRequest::put(id(CACHE, &key), "value"),
        };
        client.submit(write).await.map(drop)
    }
}

/// A finished request.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) kind: Kind,
    pub(super) node: usize,
    /// The time from the start of the load until the request was due.
    pub(super) at: Duration,
    /// Whether the node answered 200 to a `/readyz` that was sent at the same time.
    pub(super) was_ready: bool,
    pub(super) result: Result<(), Error>,
}

/// Sends one request of each kind to each node in turn for `length`, without waiting for earlier ones.
pub(super) async fn run(servers: &[Server], length: Duration) -> Vec<Sent> {
    let clients: Vec<Client> = servers.iter().map(Server::client).collect();
    let (began, interval) = (Instant::now(), Duration::from_secs(Kind::ALL.len() as u64) / REQUESTS_PER_SECOND);
    let send_round = async |(at, node): (Duration, usize)| {
        sleep_until(began + at).await;
        let requests = join_all(Kind::ALL.map(|kind| kind.send(&clients[node])));
        let (readiness, results) = tokio::join!(servers[node].readyz(), requests);
        let was_ready = matches!(readiness, Ok((200, _)));
        let sent = Kind::ALL.into_iter().zip(results).map(|(kind, result)| Sent { kind, node, at, was_ready, result });
        sent.collect::<Vec<_>>()
    };
    let times = (0_u32..).map(|round| interval * round).take_while(|at| *at < length);
    join_all(times.zip((0..servers.len()).cycle()).map(&send_round)).await.into_iter().flatten().collect()
}
