//! Conditional writes, `incr` and the other commands on a linearizable bucket.

use std::process::Output;

use crate::support::dev::{self, dev_port, json};
use crate::support::process::{quorate, stderr, stdout};

pub(crate) fn expect_exit(code: i32, line: &str) -> Output {
    let mut words: Vec<_> = line.split(' ').collect();
    words.insert(words.iter().position(|word| *word == "--").unwrap_or(words.len()), "--timeout=20s");
    dev::expect_exit(code, &words)
}

#[test]
fn conditions_and_increments_have_their_own_exit_codes() {
    expect_exit(0, "bucket set b mode=linearizable");
    let first = json(&expect_exit(0, "put b k one --if-absent -o json"))["etag"].as_str().unwrap().to_owned();
    assert!(stderr(&expect_exit(7, "put b k two --if-absent")).contains(&first));
    let second = json(&expect_exit(0, &format!("put b k two --if-match {first} -o json")))["etag"].to_string();
    expect_exit(7, &format!("put b k three --if-match {first}"));
    expect_exit(7, &format!("delete b k --if-match {first}"));
    expect_exit(7, "delete b k --if-absent");
    assert!(stderr(&expect_exit(1, "incr b k")).contains("not a decimal integer"));
    assert_eq!(stdout(&expect_exit(0, "get b k")), "two");
    // This ETag has its quotes.
    expect_exit(0, &format!("delete b k --if-match {second}"));
    expect_exit(7, "put b k four --if-match *");
    for (line, sum) in [("incr b k", "1\n"), ("incr b k 10", "11\n"), ("incr b/k -20", "-9\n")] {
        assert_eq!(stdout(&expect_exit(0, line)), sum);
    }
    for invalid in ["incr b k 1.5", "put b k v --if-match 12", "put b k v --if-absent --blind", "put b k v -w 1"] {
        expect_exit(2, invalid);
    }
    expect_exit(2, "delete b --prefix k --if-match * --yes");
    for unsupported in ["incr plain k", "put plain k v --if-absent", "lock plain k -- true"] {
        assert!(stderr(&expect_exit(2, unsupported)).contains("mode=linearizable"));
    }
}

#[test]
fn other_commands_work_on_a_linearizable_bucket() {
    expect_exit(0, "bucket set b mode=linearizable");
    expect_exit(0, "bucket set b max_value=1KiB");
    assert!(stdout(&expect_exit(0, "bucket list")).contains("linearizable"));
    let port = dev_port();
    // Concurrent plain writes overwrite each other instead of failing a condition.
    let put = |_| quorate(["put", "b", "k", "v", "--timeout=20s", &format!("--endpoint=127.0.0.1:{port}")]).spawn();
    let writers: Vec<_> = (0..6).map(put).collect();
    assert!(writers.into_iter().all(|writer| writer.unwrap().wait().unwrap().success()));
    expect_exit(0, "put b expiring v --ttl 1h --content-type text/x -w all");
    expect_exit(0, "put b gone v");
    expect_exit(0, "delete b gone");
    expect_exit(3, "get b gone");
    assert_eq!(stdout(&expect_exit(0, "keys b -r all")), "expiring\nk\n");
    assert!(stderr(&expect_exit(0, "siblings b k")).contains("has one value"));
    assert!(stderr(&expect_exit(0, "incr b count --explain")).contains("n3"));
    let replicas = json(&expect_exit(0, "where b expiring -o json"))["explain"]["replicas"].clone();
    assert!((0..3).all(|index| replicas[index]["digest"].is_string()), "{replicas}");

    let (dir, exported) = (tempfile::tempdir().unwrap(), stdout(&expect_exit(0, "export b -r all")));
    let file = dir.path().join("b.jsonl");
    std::fs::write(&file, &exported).unwrap();
    for _repeat in 0..2 {
        expect_exit(0, &format!("import copy {}", file.display()));
        assert_eq!(stdout(&expect_exit(0, "export copy -r all")), exported);
        expect_exit(0, "delete copy --prefix k --yes");
    }
    assert!(stdout(&expect_exit(0, "bucket show copy")).contains("linearizable"));
    assert!(exported.lines().count() == 3 && !exported.contains("history"), "{exported}");
    expect_exit(0, "bench --bucket copy --keys 20 --duration 300ms --warmup 0s");
}

#[test]
fn import_creates_a_bucket_that_can_hold_the_export() {
    let dir = tempfile::tempdir().unwrap();
    let (value, file) = (dir.path().join("value"), dir.path().join("export"));
    std::fs::write(&value, vec![0; 5 << 20]).unwrap();
    expect_exit(0, "bucket set large max_value=6MiB max_object=6MiB");
    let mut put = quorate(["put", "large", "k", "-", "--timeout=20s"]);
    put.env("QUORATE_ENDPOINTS", format!("127.0.0.1:{}", dev_port())).stdin(std::fs::File::open(value).unwrap());
    assert!(put.status().unwrap().success());
    for (mode, write) in [("counter", "incr counter k 5"), ("set", "patch set k --add tea"), ("lww", "put lww k v")] {
        expect_exit(0, &format!("bucket set {mode} mode={mode}"));
        expect_exit(0, write);
    }
    for bucket in ["large", "counter", "set", "lww"] {
        let exported = stdout(&expect_exit(0, &format!("export {bucket} -r all")));
        std::fs::write(&file, &exported).unwrap();
        let import = format!("import {bucket}-copy {}", file.display());
        assert!(stderr(&expect_exit(0, &format!("{import} --dry-run"))).contains("would create"));
        assert!(stderr(&expect_exit(0, &import)).contains("note: created"));
        assert!(stdout(&expect_exit(0, &format!("export {bucket}-copy -r all"))) == exported, "{bucket}");
    }
    expect_exit(0, "put used other value");
    for flags in ["", " --dry-run"] {
        let refused = stderr(&expect_exit(2, &format!("import used {}{flags}", file.display())));
        assert!(refused.contains("mode=lww, but used has data"), "{refused}");
    }
}

#[test]
fn transaction_prints_its_results_and_names_a_failed_condition() {
    expect_exit(0, "bucket set b mode=linearizable");
    let request = r#"{"conditions":[{"key":"a","exists":false}],"ops":[{"op":"increment","key":"a"},{"op":"put","key":"b","value":"x"}]}"#;
    for replayed in [false, true] {
        let output = stdout(&expect_exit(0, &format!("transaction b {request} --idempotency-key one")));
        let printed: serde_json::Value = serde_json::from_str(&output).unwrap();
        assert_eq!(
            (printed["results"][0]["value"].as_str(), printed["replayed"].as_bool()),
            (Some("1"), Some(replayed))
        );
    }
    assert!(stderr(&expect_exit(7, &format!("transaction b {request}"))).contains("conditions[0]"));
    assert!(stderr(&expect_exit(2, "transaction b {")).contains("invalid transaction"));
}
