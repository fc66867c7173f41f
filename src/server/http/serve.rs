//! Serves HTTP/1 on the connections of the shared [accept loop](accept_loop). This replaces `axum::serve`, which
//! installs no timer and so never enforces header timeouts.
//!
//! One timer runs while waiting for a request head, serving as both header and idle timeout. hyper's buffer bounds the
//! header size. Body limits are in `body`.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::TokioIo;
use tokio_util::sync::CancellationToken;

#[cfg(tls)]
use super::api::Api;
use super::guarded_body::GuardedBody;
use super::hang_up::HangUpDetector;
use super::head_timer::HeadTimer;
use super::problem::{Overloaded, Problem};
use super::routes::{AnyBody, Routes};
use super::shed::Shed;
use crate::kv::Error;
use crate::platform::env::Env;
use crate::platform::metrics::Metrics;
use crate::protocol::types::Setting;
use crate::server::listener::accept::{Accept, Protocol, ServeLimits, Stream, accept_loop, respond_and_close};
use crate::server::listener::connections::{CloseSignal, Connection, Connections};
use crate::server::listener::response_budget::ResponseBudget;
#[cfg(tls)]
use crate::server::listener::socket::TcpSocket;
#[cfg(tls)]
use crate::server::listener::tls::TlsListener;

/// Serves `routes` on `listener` until `shutdown`, then drains. Returns when all connections have closed. Updated
/// limits apply to new connections only.
pub async fn serve(
    listener: impl Accept,
    routes: impl Into<Routes>,
    connections: Arc<Connections>,
    limits: impl Into<Setting<ServeLimits>>,
    env: Env,
    metrics: Arc<Metrics>,
    shutdown: CancellationToken,
) {
    let http = Http { routes: Arc::new(routes.into()), env: env.clone() };
    accept_loop(listener, http, connections, limits.into(), env, metrics, shutdown).await;
}

/// Applies the node's TLS policy to a socket.
#[cfg(tls)]
pub(crate) fn with_tls(socket: TcpSocket, api: &Api) -> TlsListener {
    TlsListener::new(socket, Arc::clone(&api.security), api.env.clone(), tls_required)
}

/// Returns the response to a request in clear text when the node requires TLS.
#[cfg(tls)]
fn tls_required(cause: &crate::platform::security::tls::error::TlsError) -> Vec<u8> {
    Problem::new(super::codes::TLS_REQUIRED, format!("{cause}; use https://")).into_last_response()
}

struct Http {
    routes: Arc<Routes>,
    env: Env,
}

impl Protocol for Http {
    fn too_many_connections(&self, local: Option<SocketAddr>) -> Vec<u8> {
        let refusal = Overloaded { detail: "too many connections", request_id: "", retry_after_ms: 1000 };
        self.routes.own_addresses(local).add_to_rendered(refusal.render(&self.env.entropy, true, false))
    }

    fn response_budget(&self) -> Option<Arc<ResponseBudget>> {
        self.routes.response_budget().cloned()
    }

    fn serve<Io: Stream>(
        &self,
        io: Io,
        connection: Arc<Connection>,
        limits: ServeLimits,
    ) -> impl Future<Output = ()> + Send + 'static {
        let routes = Arc::clone(&self.routes);
        let env = self.env.clone();
        let heads = HeadTimer::new(limits.head_time);
        let io = HangUpDetector::new(io, Arc::clone(&connection));
        let mut io =
            Shed::new(io, Arc::clone(&connection), Arc::clone(&routes), Arc::clone(&self.env.clock), heads.clone());

        let mut http = http1::Builder::new();
        // A client may close its sending side and still await the response, as `nc -N` does, unless it waits.
        http.half_close(true);
        // `max_headers` is left unset: hyper's default (100, then a bare 431) is free, any other value costs two
        // allocations per request, and our own limit is lower.
        // `pipeline_flush` is left off: hyper would not flush its own 400 and 431 responses while the rejected input is
        // still buffered.
        http.header_read_timeout(limits.head_time).max_buf_size(limits.max_head).timer(heads);

        async move {
            // Borrowed, so that requests do not contend on a reference count shared by all connections.
            let routes = &*routes;
            let service = service_fn(|request| {
                let guard = connection.begin_request();
                async move {
                    let (answer, budget) = if routes.has_console() {
                        // Boxed, so that it does not enlarge the future of every client request.
                        Box::pin(routes.handle_with_console(&guard.0, request)).await
                    } else {
                        (routes.handle(&guard.0, request).await, routes.response_budget())
                    };
                    Ok::<_, Infallible>(answer.map(|body| GuardedBody::new(body, guard).tracked_by(budget)))
                }
            });
            if drive(http.serve_connection(TokioIo::new(&mut io), service), &connection).await == Ending::StoppedIdle {
                Box::pin(refuse_next_request(io, &connection, routes, &env)).await;
            }
        }
    }
}

#[derive(PartialEq, Eq)]
enum Ending {
    Closed,
    /// The listener has stopped between two requests, and the client does not know it yet.
    StoppedIdle,
}

/// Runs a connection until it ends or is signalled to close.
async fn drive<I, S>(http: http1::Connection<I, S>, connection: &Connection) -> Ending
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin,
    S: HttpService<Incoming, ResBody = GuardedBody<AnyBody>>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut http = pin!(http);
    let mut waker = None;
    let mut finishing = false;
    let ended = poll_fn(|cx| {
        match connection.poll_signal(&mut waker, cx) {
            CloseSignal::Close => return Poll::Ready(Ok(Ending::Closed)),
            CloseSignal::Finish if !finishing && connection.is_idle() => return Poll::Ready(Ok(Ending::StoppedIdle)),
            CloseSignal::Finish if !finishing => {
                finishing = true;
                http.as_mut().graceful_shutdown();
            }
            CloseSignal::Finish | CloseSignal::Continue => {}
        }
        http.as_mut().poll(cx).map_ok(|()| Ending::Closed)
    });

    // Disconnects and malformed requests are client errors, so log them at debug level only.
    ended.await.unwrap_or_else(|error| {
        tracing::debug!(%error, "client connection ended with an error");
        Ending::Closed
    })
}

/// Closes an idle connection with a refusal. A request may be on its way, and a bare close would leave its outcome unknown.
/// A client that has sent none discards the connection.
async fn refuse_next_request(io: impl Stream, connection: &Connection, routes: &Routes, env: &Env) {
    let refusal = Problem::from(Error::not_serving("this node is stopping")).into_last_response();
    let refusal = routes.own_addresses(connection.local).add_to_rendered(refusal);
    let mut waker = None;
    let must_close = poll_fn(|cx| match connection.poll_signal(&mut waker, cx) {
        CloseSignal::Close => Poll::Ready(()),
        CloseSignal::Finish | CloseSignal::Continue => Poll::Pending,
    });
    tokio::select! {
        biased;
        () = respond_and_close(io, &refusal, env) => {}
        () = must_close => {}
    }
}
