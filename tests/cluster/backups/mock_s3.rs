//! An S3 server in memory with the faults of real providers, and backups to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::s3::{SECRET, store};
use super::{Cluster, fail, succeed};
use crate::support::cpu;
use crate::support::process::{Process, stderr};
use crate::support::server::pause;
use crate::support::wait::until;

/// The number of listings that a new object is missing from.
const LAG: usize = 4;
/// The number of attempts after which a signature counts as expired. They take more than a second.
const SIGNATURE_USES: usize = 15;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Quirk {
    NoConditionalPuts,
    NoDeletes,
    /// The first upload of a store file gets `400 RequestTimeout`.
    UploadTimeout,
    /// The first download of a large file stops halfway, and is cut after two seconds.
    LateCut,
    /// The first attempt of every request takes effect, and its response is cut or lost.
    CutResponses,
    /// The first upload gets `503 SlowDown` until it has a new signature.
    LongOutage,
    ObjectLock,
    LaggingListings,
    StrayKeys,
    NoHead,
    /// Listings of whole directories get no response.
    HungListings,
    /// Uploads of store files get no response.
    HungUploads,
    /// From the second chain's first point on, uploads fail until an object is deleted.
    Quota,
    ExpiredToken,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    pub(super) quirk: Option<Quirk>,
    pub(super) times_shown: usize,
    pub(super) heads: Vec<String>,
    /// The parts of each multipart upload.
    uploads: BTreeMap<String, BTreeMap<usize, Vec<u8>>>,
    /// The number of further listings that each object is missing from.
    unlisted: BTreeMap<String, usize>,
    cut_requests: BTreeSet<String>,
    first_signature: Option<String>,
}

type Response = (u16, String, Vec<u8>);

fn error(status: u16, code: &str) -> Response {
    (status, String::new(), format!("<Error><Code>{code}</Code></Error>").into_bytes())
}

fn success(body: impl Into<Vec<u8>>) -> Response {
    (200, String::new(), body.into())
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn parameter(query: &str, name: &str) -> Option<String> {
    let value = query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(percent_decode_str(value).decode_utf8_lossy().into_owned())
}

impl State {
    fn shows(&mut self, quirk: Quirk, max_times: usize) -> bool {
        let shows = self.quirk == Some(quirk) && self.times_shown < max_times;
        self.times_shown += usize::from(shows);
        shows
    }

    fn always_shows(&mut self, quirk: Quirk) -> bool {
        self.shows(quirk, usize::MAX)
    }

    fn list(&mut self, query: &str) -> String {
        let prefix = parameter(query, "prefix").unwrap_or_default();
        let mut sizes: BTreeMap<_, _> = self.objects.iter().map(|(key, bytes)| (key.clone(), bytes.len())).collect();
        if self.always_shows(Quirk::StrayKeys) {
            sizes.extend(["/x", "../x", "a&#x1;b", "folder/"].map(|name| (format!("{prefix}{name}"), 1)));
        }
        sizes.retain(|key, _| key.starts_with(&prefix));
        sizes.retain(|key, _| {
            let Some(left @ 1..) = self.unlisted.get_mut(key) else { return true };
            *left -= 1;
            false
        });

        let entry = |(key, size): (String, usize)| match key[prefix.len()..].split_once('/') {
            Some((folder, _)) if query.contains("delimiter") => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            _ => {
                let time = "<LastModified>2030-01-01T00:00:00Z</LastModified>";
                format!("<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>")
            }
        };
        let entries: BTreeSet<String> = sizes.into_iter().map(entry).collect();
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(entries))
    }

    fn get(&self, key: &str, range: Option<&str>) -> Response {
        let Some(bytes) = self.objects.get(key) else { return error(404, "NoSuchKey") };
        let Some((start, end)) = range.and_then(|range| range.strip_prefix("bytes=")?.split_once('-')) else {
            return success(bytes.clone());
        };
        let start: usize = start.parse().unwrap();
        let end = end.parse().unwrap_or(bytes.len() - 1);
        (206, format!("content-range: bytes {start}-{end}/{}\r\n", bytes.len()), bytes[start..=end].to_vec())
    }

    fn insert(&mut self, key: String, bytes: Vec<u8>) {
        if self.always_shows(Quirk::LaggingListings) {
            self.unlisted.insert(key.clone(), LAG);
        }
        self.objects.insert(key, bytes);
    }

    fn refuse_upload(&mut self, head: &str, key: &str, body: &[u8]) -> Option<Response> {
        let checksum = header(head, "content-md5");
        let signature = header(head, "x-amz-date").unwrap();
        let is_first_signature = self.first_signature.get_or_insert(signature.to_owned()) == signature;
        let is_second_point = |key: &String| key.contains("/2-") && key.rsplit('-').nth(1) != Some("0");
        if checksum.is_some_and(|checksum| checksum != STANDARD.encode(Md5::digest(body))) {
            Some(error(400, "BadDigest"))
        } else if self.always_shows(Quirk::ObjectLock) && checksum.is_none() && !head.contains("x-amz-checksum-") {
            Some(error(400, "InvalidRequest"))
        } else if head.contains("if-none-match") && self.always_shows(Quirk::NoConditionalPuts) {
            Some(error(501, "NotImplemented"))
        } else if head.contains("if-none-match") && self.objects.contains_key(key) {
            Some(error(412, "PreconditionFailed"))
        } else if key.contains("/files/") && self.shows(Quirk::UploadTimeout, 1) {
            Some(error(400, "RequestTimeout"))
        } else if is_first_signature && self.always_shows(Quirk::LongOutage) {
            Some(if self.times_shown < SIGNATURE_USES {
                error(503, "SlowDown")
            } else {
                error(403, "RequestTimeTooSkewed")
            })
        } else if self.objects.keys().any(is_second_point) && self.always_shows(Quirk::Quota) {
            Some(error(403, "QuotaExceeded"))
        } else {
            None
        }
    }

    /// Returns the status, further header lines and the body.
    fn respond(&mut self, head: &str, body: Vec<u8>) -> Response {
        let words: Vec<_> = head.split(' ').collect();
        let (path, query) = words[1].split_once('?').unwrap_or((words[1], ""));
        let key = path.split_once("/backups").unwrap().1.trim_start_matches('/').to_owned();
        if self.always_shows(Quirk::ExpiredToken) {
            return error(400, "ExpiredToken");
        }
        if words[0] == "PUT"
            && let Some(refusal) = self.refuse_upload(head, &key, &body)
        {
            return refusal;
        }

        match (words[0], parameter(query, "uploadId")) {
            ("GET", _) if query.contains("list-type") => success(self.list(query)),
            ("HEAD", _) if self.always_shows(Quirk::NoHead) => error(403, "AccessDenied"),
            ("GET" | "HEAD", _) => self.get(&key, header(head, "range")),
            ("PUT", None) => {
                self.insert(key, body);
                success("")
            }
            ("POST", None) => {
                let id = self.heads.len();
                self.uploads.insert(id.to_string(), BTreeMap::new());
                success(format!(
                    "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
                ))
            }
            (_, Some(id)) if !self.uploads.contains_key(&id) => error(404, "NoSuchUpload"),
            ("PUT", Some(id)) => {
                let number = parameter(query, "partNumber").unwrap().parse().unwrap();
                self.uploads.get_mut(&id).unwrap().insert(number, body);
                success("")
            }
            ("POST", Some(id)) => {
                let parts: Vec<_> = self.uploads.remove(&id).unwrap().into_values().collect();
                self.insert(key, parts.concat());
                success("<CompleteMultipartUploadResult><ETag>1</ETag></CompleteMultipartUploadResult>")
            }
            _ if self.always_shows(Quirk::NoDeletes) => error(403, "AccessDenied"),
            _ => {
                self.quirk.take_if(|quirk| *quirk == Quirk::Quota);
                self.objects.remove(&key).map_or_else(|| error(404, "NoSuchKey"), |_| success(""))
            }
        }
    }

    fn hangs(&mut self, line: &str) -> bool {
        line.contains("list-type") && !line.contains("delimiter") && self.always_shows(Quirk::HungListings)
            || line.starts_with("PUT") && line.contains("/files/") && self.always_shows(Quirk::HungUploads)
    }
}

async fn serve(client: TcpStream, state: Arc<Mutex<State>>) -> std::io::Result<()> {
    let (mut client, mut head) = (BufReader::new(client), String::new());
    while client.read_line(&mut head).await? > 2 {}
    let Some(line) = head.lines().next().map(str::to_owned) else { return Ok(()) };
    let mut body = vec![0; header(&head, "content-length").map_or(0, |length| length.parse().unwrap())];
    client.read_exact(&mut body).await?;
    if state.lock().unwrap().hangs(&line) {
        return client.read_u8().await.map(drop);
    }

    let (status, lines, body, is_cut, is_cut_late) = {
        let mut state = state.lock().unwrap();
        let (status, lines, body) = state.respond(&head, body);
        state.heads.push(head);
        let is_cut = state.cut_requests.insert(line.clone()) && state.always_shows(Quirk::CutResponses);
        let is_cut_late = body.len() > 100_000 && state.shows(Quirk::LateCut, 1);
        (status, lines, body, is_cut, is_cut_late)
    };
    if is_cut && body.is_empty() {
        return Ok(());
    }

    let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Tue, 01 Jan 2030 00:00:00 GMT";
    let head = format!("HTTP/1.1 {status} S\r\n{fixed}\r\n{lines}content-length: {}\r\n\r\n", body.len());
    client.write_all(head.as_bytes()).await?;
    if !line.starts_with("HEAD") {
        client.write_all(&body[..if is_cut || is_cut_late { body.len() / 2 } else { body.len() }]).await?;
    }
    if is_cut_late {
        pause(Duration::from_secs(2)).await;
    }
    Ok(())
}

/// Starts a server, which also answers as a proxy. Returns its address.
pub(super) async fn start(quirk: Option<Quirk>) -> (String, Arc<Mutex<State>>) {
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
async fn request_is_signed_again_during_a_long_outage() {
    back_up_despite(Quirk::LongOutage).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_waits_for_a_listing_that_lags() {
    back_up_despite(Quirk::LaggingListings).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stray_keys_are_ignored() {
    back_up_despite(Quirk::StrayKeys).await;
}

/// Creates, verifies and deletes a backup with a file that takes several parts.
async fn upload_parts_despite(quirk: Quirk) {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(1, root.path()).start().await;
    cluster.fill("first", 90).await;
    let (address, state) = start(Some(quirk)).await;
    let store = store(&address, "shop", SECRET);

    succeed(cluster.backup(&store, "create --name monday"));
    succeed(store.command("verify"));
    succeed(store.command("delete --name monday --yes"));

    let state = state.lock().unwrap();
    assert!(state.times_shown > 0 && state.heads.iter().any(|head| head.contains("partNumber=2")));
    assert!(state.objects.is_empty(), "{:?}", state.objects.keys());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_response_may_be_cut_or_lost() {
    upload_parts_despite(Quirk::CutResponses).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_upload_has_a_checksum_for_object_lock() {
    upload_parts_despite(Quirk::ObjectLock).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cron_job_removes_its_snapshot_at_sigterm() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let cluster = Cluster::new(1, root.path()).start().await;
    let (address, state) = start(None).await;
    let store = store(&address, "shop", SECRET);
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/kubernetes-backup/cronjob.yaml");
    let job: serde_json::Value = yaml_serde::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
    let words = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"][0]["command"].as_array().unwrap();
    let job = || {
        let quorate = cluster.aim(store.program(&[]));
        let mut job = std::process::Command::new(words[0].as_str().unwrap());
        job.args(words[1..].iter().map(|word| word.as_str().unwrap())).env_clear();
        job.envs(quorate.get_envs().filter_map(|(name, value)| Some((name, value?)))).env("BACKUP_URL", &store.url);
        let directory = std::path::Path::new(quorate.get_program()).parent().unwrap();
        job.env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
        job
    };

    state.lock().unwrap().quirk = Some(Quirk::HungUploads);
    let mut stopped = Process(job().spawn().unwrap());
    until("the upload has begun", async || state.lock().unwrap().times_shown > 0).await;
    assert!(cluster.run("snapshot list").contains("backup-"));
    stopped.signal("TERM");
    assert!(!stopped.0.wait().unwrap().success());
    assert!(!cluster.run("snapshot list").contains("backup-"));

    state.lock().unwrap().quirk = None;
    succeed(job());
    assert!(store.states().iter().any(|state| state.ends_with(" complete")));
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
