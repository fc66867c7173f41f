//! Routes for `/v1/replicas`, which show each owner's copy of an object.

use std::time::Duration;

use super::codes::{self, of};
use super::problem::Problem;
use super::route_table::{Call, Endpoint, GET, Reply, json, json_of, ok};
use super::uri::object_id;
use crate::kv::ErrorCode;
use crate::kv::admin::ReplicasView;
use crate::platform::security::tokens::Right;
use crate::server::listener::access::Requirement;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

const GET_REPLICAS: Endpoint = Endpoint {
    path: "/v1/replicas/{bucket}/{*key}",
    id: "getReplicas",
    requires: Requirement::Bucket(Right::Read),
    description: "Get each owner's copy of an object, without merging or repairing. Shows the first 1 KiB of up to 16 \
        siblings",
    parameters: &["timeout"],
    answers: &[ok(&[json_of::<ReplicasView>()])],
    problems: &[&[codes::BAD_BUCKET, codes::BAD_KEY, of(ErrorCode::NotServing)]],
    serve: Some(|call| Box::pin(get(call))),
    ..GET
};

pub(super) const TABLE: &[Endpoint] = &[
    GET_REPLICAS,
    Endpoint {
        path: "/v1/replicas/{bucket}",
        id: "getReplicasByKeyB64",
        description: "Get each owner's copy of the object whose key is in `key_b64`",
        parameters: &["key_b64", "timeout"],
        ..GET_REPLICAS
    },
];

async fn get(call: Call<'_>) -> Result<Reply, Problem> {
    let id = object_id(call.parts.uri.path(), "/v1/replicas", call.query.get("key_b64"))?;
    let api = call.api;
    let timeout = call.timeout(DEFAULT_TIMEOUT)?;
    drop(call);
    api.node.refuse_if_behind(false)?;
    api.responses.check_not_full()?;
    json(&api.node.replicas(id, timeout).await.map_err(Problem::of_read)?)
}
