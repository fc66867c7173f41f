//! etcd's v3 API, over gRPC and through its JSON gateway.

use base64::prelude::{BASE64_STANDARD as BASE64, Engine};
use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};

use super::grpc::Channel;
use super::http;
use super::socket::{RequestError, Socket};

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Message)]
struct RangeRequest {
    #[prost(string, tag = "1")]
    key: String,
}

#[derive(Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    kvs: Vec<KeyValue>,
}

#[derive(Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Message)]
struct TxnRequest {
    #[prost(message, optional, tag = "1")]
    compare: Option<Compare>,
    #[prost(message, repeated, tag = "2")]
    success: Vec<RequestOp>,
}

/// A test for equality, which is the default comparison.
#[derive(Message)]
struct Compare {
    #[prost(int32, tag = "2")]
    target: i32,
    #[prost(string, tag = "3")]
    key: String,
    #[prost(int64, optional, tag = "6")]
    mod_revision: Option<i64>,
}

/// The `target` that compares `mod_revision`.
const MOD_REVISION: i32 = 2;

#[derive(Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
}

#[derive(Message)]
struct TxnResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

#[derive(Message)]
struct ResponseHeader {
    #[prost(int64, tag = "3")]
    revision: i64,
}

/// Replaces a key that was last changed at `revision`, or creates it if that is 0. Returns its new revision.
pub(super) async fn compare_and_set(
    channel: &mut Channel,
    key: &str,
    revision: i64,
    value: &[u8],
) -> Result<i64, RequestError> {
    let request = TxnRequest {
        compare: Some(Compare { target: MOD_REVISION, key: key.into(), mod_revision: Some(revision) }),
        success: vec![put_operation(key, value)],
    };
    let response = channel.call("/etcdserverpb.KV/Txn", &request.encode_to_vec()).await?;
    match TxnResponse::decode(response).map_err(RequestError::unexpected)? {
        TxnResponse { header: Some(header), succeeded: true } => Ok(header.revision),
        _ => Err(RequestError::Unexpected(format!("{key} does not have revision {revision}"))),
    }
}

fn put_operation(key: &str, value: &[u8]) -> RequestOp {
    RequestOp { put: Some(PutRequest { key: key.into(), value: value.into() }) }
}

/// Writes several keys in one transaction.
pub(super) async fn put_all(channel: &mut Channel, keys: &[String], value: &[u8]) -> Result<(), RequestError> {
    let request = TxnRequest { compare: None, success: keys.iter().map(|key| put_operation(key, value)).collect() };
    channel.call("/etcdserverpb.KV/Txn", &request.encode_to_vec()).await.map(drop)
}

pub(super) async fn put(channel: &mut Channel, key: &str, value: &[u8]) -> Result<(), RequestError> {
    let request = PutRequest { key: key.into(), value: value.into() };
    channel.call("/etcdserverpb.KV/Put", &request.encode_to_vec()).await.map(drop)
}

/// Returns a key's value, which is empty if the key is missing.
pub(super) async fn get(channel: &mut Channel, key: &str) -> Result<Bytes, RequestError> {
    let response = channel.call("/etcdserverpb.KV/Range", &RangeRequest { key: key.into() }.encode_to_vec()).await?;
    Ok(RangeResponse::decode(response).map_err(RequestError::unexpected)?.kvs.pop().unwrap_or_default().value)
}

pub(super) async fn put_json(socket: &mut Socket, key: &str, value: &[u8]) -> Result<(), RequestError> {
    post(socket, "/v3/kv/put", json!({ "key": BASE64.encode(key), "value": BASE64.encode(value) })).await.map(drop)
}

pub(super) async fn get_json(socket: &mut Socket, key: &str) -> Result<Vec<u8>, RequestError> {
    let response = post(socket, "/v3/kv/range", json!({ "key": BASE64.encode(key) })).await?;
    BASE64.decode(response["kvs"][0]["value"].as_str().unwrap_or_default()).map_err(RequestError::unexpected)
}

pub(super) async fn check_leader(socket: &mut Socket) -> Result<(), RequestError> {
    let status = post(socket, "/v3/maintenance/status", json!({})).await?;
    if status.get("leader") != Some(&status["header"]["member_id"]) {
        return Err(RequestError::Unavailable("the member is not the leader".into()));
    }
    Ok(())
}

async fn post(socket: &mut Socket, path: &str, body: Value) -> Result<Value, RequestError> {
    let response = http::call(socket, "POST", path, body.to_string().as_bytes()).await?;
    serde_json::from_slice(&response).map_err(RequestError::unexpected)
}
