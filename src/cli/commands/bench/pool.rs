//! The idle connections of one load thread.
//!
//! Each client has one request in flight, so a node never gets more connections than there are clients. A lower limit
//! would cause constant reconnects: the clients of a closed loop gather at whichever node is slowest at the moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;

use super::target::Target;
use crate::platform::env::Env;
use crate::protocol::types::sync::Mutex;

type Sender = SendRequest<Full<Bytes>>;
type SendersByAddress = BTreeMap<Arc<str>, Vec<Sender>>;

pub(super) struct Pool {
    env: Env,
    idle: Mutex<SendersByAddress>,
}

impl Pool {
    pub(super) fn new(env: &Env) -> Self {
        Self { env: env.clone(), idle: Mutex::default() }
    }

    /// Returns an idle connection to the node, or opens one.
    pub(super) async fn take(&self, node: &Target) -> Option<Sender> {
        let pop = || self.idle.lock().get_mut(&node.address)?.pop();
        if let Some(sender) = std::iter::from_fn(pop).find(|sender| !sender.is_closed()) {
            return Some(sender);
        }
        let (sender, connection) = handshake(TokioIo::new(node.connect().await?)).await.ok()?;
        // The task exits when the sender is dropped.
        self.env.tasks.spawn(async move { drop(connection.await) });
        Some(sender)
    }

    pub(super) fn put_back(&self, node: &Target, sender: Sender) {
        self.idle.lock().entry(Arc::clone(&node.address)).or_default().push(sender);
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures_util::future::join_all;

    use super::*;
    use crate::cli::support::credentials::CredentialArgs;

    #[tokio::test]
    async fn reuses_connections_when_all_clients_gather_at_one_node_after_another() {
        const CLIENTS: usize = 24;
        let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let pool = Pool::new(&Env::real());
        for listener in listeners.iter().cycle().take(3 * listeners.len()) {
            let node = Target::new(&listener.local_addr().unwrap().to_string(), &CredentialArgs::default()).unwrap();
            for sender in join_all((0..CLIENTS).map(|_| pool.take(&node))).await {
                pool.put_back(&node, sender.unwrap());
            }
        }
        for listener in listeners {
            assert_eq!(listener.incoming().take(CLIENTS).flatten().count(), CLIENTS);
            listener.set_nonblocking(true).unwrap();
            assert!(listener.accept().is_err(), "the pool opened more connections than it has clients");
        }
    }
}
