//! The part of a fixture that needs release 0.7.0: an index of version 2, which starts format version 6, and an archive.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::process::Process;
use crate::support::server::{Server, pause};
use crate::support::wait::until;
use crate::{api_request, request, run_cli, send, send_for_json};

/// An index whose second and third fields lie within one array, which version 1 cannot express.
const INDEX: &str = "index create recipes by-part /course /parts/*/name /parts/*/grams --wait";
/// The file with each time of the archive, and the contents of the bucket `ledger` at that time.
const STATES: &str = "archive-states.json";
const LEDGER_KEYS: [&str; 6] = ["kept", "changed", "deleted", "siblings", "%FF%00", "late"];

pub(crate) async fn write(server: &Server, root: &Path) {
    run_cli(server, "bucket set recipes mode=lww --timeout 10s");
    put_recipe(server, "bread", &[("flour", 500), ("salt", 10)]).await;
    put_recipe(server, "soup", &[("leek", 300), ("salt", 5)]).await;
    run_cli(server, INDEX);

    write_archive(server, root).await;
}

async fn put_recipe(server: &Server, key: &str, parts: &[(&str, u32)]) {
    let parts: Vec<Value> = parts.iter().map(|(name, grams)| json!({"name": name, "grams": grams})).collect();
    let value = json!({"course": "main", "parts": parts});
    send(request(server, Method::PUT, &format!("recipes/{key}?timeout=10s")).body(value.to_string())).await;
}

/// Returns the recipes that have a part, from the smallest amount up.
async fn recipes_with(server: &Server, part: &str) -> Vec<String> {
    let path = format!("buckets/recipes/keys?index=by-part&eq=%22main%22&eq=%22{part}%22&r=quorum&timeout=10s");
    let page = send_for_json(api_request(server, Method::GET, &path)).await;
    page["keys"].as_array().unwrap().iter().map(|row| row["key"].as_str().unwrap().to_owned()).collect()
}

/// Checks the stored rows through each running node, and that the index follows a write through each.
pub(crate) async fn assert_array_index(servers: &[Server]) {
    let running: Vec<&Server> = servers.iter().filter(|server| server.is_running()).collect();
    run_cli(running[0], "index show recipes by-part");
    // A restore may still be building it.
    run_cli(running[0], INDEX);

    for (index, server) in running.iter().enumerate() {
        assert_eq!(recipes_with(server, "salt").await, ["soup", "bread"]);
        assert_eq!(recipes_with(server, "leek").await, ["soup"]);

        let spice = format!("spice{index}");
        put_recipe(server, "stew", &[("beans", 400), (&spice, 2)]).await;
        assert_eq!(recipes_with(running[(index + 1) % running.len()], &spice).await, ["stew"]);
    }
}

fn archive_url(root: &Path) -> String {
    format!("file://{}/archive", root.display())
}

/// Starts a follower of the node's own release.
fn follow(server: &Server, root: &Path) -> Process {
    let mut command = Command::new(&server.binary);
    command.args(["backup", "follow", &archive_url(root), "--bucket", "ledger", "--interval", "200ms"]);
    command.args(["--timeout", "10s", "--endpoint", &format!("http://{}", server.client_address())]);
    Process(command.stdout(Stdio::null()).spawn().unwrap())
}

/// Returns what a restore keeps of each key: its values, with their metadata and expiry.
async fn contents(server: &Server, bucket: &str) -> Value {
    let mut contents = json!({});
    for key in LEDGER_KEYS {
        let get = request(server, Method::GET, &format!("{bucket}/{key}?timeout=10s"));
        let response = get.header("accept", "application/vnd.quorate.object+json").send().await.unwrap();
        let object: Value = serde_json::from_slice(&response.bytes().await.unwrap()).unwrap();
        let siblings = object["siblings"].as_array().unwrap().iter();
        let mut values: Vec<String> = siblings
            .map(|one| json!([one["value"], one["content_type"], one["meta"], one["expires_at"]]).to_string())
            .collect();
        values.sort();
        contents[key] = json!(values);
    }
    contents
}

fn read_states(root: &Path) -> Vec<(String, Value)> {
    fs::read(root.join(STATES)).map_or(Vec::new(), |file| serde_json::from_slice(&file).unwrap())
}

/// Waits until the archive has a restore point with every write so far, and records a time for it.
async fn record_state(server: &Server, root: &Path) {
    let now = || humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    let written = now();
    until("the archive has the writes", async || {
        // The command fails until the follower has created the directory.
        let list = Command::new(&server.binary).args(["backup", "list", &archive_url(root), "-o", "json"]).output();
        let list: Value = serde_json::from_slice(&list.unwrap().stdout).unwrap_or_default();
        list["archives"][0]["covers"].as_str().is_some_and(|covered| *covered > *written)
    })
    .await;
    // A restore allows for the clocks' drift.
    pause(Duration::from_secs(1)).await;

    let mut states = read_states(root);
    states.push((now(), contents(server, "ledger").await));
    fs::write(root.join(STATES), serde_json::to_vec(&states).unwrap()).unwrap();
    pause(Duration::from_secs(1)).await;
}

async fn put_entry(server: &Server, target: &str, value: &'static str) {
    let put = request(server, Method::PUT, &format!("ledger/{target}")).header("content-type", "text/plain");
    send(put.header("quorate-meta-clerk", "anna").body(value)).await;
}

/// Archives a scan, and then an overwrite, a delete and a second sibling.
async fn write_archive(server: &Server, root: &Path) {
    run_cli(server, "bucket set ledger changes=true --timeout 10s");
    for target in ["kept?ttl=3650d", "changed", "deleted", "siblings", "%FF%00"] {
        put_entry(server, target, "first").await;
    }
    let _follower = follow(server, root);
    record_state(server, root).await;

    run_cli(server, "put ledger changed second --timeout 10s");
    run_cli(server, "delete ledger deleted --timeout 10s");
    put_entry(server, "siblings", "second").await;
    record_state(server, root).await;
}

/// Lets a follower of the node's release add a write to an older release's archive.
pub(crate) async fn continue_archive(server: &Server, root: &Path) {
    put_entry(server, "late", "after the upgrade").await;
    let _follower = follow(server, root);
    record_state(server, root).await;
}

/// Restores the archive at each recorded time, and compares the result with what the bucket then had.
pub(crate) async fn assert_archive(server: &Server, root: &Path) {
    let url = archive_url(root);
    run_cli(server, &format!("backup verify {url}"));

    let states = read_states(root);
    assert!(states.len() >= 2 && states[0].1 != states[1].1, "{states:?}");
    for (number, (time, expected)) in states.iter().enumerate() {
        let bucket = format!("ledger-{number}");
        run_cli(server, &format!("backup restore {url} --bucket ledger --at {time} --into {bucket} --timeout 10s"));
        assert_eq!(contents(server, &bucket).await, *expected, "at {time}");
    }
}
