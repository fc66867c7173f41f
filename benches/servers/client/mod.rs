//! Minimal clients for each system. They share the cores with the servers, so they do as little as possible.

pub(crate) mod atomic;
mod etcd;
mod grpc;
mod http;
mod redis;
mod socket;

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

pub(crate) use socket::RequestError;
use socket::Socket;

pub(crate) const BUCKET: &str = "bench";

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Quorate,
    EtcdGrpc,
    EtcdJson,
    Redis,
}

/// A connection with one request in flight at a time.
pub(crate) enum Client {
    Quorate(Socket),
    EtcdGrpc(grpc::Channel),
    EtcdJson(Socket),
    Redis(Socket),
}

impl Client {
    pub(crate) async fn connect(protocol: Protocol, port: u16) -> Result<Self, RequestError> {
        let socket = Socket::connect(port).await?;
        Ok(match protocol {
            Protocol::Quorate => Self::Quorate(socket),
            Protocol::EtcdGrpc => Self::EtcdGrpc(grpc::Channel::new(socket)),
            Protocol::EtcdJson => Self::EtcdJson(socket),
            Protocol::Redis => Self::Redis(socket),
        })
    }

    pub(crate) async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), RequestError> {
        match self {
            Self::Quorate(socket) => {
                http::call_with_headers(socket, "PUT", &object_path(key), &idempotency_header(), value).await.map(drop)
            }
            Self::EtcdGrpc(channel) => etcd::put(channel, key, value).await,
            Self::EtcdJson(socket) => etcd::put_json(socket, key, value).await,
            Self::Redis(socket) => redis::set(socket, key, value, 1).await,
        }
    }

    /// Sends any request to a Quorate node, and returns the body of a 2xx response.
    pub(crate) async fn request(&mut self, method: &str, path: &str, body: &[u8]) -> Result<Bytes, RequestError> {
        http::call(self.quorate()?, method, path, body).await
    }

    /// Reads a key and checks that its value has `size` bytes.
    pub(crate) async fn get(&mut self, key: &str, size: usize) -> Result<(), RequestError> {
        let found = match self {
            Self::Quorate(socket) => {
                // A write that waits for a slow flush goes to another owner, so concurrent overwrites can leave siblings.
                let separator = if key.contains('?') { '&' } else { '?' };
                let path = format!("{}{separator}resolve=latest", object_path(key));
                http::call(socket, "GET", &path, &[]).await?.len()
            }
            Self::EtcdGrpc(channel) => etcd::get(channel, key).await?.len(),
            Self::EtcdJson(socket) => etcd::get_json(socket, key).await?.len(),
            Self::Redis(socket) => redis::get(socket, key).await?.len(),
        };
        if found != size {
            return Err(RequestError::Unexpected(format!("{key} has {found} bytes instead of {size}")));
        }
        Ok(())
    }
}

/// Checks that a node can take the load: it reaches both replicas, or for etcd, it is the leader.
pub(crate) async fn check_ready(protocol: Protocol, port: u16) -> Result<(), RequestError> {
    let socket = &mut Socket::connect(port).await?;
    match protocol {
        Protocol::Quorate => {
            configure_bucket(socket).await?;
            http::call(socket, "PUT", &object_path("ready?w=all"), b"yes").await.map(drop)
        }
        Protocol::EtcdGrpc | Protocol::EtcdJson => etcd::check_leader(socket).await,
        Protocol::Redis => redis::set(socket, "ready", b"yes", 2).await,
    }
}

/// Returns the sum of a Quorate metric over its labels. `name` omits the prefix `quorate_`.
pub(crate) async fn metric(admin_port: u16, name: &str) -> Result<f64, RequestError> {
    let body = http::call(&mut Socket::connect(admin_port).await?, "GET", "/metrics", &[]).await?;
    let (text, name) = (String::from_utf8_lossy(&body), format!("quorate_{name}"));
    let samples = text.lines().filter(|line| line.split([' ', '{']).next() == Some(&name));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value).ok_or_else(|| RequestError::Unexpected(format!("no metric {name}")))
}

pub(crate) async fn pause_workers(admin_port: u16, names: &[&str]) -> Result<(), RequestError> {
    let socket = &mut Socket::connect(admin_port).await?;
    for name in names {
        http::call(socket, "POST", &format!("/admin/workers/{name}/pause"), &[]).await?;
    }
    Ok(())
}

/// Makes a PUT replace the value instead of adding a sibling, unless an earlier attempt has done so.
async fn configure_bucket(socket: &mut Socket) -> Result<(), RequestError> {
    let path = format!("/v1/buckets/{BUCKET}");
    if !String::from_utf8_lossy(&http::call(socket, "GET", &path, &[]).await?).contains(r#""overwrite""#) {
        http::call(socket, "PUT", &path, br#"{"blind_writes":"overwrite"}"#).await?;
    }
    Ok(())
}

/// Returns the headers that the shipped clients add to every write, with a new key of the usual length.
pub(crate) fn idempotency_header() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("Idempotency-Key: {:032x}\r\nQuorate-Attempt: first\r\n", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn object_path(key: &str) -> String {
    format!("/v1/kv/{BUCKET}/{key}")
}
