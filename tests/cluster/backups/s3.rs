//! Backups in S3. The ignored tests need the SeaweedFS server that `scripts/test backup` starts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::faults::{Objects, survive_faults};
use super::round_trip::five_nodes_into_three;
use super::{Store, fail};
use crate::support::cpu;

/// The credentials that the script gives SeaweedFS.
const KEY_ID: &str = "test-key-id";
pub(super) const SECRET: &str = "test-secret-key";

/// Explicit credentials keep the client from asking a metadata service for some.
pub(super) fn store(address: &str, prefix: &str, secret: &str) -> Store {
    let variables = [
        ("AWS_ENDPOINT_URL", &*format!("http://{address}")),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_ACCESS_KEY_ID", KEY_ID),
        ("AWS_SECRET_ACCESS_KEY", secret),
    ]
    .map(|(name, value)| (name, value.to_owned()));
    Store { url: format!("s3://backups/{prefix}"), variables: variables.into() }
}

fn address_of(service: &str) -> String {
    std::env::var(format!("QUORATE_TEST_{service}")).expect("run scripts/test backup")
}

/// Starts a proxy that answers every third request itself, or all of them if there is no `upstream`. Returns its address
/// and the number of those answers.
async fn failing_proxy(upstream: Option<String>, status: u16, body: String) -> (String, Arc<AtomicU64>) {
    let (listener, failures) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(AtomicU64::new(0)));
    let started = (listener.local_addr().unwrap().to_string(), Arc::clone(&failures));
    let response = format!("HTTP/1.1 {status} No\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    tokio::spawn(async move {
        for count in 0_u64.. {
            let (client, upstream) = (listener.accept().await.unwrap().0, upstream.clone().filter(|_| count % 3 != 0));
            failures.fetch_add(upstream.is_none().into(), Ordering::Relaxed);
            tokio::spawn(serve_one_request(client, upstream, response.clone()));
        }
    });
    started
}

async fn serve_one_request(client: TcpStream, upstream: Option<String>, response: String) -> std::io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while client.read_line(&mut head).await? > 2 {}
    let Some(upstream) = upstream else {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        tokio::io::copy(&mut (&mut client).take(length.unwrap_or(0)), &mut tokio::io::sink()).await?;
        return client.write_all(response.as_bytes()).await;
    };
    let mut server = TcpStream::connect(upstream).await?;
    server.write_all(head.replacen("\r\n", "\r\nconnection: close\r\n", 1).as_bytes()).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await.map(drop)
}

fn xml_error(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>for {KEY_ID}</Message><Echo>{SECRET}</Echo></Error>")
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_store_name_the_cause_but_no_credentials() {
    let _cpu = cpu::shared().await;
    for (status, code, is_retried) in [(503, "SlowDown", true), (403, "SignatureDoesNotMatch", false)] {
        let (address, failures) = failing_proxy(None, status, xml_error(code)).await;
        let mut store = store(&address, "shop", SECRET);
        let text = fail(store.command("create --retry-for 500ms"), 1, code);
        assert!(text.contains(&status.to_string()) && !text.contains(KEY_ID) && !text.contains(SECRET), "{text}");
        assert_eq!(failures.load(Ordering::Relaxed) > 1, is_retried);
        store.variables.retain(|(name, _)| *name != "AWS_ALLOW_HTTP");
        fail(store.command("list"), 1, "set AWS_ALLOW_HTTP=true");
        store.variables.retain(|(name, _)| *name != "AWS_SECRET_ACCESS_KEY");
        fail(store.command("list"), 1, "SecretAccessKey");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS; run scripts/test backup"]
async fn seaweedfs_holds_a_backup_of_five_nodes_with_one_down() {
    let _cpu = cpu::exclusive().await;
    five_nodes_into_three(&store(&address_of("S3"), "round-trip", SECRET)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs SeaweedFS; run scripts/test backup"]
async fn seaweedfs_with_faults_and_503s() {
    let _cpu = cpu::shared().await;
    let text = fail(store(&address_of("S3"), "faults", "wrong-secret").command("create"), 1, "SignatureDoesNotMatch");
    assert!(!text.contains("wrong-secret"), "{text}");
    let (address, failures) = failing_proxy(Some(address_of("S3")), 503, xml_error("SlowDown")).await;
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let objects = Objects::Filer(http, format!("http://{}/buckets/backups/faults", address_of("FILER")));
    survive_faults(&store(&address, "faults", SECRET), &objects).await;
    assert!(failures.load(Ordering::Relaxed) > 50);
}
