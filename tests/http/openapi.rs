//! Checks the OpenAPI documents against three real nodes: served routes match documented ones and every example works.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use quorate::node::Node;
use quorate::server::http::{
    Api, Connections, RequestLimits, ServeLimits, TcpSocket, admin_router, client_router, serve,
};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::raw_http;
use crate::raw_http::contract::{Document, documents};
use crate::support::embedded;

/// Starts three nodes and returns them with the first node's client and admin addresses.
async fn cluster() -> (Vec<Node>, [SocketAddr; 2], CancellationToken) {
    let (nodes, stop) = (embedded::cluster(3).await, CancellationToken::new());
    let node = nodes[0].clone();
    let (env, metrics) = (node.env().clone(), node.metrics());
    let api = Arc::new(Api::new(&node, env.clone(), RequestLimits::default()));
    let mut addresses = Vec::new();
    for router in [client_router(api.clone()), admin_router(api, None)] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap());
        let socket = TcpSocket::new(listener, env.clone());
        let served = serve(
            socket,
            router,
            Connections::new(),
            ServeLimits::default(),
            env.clone(),
            metrics.clone(),
            stop.clone(),
        );
        env.tasks.spawn(served);
    }
    (nodes, addresses.try_into().unwrap(), stop)
}

fn methods(item: &Value) -> BTreeSet<String> {
    item.as_object().unwrap().keys().map(|method| method.to_uppercase()).collect()
}

/// Operation inputs taken from the links of earlier responses: parameters, `header.NAME` entries and body fields.
#[derive(Default)]
struct LinkedInputs {
    parameters: BTreeMap<String, String>,
    body: serde_json::Map<String, Value>,
}

/// Records the values that a response's OpenAPI links pass to other operations.
fn follow(operation: &Value, answer: &raw_http::Response, known: &mut BTreeMap<String, LinkedInputs>) {
    let read = |from: &Value| {
        let from = from.as_str().unwrap();
        let header =
            from.strip_prefix("$response.header.").map(|name| answer.header(&name.to_lowercase()).map(Value::from));
        let member = from.strip_prefix("$response.body#").map(|at| answer.json().pointer(at).cloned());
        header.or(member).unwrap_or_default()
    };
    let links = operation["responses"][answer.status.to_string()]["links"].as_object();
    for (to, link) in links.into_iter().flatten() {
        let next = known.entry(to.clone()).or_default();
        for (name, from) in link["parameters"].as_object().unwrap() {
            if let Some(Value::String(value)) = read(from) {
                next.parameters.insert(name.clone(), value);
            }
        }
        for (member, from) in link["x-request-body"].as_object().into_iter().flatten() {
            next.body.insert(member.clone(), read(from).unwrap());
        }
    }
}

/// Fills a path template with linked values, falling back to the documented examples.
fn path(template: &str, operation: &Value, known: &LinkedInputs) -> String {
    let (mut path, mut query) = (template.to_owned(), Vec::new());
    for parameter in operation["parameters"].as_array().unwrap() {
        let name = parameter["name"].as_str().unwrap();
        let example = parameter.get("example").and_then(Value::as_str);
        let Some(value) = known.parameters.get(name).map(String::as_str).or(example) else { continue };
        match parameter["in"].as_str().unwrap() {
            "path" => path = path.replace(&format!("{{{name}}}"), value),
            "query" => query.push(format!("{name}={value}")),
            _ => {}
        }
    }
    if query.is_empty() { path } else { format!("{path}?{}", query.join("&")) }
}

fn references(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(members) => {
            found.extend(members.get("$ref").and_then(Value::as_str).map(str::to_owned));
            members.values().for_each(|member| references(member, found));
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}

#[test]
fn openapi_ids_are_unique_and_references_resolve() {
    for Document { whole, table } in documents() {
        let operations: Vec<&Value> =
            whole["paths"].as_object().unwrap().values().flat_map(|item| item.as_object().unwrap().values()).collect();
        let ids: BTreeSet<&str> = operations.iter().map(|one| one["operationId"].as_str().unwrap()).collect();
        assert_eq!(ids.len(), operations.len(), "two operations in {table} have one id");
        let linked = operations.iter().flat_map(|one| one["responses"].as_object().unwrap().values());
        for link in linked.filter_map(|answer| answer["links"].as_object()).flat_map(|links| links.keys()) {
            assert!(ids.contains(link.as_str()), "a link in {table} points to unknown operation {link}");
        }
        let mut found = Vec::new();
        references(whole, &mut found);
        assert!(found.len() > 50);
        for reference in found {
            let target = whole.pointer(reference.strip_prefix('#').unwrap());
            assert!(target.is_some(), "{reference} is nowhere in the document of {table}");
        }
    }
}

/// Collects the places of the forms that break client generators. `scripts/test openapi-clients` runs those.
fn find_unsupported_forms(value: &Value, place: &str, found: &mut Vec<String>) {
    const CATALOGUE: &str = "/components/schemas/Code";
    let is_field = place.rsplit('/').nth(1) == Some("properties");
    let is_schema = is_field || ["/items", "/additionalProperties", "/schema"].iter().any(|end| place.ends_with(end));
    let is_binary = |form: &Value| form["schema"]["format"] == "binary";
    let forms = [
        ("the schema true", is_schema && *value == true),
        ("a oneOf of constants", place != CATALOGUE && value["oneOf"][0].get("const").is_some()),
        ("a reference to the catalogue of codes", value["$ref"] == format!("#{CATALOGUE}")),
        ("an allOf", value.get("allOf").is_some()),
        ("a link with an object as its body", place.contains("/links/") && value["requestBody"].is_object()),
        ("bytes that are not binary", place.ends_with("/application/octet-stream") && !is_binary(value)),
        ("only */* for bytes", value.get("*/*").is_some() && !is_binary(&value["application/octet-stream"])),
    ];
    found.extend(forms.iter().filter(|(_, is_present)| *is_present).map(|(form, _)| format!("{place}: {form}")));

    for (name, member) in value.as_object().into_iter().flatten() {
        find_unsupported_forms(member, &format!("{place}/{name}"), found);
    }
    for item in value.as_array().into_iter().flatten() {
        find_unsupported_forms(item, &format!("{place}/-"), found);
    }
}

#[test]
fn openapi_has_no_form_that_breaks_client_generators() {
    for Document { whole, table } in documents() {
        let mut found = Vec::new();
        find_unsupported_forms(whole, "", &mut found);
        assert!(found.is_empty(), "in the document of {table}: {found:#?}");
    }
}

/// Operations that may fail on a healthy cluster, with their expected error codes.
const REFUSED: &[(&str, &str)] = &[
    // The example bucket has no change feed.
    ("getChanges", "bad_parameter"),
    ("getChangesHead", "bad_parameter"),
    ("reportArchive", "bad_parameter"),
    // The example bucket keeps siblings.
    ("restorePages", "precondition_needs_cas"),
    ("listCachedKeys", "bad_parameter"),
    ("listCachedKeysHead", "bad_parameter"),
    ("transaction", "precondition_needs_cas"),
    ("listElements", "precondition_needs_cas"),
    ("listElementsHead", "precondition_needs_cas"),
    ("appendElements", "precondition_needs_cas"),
    ("patchObject", "precondition_needs_cas"),
    ("patchObjectByKeyB64", "precondition_needs_cas"),
    ("skipMembers", "layout_refused"),
    ("abortLayout", "layout_refused"),
    ("forceLayout", "layout_refused"),
    // The cluster is not a fleet.
    ("acceptDataLoss", "layout_refused"),
    // Fault injection is disabled on these nodes.
    ("getFaults", "not_known"),
    ("getFaultsHead", "not_known"),
    ("setFault", "not_known"),
    ("getDiskFault", "not_known"),
    ("getDiskFaultHead", "not_known"),
    ("setDiskFault", "not_known"),
    // No link names a snapshot's member or file; see tests/cluster/backups.
    ("getSnapshotPart", "not_known"),
    ("getSnapshotPartHead", "not_known"),
    ("readSnapshotFile", "not_known"),
    ("readSnapshotFileHead", "not_known"),
    // The snapshot may still be in progress.
    ("removeSnapshot", "not_known"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_openapi_example_succeeds() {
    let (nodes, addresses, stop) = cluster().await;
    let mut ran = 0;
    for (document, address) in documents().iter().zip(addresses) {
        // Run destructive operations last, and drain too, because a drained node is not ready.
        let mut all: Vec<(&String, &String, &Value)> = Vec::new();
        for (template, item) in document.paths() {
            all.extend(item.as_object().unwrap().iter().map(|(method, operation)| (template, method, operation)));
        }
        let rank = |method: &str| {
            ["put", "patch", "post", "get", "head", "delete"].iter().position(|candidate| *candidate == method)
        };
        all.sort_by_key(|(template, method, _)| {
            // Deleting a bucket drops its indexes, and recording a restore outdates a layout's plan.
            let deletes_bucket = *template == "/v1/buckets/{bucket}" && *method == "delete";
            let is_late = deletes_bucket || *template == "/admin/backups/restores";
            (template.ends_with("/purge") || *template == "/admin/drain", rank(method), is_late, template.len())
        });
        let mut known = BTreeMap::<String, LinkedInputs>::new();
        for (template, method, operation) in all {
            let id = operation["operationId"].as_str().unwrap();
            let next = known.remove(id).unwrap_or_default();
            let content = operation["requestBody"]["content"].as_object();
            let body = match content.and_then(|content| content.values().next()).map(|content| &content["example"]) {
                Some(Value::String(text)) => text.clone(),
                Some(example) => {
                    let mut example = example.clone();
                    example.as_object_mut().unwrap().extend(next.body.clone());
                    example.to_string()
                }
                None => String::new(),
            };
            let headers =
                next.parameters.iter().filter_map(|(name, value)| Some((name.strip_prefix("header.")?, &**value)));
            let headers: Vec<(&str, &str)> = headers.collect();
            let (verb, target) = (method.to_uppercase(), path(template, operation, &next));
            let refused = REFUSED.iter().find(|(refused, _)| *refused == id);
            let answer = loop {
                let answer = raw_http::send(address, &verb, &target, &headers, body.as_bytes()).await;
                // Retry while the previous layout change or snapshot is still in progress.
                let is_early = match answer.status {
                    409 => refused.is_none() && answer.problem() == "layout_refused",
                    status => status == 503 && ["readyz", "beginSnapshot"].contains(&id),
                };
                if !is_early {
                    break answer;
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            };
            match refused {
                // A HEAD response has no body with an error code.
                Some((_, code)) if answer.status >= 400 => {
                    assert!(verb == "HEAD" || answer.problem() == *code, "{verb} {target}: {}", answer.problem());
                }
                _ => assert!(
                    answer.status < 300,
                    "the example of {id}, {verb} {target} {body}, returned {} {}; fix it in {} (`example`) or \
                     src/server/http/openapi.rs",
                    answer.status,
                    String::from_utf8_lossy(&answer.body),
                    document.table
                ),
            }
            follow(operation, &answer, &mut known);
            ran += 1;
        }
    }
    let described: usize =
        documents().iter().flat_map(|document| document.paths().values()).map(|item| methods(item).len()).sum();
    assert_eq!(ran, described);
    stop.cancel();
    embedded::stop(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn served_methods_and_parameters_match_openapi() {
    let (nodes, addresses, stop) = cluster().await;
    for (document, address) in documents().iter().zip(addresses) {
        for (template, item) in document.paths() {
            let target = path(template, item.as_object().unwrap().values().next().unwrap(), &LinkedInputs::default());
            // An unknown method makes the route list its methods in the Allow header.
            let answer = raw_http::send(address, "BREW", &target, &[], b"").await;
            assert_eq!((answer.status, answer.problem().as_str()), (405, "method_not_allowed"), "{target}");
            let allowed: BTreeSet<String> = answer.header("allow").unwrap().split(", ").map(str::to_owned).collect();
            assert_eq!(allowed, methods(item), "{target}: methods differ from {}", document.table);
            let unknown = raw_http::send(
                address,
                allowed.first().unwrap(),
                &format!("{target}&nothing=1").replacen('&', "?", usize::from(!target.contains('?'))),
                &[],
                b"",
            )
            .await;
            // Monitoring endpoints ignore unknown parameters.
            let watched = ["/livez", "/readyz", "/metrics"].contains(&template.as_str());
            assert_eq!(unknown.status == 400, !watched, "{target}: wrong handling of an unknown parameter");
        }
    }
    stop.cancel();
    embedded::stop(nodes).await;
}
