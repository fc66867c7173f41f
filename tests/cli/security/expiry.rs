//! Tokens that expire.

use std::io::Write;
use std::net::TcpStream;

use quorate::platform::env::Env;

use super::site::{Site, TOKENS, eventually, reload, wait_for_log};
use crate::support::cpu;
use crate::support::ports::reserve;
use crate::support::redis::Connection;
use crate::support::wait::DEADLINE;

const METRICS: &str = r#"curl -s -H "Authorization: Bearer $(cat root.token)" $ADMIN/metrics"#;

#[test]
fn expiry_is_validated_and_survives_a_change_of_the_rate() {
    let site = Site::new(1, &[]);
    for (lifetime, cause) in [("0s", "at least 1s"), ("9000y", "9999"), ("30", "unit")] {
        site.assert_fails(&format!("quorate token create app --file tokens --admin --expires-in {lifetime}"), cause);
    }
    site.create_token("app", "--admin --expires-in 90d");
    site.run("quorate token limit app 5 --file tokens");
    site.assert_prints("quorate token list --file tokens -o json", "expires_at");
    for bad in ["expires=soon", "expires", "expires=2030-01-01", "& &"] {
        site.assert_fails(&format!("sed 's/expires=.*/{bad}/' tokens > bad; quorate token list --file bad"), "line 2");
    }
}

#[test]
fn log_metric_doctor_and_list_name_a_token_that_expires_soon() {
    let _cpu = cpu::exclusive_blocking();
    let site = Site::new(1, &[TOKENS]);
    site.create_token("soon", "--monitor --expires-in 3d");
    site.create_token("later", "--monitor --expires-in 90d");
    let site = site.start();
    wait_for_log(&site.nodes[0], r#""token":"soon""#, 1);
    assert!(!site.nodes[0].log().contains(r#""token":"later""#));
    for command in ["quorate doctor --token-file soon.token --timeout 20s", "quorate token list --file tokens"] {
        let output = site.try_run(command).1;
        assert!(output.contains("token soon expires at") && !output.contains("token later"), "{output}");
    }
    site.run("quorate token revoke soon --file tokens");
    reload(&site.nodes[0]);
    let metrics = site.run(METRICS);
    assert!(metrics.contains(r#"seconds{token="later"}"#) && !metrics.contains(r#"seconds{token="soon"}"#));
}

#[tokio::test]
async fn expiry_ends_open_connections_streams_and_waits() {
    let _cpu = cpu::shared().await;
    let mut site = Site::new(1, &[TOKENS]);
    let address = format!("127.0.0.1:{}", reserve(1)[0]);
    site.nodes[0].flags.push(format!("--redis-listen={address}"));
    site.create_token("app", "--read '*' --write '*' --monitor --expires-in 1h");
    let site = site.start();
    site.run("quorate bucket set carts changes=true");
    let connect = async |token: &str, command: &str, reply: &str| {
        let mut connection = Connection::open(&address).await.unwrap();
        connection.expect(&[(&format!("AUTH {}", site.secret(token)), "OK")]).await;
        assert!(connection.call(command).await.contains(reply), "{command}");
        connection
    };
    let mut root = connect("root", "SET k v", "OK").await;
    let mut reader = connect("app", "GET k", "v").await;
    let mut subscriber = connect("app", "SUBSCRIBE news", "news").await;
    let mut tracker = connect("app", "HELLO 3", "proto").await;
    tracker.expect(&[("CLIENT TRACKING ON BCAST", "OK")]).await;
    let mut waiter = connect("app", "PING", "PONG").await;
    waiter.send("BLPOP jobs 0\r\n").await.unwrap();
    let secret = site.secret("app");
    let requests = [("kv/carts/private?wait=5m", "*/*"), ("buckets/carts/changes", "application/x-ndjson")];
    let requests = requests.map(|(target, accept)| {
        let mut connection = TcpStream::connect(site.nodes[0].client_address()).unwrap();
        let head = format!("GET /v1/{target} HTTP/1.0\r\nauthorization: Bearer {secret}\r\naccept: {accept}\r\n\r\n");
        connection.write_all(head.as_bytes()).unwrap();
        connection
    });
    assert!(eventually(|| site.run(METRICS).contains("watch_streams 1\n")));

    // The lifetime is shortened only now, so that a slow machine has time to connect.
    site.run("quorate token create brief --file other --admin --expires-in 1s");
    site.run(r#"sed -i.old "s/expires=.*/$(grep -o 'expires=.*' other)/" tokens"#);
    reload(&site.nodes[0]);
    assert!(eventually(|| site.try_run("quorate status --token-file app.token").1.contains("token app expired at")));

    site.run("quorate put carts private private");
    root.call("PUBLISH news private").await;
    root.expect(&[("SET private v", "OK"), ("RPUSH jobs job", "1")]).await;
    assert!(waiter.reply().await.unwrap().starts_with("-NOAUTH"));
    let env = Env::real();
    for connection in [&mut subscriber, &mut tracker] {
        while let Ok(push) = env.timeout(DEADLINE, connection.reply()).await.expect("the connection stays open") {
            assert!(!push.contains("private"), "{push}");
        }
    }
    for response in requests.map(|connection| std::io::read_to_string(connection).unwrap()) {
        assert!(response.contains("token app expired at") && !response.contains("private"), "{response}");
    }
    reload(&site.nodes[0]);
    reader.expect(&[("GET k", "-NOAUTH Authentication required: token app expired at")]).await;
    reader.expect(&[(&format!("AUTH {secret}"), "-WRONGPASS")]).await;
    reader.expect(&[(&format!("AUTH {}", site.secret("root")), "OK"), ("LLEN jobs", "1")]).await;
}
