//! `patch`, `incr`, export, import and the other commands on counters, sets and maps.

use std::process::Output;

use serde_json::json;

use crate::support::dev::{self, json};
use crate::support::process::{stderr, stdout};

fn expect_exit(code: i32, line: &str) -> Output {
    dev::expect_exit(code, &line.split(' ').chain(["--timeout=20s"]).collect::<Vec<_>>())
}

fn create_buckets(suffix: &str) {
    for mode in ["counter", "set", "map"] {
        expect_exit(0, &format!("bucket set {mode}{suffix} mode={mode} --wait=2m"));
    }
}

#[test]
fn commands_update_and_show_counters_sets_and_maps() {
    create_buckets("");
    expect_exit(0, "bucket set set blind_writes=reject --wait=2m");
    for (line, printed) in [
        ("incr counter k -w all", "1\n"),
        ("patch counter/k --increment -3 -w all", "-2\n"),
        ("get counter k", "-2"),
        ("patch counter k --clear --increment 5", "5\n"),
        ("patch set k --add tea --add rum --add -1 -w all", "[\"-1\",\"rum\",\"tea\"]\n"),
        ("patch set k --remove rum --remove -1 -w all", "[\"tea\"]\n"),
        (r#"patch set/k {"add":["milk"]} -w all"#, "[\"milk\",\"tea\"]\n"),
        ("patch map k --set a=1=2 --set-json b=[1.10] --increment c=d=4", "{\"a\":\"1=2\",\"b\":[1.10],\"c=d\":4}\n"),
        ("keys set", "k\n"),
    ] {
        assert_eq!(stdout(&expect_exit(0, line)), printed, "{line}");
    }
    assert_eq!(json(&expect_exit(0, "patch set k --ttl 1h -w all -o json"))["value"], json!(["milk", "tea"]));
    for (code, line, cause) in [
        (2, "put set k tea", "`quorate patch set k`"),
        (2, "patch plain k --add a", "mode=set"),
        (2, "patch counter k --add a", "a counter does not support add"),
        (2, "incr map k", "an increment without a field"),
        (2, "patch set k", "nothing to change"),
        (2, "patch set k {} --add a", "not both"),
        (2, "patch set k [true]", "expected a JSON object"),
        (2, "patch map k --set-json a=text", "not JSON"),
        (2, "patch map k --set a=1 --set-json a=2", "set twice"),
        (2, "patch map k --increment a=1 --increment a=2", "same counter twice"),
        (2, "patch map k --increment a=1 --increment 2", "either N"),
        (1, "patch map k --increment a=1 -w all", "not an integer"),
        (2, "bench --bucket set", "mode=counter"),
    ] {
        let message = stderr(&expect_exit(code, line));
        assert!(message.contains(cause), "{line}: {message}");
    }
    assert!(stderr(&expect_exit(0, "siblings set k")).contains("has one value"));
    assert!(!stdout(&expect_exit(0, "where set k")).contains(" + "));
    assert!(stdout(&expect_exit(0, "bucket show map")).lines().any(|line| line.split_whitespace().eq(["mode", "map"])));
    expect_exit(0, "delete set k");
    expect_exit(0, "delete counter --prefix k --yes");
    for absent in ["get set k", "get counter k", "delete set k"] {
        expect_exit(3, absent);
    }

    let run = json(&expect_exit(0, "bench --bucket counter --keys 1 --clients 2 --duration 500ms --warmup 0s -o json"));
    let increments = run["results"].as_array().unwrap().iter().find(|row| row["op"] == "increment").unwrap();
    let sum: u64 = stdout(&expect_exit(0, "get counter bench/0")).parse().unwrap();
    assert!(increments["outcome"] == "ok" && Some(sum) > increments["count"].as_u64(), "{sum}: {run}");
}

#[test]
fn import_restores_an_export_exactly_however_often_it_runs() {
    create_buckets("");
    create_buckets("-copy");
    for line in [
        "incr counter least -9223372036854775808",
        "incr counter likes 7 --ttl 1h",
        "incr counter zero 0",
        "patch set cart --add tea --add é\"\u{1} --ttl 1h",
        "patch set emptied --add a",
        "patch set emptied --remove a",
        r#"patch map k --set a=007 --set-json b={"z":1e999,"a":12345678901234567890123} --increment n=3"#,
        "patch map empty {}",
    ] {
        expect_exit(0, line);
    }
    let directory = tempfile::tempdir().unwrap();
    for (mode, later_write) in [("counter", "likes --increment 1"), ("set", "emptied --add b"), ("map", "k --set c=d")]
    {
        let (exported, file) = (stdout(&expect_exit(0, &format!("export {mode}"))), directory.path().join(mode));
        assert!(exported.lines().count() >= 2, "{exported}");
        std::fs::write(&file, &exported).unwrap();
        for round in 0..3 {
            let flags = if round == 2 { " --overwrite" } else { "" };
            expect_exit(0, &format!("import {mode}-copy {}{flags}", file.display()));
            assert_eq!(stdout(&expect_exit(0, &format!("export {mode}-copy"))), exported, "round {round}");
            if round == 1 {
                expect_exit(0, &format!("patch {mode}-copy {later_write} --ttl 5m"));
            }
        }
    }
    expect_exit(0, "patch map-copy k --increment n=1");
    assert!(stdout(&expect_exit(0, "get map-copy k")).ends_with(r#""n":4}"#));

    let file = |name: &str| directory.path().join(name).display().to_string();
    let rejected = stderr(&expect_exit(1, &format!("import counter-copy {}", file("set"))));
    assert!(rejected.contains("line 1: the bucket has mode=counter") && rejected.contains("2 rejected"), "{rejected}");
    std::fs::write(file("users.csv"), "id,visits\nada,7\n").unwrap();
    assert!(stderr(&expect_exit(2, &format!("import set {} --key id", file("users.csv")))).contains("mode=map"));
    expect_exit(0, "patch map ada --set old=field --ttl 1h");
    expect_exit(0, &format!("import map {} --key id -w all --overwrite", file("users.csv")));
    assert_eq!(stdout(&expect_exit(0, "patch map ada --increment visits=1")), "{\"id\":\"ada\",\"visits\":8}\n");
    assert!(!stdout(&expect_exit(0, "export map --prefix ada")).contains("expires_at"));
}
