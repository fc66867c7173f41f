//! Two faults at once, on real processes (I-CLOCK, I-IN-FORCE, I-PURGE).
//!
//! Each test fails with release 0.6.0 in `QUORATE_SERVER_BINARY`.

mod buckets;
mod clocks;
mod joiners;

use std::time::Duration;

use quorate::kv::admin::{FaultKind, FaultRequest};
use quorate::options::{Lifetime, WriteOptions, WriteRequest};
use quorate::{Error, Kv as _, Level, WriteAnswer};

use crate::linearizable::TIMEOUT;
use crate::support::server::Server;

const KEYS: [&str; 10] = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
const TEN_MINUTES: Lifetime = Lifetime::For(Duration::from_secs(600));

/// Cuts or heals the link from `server` to the node with this index.
async fn set_link(server: &Server, peer: usize, kind: FaultKind) {
    let request = FaultRequest { peer: Some(format!("n{peer}")), ..FaultRequest::new(kind) };
    server.client().set_fault(&request).await.unwrap();
}

/// Cuts the nodes from index `first` on off from the others.
async fn cut_off(servers: &[Server], first: usize) {
    for server in &servers[first..] {
        for peer in 0..first {
            set_link(server, peer, FaultKind::Cut).await;
        }
    }
}

async fn submit(server: &Server, request: WriteRequest, w: Level, ttl: Lifetime) -> Result<WriteAnswer, Error> {
    let options = WriteOptions { w, ttl, timeout: TIMEOUT, ..WriteOptions::default() };
    server.client().submit(request.with_options(options)).await
}
