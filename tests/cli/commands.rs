//! Output and exit codes of the data and admin commands, run against `quorate dev`.

use std::io::Write;
use std::process::Stdio;

use serde_json::Value;

use crate::support::dev::{dev_port, expect_exit, json};
use crate::support::ports::free_base;
use crate::support::process::{quorate, stderr, stdout};

#[test]
fn get_returns_the_value_that_was_put() {
    let put = expect_exit(0, &["put", "plain", "a/b c", "one\ttwo"]);
    assert_eq!(stdout(&put), "", "put must print nothing to stdout");
    let get = expect_exit(0, &["get", "plain", "a/b c"]);
    assert_eq!(stdout(&get), "one\ttwo");
    assert_eq!(stderr(&get), "");
    expect_exit(0, &["put", "plain", "a/b c", "three"]);
    assert_eq!(stdout(&expect_exit(0, &["get", "plain", "a/b c"])), "three", "a put supersedes what it read");
}

#[test]
fn binary_value_from_stdin_round_trips() {
    let bytes: Vec<u8> = (0..=255).cycle().take(100_000).collect();
    let mut put = quorate(["put", "binary", "k", "-", "--content-type", "application/x-test", "--endpoint"]);
    let mut child = put.arg(format!("http://127.0.0.1:{}", dev_port())).stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(&bytes).unwrap();
    assert!(child.wait().unwrap().success());
    assert_eq!(expect_exit(0, &["get", "binary", "k"]).stdout, bytes);
    let envelope = json(&expect_exit(0, &["get", "binary", "k", "-o", "json"]));
    assert_eq!(envelope["siblings"][0]["content_type"], "application/x-test");
}

#[test]
fn missing_key_exits_with_3() {
    let missing = expect_exit(3, &["get", "none", "k"]);
    assert_eq!(stdout(&missing), "");
    assert!(stderr(&missing).contains("quorate where none k"), "{}", stderr(&missing));
    expect_exit(3, &["delete", "none", "k"]);
    expect_exit(0, &["put", "none", "gone", "x"]);
    expect_exit(0, &["delete", "none", "gone"]);
    expect_exit(3, &["get", "none", "gone", "-r", "all"]);
}

#[test]
fn keys_are_listed_in_order_up_to_the_limit() {
    for key in ["b/2", "a/1", "b/1"] {
        expect_exit(0, &["put", "listed", key, "tea", "-w", "all"]);
    }
    assert_eq!(stdout(&expect_exit(0, &["keys", "listed"])), "a/1\nb/1\nb/2\n");
    assert_eq!(
        stdout(&expect_exit(0, &["keys", "listed", "--prefix", "b/", "--limit", "1", "--values"])),
        "b/1\ttea\n"
    );
    let lines = stdout(&expect_exit(0, &["keys", "listed", "--values", "-o", "json"]));
    let keys: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((keys.len(), &keys[2]["key"], &keys[2]["values"][0]["value"]), (3, &"b/2".into(), &"tea".into()));
    assert!(stdout(&expect_exit(0, &["keys", "listed", "-o", "table", "-r", "quorum"])).contains("SIBLINGS"));
    assert_eq!(stdout(&expect_exit(0, &["keys", "nothing-there"])), "");
    expect_exit(2, &["keys", "listed", "--limit", "0"]);
    expect_exit(2, &["keys", "no bucket"]);
}

#[test]
fn siblings_exit_with_5_until_resolved() {
    expect_exit(0, &["put", "siblings", "k", "tea", "-w", "all"]);
    let blind = expect_exit(0, &["put", "siblings", "k", "coffee", "--blind", "-w", "all"]);
    assert!(stderr(&blind).contains("has 2 siblings now"), "{}", stderr(&blind));
    let get = expect_exit(5, &["get", "siblings", "k"]);
    assert_eq!(stdout(&get), "", "get must print no value when there are siblings");
    assert!(stderr(&get).contains("tea") && stderr(&get).contains("coffee"), "{}", stderr(&get));
    let put = expect_exit(5, &["put", "siblings", "k", "both"]);
    let message = stderr(&put);
    assert!(message.contains("nothing was written"), "{message}");
    expect_exit(5, &["delete", "siblings", "k"]);
    let latest = expect_exit(0, &["get", "siblings", "k", "--latest"]);
    assert_eq!(stdout(&latest), "coffee");
    let envelope = json(&expect_exit(5, &["get", "siblings", "k", "-o", "json"]));
    assert_eq!(envelope["siblings"].as_array().unwrap().len(), 2);
    // The command suggested by the error resolves the siblings.
    let command = message.lines().find(|line| line.contains("--value")).unwrap().trim();
    let words: Vec<&str> = command.split(' ').skip(1).map(|word| if word == "VALUE" { "both" } else { word }).collect();
    expect_exit(0, &words);
    assert_eq!(stdout(&expect_exit(0, &["get", "siblings", "k"])), "both");
}

#[test]
fn get_latest_reports_not_found_if_the_newest_sibling_is_a_delete() {
    expect_exit(0, &["put", "latest", "k", "one", "-w", "all"]);
    let envelope = json(&expect_exit(0, &["get", "latest", "k", "-o", "json"]));
    let context = envelope["context"].as_str().unwrap();
    expect_exit(0, &["put", "latest", "k", "two", "--context", context, "-w", "all"]);
    expect_exit(0, &["delete", "latest", "k", "--context", context, "-w", "all"]);
    let latest = expect_exit(3, &["get", "latest", "k", "--latest"]);
    assert_eq!(stdout(&latest), "");
    assert!(stderr(&latest).contains("the latest is a delete"), "{}", stderr(&latest));
    expect_exit(5, &["get", "latest", "k"]);
}

#[test]
fn context_supersedes_only_the_versions_it_covers() {
    expect_exit(0, &["put", "context", "k", "one", "-w", "all"]);
    let envelope = json(&expect_exit(0, &["get", "context", "k", "-o", "json"]));
    let context = envelope["context"].as_str().unwrap();
    expect_exit(0, &["put", "context", "k", "two", "-w", "all"]);
    expect_exit(0, &["put", "context", "k", "late", "--context", context, "-w", "all"]);
    expect_exit(5, &["get", "context", "k"]);
    let other = expect_exit(2, &["put", "context", "other", "x", "--context", context]);
    assert!(stderr(&other).contains("bad_context"), "{}", stderr(&other));
    expect_exit(2, &["put", "context", "k", "x", "--context", context, "--blind"]);
}

#[test]
fn usage_errors_exit_with_2() {
    for args in [
        &["put", "b", "k"][..],
        &["get", "b"],
        &["nonsense"],
        &["get", "b", "k", "-r", "most"],
        &["get", "b", "k", "--timeout", "1"],
        &["get", "b", "k", "-o", "yaml"],
        &["get", "b/c", "k"],
        &["get", "b", "k", "--endpoint", "ftp://x"],
        &["put", "b", "k", "v", "-w", "9"],
        &["dev", "--nodes", "0"],
        &["dev", "--nodes", "16", "--base-port", "65000", "--nonsense"],
    ] {
        let output = expect_exit(2, args);
        assert!(!output.stderr.is_empty() && output.stdout.is_empty(), "{args:?}");
    }
}

#[test]
fn unreachable_endpoint_error_suggests_starting_a_node() {
    let port = free_base().to_string();
    let unreachable = quorate(["get", "b", "k", "--endpoint", &format!("http://127.0.0.1:{port}")]).output().unwrap();
    assert_eq!(unreachable.status.code(), Some(1), "{}", stderr(&unreachable));
    assert!(stderr(&unreachable).contains("quorate dev"), "{}", stderr(&unreachable));
}

#[test]
fn rejected_requests_suggest_a_next_step() {
    let any = expect_exit(2, &["get", "next", "k", "-r", "any"]);
    assert!(stderr(&any).contains("only for writes"), "{}", stderr(&any));
    let far = expect_exit(2, &["get", "next", "k", "-r", "9"]);
    assert!(stderr(&far).contains("quorate help COMMAND"), "{}", stderr(&far));
    // Sending a client request to the admin port is a failure (1), not a usage error (2).
    let admin = format!("http://127.0.0.1:{}", dev_port() + 1);
    let misdirected = quorate(["get", "next", "k", "--endpoint", &admin]).output().unwrap();
    assert_eq!(misdirected.status.code(), Some(1), "{}", stderr(&misdirected));
    let message = stderr(&misdirected);
    assert!(
        message.contains("unexpected: 404 no_such_route") && message.contains("--endpoint is a client address"),
        "{message}"
    );
}

#[test]
fn where_shows_each_replicas_version() {
    expect_exit(0, &["put", "where", "k", "x", "-w", "all"]);
    let shown = stdout(&expect_exit(0, &["where", "where", "k"]));
    let rows: Vec<&str> = shown.lines().skip(3).collect();
    assert!(shown.starts_with("where/k  partition "), "{shown}");
    assert_eq!(rows.len(), 3, "{shown}");
    let version = |row: &str| row.split_whitespace().find(|word| word.contains('@')).unwrap_or_default().to_owned();
    assert!(rows.iter().all(|row| !version(row).is_empty() && version(row) == version(rows[0])), "{shown}");
    let document = json(&expect_exit(0, &["where", "where", "k", "-o", "json"]));
    assert_eq!(document["owners"]["owners"].as_array().unwrap().len(), 3);
    assert_eq!(document["explain"]["replicas"].as_array().unwrap().len(), 3);
}

#[test]
fn status_shows_health_and_members() {
    let shown = stdout(&expect_exit(0, &["status"]));
    assert!(shown.starts_with("ok  as n1 sees it  layout "), "{shown}");
    assert!(shown.ends_with("Nothing needs attention.\n"), "{shown}");
    for name in ["n1", "n2", "n3"] {
        let up = |line: &str| line.starts_with(name) && line.split_whitespace().nth(1) == Some("up");
        assert!(shown.lines().any(up), "{shown}");
    }
    let document = json(&expect_exit(0, &["status", "-o", "json"]));
    assert_eq!(document["health"], "ok");
    let wide = stdout(&expect_exit(0, &["status", "-o", "wide"]));
    assert!(wide.contains("INCARNATION"), "{wide}");
}

#[test]
fn members_prints_a_table_or_json() {
    let shown = stdout(&expect_exit(0, &["members"]));
    assert!(shown.starts_with("MEMBER  STATE"), "{shown}");
    let rows: Vec<Vec<&str>> = shown.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows.iter().map(|row| (row[0], row[1])).collect::<Vec<_>>(), [("n1", "up"), ("n2", "up"), ("n3", "up")]);
    assert_eq!(rows[0][2], "-", "no node suspects itself: {shown}");
    let document = json(&expect_exit(0, &["members", "-o", "json"]));
    let members = document["members"].as_array().unwrap();
    assert_eq!(members.len(), 3);
    assert!(members.iter().all(|member| member["incarnation"].is_string()), "{document}");
    assert!(stdout(&expect_exit(0, &["members", "-o", "wide"])).contains("INCARNATION"));
}

#[test]
fn explain_output_goes_to_stderr() {
    let put = expect_exit(0, &["put", "explain", "k", "x", "-w", "all", "--explain"]);
    let message = stderr(&put);
    assert!(message.contains("decided after") && message.contains("flushed") && message.contains("n3"), "{message}");
    let get = expect_exit(0, &["get", "explain", "k", "-r", "2", "--explain"]);
    assert_eq!(stdout(&get), "x");
    assert!(stderr(&get).contains("counted"), "{}", stderr(&get));
    assert!(!stderr(&get).contains('\x1b'), "no colours where there is no terminal");
}

#[test]
fn help_is_on_stdout_and_has_examples() {
    for command in ["server", "dev", "demo", "put", "get", "delete", "status", "members", "ring", "layout", "where"] {
        let help = stdout(&expect_exit(0, &[command, "--help"]));
        assert!(help.contains("Examples:") && help.contains(&format!("quorate {command}")), "{help}");
    }
}

#[test]
fn a_layout_is_planned_committed_and_shown() {
    let shown = json(&expect_exit(0, &["layout", "show", "-o", "json"]));
    let member = shown["trackers"][0]["member"].as_str().unwrap().to_owned();
    let label = format!("{member}=elsewhere");
    let plan = json(&expect_exit(0, &["layout", "plan", "--zone", &label, "-o", "json"]));
    let version = plan["version"].as_u64().unwrap();
    assert_eq!((plan["kind"].as_str(), plan["risks"].as_array().map(Vec::len)), (Some("change"), Some(0)));
    let text = stdout(&expect_exit(0, &["layout", "plan", "--zone", &label]));
    assert!(text.ends_with(&format!("  {}\n", plan["command"].as_str().unwrap())), "the same plan: {text}");
    let reaches = format!(" --endpoint http://127.0.0.1:{}", dev_port());
    assert!(
        plan["command"].as_str().unwrap().ends_with(&reaches),
        "the command must target the node that stores the plan: {plan}"
    );
    let id = plan["id"].as_str().unwrap();
    let words = plan["command"].as_str().unwrap().split(' ').skip(1).chain(["--wait"]);
    let committed = expect_exit(0, &words.collect::<Vec<_>>());
    assert_eq!(stdout(&committed), "", "progress must go to stderr");
    assert!(stderr(&committed).ends_with(&format!("layout {version} is complete\n")), "{}", stderr(&committed));
    let after = json(&expect_exit(0, &["layout", "show", "-o", "json"]));
    assert_eq!((after["head"]["version"].as_u64(), &after["head"]["hash"]), (Some(version), &plan["hash"]));
    let history = stdout(&expect_exit(0, &["layout", "history"]));
    assert!(history.lines().nth(1).unwrap().contains(&format!("{member} zone ")), "{history}");
    let ring = stdout(&expect_exit(0, &["ring"]));
    assert!(ring.starts_with(&format!("layout {version}  ")) && ring.contains("33.3%"), "{ring}");
    assert_eq!(stdout(&expect_exit(0, &["ring", "-o", "wide"])).lines().count(), 3 + 1024);

    let again = expect_exit(0, &["layout", "commit", id, "--version", &version.to_string()]);
    assert_eq!(stdout(&again).trim(), format!("layout-{version}-{id}"), "committing the same plan again must succeed");
    let typo = expect_exit(2, &["layout", "plan", "--leave", &format!("{member}x")]);
    assert!(stderr(&typo).contains(&format!("did you mean {member}?")), "{}", stderr(&typo));
    assert!(stderr(&expect_exit(2, &["layout", "plan"])).contains("no change specified"));
    expect_exit(3, &["layout", "commit", "0123456789abcdef", "--version", "9"]);
    let rejected = expect_exit(2, &["layout", "skip", &member]);
    assert!(stderr(&rejected).contains("run the command again with --yes"), "{}", stderr(&rejected));
    let rejected = expect_exit(1, &["layout", "skip", &member, "--yes"]);
    assert!(stderr(&rejected).contains("is up"), "{}", stderr(&rejected));
}

#[test]
fn workers_can_be_listed_paused_and_resumed() {
    let message = json(&expect_exit(0, &["workers", "-o", "json"]));
    let nodes = message.as_array().unwrap();
    assert!(nodes.iter().all(|node| node["workers"].as_array().unwrap().len() >= 7), "{message}");
    let name = nodes[0]["asked"].as_str().unwrap();
    expect_exit(0, &["workers", "pause", "leftovers", "--node", name]);
    let shown = stdout(&expect_exit(0, &["workers", "--node", name]));
    assert!(shown.lines().any(|line| line.contains("leftovers") && line.contains("paused")), "{shown}");
    let run = stderr(&expect_exit(0, &["workers", "run", "leftovers", "--node", name]));
    assert!(run.contains("quorate workers resume leftovers"), "{run}");
    expect_exit(0, &["workers", "resume", "leftovers", "--node", name]);
    assert!(!stdout(&expect_exit(0, &["workers"])).contains("paused"));
    assert!(stderr(&expect_exit(3, &["workers", "pause", "nobody"])).contains("anti-entropy"));
    assert!(stderr(&expect_exit(3, &["workers", "--node", "nobody"])).contains("unknown member"));
}

#[test]
fn repair_runs_on_all_members_and_summarizes_results() {
    // Retry, because replicas can differ briefly.
    let mut dry = (0..20).map(|_| stdout(&expect_exit(0, &["repair", "--dry-run"])));
    assert!(dry.any(|dry| dry.contains("no difference") && dry.lines().count() >= 4));
    let message = json(&expect_exit(0, &["repair", "--bucket", "repairs", "-o", "json"]));
    assert!(
        message.as_array().unwrap().iter().all(|one| one["state"] == "done" && one["repair"]["keys"] == 0),
        "{message}"
    );
    expect_exit(0, &["repair", "--partition", "3"]);
    assert!(stderr(&expect_exit(2, &["repair", "--partition", "99999"])).contains("got 99999"));
    assert!(stderr(&expect_exit(2, &["repair", "--bucket", "a/b"])).contains("bucket"));
    expect_exit(2, &["repair", "--accept-data-loss"]);
    let rejected = stderr(&expect_exit(2, &["repair", "--partition", "3", "--accept-data-loss"]));
    assert!(rejected.contains("permanently lost") && rejected.contains("--yes"), "{rejected}");
    expect_exit(0, &["repair", "--partition", "3", "--accept-data-loss", "--yes"]);
}

#[test]
fn tombstones_of_all_members_are_shown() {
    assert!(stdout(&expect_exit(0, &["tombstones"])).starts_with("ON "));
    let message = json(&expect_exit(0, &["tombstones", "-o", "json"]));
    let nodes = message.as_array().unwrap();
    assert!(nodes.len() == 3 && nodes.iter().all(|one| one["held_up_by"].as_array().unwrap().is_empty()), "{message}");
}

#[test]
fn hints_of_all_members_are_shown_and_waited_for() {
    assert!(stdout(&expect_exit(0, &["hints"])).starts_with("No pending hints.\n"));
    let message = json(&expect_exit(0, &["hints", "-o", "json"]));
    let nodes: Vec<&str> = message.as_array().unwrap().iter().map(|one| one["node"].as_str().unwrap()).collect();
    assert!(nodes.len() == 3 && message.as_array().unwrap().iter().all(|one| one["keys"] == 0), "{message}");
    let waited = expect_exit(0, &["hints", "wait", "--timeout", "20s", "-o", "json"]);
    assert!(json(&waited).as_array().unwrap().iter().all(|one| one["done"] == true), "{}", stdout(&waited));
    expect_exit(2, &["hints", "wait", "--timeout", "soon"]);
}
