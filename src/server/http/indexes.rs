//! The routes that manage secondary indexes. A query is a listing; see `lists`.

use std::time::Duration;

use http::StatusCode;

use super::buckets::DEFAULT_TIMEOUT;
use super::client_api::{BUCKET, CHANGE};
use super::codes::{Code, of};
use super::problem::Problem;
use super::route_table::{Call, Endpoint, GET, Reply, Success, Verb, json, json_of, ok};
use super::uri::percent_decode;
use crate::kv::index::{indexes_of, unknown_index_error};
use crate::kv::wire::range::IndexList;
use crate::kv::{Error, ErrorCode, IndexKv, IndexSpec, IndexStatus, Outcome};
use crate::platform::security::tokens::Right;
use crate::protocol::types::Bucket;
use crate::server::listener::access::Requirement;

const UNSUPPORTED: &[Code] = &[of(ErrorCode::NotYet)];
const STATUS: Success = ok(&[json_of::<IndexStatus>()]);
const GET_INDEX: Endpoint = Endpoint {
    path: "/v1/buckets/{bucket}/indexes/{index}",
    id: "getIndex",
    requires: Requirement::AnyRight,
    description: "Get a secondary index, and the progress of its build on each member",
    parameters: &["timeout"],
    answers: &[STATUS],
    problems: &[BUCKET, UNSUPPORTED, &[of(ErrorCode::NotKnown)]],
    serve: Some(|call| Box::pin(get(call))),
    ..GET
};

pub(super) const TABLE: &[Endpoint] = &[
    Endpoint {
        path: "/v1/buckets/{bucket}/indexes",
        id: "listIndexes",
        description: "List a bucket's secondary indexes",
        answers: &[ok(&[json_of::<IndexList>()])],
        problems: &[BUCKET, UNSUPPORTED],
        serve: Some(|call| Box::pin(list(call))),
        ..GET_INDEX
    },
    GET_INDEX,
    Endpoint {
        method: Verb::Put,
        id: "putIndex",
        requires: Requirement::Bucket(Right::Manage),
        description: "Create a secondary index on JSON fields. It answers queries once it is `ready`",
        body: Some(json_of::<IndexSpec>()),
        example: r#"{"fields":["/status","/placed"]}"#,
        answers: &[
            Success { status: 201, description: "the index was created", ..STATUS },
            Success { description: "the same index exists already", ..STATUS },
        ],
        problems: &[BUCKET, UNSUPPORTED, CHANGE],
        serve: Some(|call| Box::pin(put(call))),
        ..GET_INDEX
    },
    Endpoint {
        method: Verb::Delete,
        id: "deleteIndex",
        requires: Requirement::Bucket(Right::Manage),
        description: "Remove a secondary index. The bucket's keys stay",
        answers: &[Success { status: 204, description: "the index was removed", ..ok(&[]) }],
        problems: &[BUCKET, UNSUPPORTED, CHANGE],
        serve: Some(|call| Box::pin(delete(call))),
        ..GET_INDEX
    },
];

/// Returns the index's name in the path. The node refuses an invalid one.
fn name_in(call: &Call<'_>) -> String {
    let raw = call.path_param("index");
    percent_decode(raw).map_or_else(|| raw.to_owned(), |name| String::from_utf8_lossy(&name).into_owned())
}

async fn status_of(kv: &dyn IndexKv, bucket: Bucket, name: String, timeout: Duration) -> Result<IndexStatus, Error> {
    let all = kv.indexes(bucket.clone(), timeout).await?;
    all.into_iter().find(|index| index.name == name).ok_or_else(|| unknown_index_error(&bucket, &name))
}

async fn list(call: Call<'_>) -> Result<Reply, Problem> {
    let indexes = indexes_of(&*call.api.kv)?.indexes(call.bucket()?, call.timeout(DEFAULT_TIMEOUT)?);
    json(&IndexList { indexes: indexes.await.map_err(Problem::of_read)? })
}

async fn get(call: Call<'_>) -> Result<Reply, Problem> {
    let status = status_of(indexes_of(&*call.api.kv)?, call.bucket()?, name_in(&call), call.timeout(DEFAULT_TIMEOUT)?);
    json(&status.await.map_err(Problem::of_read)?)
}

async fn put(call: Call<'_>) -> Result<Reply, Problem> {
    let api = call.api;
    let kv = indexes_of(&*api.kv)?;
    let bucket = call.bucket()?;
    let name = name_in(&call);
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    let spec = call.json_body().await?;
    let deadline = api.env.clock.now() + timeout;
    let is_created = kv.create_index(bucket.clone(), name.clone(), spec, timeout).await?;
    let outcome = if is_created { Outcome::Applied } else { Outcome::NotApplied };
    let status = status_of(kv, bucket, name, deadline.since(api.env.clock.now())).await;
    let mut reply: Reply = json(&status.map_err(|error| Error { outcome, ..error })?)?;
    *reply.status_mut() = if is_created { StatusCode::CREATED } else { StatusCode::OK };
    Ok(reply)
}

async fn delete(call: Call<'_>) -> Result<Reply, Problem> {
    let dropped = indexes_of(&*call.api.kv)?.drop_index(call.bucket()?, name_in(&call), call.timeout(DEFAULT_TIMEOUT)?);
    dropped.await?;
    let mut reply = Reply::default();
    *reply.status_mut() = StatusCode::NO_CONTENT;
    Ok(reply)
}
