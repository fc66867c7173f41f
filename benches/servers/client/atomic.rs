//! Requests to a named Quorate bucket, and updates, compare-and-set and transactions on Quorate and etcd.

use serde_json::{Value, json};

use super::socket::{RequestError, Socket};
use super::{Client, etcd, http, idempotency_header};

/// The linearizable bucket.
pub(crate) const STRICT: &str = "strict";

/// A key's version in Quorate, or its revision in etcd. It is 0 for an absent key.
pub(crate) type Version = u128;

impl Client {
    /// Sends a request for an object. `target` is `BUCKET/KEY`, and may have a query.
    pub(crate) async fn send(&mut self, method: &str, target: &str, body: &[u8]) -> Result<(), RequestError> {
        self.send_with(method, target, "", body).await
    }

    /// Like [`Client::send`], with further header lines.
    pub(crate) async fn send_with(
        &mut self,
        method: &str,
        target: &str,
        headers: &str,
        body: &[u8],
    ) -> Result<(), RequestError> {
        http::call_with_headers(self.quorate()?, method, &format!("/v1/kv/{target}"), headers, body).await.map(drop)
    }

    /// Writes a value without a context. Other systems than Quorate take the whole target as the key.
    pub(crate) async fn write(&mut self, target: &str, value: &[u8]) -> Result<(), RequestError> {
        match self {
            Self::Quorate(_) => self.send_with("PUT", target, &idempotency_header(), value).await,
            _ => self.put(target, value).await,
        }
    }

    /// Reads a value and then replaces it. In Quorate, the write has the headers that the shipped clients send.
    pub(crate) async fn update(&mut self, target: &str, value: &[u8]) -> Result<(), RequestError> {
        let Self::Quorate(socket) = self else {
            self.get(target, value.len()).await?;
            return self.put(target, value).await;
        };
        let (head, _) = http::call_with_headers(socket, "GET", &format!("/v1/kv/{target}"), "", &[]).await?;
        let context = http::header(&head, "quorate-context")?;
        let headers = format!("Quorate-Context: {context}\r\n{}", idempotency_header());
        self.send_with("PUT", target, &headers, value).await
    }

    /// Replaces a value that has the `expected` version, and returns the new one. A conflict is an error.
    pub(crate) async fn compare_and_set(
        &mut self,
        target: &str,
        expected: Version,
        value: &[u8],
    ) -> Result<Version, RequestError> {
        if let Self::EtcdGrpc(channel) = self {
            return Ok(etcd::compare_and_set(channel, target, expected as i64, value).await? as Version);
        }
        let condition = match expected {
            0 => "If-None-Match: *\r\n".to_owned(),
            _ => format!("If-Match: \"{expected:032x}\"\r\n"),
        };
        let path = format!("/v1/kv/{target}");
        let (head, _) = http::call_with_headers(self.quorate()?, "PUT", &path, &condition, value).await?;
        Version::from_str_radix(http::header(&head, "quorate-version")?, 16).map_err(RequestError::unexpected)
    }

    /// Writes two keys, whose names derive from `target`, in one transaction.
    pub(crate) async fn put_pair(&mut self, target: &str, value: &[u8]) -> Result<(), RequestError> {
        let keys = ["a", "b"].map(|side| format!("{side}/{target}"));
        if let Self::EtcdGrpc(channel) = self {
            return etcd::put_all(channel, &keys, value).await;
        }
        let body =
            json!({"ops": keys.map(|key| json!({"op": "put", "key": key, "value": String::from_utf8_lossy(value)}))});
        let path = format!("/v1/buckets/{STRICT}/transaction?timeout=20s");
        http::call(self.quorate()?, "POST", &path, body.to_string().as_bytes()).await.map(drop)
    }

    pub(crate) async fn create_bucket(&mut self, name: &str, mode: &str) -> Result<(), RequestError> {
        self.configure(name, &format!(r#"{{"mode":"{mode}"}}"#)).await
    }

    pub(crate) async fn configure(&mut self, name: &str, settings: &str) -> Result<(), RequestError> {
        let path = format!("/v1/buckets/{name}?timeout=20s");
        http::call(self.quorate()?, "PUT", &path, settings.as_bytes()).await.map(drop)
    }

    /// Reads the values of the highest keys with this prefix.
    pub(crate) async fn read_newest(&mut self, prefix: &str) -> Result<(), RequestError> {
        use crate::ranges::{NEWEST, TIMELINES};
        let path = format!(
            "/v1/buckets/{TIMELINES}/keys?prefix={prefix}&reverse=true&limit={NEWEST}&values=true&compact=true"
        );
        let body = http::call(self.quorate()?, "GET", &path, &[]).await?;
        let text = std::str::from_utf8(&body).map_err(RequestError::unexpected)?;
        if text.matches(r#""value":"#).count() == NEWEST { Ok(()) } else { Err(RequestError::unexpected(text)) }
    }

    /// Returns the name of the first owner of a key in the linearizable bucket.
    pub(crate) async fn proposer(&mut self, key: &str) -> Result<String, RequestError> {
        let body = http::call(self.quorate()?, "GET", &format!("/v1/owners/{STRICT}/{key}"), &[]).await?;
        let owners: Value = serde_json::from_slice(&body).map_err(RequestError::unexpected)?;
        owners["owners"][0]["node"].as_str().map(str::to_owned).ok_or_else(|| RequestError::unexpected(&owners))
    }

    pub(super) fn quorate(&mut self) -> Result<&mut Socket, RequestError> {
        match self {
            Self::Quorate(socket) => Ok(socket),
            _ => Err(RequestError::unexpected("only Quorate has this request")),
        }
    }
}
