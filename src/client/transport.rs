//! The client's pool of HTTP/1 connections.
//!
//! A caller takes a connection before it builds its request. So it knows whether it has sent anything, and the request's
//! timeout and retry age include the time that connecting took. The pools of `reqwest` and hyper allow neither.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::rt::Executor as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use reqwest::Url;

use super::dial::Dialer;
use crate::platform::env::Env;
use crate::protocol::types::Mono;
use crate::protocol::types::sync::Mutex;

/// Time after which an unused connection is not used again. A node closes it later.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// An open connection. Dropping it resets the socket.
pub(super) type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Transport {
    dialer: Dialer,
    /// Each node's unused connections with the time of their release, oldest first.
    idle: Mutex<BTreeMap<Url, VecDeque<(Mono, Connection)>>>,
    pub(super) env: Env,
}

impl Transport {
    pub(super) fn new(dialer: Dialer, env: Env) -> Self {
        Self { dialer, idle: Mutex::default(), env }
    }

    /// Takes the connection to a node that was used last.
    pub(super) fn take_idle(&self, url: &Url) -> Option<Connection> {
        let now = self.env.clock.now();
        let mut idle = self.idle.lock();
        let connections = idle.get_mut(url)?;
        while connections.pop_front_if(|(released, _)| now.since(*released) >= IDLE_TIMEOUT).is_some() {}

        // If a node has responded early, the connection can still be sending the request's body.
        let ready = connections.iter().rposition(|(_, connection)| connection.is_ready())?;
        connections.remove(ready).map(|(_, connection)| connection)
    }

    /// Opens a connection. Fails at `deadline`, if there is one.
    pub(super) async fn connect(&self, url: &Url, deadline: Option<Mono>) -> io::Result<Connection> {
        self.drop_unusable();

        let connecting = async {
            let socket = TokioIo::new(self.dialer.dial(url).await?);
            let (mut connection, driver) = http1::handshake(socket).await.map_err(io::Error::other)?;
            // The request in flight gets the driver's error.
            TokioExecutor::new().execute(driver.map(drop));
            connection.ready().await.map_err(io::Error::other)?;
            Ok::<Connection, io::Error>(connection)
        };
        let Some(deadline) = deadline else { return connecting.await };
        let connected = self.env.timeout(deadline.since(self.env.clock.now()), connecting).await;
        connected.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "timed out while connecting")))
    }

    /// Keeps a connection whose response has been read to its end.
    pub(super) fn release(&self, url: &Url, connection: Connection) {
        let released = (self.env.clock.now(), connection);
        let mut idle = self.idle.lock();
        match idle.get_mut(url) {
            Some(connections) => connections.push_back(released),
            None => drop(idle.insert(url.clone(), [released].into())),
        }
    }

    /// Drops the closed and expired connections of all nodes, of which some may have left.
    fn drop_unusable(&self) {
        let now = self.env.clock.now();
        self.idle.lock().retain(|_, connections| {
            connections.retain(|(released, connection)| !connection.is_closed() && now.since(*released) < IDLE_TIMEOUT);
            !connections.is_empty()
        });
    }
}
