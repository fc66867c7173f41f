//! Clients that send every kind of request through every node, and never retry.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::changes::ChangeCursor;
use quorate::listing::ListOptions;
use quorate::options::{ReadOptions, WriteOptions, WriteRequest};
use quorate::{Bucket, ChangeOptions, Error, ErrorCode, Kv, Level};

use super::MS;
use crate::world::{World, id};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Put,
    PutAtOne,
    Get,
    GetAtOne,
    Counter,
    LinearizablePut,
    LinearizableGet,
    /// An increment of one of a few linearizable keys.
    SharedIncrement,
    CachePut,
    CacheGet,
    CacheIncrement,
    List,
    Feed,
}

const KINDS: [Kind; 13] = [
    Kind::Put,
    Kind::PutAtOne,
    Kind::Get,
    Kind::GetAtOne,
    Kind::Counter,
    Kind::LinearizablePut,
    Kind::LinearizableGet,
    Kind::SharedIncrement,
    Kind::CachePut,
    Kind::CacheGet,
    Kind::CacheIncrement,
    Kind::List,
    Kind::Feed,
];
const SHARED_KEYS: u64 = 8;

/// A finished request.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) kind: Kind,
    pub(super) machine: usize,
    /// The time from the start of the load to the request.
    pub(super) at: Duration,
    /// Whether the node reported ready at that time.
    pub(super) was_ready: bool,
    pub(super) result: Result<(), Error>,
}

/// One client of one node.
struct Client {
    kind: Kind,
    machine: usize,
    timeout: Duration,
    cursor: Option<ChangeCursor>,
}

impl Client {
    async fn send(&mut self, kv: &dyn Kv, number: u64) -> Result<(), Error> {
        let (key, timeout) = (format!("{}-{number}", self.machine), self.timeout);
        let shared = (number % SHARED_KEYS).to_string();
        let write = async |mut request: WriteRequest, w| {
            request.options = WriteOptions { w, timeout, ..WriteOptions::default() };
            kv.submit(request).await.map(drop)
        };
        let read = async |id, r| kv.get(id, ReadOptions { r, timeout, ..ReadOptions::default() }).await.map(drop);
        let followed = Bucket::new("followed").unwrap();
        match self.kind {
            Kind::Put => write(WriteRequest::put(id("followed", &key), "value"), Level::Quorum).await,
            Kind::PutAtOne => write(WriteRequest::put(id("plain", &key), "value"), Level::One).await,
            Kind::Get => read(id("followed", &key), Level::Quorum).await,
            Kind::GetAtOne => read(id("plain", &key), Level::One).await,
            Kind::Counter => write(WriteRequest::increment(id("counters", &key), 1), Level::Quorum).await,
            Kind::LinearizablePut => write(WriteRequest::put(id("registers", &key), "value"), Level::Quorum).await,
            Kind::LinearizableGet => read(id("registers", &shared), Level::Quorum).await,
            Kind::SharedIncrement => write(WriteRequest::increment(id("registers", &shared), 1), Level::Quorum).await,
            Kind::CachePut => write(WriteRequest::put(id("cache", &key), "value"), Level::Quorum).await,
            Kind::CacheGet => read(id("cache", &key), Level::Quorum).await,
            Kind::CacheIncrement => write(WriteRequest::increment(id("cache", &shared), 1), Level::Quorum).await,
            Kind::List => {
                let options = ListOptions { limit: 5, r: Level::Quorum, timeout, ..ListOptions::default() };
                let gaps = kv.list(followed, options).await?.gaps;
                if gaps.is_empty() { Ok(()) } else { Err(Error::refused(ErrorCode::ReadTimeout, format!("{gaps:?}"))) }
            }
            Kind::Feed => {
                let mut options = ChangeOptions::default().with_cursor(self.cursor.clone());
                options.timeout = timeout;
                self.cursor = Some(kv.changes(followed, options).await?.cursor);
                Ok(())
            }
        }
    }
}

/// Runs one client of each kind on each node for `length`.
pub(super) async fn run(world: &World, length: Duration, timeout: Duration) -> Vec<Sent> {
    let (began, sent) = (world.time.now(), RefCell::new(Vec::new()));
    let run_client = async |mut client: Client| {
        let (kind, machine, kv) = (client.kind, client.machine, world.cluster.kv(client.machine).unwrap());
        for number in 0.. {
            let at = Duration::from_micros(world.time.now() - began);
            if at >= length {
                return;
            }
            let was_ready = world.cluster.node(machine).unwrap().ready().is_ok();
            let result = client.send(&*kv, number).await;
            sent.borrow_mut().push(Sent { kind, machine, at, was_ready, result });
            world.time.sleep(170 * MS).await;
        }
    };
    let clients =
        (0..world.cluster.len()).flat_map(|machine| KINDS.map(|kind| Client { kind, machine, timeout, cursor: None }));
    join_all(clients.map(run_client)).await;
    sent.into_inner()
}
