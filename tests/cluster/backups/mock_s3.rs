//! An S3 server in memory with the faults of real providers, and backups to it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::s3::{SECRET, store};
use super::{Cluster, fail, succeed};
use crate::support::cpu;
use crate::support::process::stderr;
use crate::support::server::pause;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Quirk {
    NoConditionalPuts,
    NoDeletes,
    /// The first upload of a store file gets `400 RequestTimeout`.
    UploadTimeout,
    /// The first download of a large file stops halfway, and is cut after two seconds.
    LateCut,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Vec<u8>>,
    quirk: Option<Quirk>,
    times_shown: usize,
    heads: Vec<String>,
}

impl State {
    fn shows(&mut self, quirk: Quirk, max_times: usize) -> bool {
        let shows = self.quirk == Some(quirk) && self.times_shown < max_times;
        self.times_shown += usize::from(shows);
        shows
    }

    fn list(&self, query: &str) -> String {
        let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default();
        let prefix = percent_decode_str(prefix).decode_utf8_lossy();
        let entry = |(key, bytes): (&String, &Vec<u8>)| {
            let time = "<LastModified>2030-01-01T00:00:00Z</LastModified>";
            format!("<Contents><Key>{key}</Key><Size>{}</Size>{time}</Contents>", bytes.len())
        };
        let entries: String = self.objects.iter().filter(|(key, _)| key.starts_with(&*prefix)).map(entry).collect();
        format!("<ListBucketResult>{entries}</ListBucketResult>")
    }

    /// Returns the status, further header lines and the body.
    fn respond(&mut self, head: &str, body: Vec<u8>) -> (u16, String, Vec<u8>) {
        let error = |status, code| (status, String::new(), format!("<Error><Code>{code}</Code></Error>").into_bytes());
        let words: Vec<_> = head.split(' ').collect();
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let key = path.split_once("/backups").unwrap().1.trim_start_matches('/').to_owned();
        let start = head.lines().find_map(|line| line.strip_prefix("range: bytes=")?.split('-').next()?.parse().ok());
        match words[0] {
            "GET" if query.contains("list-type") => (200, String::new(), self.list(query).into()),
            "GET" => match (self.objects.get(&key), start) {
                (None, _) => error(404, "NoSuchKey"),
                (Some(bytes), None) => (200, String::new(), bytes.clone()),
                (Some(bytes), Some(start)) => {
                    let range = format!("content-range: bytes {start}-{}/{}\r\n", bytes.len() - 1, bytes.len());
                    (206, range, bytes[start..].to_vec())
                }
            },
            "PUT" if head.contains("if-none-match") && self.shows(Quirk::NoConditionalPuts, usize::MAX) => {
                error(501, "NotImplemented")
            }
            "PUT" if key.contains("/files/") && self.shows(Quirk::UploadTimeout, 1) => error(400, "RequestTimeout"),
            "PUT" => {
                self.objects.insert(key, body);
                (200, String::new(), Vec::new())
            }
            _ if self.shows(Quirk::NoDeletes, usize::MAX) => error(403, "AccessDenied"),
            _ => {
                self.objects.remove(&key);
                (200, String::new(), Vec::new())
            }
        }
    }
}

async fn serve(client: TcpStream, state: Arc<Mutex<State>>) -> std::io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while client.read_line(&mut head).await? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body).await?;
    let (status, lines, body) = state.lock().unwrap().respond(&head, body);
    state.lock().unwrap().heads.push(head);
    let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Tue, 01 Jan 2030 00:00:00 GMT";
    let head = format!("HTTP/1.1 {status} S\r\n{fixed}\r\n{lines}content-length: {}\r\n\r\n", body.len());
    client.write_all(head.as_bytes()).await?;
    let is_cut = body.len() > 100_000 && state.lock().unwrap().shows(Quirk::LateCut, 1);
    client.write_all(&body[..if is_cut { body.len() / 2 } else { body.len() }]).await?;
    if is_cut {
        pause(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// Starts a server, which also answers as a proxy. Returns its address.
async fn start(quirk: Option<Quirk>) -> (String, Arc<Mutex<State>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let state = Arc::new(Mutex::new(State { quirk, ..State::default() }));
    let started = (listener.local_addr().unwrap().to_string(), Arc::clone(&state));
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(serve(client, Arc::clone(&state)));
        }
    });
    started
}

async fn back_up_despite(quirk: Quirk) {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.fill("first", 3).await;
    let (address, state) = start(Some(quirk)).await;
    let store = store(&address, "shop", SECRET);
    let created = succeed(cluster.backup(&store, "create --name monday"));
    assert_eq!(stderr(&created).contains("leftover"), quirk == Quirk::NoDeletes, "{}", stderr(&created));
    assert_eq!(store.states(), ["monday complete"]);
    fail(cluster.backup(&store, "create --name monday"), 7, "already exists");
    succeed(store.command("verify --retry-for 1s"));
    assert!(state.lock().unwrap().times_shown > 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn store_needs_no_conditional_puts() {
    back_up_despite(Quirk::NoConditionalPuts).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_needs_no_right_to_delete() {
    back_up_despite(Quirk::NoDeletes).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upload_that_timed_out_is_repeated() {
    back_up_despite(Quirk::UploadTimeout).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn download_continues_after_a_late_cut() {
    back_up_despite(Quirk::LateCut).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_for_proxies_and_the_user_agent_apply() {
    let _cpu = cpu::shared().await;
    let ((address, server), (proxy_address, proxy)) = (start(None).await, start(None).await);
    let mut store = store(&address, "shop", SECRET);
    store
        .variables
        .extend([("AWS_PROXY_URL", format!("http://{proxy_address}")), ("AWS_USER_AGENT", "nightly".into())]);
    let requests = || [&server, &proxy].map(|state| std::mem::take(&mut state.lock().unwrap().heads));
    succeed(store.command("list"));
    let [direct, proxied] = requests();
    assert!(direct.is_empty() && proxied[0].contains("user-agent: nightly"), "{direct:?} {proxied:?}");
    store.variables.push(("AWS_PROXY_EXCLUDES", "127.0.0.1".into()));
    succeed(store.command("list"));
    assert_eq!(requests().map(|heads| heads.is_empty()), [false, true]);
    store.variables.push(("AWS_PROXY_CA_CERTIFICATE", "ca.crt".into()));
    fail(store.command("list"), 1, "AWS_PROXY_CA_CERTIFICATE: expected the text of a certificate");
}

/// A node's TLS listener is no S3 server, but a response from it shows that the handshake has succeeded.
#[tokio::test(flavor = "multi_thread")]
async fn variables_for_tls_apply() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    for line in ["cert ca", "cert node n1 --host 127.0.0.1"] {
        let mut command = crate::support::process::quorate(line.split(' '));
        command.current_dir(root.path());
        succeed(command);
    }
    let file = |name: &str| root.path().join("certs").join(name).display().to_string();
    let server = &mut Cluster::new(1, root.path()).servers[0];
    for (setting, name) in [("ca_file", "ca.crt"), ("cert_file", "n1.crt"), ("key_file", "n1.key")] {
        server.set(&format!("node.tls.{setting}"), &file(name));
    }
    server.start();
    while TcpStream::connect(server.client_address()).await.is_err() {
        pause(Duration::from_millis(20)).await;
    }
    for (variable, value, cause) in [
        ("AWS_ALLOW_INVALID_CERTIFICATES", "false".to_owned(), "set AWS_CA_BUNDLE"),
        ("AWS_CA_BUNDLE", file("ca.crt"), "404"),
        ("AWS_CA_BUNDLE", file("n1.key"), "no certificate found"),
        ("AWS_ALLOW_INVALID_CERTIFICATES", "true".to_owned(), "404"),
        ("AWS_PROXY_CA_CERTIFICATE", std::fs::read_to_string(file("ca.crt")).unwrap(), "404"),
    ] {
        let mut store = store("", "shop", SECRET);
        store
            .variables
            .extend([("AWS_ENDPOINT_URL", format!("https://{}", server.client_address())), (variable, value)]);
        fail(store.command("list --retry-for 100ms"), 1, cause);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_upload_requests_server_side_encryption() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(1, root.path()).start().await;
    let (address, state) = start(None).await;
    let mut store = store(&address, "shop", SECRET);
    store.variables.extend([("AWS_SERVER_SIDE_ENCRYPTION", "aws:kms".into()), ("AWS_SSE_KMS_KEY_ID", "k1".into())]);
    succeed(cluster.backup(&store, "create"));
    let mut uploads = std::mem::take(&mut state.lock().unwrap().heads);
    uploads.retain(|head| head.starts_with("PUT"));
    let is_encrypted = |head: &String| head.contains("encryption: aws:kms") && head.contains("kms-key-id: k1");
    assert!(!uploads.is_empty() && uploads.iter().all(is_encrypted), "{uploads:?}");
}
