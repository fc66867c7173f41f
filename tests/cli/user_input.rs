//! Levels, headers, values and files as users write them: each is honoured or rejected, never ignored.

use std::io::Write;
use std::net::TcpStream;
use std::process::Output;

use crate::faults::{expect_exit, until, wait_for_n3};
use crate::import::single_node;
use crate::support::dev::{dev_port, json};
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::support::server::{Server, start_all};

fn run(code: i32, base: u16, line: &str) -> Output {
    expect_exit(code, base, &line.split(' ').chain(["--timeout", "20s"]).collect::<Vec<_>>())
}

/// Sends a request, checks that the response has the status and text, and returns it. `head` has headers after `|`.
fn expect_http(port: u16, head: &str, body: &str, status: u16, text: &str) -> String {
    let length = if head.contains("chunked") { String::new() } else { format!("content-length: {}|", body.len()) };
    let lines = format!("{head}|host: localhost|connection: close|{length}|").replacen('|', " HTTP/1.1|", 1);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.write_all((lines.replace('|', "\r\n") + body).as_bytes()).unwrap();
    let response = std::io::read_to_string(stream).unwrap();
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text), "{head}\n{response}");
    response
}

#[test]
fn requested_levels_apply_with_a_node_down() {
    let _cpu = crate::support::cpu::shared_blocking();
    let base = dev_port();
    run(0, base, "bucket set strict W=ALL");
    run(0, base, "bucket set careful r=all w=one");
    run(0, base, "fault cut n3");
    wait_for_n3(base, "down");
    run(0, base, "put strict k v -w QUORUM");
    // Each of these commands retries for several seconds.
    std::thread::scope(|scope| {
        for line in
            ["put strict k v", "delete strict k", "put careful k v -r all", "get careful k", "siblings careful k"]
        {
            scope.spawn(move || run(4, base, line));
        }
        assert!(stderr(&run(0, base, "put careful k v")).contains("read the current version at one"));
    });
    for head in [
        "PUT /v1/kv/b/k|X-Consistency-Level: ALL",
        "PUT /v1/kv/b/k|Quorate-Consistency: all",
        "DELETE /v1/kv/b/k|Quorate-W: 3",
        "GET /v1/kv/b/k|Quorate-R: all",
    ] {
        expect_http(base, head, "", 503, "quorum_unavailable");
    }
    let batch = r#"{"ops":[{"op":"put","bucket":"b","key":"k","value":"v","ttl":60}]}"#;
    expect_http(base, "POST /v1/batch|Quorate-W: all", batch, 200, "quorum_unavailable");
    assert!(stdout(&run(0, base, "bucket list")).contains("careful"));
}

#[test]
fn local_write_does_not_need_the_other_region() {
    let _cpu = crate::support::cpu::shared_blocking();
    let base = free_base();
    let _dev =
        Process::start(quorate(["dev", "--regions", "eu=1,us=2", "--base-port", &base.to_string()]), "quorate where");
    run(0, base, "fault cut us");
    run(0, base, "put b k old -w local_quorum");
    assert!(!stderr(&run(0, base, "put b k new -w local-quorum")).contains("note:"));
    assert_eq!(stdout(&run(0, base, "get b k -r LOCAL_ONE")), "new");
    wait_for_n3(base, "down");
    run(4, base, "get b k");
}

#[test]
fn http_input_is_understood_or_explained() {
    let _cpu = crate::support::cpu::shared_blocking();
    let (_node, base) = single_node();
    for (head, body, status, text) in [
        ("PUT /v1/kv/b/a?consistency=QUORUM&sloppy=true&explain=true&timeout=20.5s", "", 204, "quorate-explain"),
        ("PUT /v1/kv/b?key_b64=+/8=&W=1&ttl=60&timeout=20s|Quorate-W: one|Quorate-TTL: 1m", "", 204, "expires-at"),
        ("GET /v1/kv/b/%FB%FF?timeout=20s", "", 200, ""),
        ("PUT /v1/kv/b/c?timeout=20s|Quorate-TTL: 1h30m", "", 204, "expires-at"),
        ("PUT /v1/kv/b/k?w=1|X-Consistency-Level: ALL", "", 400, "conflicts with w=1"),
        ("PUT /v1/kv/b/k?consistency=all|Quorate-W: 1", "", 400, "conflicts"),
        ("PUT /v1/kv/b/k|Quorate-W: 1|Quorate-W: all", "", 400, "conflicts"),
        ("PUT /v1/kv/b/k?ttl=7d|Quorate-TTL: 60", "", 400, "conflicts"),
        ("PUT /v1/kv/b/k|Quorate-WW: all", "", 400, "did you mean Quorate-W?"),
        ("PUT /v1/kv/b/k|X-Quorate-W: all", "", 400, "did you mean Quorate-W?"),
        ("PUT /v1/kv/b/k|Quorate-Write-Quorum: all", "", 400, "did you mean Quorate-Consistency?"),
        ("PUT /v1/kv/b/k|Quorate-Sloppy: off", "", 400, "query parameter sloppy"),
        ("PUT /v1/kv/b/k?expires_at=soon", "", 400, "must be a time"),
        ("PUT /v1/kv/b/k?expires_at=9000-01-01T00:00:00Z", "", 400, "3650d"),
        ("PUT /v1/kv/b/k?expires_at=2001-01-01T00:00:00Z&ttl=1", "", 400, "conflicts with ttl"),
        ("DELETE /v1/kv/b/k?expires_at=2001-01-01T00:00:00Z", "", 400, "only to a put"),
        ("PUT /v1/kv/b/p?expires_at=2001-01-01T00:00:00Z&timeout=20s|Idempotency-Key: p", "", 204, "expires-at"),
        ("PUT /v1/kv/b/k|Quorate-Contxt: x", "", 400, "did you mean Quorate-Context?"),
        ("PUT /v1/kv/b/k?timeout=500", "", 400, "500ms or 500s"),
        ("PUT /v1/kv/b/k?n=2", "", 400, "bucket setting"),
        ("PUT /v1/kv/b/k?dw=2", "", 400, "durable?"),
        ("GET /v1/kv/b/k?dw=2", "", 400, "this request takes"),
        ("PUT /v1/kv/b/k|Transfer-Encoding: gzip, chunked", "1\r\nx\r\n0\r\n\r\n", 415, "Transfer-Encoding"),
        ("GET /v1/kv/b/k?timeout=20s|If-Match: *", "", 412, "has no value"),
        ("GET /v1/kv/b/a?timeout=20s|If-Match: \"0\"", "", 412, "precondition_failed"),
        ("PUT /v1/buckets/s", r#"{"max_siblings":"many"}"#, 400, "max_siblings: invalid type"),
        ("PUT /v1/buckets/s", r#"{"ttl":60,"max_value":"2MB"}"#, 201, r#""ttl":"1m","max_value":2000000"#),
        ("POST /v1/batch", r#"{"ops":[{"op":"get","bucket":"b","key":1}]}"#, 400, "ops[0]: key:"),
    ] {
        expect_http(base, head, body, status, text);
    }
    let etag = &json(&run(0, base, "get b a -o json"))["etag"];
    expect_http(base, &format!("GET /v1/kv/b/a?timeout=20s|If-Match: \"0\", {etag}"), "", 200, "");
    expect_http(base, &format!("GET /v1/kv/b/a?timeout=20s|If-Match: W/{etag}"), "", 412, "");
}

#[test]
fn constant_and_echoed_headers_are_accepted() {
    let _cpu = crate::support::cpu::shared_blocking();
    let (_node, base) = single_node();
    let constant = "timeout=20s|Quorate-R: 1|Quorate-W: all|Quorate-TTL: 1h|Quorate-Tenant: a|Consistent-Hash: 7";
    let response = expect_http(base, &format!("PUT /v1/kv/b/k?explain=1&{constant}"), "v", 204, "expires-at");
    let echoed = response.lines().filter(|line| line.starts_with("quorate-")).collect::<Vec<_>>().join("|");
    for (request, body, status, text) in [
        ("GET /v1/kv/b/k", "", 200, ""),
        ("PUT /v1/kv/b/k", "", 204, ""),
        ("DELETE /v1/kv/b/k", "", 204, ""),
        ("GET /v1/buckets/b/keys", "", 200, ""),
        ("POST /v1/batch", r#"{"ops":[{"op":"put","bucket":"b","key":"j","value":"v"}]}"#, 200, r#""expires_at":""#),
    ] {
        expect_http(base, &format!("{request}?{constant}|{echoed}"), body, status, text);
    }
}

#[test]
fn piped_listing_keeps_ordinary_keys_as_they_are() {
    let _cpu = crate::support::cpu::shared_blocking();
    let ((_node, base), key) = (single_node(), "C:\\new\t東京\u{202b}א\u{202c}");
    run(0, base, &format!("put b {key} v"));
    assert_eq!(stdout(&run(0, base, "keys b")), format!("{key}\n"));
}

#[tokio::test]
async fn unknown_log_level_warns_and_logs_at_info() {
    let _cpu = crate::support::cpu::shared().await;
    let (root, warning) = (tempfile::tempdir().unwrap(), "is not a level");
    let checked = quorate(["config", "check", "--set", "node.log.filter=verbose"]).output().unwrap();
    assert!(checked.status.success() && stderr(&checked).contains(warning));
    let mut servers = Server::cluster(1, root.path());
    servers[0].set("node.log.filter", "verbose");
    start_all(&mut servers).await;
    until("the warning", || {
        let log = servers[0].log();
        if log.contains(warning) && log.contains("INFO") { Ok(()) } else { Err(log) }
    });
}

#[test]
fn errors_do_not_repeat_a_misplaced_secret() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[cluster]\nsecret = qrt_private\n").unwrap();
    for (args, expected) in [
        (["config", "check", "--config", file.path().to_str().unwrap()], "line 2, column 10"),
        (["layout", "show", "--admin-token-file", "qrt_private"], "not the token itself"),
    ] {
        let report = stderr(&quorate(args).output().unwrap());
        assert!(report.contains(expected) && !report.contains("qrt_"), "{report}");
    }
}

#[test]
fn a_secret_in_place_of_its_file_is_never_printed() {
    let root = tempfile::tempdir().unwrap();
    let run = |args: &[&str], variables: &[(&str, &str)]| {
        let output = quorate(args).envs(variables.iter().copied()).current_dir(&root).output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!text.contains("c2VjcmV0"), "{args:?} {variables:?}\n{text}");
        text
    };
    run(&["cert", "ca"], &[]);
    run(&["cert", "node", "node"], &[]);
    let tls = [
        ("QUORATE_NODE__TLS__CERT_FILE", "certs/node.crt"),
        ("QUORATE_NODE__TLS__KEY_FILE", "certs/node.key"),
        ("QUORATE_NODE__TLS__CA_FILE", "certs/ca.crt"),
        ("QUORATE_NODE__INSECURE", "true"),
    ];
    let reference = include_str!("../../docs/reference/config.md");
    let settings: Vec<&str> =
        reference.lines().filter_map(|line| line.strip_prefix("### ")).filter(|key| key.ends_with("_file")).collect();
    assert!(settings.len() >= 7, "{settings:?}");
    for secret in ["c2VjcmV0", "/c2VjcmV0/x+y=", "-----BEGIN c2VjcmV0-----\nc2VjcmV0\n"] {
        for setting in &settings {
            let variable = format!("QUORATE_{}", setting.replace('.', "__").to_uppercase());
            for command in [&["server"][..], &["config", "show"]] {
                let report = run(command, &[&tls[..], &[(&variable, secret)]].concat());
                assert!(report.contains(setting) && report.contains("not shown"), "{report}");
            }
        }
        for flag in ["token-file", "admin-token-file", "ca-file"] {
            assert!(run(&["status", &format!("--{flag}"), secret], &[]).contains("not shown"));
            let variable = format!("QUORATE_{}", flag.replace('-', "_").to_uppercase());
            run(&["hints", "wait", "--help"], &[(&variable, secret)]);
            run(&["status", "--help"], &[(&variable, secret)]);
        }
    }
    assert!(run(&["config", "check", "--set", "cluster.secret_file=certs/typo"], &[]).contains("certs/typo"));
}

#[cfg(target_os = "linux")]
#[test]
fn a_token_that_cannot_be_printed_is_not_created() {
    let root = tempfile::tempdir().unwrap();
    let mut command = quorate(["token", "create", "ops", "--admin", "--file", "tokens"]);
    let output = command.current_dir(&root).stdout(std::fs::File::create("/dev/full").unwrap()).output().unwrap();
    assert!(stderr(&output).contains("stdout") && !root.path().join("tokens").exists());
}

#[test]
fn piped_listing_has_whole_values() {
    let _cpu = crate::support::cpu::shared_blocking();
    let ((_node, base), long) = (single_node(), "é".repeat(200));
    run(0, base, &format!("put b k {long}\nend"));
    assert_eq!(stdout(&run(0, base, "keys b --values")), format!("k\t{long}\\nend\n"));
}

#[tokio::test]
async fn bucket_list_includes_data_on_other_nodes() {
    let _cpu = crate::support::cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(2, root.path());
    servers.iter_mut().for_each(|server| server.set("cluster.n", "1"));
    start_all(&mut servers).await;
    let port = servers[0].ports.client;
    for line in [
        "put kept k v",
        "put deleted k v",
        "delete deleted k",
        "put purged k v",
        "bucket purge purged --yes",
        "bucket set empty w=all",
    ] {
        run(0, port, line);
    }
    for server in &servers {
        until("both buckets", || {
            let table = stdout(&run(0, server.ports.client, "bucket list"));
            let names = table.lines().skip(1).filter_map(|line| line.split(' ').next());
            if names.eq(["empty", "kept"]) { Ok(()) } else { Err(table) }
        });
    }
}

#[tokio::test]
async fn secret_files_match_with_and_without_a_bom() {
    let _cpu = crate::support::cpu::shared().await;
    let (root, secret) = (tempfile::tempdir().unwrap(), "\u{feff}sixteen bytes or more\r\n");
    let contents: [Vec<u8>; 3] =
        [secret.into(), secret[3..].into(), secret.encode_utf16().flat_map(u16::to_le_bytes).collect()];
    let mut servers = Server::cluster(3, root.path());
    for (server, content) in servers.iter_mut().zip(contents) {
        let path = server.directory.with_extension("secret");
        std::fs::write(&path, content).unwrap();
        server.set("cluster.secret_file", path.to_str().unwrap());
    }
    start_all(&mut servers).await;
    let mut flag = "--blind".to_owned();
    for server in servers.iter().cycle().take(4) {
        let written = json(&run(0, server.ports.client, &format!("put b k v -w all -o json {flag}")));
        flag = format!("--context={}", written["context"].as_str().unwrap());
    }
}
