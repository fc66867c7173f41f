//! The commands and endpoints that users of other databases try first.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::faults::{expect_exit, run, until, wait_for_n3};
use crate::import::{import, numbered_rows, single_node};
use crate::support::dev::{dev_port, json};
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};

/// Runs a command line, and returns its stdout and stderr.
#[track_caller]
fn typed(code: i32, base: u16, line: &str) -> String {
    let output = expect_exit(code, base, &line.split(' ').collect::<Vec<_>>());
    stdout(&output) + &stderr(&output)
}

#[test]
fn familiar_names_and_paths_work() {
    let (_node, base) = single_node();
    for line in ["set b/dir/k hello --ttl 1h -w 1", "set b n -1", "put b/m -5", "put b/gone x", "put b also x"] {
        typed(0, base, line);
    }
    typed(0, base, "del b/gone");
    typed(0, base, "rm b also");
    for (line, expected) in [
        ("get b/dir/k", "hello"),
        ("get b dir/k", "hello"),
        ("get b/m", "-5"),
        ("ls", "b\n"),
        ("ls b", "dir/k\nm\nn\n"),
        ("ls b/dir/", "dir/k\n"),
        ("keys b --count", "3\n"),
        ("keys b --count --prefix z", "0\n"),
        ("version", &typed(0, base, "--version")),
    ] {
        assert_eq!(typed(0, base, line), expected, "{line}");
    }
    for line in ["set b k", "set b/k", "set b/k one two", "get b", "get b/", "rm b/m n", "rm b"] {
        typed(2, base, line);
    }
    assert!(typed(2, base, "resolve b/m -").contains("--seen is missing"));
    assert!(typed(0, base, "ping").starts_with("PONG from"));
    let partial = typed(1, base, &format!("ping --endpoint {base},{}", free_base()));
    assert!(partial.matches("PONG").count() == 1 && partial.contains("unreachable"), "{partial}");
}

#[test]
fn deletion_by_prefix_needs_confirmation_and_spares_other_keys() {
    let (_node, base) = single_node();
    typed(0, base, "bucket set b blind_writes=sibling --timeout 30s");
    import(0, base, "b --key name", numbered_rows(1100).replace("row ", "old/"));
    for line in ["put b old/7 sibling --blind", "put b older kept", "put other old/1 kept"] {
        typed(0, base, line);
    }
    let listed = typed(0, base, "delete b --prefix old/109 --dry-run");
    assert!(listed.starts_with("old/109\nold/1090\n") && listed.ends_with("11 keys would be deleted\n"), "{listed}");
    assert!(typed(2, base, "delete b --prefix old/").contains("(now 1,100 keys)"));
    for line in ["delete b --prefix= --yes", "delete b older --dry-run", "delete b/older --dry-run"] {
        typed(2, base, line);
    }
    assert_eq!(json(&run(base, &["keys", "b", "--count", "-o", "json"]))["count"], 1101);
    assert!(typed(0, base, "rm b --prefix old/ --yes").contains("1,100 keys deleted"));
    assert_eq!([typed(0, base, "ls b"), typed(0, base, "ls other")], ["older\n", "old/1\n"]);
}

#[test]
fn an_incomplete_listing_is_neither_counted_nor_deleted() {
    let base = dev_port();
    typed(0, base, "put b k v -w all --timeout 30s");
    typed(0, base, "fault cut n3 --timeout 30s");
    wait_for_n3(base, "down");
    assert_eq!(stdout(&expect_exit(4, base, &["keys", "b", "--count", "-r", "all"])), "");
    assert!(typed(4, base, "delete b --prefix k --yes -r all").contains("after deleting 0 keys"));
    assert_eq!(typed(0, base, "get b/k --timeout 30s"), "v");
}

/// Starts a proxy that serves the node at `port` below `/db`, and closes the connection for any other path.
fn prefix_proxy(port: u16) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/db", listener.local_addr().unwrap());
    let forward = move |client: TcpStream| -> Option<()> {
        let mut node = TcpStream::connect(("127.0.0.1", port)).ok()?;
        let (mut responses, mut sink) = (node.try_clone().ok()?, client.try_clone().ok()?);
        std::thread::spawn(move || std::io::copy(&mut responses, &mut sink));
        let mut requests = BufReader::new(client);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                requests.read_line(&mut head).ok().filter(|length| *length > 0)?;
            }
            let (method, rest) = head.split_once(" /db/").filter(|(method, _)| !method.contains(' '))?;
            node.write_all(format!("{method} /{rest}").as_bytes()).ok()?;
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            std::io::copy(&mut requests.by_ref().take(length.unwrap_or(0)), &mut node).ok()?;
        }
    };
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(Result::ok) {
            std::thread::spawn(move || forward(client));
        }
    });
    url
}

#[tokio::test]
async fn an_endpoint_keeps_its_path() {
    let (_node, base) = single_node();
    let (url, admin) = (prefix_proxy(base), prefix_proxy(base + 1));
    typed(0, base, &format!("put b k hello --timeout 30s --endpoint {url}"));
    assert_eq!(typed(0, base, &format!("keys b --endpoint {url}/")), "k\n");
    assert!(typed(2, base, &format!("status --endpoint {url}")).contains("--admin"));
    typed(0, base, &format!("status --timeout 30s --admin {admin}"));
    typed(0, base, &format!("bench --duration 200ms --warmup 20ms --clients 1 --keys 2 --endpoint {url}"));
    let client = quorate::Client::builder([url]).build().unwrap();
    let bucket = quorate::protocol::types::Bucket::new("b").unwrap();
    assert_eq!(client.bucket(&bucket, std::time::Duration::from_secs(30)).await.unwrap().bucket, "b");
}

#[test]
fn drain_help_promises_no_default() {
    let help = stdout(&quorate(["drain", "--help"]).output().unwrap());
    assert!(help.contains("Required unless --admin") && !help.contains("Default: all"), "{help}");
}

#[test]
fn a_bucket_without_regions_names_a_remedy_that_works() {
    let _cpu = crate::support::cpu::shared_blocking();
    let base = free_base();
    let _dev =
        Process::start(quorate(["dev", "--regions", "eu=1,us=1", "--base-port", &base.to_string()]), "quorate where");
    let succeeds = |line: &str| {
        until(line, || {
            let output = run(base, &line.split(' ').collect::<Vec<_>>());
            if output.status.success() { Ok(()) } else { Err(stderr(&output)) }
        });
    };
    succeeds("bucket set b regions.eu=0 --timeout 30s");
    succeeds("fault kill n2");
    succeeds("layout force --gone n2 --accept-data-loss --yes --timeout 30s");
    until("the remedy", || {
        let report = stderr(&run(base, &["get", "b", "k"]));
        if report.contains("`quorate bucket set BUCKET regions.REGION=3`") { Ok(()) } else { Err(report) }
    });
    succeeds("bucket set b regions.eu=3 --timeout 30s");
    succeeds("put b k v");
}
