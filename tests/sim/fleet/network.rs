//! The simulated DNS, and the transport through which an instance queries it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use prost::Message as _;
use quorate::platform::env::BoxFuture;
use quorate::platform::transport::RejectionCause;
use quorate::platform::transport::messages::{Request, RequestBody};
use quorate::platform::transport::{CallError, CallResponse, Handler, Hello, Transport};
use quorate::protocol::types::StoreId;
use quorate::sim::transport::SimTransport;

/// A name without records.
pub(super) const MISSING_NAME: &str = "peers.later.internal:7402";
/// The seed of every instance.
pub(super) const SEED_NAME: &str = "peers.shop.internal:7402";

/// A wrong result of a lookup.
#[derive(Clone, Debug)]
pub(super) enum DnsFault {
    Lists(Vec<String>),
    Fails,
}

/// The records of [`SEED_NAME`], and the faults of each instance's resolver.
#[derive(Default)]
pub(super) struct Dns {
    records: Mutex<BTreeSet<String>>,
    faults: Mutex<BTreeMap<String, DnsFault>>,
}

impl Dns {
    pub(super) fn add(&self, address: &str) {
        self.records.lock().unwrap().insert(address.to_owned());
    }

    pub(super) fn remove(&self, address: &str) {
        self.records.lock().unwrap().remove(address);
    }

    pub(super) fn records(&self) -> Vec<String> {
        self.records.lock().unwrap().iter().cloned().collect()
    }

    /// Gives the lookups of the instance at `client` a wrong result, until [`Dns::repair`].
    pub(super) fn set_fault(&self, client: &str, fault: DnsFault) {
        self.faults.lock().unwrap().insert(client.to_owned(), fault);
    }

    /// Makes the instances at these addresses see only each other.
    pub(super) fn confine(&self, group: &[String]) {
        group.iter().for_each(|client| self.set_fault(client, DnsFault::Lists(group.to_vec())));
    }

    pub(super) fn repair(&self) {
        self.faults.lock().unwrap().clear();
    }

    fn lookup(&self, client: &str) -> io::Result<Vec<String>> {
        let mut addresses = match self.faults.lock().unwrap().get(client) {
            None => self.records(),
            Some(DnsFault::Lists(addresses)) => addresses.clone(),
            Some(DnsFault::Fails) => Vec::new(),
        };
        if addresses.is_empty() {
            return Err(io::Error::other("the name could not be resolved"));
        }
        // Each client gets its own order, as from a server that rotates its records.
        let rotation = client.bytes().map(usize::from).sum::<usize>() % addresses.len();
        addresses.rotate_left(rotation);
        Ok(addresses)
    }
}

/// Bytes of the requests and replies of all instances.
#[derive(Default)]
pub(super) struct Traffic {
    pub(super) gossip: AtomicUsize,
    pub(super) total: AtomicUsize,
}

/// A simulated transport that resolves names and counts its traffic.
pub(super) struct InstanceTransport {
    pub(super) inner: Arc<SimTransport>,
    pub(super) address: String,
    pub(super) dns: Arc<Dns>,
    pub(super) traffic: Arc<Traffic>,
}

impl InstanceTransport {
    fn lookup(&self, address: &str) -> io::Result<Vec<String>> {
        match address {
            SEED_NAME => self.dns.lookup(&self.address),
            MISSING_NAME => Err(io::Error::other("the name could not be resolved")),
            _ => Ok(vec![address.to_owned()]),
        }
    }
}

impl Transport for InstanceTransport {
    fn serve(&self, hello: Hello, handler: Arc<dyn Handler>) {
        self.inner.serve(hello, handler);
    }

    fn call(
        &self,
        address: &str,
        expect: Option<StoreId>,
        request: Request,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<CallResponse, CallError>> {
        let addresses = match self.lookup(address) {
            Ok(addresses) => addresses,
            Err(error) => return Box::pin(async move { Err(CallError::not_sent(error.to_string())) }),
        };
        // The simulated handshake does not notice this, as that of TCP does.
        if addresses[0] == self.address {
            return Box::pin(async { Err(CallError::rejected(RejectionCause::Myself, "connected to self")) });
        }
        let is_gossip = matches!(request.ask, Some(RequestBody::Gossip(_)));
        let request_bytes = request.encoded_len();
        let traffic = Arc::clone(&self.traffic);
        let call = self.inner.call(&addresses[0], expect, request, deadline);
        Box::pin(async move {
            let response = call.await?;
            let bytes = request_bytes + response.reply.encoded_len();
            traffic.total.fetch_add(bytes, Ordering::Relaxed);
            if is_gossip {
                traffic.gossip.fetch_add(bytes, Ordering::Relaxed);
            }
            Ok(response)
        })
    }

    fn resolve(&self, address: &str) -> Option<BoxFuture<'static, io::Result<Vec<String>>>> {
        Some(Box::pin(std::future::ready(self.lookup(address))))
    }

    fn shutdown(&self) -> BoxFuture<'static, ()> {
        self.inner.shutdown()
    }
}
