//! `quorate import`, `export` and `watch` beside existing data, concurrent writers and failing readers.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};

use crate::faults::expect_exit;
use crate::import::{export, import, single_node, values};
use crate::support::dev::json;
use crate::support::process::{quorate, stderr, stdout};

const ACCOUNTS: &str = "id,status\n1,active\n2,active\n";

pub(crate) fn run(code: i32, base: u16, line: &str) -> Output {
    expect_exit(code, base, &Vec::from_iter(line.split(' ').chain(["--timeout", "30s"])))
}

#[track_caller]
pub(crate) fn assert_reports(output: &Output, expected: &str) {
    assert!(stderr(output).contains(expected), "{expected}\n{}", stderr(output));
}

/// Starts a proxy for a node, and returns its port. Before it passes on a request with `pattern`, it calls `hook` with the
/// number of earlier such requests.
fn intercept(base: u16, pattern: &'static str, hook: impl Fn(usize) + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let shared = Arc::new((hook, AtomicUsize::new(0)));
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (mut client, mut node) = (client.unwrap(), TcpStream::connect(("127.0.0.1", base)).unwrap());
            let (mut replies, mut to_client) = (node.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut replies, &mut to_client));

            let shared = Arc::clone(&shared);
            std::thread::spawn(move || {
                let (mut unmatched, mut chunk) = (String::new(), vec![0; 1 << 16]);
                while let Ok(length @ 1..) = client.read(&mut chunk) {
                    unmatched += &String::from_utf8_lossy(&chunk[..length]);
                    if unmatched.contains(pattern) {
                        unmatched.clear();
                        shared.0(shared.1.fetch_add(1, Ordering::SeqCst));
                    }
                    node.write_all(&chunk[..length])?;
                }
                node.shutdown(Shutdown::Both)
            });
        }
    });
    port
}

/// Runs a Redis command on a node of `quorate dev`, and checks that it succeeds.
fn redis(base: u16, command: &str) {
    let mut connection = TcpStream::connect(("127.0.0.1", base + 3)).unwrap();
    connection.write_all(format!("{command}\r\n").as_bytes()).unwrap();
    let reply = BufReader::new(connection).lines().next().unwrap().unwrap();
    assert!(!reply.starts_with('-'), "{reply}");
}

/// Fills `redis0` with the list `jobs`, which takes several lines in an export.
fn create_large_list(base: u16) -> Vec<String> {
    run(0, base, "bucket set redis0 mode=linearizable max_value=16KiB");
    let jobs: Vec<String> = (0..600).map(|number| format!("{number:040}")).collect();
    jobs.chunks(100).for_each(|jobs| redis(base, &format!("RPUSH jobs {}", jobs.join(" "))));
    jobs
}

fn elements(export: &str) -> Vec<String> {
    values(export).iter().flat_map(|part| serde_json::from_str::<Vec<String>>(part).unwrap()).collect()
}

#[test]
fn a_different_value_is_replaced_only_with_overwrite() {
    let (_node, base) = single_node();
    let (suspended, active) = (r#"{"id":"1","status":"suspended"}"#, r#"{"id":"2","status":"active"}"#);
    for mode in ["siblings", "lww", "linearizable", "map"] {
        run(0, base, &format!("bucket set {mode} mode={mode}"));
        import(0, base, &format!("{mode} --key id"), "id,status\n1,suspended\n");
        for flags in [" --dry-run", ""] {
            let refused = import(1, base, &format!("{mode} --key id -o json{flags}"), ACCOUNTS);
            assert_reports(&refused, "line 2: key 1 has a different value");
            assert_reports(&refused, "--overwrite");
            assert_eq!([&json(&refused)["imported"], &json(&refused)["different"]], [1, 1]);
            assert_eq!(values(&export(base, mode)), [suspended, active][..if flags.is_empty() { 2 } else { 1 }]);
        }

        let skipping = format!("{mode} --key id --skip-existing -o json");
        if matches!(mode, "lww" | "map") {
            assert_reports(&import(1, base, &format!("{mode} --key id"), ACCOUNTS), "writes at the same moment");
            assert_reports(&import(2, base, &skipping, ACCOUNTS), "the later write wins");
        } else {
            assert_eq!(json(&import(0, base, &skipping, ACCOUNTS))["skipped"], 2);
        }
        assert_eq!(values(&export(base, mode)), [suspended, active]);

        import(0, base, &format!("{mode} --key id --overwrite"), ACCOUNTS);
        assert_eq!(values(&export(base, mode)), [&suspended.replace("suspended", "active"), active]);
        assert_reports(&import(1, base, &format!("{mode} --key id --ttl 1h"), ACCOUNTS), "a different expiry");
    }
}

#[test]
fn a_rerun_needs_no_flag_and_writes_nothing() {
    let (_node, base) = single_node();
    let siblings = r#"{"key":"k","siblings":[{"value":"b"},{"value":"a"},{"value":"a"},{"deleted":true}]}"#;
    run(0, base, "bucket set maps mode=map");
    let no_writes = intercept(base, r#""context":"#, |_| panic!("the rerun wrote a key"));
    for (args, content) in
        [("rows --key id --ttl 1h", ACCOUNTS), ("maps --key id", "z,id,a\n1,2,3\n"), ("conflicts", siblings)]
    {
        import(0, base, args, content);
        import(0, no_writes, &format!("{args} --no-routing --retry-for 0s"), content);
    }

    import(0, base, "conflicts --overwrite", r#"{"key":"k","siblings":[{"value":"a"}]}"#);
    assert_reports(&import(1, base, "conflicts", siblings), "only some of the row's siblings");
    assert_eq!(values(&export(base, "conflicts")), ["a"], "a resolved conflict must not return");
}

#[test]
fn a_write_between_the_imports_read_and_write_survives() {
    let (_node, base) = single_node();
    for (bucket, mode, flags, code) in [
        ("a", "linearizable", " --skip-existing", 0),
        ("b", "linearizable", "", 1),
        ("c", "siblings", " --skip-existing", 5),
        ("d", "siblings", "", 5),
    ] {
        run(0, base, &format!("bucket set {bucket} mode={mode}"));
        let proxy = intercept(base, r#""context":"#, move |before| {
            if before == 0 {
                run(0, base, &format!("put {bucket} 1 suspended"));
            }
        });
        import(code, proxy, &format!("{bucket} --key id --no-routing{flags}"), "id,status\n1,active\n");

        let key: Value = serde_json::from_str(&export(base, bucket)).unwrap();
        let siblings = key["siblings"].as_array().unwrap();
        assert!(siblings.iter().any(|sibling| sibling["value"] == "suspended"), "{key}");
        assert_eq!(siblings.len(), if mode == "siblings" { 2 } else { 1 }, "{key}");
    }
}

#[test]
fn an_export_keeps_ttl_protection_and_blind_writes() {
    let (_node, base) = single_node();
    run(0, base, "bucket set sessions ttl=1h protected=true blind_writes=reject");
    import(0, base, "sessions --key id", ACCOUNTS);
    let exported = export(base, "sessions");
    let settings_after_import = |bucket: &str| {
        import(0, base, bucket, &exported);
        let shown = json(&run(0, base, &format!("bucket show {bucket} -o json")));
        json!([shown["ttl"], shown["protected"], shown["blind_writes"]])
    };
    assert_eq!(settings_after_import("copy"), json!(["1h", true, "reject"]));

    // The writes of this bucket's clients must not start to expire or fail.
    run(0, base, "put used other value");
    assert_eq!(settings_after_import("used"), json!([null, true, "sibling"]));

    run(0, base, "bucket set prepared changes=true");
    assert_reports(&import(0, base, "prepared", &exported), "set prepared ttl=1h blind_writes=reject protected=true");
}

#[test]
fn a_rotating_list_is_exported_in_one_state_or_not_at_all() {
    let (_node, base) = single_node();
    let mut jobs = create_large_list(base);
    let rotate = move || redis(base, "LMOVE jobs jobs RIGHT LEFT");

    // Only the requests for later pages have a cursor.
    let rotating_once = intercept(base, "&cursor=", move |before| {
        if before == 0 {
            rotate();
        }
    });
    jobs.rotate_right(1);
    assert!(elements(&export(rotating_once, "redis0")) == jobs);

    let failed = run(1, intercept(base, "&cursor=", move |_| rotate()), "export redis0");
    assert_reports(&failed, "redis0/jobs changes while it is read");
    assert_reports(&import(1, base, "copy", &failed.stdout), "keys are missing");
}

#[test]
fn a_large_collection_is_continued_or_kept_but_never_mixed() {
    let (_node, base) = single_node();
    let jobs = create_large_list(base);
    let exported = export(base, "redis0");
    let lines: Vec<&str> = exported.split_inclusive('\n').collect();
    assert!(lines.len() > 4);

    // The target divides the list at other places than the file.
    run(0, base, "bucket set copy mode=linearizable max_value=12KiB");
    assert_reports(&import(1, base, "copy", lines[..3].concat()), "the file is incomplete");
    for _ in 0..2 {
        assert_reports(&import(0, base, "copy", &exported), "copy: 1 imported");
        assert!(elements(&export(base, "copy")) == jobs);
    }

    for change in ["LSET jobs 400 changed", "RPUSH jobs new", "RPOP jobs"] {
        redis(base, change);
        let changed = elements(&export(base, "redis0"));
        assert_reports(&import(1, base, "redis0", &exported), "line 1: key jobs has a different value");
        assert_reports(&import(0, base, "redis0 --skip-existing", &exported), "1 skipped");
        assert!(elements(&export(base, "redis0")) == changed, "{change}");
        import(0, base, "redis0 --overwrite", &exported);
    }
    assert!(elements(&export(base, "redis0")) == jobs);
}

#[test]
fn a_cursor_file_never_passes_changes_that_went_into_a_pipe() {
    let (_node, base) = single_node();
    run(0, base, "bucket set b changes=true");
    import(0, base, "b --key id", ACCOUNTS);
    let directory = tempfile::tempdir().unwrap();
    let (cursor, log) = (directory.path().join("cursor"), directory.path().join("log"));
    let watch = || {
        let mut command = quorate(["watch", "b", "--once", "--endpoint", &base.to_string(), "--cursor-file"]);
        command.arg(&cursor);
        command
    };

    let piped = watch().output().unwrap();
    assert_eq!((piped.status.code(), stdout(&piped), cursor.exists()), (Some(2), String::new(), false));
    assert_reports(&piped, "cannot be used with a pipe");

    assert!(watch().stdout(File::create(&log).unwrap()).status().unwrap().success());
    let printed = std::fs::read_to_string(&log).unwrap();
    assert!(printed.contains("put\t1\n") && printed.contains("put\t2\n") && cursor.exists(), "{printed}");
}
