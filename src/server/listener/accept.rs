//! The accept loop of a client protocol.
//!
//! At `max_connections`, the longest idle connection is evicted, so that slow sockets cannot lock others out. If all
//! are busy, the new connection is refused. Replies have a write timeout.
//!
//! On shutdown the loop stops accepting, closes idle connections and gives in-flight requests `drain` to finish.
//! Dropping the future closes all connections immediately.

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::connections::{CloseSignal, Connection, Connections};
use super::response_budget::ResponseBudget;
use super::write_timeout::WriteTimeout;
use crate::platform::env::Env;
use crate::platform::env::compute::own_task;
use crate::platform::metrics::Metrics;
use crate::platform::request::RequestContext;
use crate::protocol::types::Setting;

/// Maximum number of excess connections being sent a refusal at once. Further ones are closed without a response.
const MAX_CONCURRENT_REJECTIONS: usize = 64;

/// Time and byte limits for discarding a rejected client's request before closing.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 1 << 20;

/// Connection limits of one listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ServeLimits {
    /// Maximum number of open connections.
    pub max_connections: usize,
    /// Time limit for receiving a complete request head. Also the idle timeout.
    pub head_time: Duration,
    /// Buffer size per connection in bytes. A request head must fit in it.
    pub max_head: usize,
    /// Time allowed for in-flight requests to finish at shutdown.
    pub drain: Duration,
}

impl Default for ServeLimits {
    fn default() -> Self {
        Self {
            max_connections: 4096,
            // A load balancer must close an idle connection first, and most do so after 60 seconds.
            head_time: Duration::from_secs(65),
            max_head: 128 * 1024,
            drain: Duration::from_secs(20),
        }
    }
}

/// The byte stream of a client connection.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// A source of client connections.
pub trait Accept {
    /// The stream of an accepted connection.
    type Io: Stream;

    /// Waits for a connection, and returns it with the client's address if that is known. Must be cancel safe.
    fn accept(&mut self) -> impl Future<Output = (Self::Io, Option<SocketAddr>)> + Send;

    /// Returns this node's address on an accepted connection, if that is known.
    fn local_address(&self, io: &Self::Io) -> Option<SocketAddr>;
}

/// A wire protocol that clients speak.
pub(crate) trait Protocol {
    /// Returns the reply to a connection that exceeds the limit, and has arrived at the address `local`.
    fn too_many_connections(&self, local: Option<SocketAddr>) -> Vec<u8>;

    /// Returns the budget that the protocol's responses count against. Stalled clients are disconnected sooner while it
    /// refuses responses.
    fn response_budget(&self) -> Option<Arc<ResponseBudget>> {
        None
    }

    /// Serves one connection. The future must mark its requests on `connection`, obey its [`CloseSignal`] and enforce
    /// the `head_time` and `max_head` of `limits`.
    fn serve<Io: Stream>(
        &self,
        io: Io,
        connection: Arc<Connection>,
        limits: ServeLimits,
    ) -> impl Future<Output = ()> + Send + 'static;
}

/// Serves `protocol` on `listener` until `shutdown`, then drains. Returns when all connections have closed. Updated
/// limits apply to new connections only. Each loop needs its own `connections`.
pub(crate) async fn accept_loop(
    mut listener: impl Accept,
    protocol: impl Protocol,
    connections: Arc<Connections>,
    limits: Setting<ServeLimits>,
    env: Env,
    metrics: Arc<Metrics>,
    shutdown: CancellationToken,
) {
    let tracker = TaskTracker::new();
    let refusing = TaskTracker::new();
    let _close_on_drop = CloseAllOnDrop(&connections);
    loop {
        let (io, remote) = tokio::select! {
            biased;
            () = shutdown.cancelled() => break,
            accepted = listener.accept() => accepted,
        };

        let local = listener.local_address(&io);
        let limits = limits.get();
        let Some(mut connection) = connections.open(limits.max_connections) else {
            metrics.http.connections_refused.inc();
            if refusing.len() < MAX_CONCURRENT_REJECTIONS {
                let refusal = protocol.too_many_connections(local);
                let env = env.clone();
                refusing.spawn(async move { respond_and_close(io, &refusal, &env).await });
            }
            continue;
        };

        metrics.http.connections.inc();
        connection.remote = remote;
        connection.local = local;
        let io = WriteTimeout::new(io, limits.head_time, Arc::clone(&env.clock), protocol.response_budget());
        // Boxed, because a future that is moved into another one and awaited there takes its space twice.
        let served = Box::pin(protocol.serve(io, Arc::new(connection), limits));
        let metrics = Arc::clone(&metrics);
        tracker.spawn(async move {
            // Access control adds the client to the context.
            own_task(RequestContext::default().scope(served)).await;
            metrics.http.connections.dec();
        });
    }

    drop(listener);
    connections.signal_all(CloseSignal::Finish);
    tracker.close();
    tokio::select! {
        biased;
        () = tracker.wait() => {}
        () = env.clock.sleep(limits.get().drain) => {
            tracing::warn!(connections = tracker.len(), "closing connections that did not finish within the drain timeout");
            connections.signal_all(CloseSignal::Close);
            tracker.wait().await;
        }
    }
}

/// Guard that closes every connection when the accept loop is dropped.
struct CloseAllOnDrop<'a>(&'a Connections);

impl Drop for CloseAllOnDrop<'_> {
    fn drop(&mut self) {
        self.0.signal_all(CloseSignal::Close);
    }
}

/// Sends a complete response without parsing the request, then closes the connection.
pub(crate) async fn respond_and_close(mut io: impl Stream, response: &[u8], env: &Env) {
    let respond = async {
        io.write_all(response).await?;
        io.shutdown().await?;
        // Closing with unread data would reset the connection and lose the response.
        tokio::io::copy(&mut (&mut io).take(LINGER_BYTES), &mut tokio::io::sink()).await
    };
    tokio::select! {
        biased;
        // Ignore errors: the client may already have disconnected.
        _ = respond => {}
        () = env.clock.sleep(LINGER) => {}
    }
}
