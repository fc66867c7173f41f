//! Keeps the Redis port closed while the node is drained, so that TCP checks fail and clients connect elsewhere.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::server::Server;
use crate::protocol::types::Setting;
use crate::server::listener::accept::{ServeLimits, accept_loop};
use crate::server::listener::connections::Connections;
use crate::server::listener::socket::{TcpSocket, bind_resolved};

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const BIND_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The listening side of a [`Server`].
pub(crate) struct Port {
    pub(crate) server: Arc<Server>,
    /// The bound address, which is bound again after a drain.
    pub(crate) address: SocketAddr,
    pub(crate) connections: Arc<Connections>,
    pub(crate) limits: Setting<ServeLimits>,
    pub(crate) shutdown: CancellationToken,
}

impl Port {
    /// Serves clients until shutdown, except while the node is drained. Returns when all connections have closed.
    pub(crate) async fn serve(self, mut listener: TcpListener) {
        loop {
            self.serve_until_drained(listener).await;
            listener = tokio::select! {
                biased;
                () = self.shutdown.cancelled() => return,
                reopened = self.reopen() => reopened,
            };
        }
    }

    async fn serve_until_drained(&self, listener: TcpListener) {
        let server = Arc::clone(&self.server);
        let stop = self.shutdown.child_token();
        let env = server.env.clone();
        let metrics = Arc::clone(&server.metrics);
        let socket = TcpSocket::new(listener, env.clone());
        #[cfg(tls)]
        let socket = crate::server::listener::tls::TlsListener::new(
            socket,
            Arc::clone(&server.security),
            env.clone(),
            |cause| format!("-ERR {cause}; use rediss:// or --tls\r\n").into_bytes(),
        );
        let connections = Arc::clone(&self.connections);
        let limits = self.limits.clone();
        let stop_when_drained = async {
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = self.wait_until_draining_is(true) => stop.cancel(),
            }
        };
        join(accept_loop(socket, server, connections, limits, env, metrics, stop.clone()), stop_when_drained).await;
    }

    /// Listens again once the drain has been undone.
    async fn reopen(&self) -> TcpListener {
        loop {
            self.wait_until_draining_is(false).await;
            match bind_resolved(self.address) {
                Ok(listener) => return listener,
                Err(error) => tracing::warn!(%error, address = %self.address, "cannot reopen the Redis port; retrying"),
            }
            self.server.env.clock.sleep(BIND_RETRY_INTERVAL).await;
        }
    }

    async fn wait_until_draining_is(&self, wanted: bool) {
        let has_changed = || self.server.node.is_draining() == wanted;
        self.server.env.no_deadline().wait_until(DRAIN_POLL_INTERVAL, has_changed).await;
    }
}
