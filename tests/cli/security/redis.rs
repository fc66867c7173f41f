//! TLS, tokens and the audit log on the Redis listener, through redis-cli.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use super::site::{Site, TLS, TOKENS, lacks, reload, wait_for_log};
use crate::support::ports::reserve;

fn site(settings: &[&str]) -> (Site, u16) {
    let (mut site, port) = (Site::new(1, settings), reserve(1)[0]);
    site.nodes[0].flags.push(format!("--redis-listen=127.0.0.1:{port}"));
    site.create_token("app", "--read redis0 --write redis0");
    site.create_token("reader", "--read redis0");
    site.create_token("writer", "--write redis0");
    site.create_token("herald", "--write redis-channels");
    (site.start(), port)
}

#[test]
fn redis_commands_need_tls_a_token_and_its_rights() {
    if lacks("redis-cli") {
        return;
    }
    let _cpu = crate::support::cpu::shared_blocking();
    let (site, port) = site(&[TLS, TOKENS]);
    let tls = format!("redis-cli -p {port} --tls --cacert certs/ca.crt");
    site.assert_prints(&format!("redis-cli -p {port} PING || true"), "clear text is refused");
    site.assert_prints(&format!("{tls} PING"), "NOAUTH");
    site.assert_prints(&format!("{tls} AUTH wrong"), "WRONGPASS");
    site.assert_prints(&format!("{tls} HELLO 3"), "NOAUTH");
    for (token, command, expected) in [
        ("app", "SET k v", "NOPERM token app has no manage right"),
        ("root", "SET k v", "OK"),
        ("app", "--user app -3 GETSET k second", "v"),
        ("app", "FLUSHDB", "NOPERM"),
        ("app", "-n 1 GET k", "NOPERM"),
        ("reader", "GET k", "second"),
        ("reader", "DEL k", "NOPERM"),
        ("reader", "EVAL 'return redis.call(\"DEL\", KEYS[1])' 1 k", "NOPERM"),
        ("writer", "SET other v", "OK"),
        ("writer", "GETDEL k", "NOPERM"),
        ("writer", "SET k v GET", "NOPERM"),
        ("writer", "KEYS '*'", "NOPERM"),
        ("app", "PUBLISH news text", "NOPERM token app has no write right on bucket redis-channels"),
        ("app", "PUBSUB NUMPAT", "NOPERM token app has no read right on bucket redis-channels"),
        ("app", "EVAL 'redis.call(\"DEL\", \"k\") redis.call(\"PUBLISH\", \"news\", 1)' 0", "NOPERM"),
        ("app", "GET k", "second"),
        ("herald", "PUBLISH news text", "0"),
        ("writer", "CLIENT TRACKING ON BCAST", "NOPERM"),
        ("root", "FLUSHDB", "OK"),
    ] {
        site.assert_prints(&format!("REDISCLI_AUTH=$(cat {token}.token) {tls} {command}"), expected);
    }
    wait_for_log(&site.nodes[0], "\"method\":\"flushdb\",\"path\":\"redis0\",\"status\":200", 1);
    let log = site.nodes[0].log();
    assert!(log.contains("access denied") && !log.contains(&site.secret("app")), "{log}");
}

#[test]
fn revoking_a_token_stops_cache_hits_on_an_open_redis_connection() {
    let _cpu = crate::support::cpu::shared_blocking();
    let (site, port) = site(&[TOKENS]);
    site.run("quorate bucket set redis0 role=cache");
    let mut stream = BufReader::new(TcpStream::connect(("127.0.0.1", port)).unwrap());
    let mut call = |command: &str| {
        stream.get_mut().write_all(format!("{command}\r\n").as_bytes()).unwrap();
        let mut replies = stream.by_ref().lines().map(Result::unwrap);
        replies.find(|line| !line.starts_with('$')).unwrap()
    };
    assert_eq!(call(&format!("AUTH {}", site.secret("app"))), "+OK");
    assert_eq!((call("SET k v"), call("GET k")), ("+OK".into(), "v".into()));
    assert_eq!(call(&format!("AUTH {}", site.secret("writer"))), "+OK");
    assert!(call("GET k").starts_with("-NOPERM"));
    assert_eq!((call(&format!("AUTH {}", site.secret("app"))), call("GET k")), ("+OK".into(), "v".into()));
    site.run("quorate token revoke app --file tokens");
    reload(&site.nodes[0]);
    assert!(call("GET k").starts_with("-NOAUTH"));
}
