//! `quorate index`, `quorate keys --index`, and indexes in exports, backups and snapshots.

use std::process::Output;

use serde_json::json;

use crate::faults::expect_exit;
use crate::import::{export, import, single_node, values};
use crate::support::dev::json;
use crate::support::process::{stderr, stdout};

const ORDERS: &str = "id,status,total\na/1,open,100\na/2,open,-2.50\nb/3,open, 20\nb/4,007,\nb/5,5,5\n";
const OPEN_ORDERS: &str = "a/2\t[\"open\",-2.5]\nb/3\t[\"open\",20]\na/1\t[\"open\",100]\n";

fn run(code: i32, port: u16, line: &str) -> Output {
    expect_exit(code, port, &line.split(' ').chain(["--timeout", "30s"]).collect::<Vec<_>>())
}

#[track_caller]
fn assert_mentions(output: &Output, expected: &str) {
    let text = (stdout(output) + &stderr(output)).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(expected), "no {expected:?} in: {text}");
}

fn create_orders(port: u16) {
    run(0, port, "bucket set orders group_by=/");
    import(0, port, "orders --key id --number Total", ORDERS);
    run(0, port, "put orders c/6 text");
    run(0, port, "index create orders by-status /status /total");
    assert_eq!(json(&run(0, port, "index create orders by-total /total --scope group --wait -o json"))["ready"], true);
    assert_has_indexes(port, "orders");
}

fn assert_has_indexes(port: u16, bucket: &str) {
    for index in ["by-status /status /total", "by-total /total --scope group"] {
        assert_mentions(&run(0, port, &format!("index create {bucket} {index} --wait")), "exists already");
    }
    assert_eq!(stdout(&run(0, port, &format!("keys {bucket} --index by-status --eq open"))), OPEN_ORDERS);
    assert_eq!(stdout(&run(0, port, &format!("keys {bucket}/a/ --index by-total"))), "a/2\t[-2.5]\na/1\t[100]\n");
}

#[test]
fn indexes_are_created_queried_exported_and_dropped() {
    let (_node, port) = single_node();
    create_orders(port);
    check_output(port);
    check_pages(port);
    check_operands(port);
    check_errors(port);
    check_numbers(port);
    check_exports(port);
    check_range_deletes(port);
    run(0, port, "index drop orders by-status");
    run(0, port, "index drop orders by-total");
    run(3, port, "keys orders --index by-status");
    assert_eq!(json(&run(0, port, "index list orders -o json")), json!({"indexes": []}));
    assert!(!export(port, "orders").contains("indexes"));
}

fn check_output(port: u16) {
    for (line, expected) in [
        ("index list orders", "by-status bucket yes 1/1 /status /total by-total group yes 1/1 /total"),
        ("index show orders by-status", "NOT INDEXED TRUNCATED SIZE n1 built 100% 1 0"),
        ("keys orders --index by-status --eq 5", r#"write --eq '"5"'"#),
        ("bucket show orders", "indexes by-status by-total"),
        ("keys orders --index by-status --eq 007 -o table --values", r#"TERM VALUE b/4 1 ["007",null] {"id""#),
        ("keys orders --index by-status --eq 007 -o json", r#""term":["007",null]"#),
    ] {
        assert_mentions(&run(0, port, line), expected);
    }
}

fn check_pages(port: u16) {
    let query = "keys orders --index by-status --eq open --limit 2";
    let first = run(0, port, &format!("{query} --cursor"));
    let last = run(0, port, &format!("{query} {}", stderr(&first).trim().strip_prefix("next page: ").unwrap()));
    assert_eq!(stdout(&first) + &stdout(&last) + &stderr(&last), OPEN_ORDERS);
}

fn check_range_deletes(port: u16) {
    for bounds in ["--start a/2 --end=", "--start= --end b", "--prefix= --end b", "--start b --end a", "a/1 --end b"] {
        run(2, port, &format!("delete orders {bounds} --yes"));
    }
    assert_eq!(stdout(&run(0, port, "delete orders --prefix b/ --start b/4 --dry-run")), "b/4\nb/5\n");
    run(0, port, "delete orders --start a/2 --end b/5 --yes");
    assert_eq!(stdout(&run(0, port, "keys orders --end c")), "a/1\nb/5\n");
}

fn check_operands(port: u16) {
    run(0, port, r#"put orders c/7 {"status":[5,true,"[draft]"],"total":"\u001b[31m\n"}"#);
    for (conditions, expected) in [
        ("--eq open --reverse --limit 2", "a/1 b/3"),
        ("--eq open --from -3 --below 100", "a/2 b/3"),
        ("--eq open --below -1e-3", "a/2"),
        ("--eq open --eq -2.5", "a/2"),
        ("--eq open --through 20", "a/2 b/3"),
        ("--begins-with 0", "b/4"),
        ("--eq open --count", "3"),
        ("--eq 007 --eq null", "b/4"),
        ("--eq \"5\"", "b/5"),
        ("--eq 5", "c/7"),
        ("--eq true", "c/7"),
        ("--eq [draft]", "c/7"),
    ] {
        let rows = stdout(&run(0, port, &format!("keys orders --index by-status {conditions}")));
        let keys: Vec<_> = rows.lines().filter_map(|row| row.split('\t').next()).collect();
        assert_eq!(keys.join(" "), expected, "{conditions}");
        assert!(!rows.contains('\x1b'), "{rows:?}");
    }
}

fn check_errors(port: u16) {
    for (code, line, expected) in [
        (2, "keys orders --index by-status --eq [1,2]", "got [1,2]"),
        (2, "keys orders --index by-status --from {}", "--from must be"),
        (2, "keys orders --index by-status --eq --reverse", "--eq needs a value"),
        (2, "keys orders --eq open", "--index"),
        (2, "keys orders --eq open --start a", "--start"),
        (2, "keys orders --index by-total", "must name a group"),
        (2, "index create orders other status", "\"status\" is not a JSON Pointer"),
        (2, "index create orders by-status /status", "already exists"),
        (3, "index show orders other", "has no index other"),
        (3, "index drop orders other", "has no index other"),
    ] {
        assert_mentions(&run(code, port, line), expected);
    }
}

fn check_numbers(port: u16) {
    let rows = "id;n\n1;12345678901234567890.10\n2;1,5\n3;007\n4;true\n5;NaN\n6;1e999\n";
    assert_mentions(&import(1, port, "numbers --key id --number id,n", rows), "line 3: \"n\" must be a number");
    assert_eq!(values(&export(port, "numbers")), [r#"{"id":1,"n":12345678901234567890.10}"#]);
    assert_mentions(&import(2, port, "numbers --key id --number m", rows), "the column \"m\"");
    assert_mentions(&import(2, port, "numbers --key id --number n", r#"{"id":1,"n":"2"}"#), "only to CSV");
}

fn check_exports(port: u16) {
    let file = export(port, "orders");
    assert_mentions(&import(0, port, "copy --dry-run", &file), "create index \"by-total\"");
    import(0, port, "copy --no-indexes", &file);
    assert_mentions(&run(0, port, "index list copy"), "No indexes");
    import(0, port, "new", &file);
    assert_has_indexes(port, "new");
    assert_eq!(export(port, "new"), file);

    run(0, port, "bucket set flat mode=lww");
    run(0, port, "index create flat by-status /state");
    let refused = import(1, port, "flat", &file);
    for expected in ["7 imported", "by-status already exists", "needs a bucket with group_by"] {
        assert_mentions(&refused, expected);
    }
}

#[cfg(feature = "backup")]
#[tokio::test]
async fn backups_and_snapshots_restore_indexes() {
    use crate::support::server::Server;

    let _cpu = crate::support::cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let mut node = Server::fresh(dir.path(), "n1", &[]);
    node.set("cluster.partitions", "16");
    node.start();
    node.wait_until_ready().await;
    let port = node.ports.client;
    create_orders(port);
    run(0, port, "index create empty by-n /n");
    let name = format!("--name monday --admin {}", node.admin_address());
    let backup = format!("file://{}/backups {name}", dir.path().display());
    run(0, port, &format!("backup create {backup}"));
    run(0, port, &format!("snapshot create {name}"));

    run(0, port, &format!("backup restore {backup} --bucket orders --into copy"));
    assert_has_indexes(port, "copy");
    run(0, port, "bucket set flat mode=siblings");
    let into_flat = format!("backup restore {backup} --bucket orders --into flat --overwrite");
    let refused = run(1, port, &into_flat);
    assert_mentions(&refused, "6 restored");
    assert_mentions(&refused, "flat did not get the index by-total");
    run(0, port, &format!("{into_flat} --no-indexes"));

    run(0, port, "bucket delete orders --yes");
    run(0, port, "index drop empty by-n");
    run(0, port, &format!("backup restore {backup}"));
    assert_has_indexes(port, "orders");
    run(0, port, "index show empty by-n");

    node.kill();
    let part = node.directory.join("snapshots/monday");
    node.directory = dir.path().join("restored");
    let restore =
        ["restore", part.to_str().unwrap(), "--as", "tuesday", "--data-dir", node.directory.to_str().unwrap()];
    expect_exit(0, port, &restore);
    node.start();
    node.wait_until_ready().await;
    assert_has_indexes(port, "orders");
    assert_eq!(json(&run(0, port, "index show orders by-status -o json"))["members"][0]["not_indexed"], 1);
}
