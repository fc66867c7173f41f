//! Runs nginx in front of two nodes, with the recipe of `docs/guides/deploy.md` and with its defaults.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Output};
use std::time::Duration;

use quorate::client::{Client, ClientConfig};
use quorate::kv::batch::{BatchResult, Operation};
use quorate::kv::{ErrorCode, Outcome};
use quorate::options::WriteOptions;
use quorate::platform::env::Env;
use quorate::server::http::ServeLimits;
use quorate::{Bucket, Key, Kv as _, ObjectId};
use tempfile::TempDir;

use crate::faults::{expect_exit, until};
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::support::{cpu, ports, skip};

/// Keys that a proxy changes if it decodes or normalises the path, each with a path that names it.
const KEYS: [(&str, &str); 12] = [
    ("plain", "plain"),
    ("a//b", "a//b"),
    ("/leading", "/leading"),
    ("https://example.com/page", "https://example.com/page"),
    ("../other/key", "../other/key"),
    ("../../../../out", "../../../../out"),
    ("x/./y/../z", "x/./y/../z"),
    ("encoded//slashes", "encoded%2F%2Fslashes"),
    ("../other/encoded", "%2E%2E%2Fother%2Fencoded"),
    ("100% sure?#", "100%25%20sure%3F%23"),
    ("%41", "%2541"),
    ("Zürich\n", "Z%C3%BCrich%0A"),
];

fn recipe() -> &'static str {
    let guide = include_str!("../../docs/guides/deploy.md");
    guide.split_once("```nginx\n").unwrap().1.split_once("```").unwrap().0
}

fn has_nginx() -> bool {
    let is_installed = Command::new("nginx").arg("-v").output().is_ok();
    if !is_installed {
        skip::skip("nginx is not installed");
    }
    is_installed
}

fn id(key: &str) -> ObjectId {
    ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.to_owned()).unwrap())
}

fn local(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// Starts a relay to a node that drops the reply to each PUT or DELETE, and returns its address.
fn losing_replies(node: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for proxy in listener.incoming() {
            let upstream = TcpStream::connect(&node).unwrap();
            std::thread::spawn(move || relay(&proxy.unwrap(), &upstream));
        }
    });
    address
}

fn relay(mut proxy: &TcpStream, mut node: &TcpStream) {
    let (sender, writes) = std::sync::mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = proxy.read(&mut buffer) {
                if buffer.starts_with(b"PUT ") || buffer.starts_with(b"DELETE ") {
                    sender.send(()).unwrap();
                }
                node.write_all(&buffer[..length]).unwrap();
            }
        });

        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = node.read(&mut buffer) {
            if writes.try_recv().is_ok() || proxy.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _already_closed = proxy.shutdown(Shutdown::Both);
    });
}

struct Proxy {
    url: String,
    _nginx: Process,
    files: TempDir,
}

impl Proxy {
    /// Starts nginx with the guide's recipe, in which only the addresses are replaced.
    fn with_recipe(first: &str, second: &str) -> Self {
        assert!(["127.0.0.1:7400", "127.0.0.1:7410"].iter().all(|node| recipe().contains(node)), "{}", recipe());
        Self::start(&recipe().replace("127.0.0.1:7400", first).replace("127.0.0.1:7410", second))
    }

    /// Starts nginx with its own defaults. It sends the upstream's name as the host.
    fn with_defaults(first: &str, second: &str) -> Self {
        let server = "server { listen 127.0.0.1:8080; location /db/ { proxy_pass http://localhost/; } }";
        Self::start(&format!("upstream localhost {{ server {first}; server {second}; }} {server}"))
    }

    fn start(block: &str) -> Self {
        let address = ports::free_addresses(1).remove(0);
        assert!(block.contains("listen 127.0.0.1:8080;"), "{block}");
        let block = block.replace("127.0.0.1:8080", &address);

        let files = tempfile::tempdir().unwrap();
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let process = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
        let configuration = format!("{process} http {{ access_log off; gzip on; {} {block} }}", paths.concat());
        fs::write(files.path().join("nginx.conf"), configuration).unwrap();

        let nginx = Command::new("nginx").args(["-c", "nginx.conf", "-p"]).arg(files.path()).spawn().unwrap();
        let nginx = Process(nginx);
        until("nginx listens", || TcpStream::connect(&address).map(drop).map_err(|error| error.to_string()));
        Self { url: format!("http://{address}/db"), _nginx: nginx, files }
    }

    /// Sends a request for an object, and returns the response with its headers.
    fn curl(&self, target: &str, options: &[&str]) -> String {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--include", "--path-as-is", "--noproxy", "*"]).args(options);
        let output = curl.arg(format!("{}/v1/kv/{target}?consistency=all&timeout=20s", self.url)).output().unwrap();
        assert!(output.status.success(), "{target}: {}", stderr(&output));
        stdout(&output)
    }

    fn put(&self, target: &str, options: &[&str]) {
        let response = self.curl(target, &[&["--request", "PUT"], options].concat());
        assert!(response.contains("HTTP/1.1 204"), "{target}: {response}");
    }

    fn try_run(&self, arguments: &[&str]) -> Output {
        quorate(arguments).args(["--timeout", "20s", "--endpoint", &self.url]).output().unwrap()
    }

    fn run(&self, arguments: &[&str]) -> Output {
        let output = self.try_run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
        output
    }
}

#[test]
fn nginx_recipe_changes_no_key_and_no_metadata() {
    if !has_nginx() {
        return;
    }
    let _cpu = cpu::shared_blocking();
    let (_dev, base) = Process::dev();
    let proxy = Proxy::with_recipe(&local(base), &local(base + 10));
    let direct = |arguments: &[&str]| stdout(&expect_exit(0, base, &[arguments, &["--timeout", "20s"]].concat()));

    for (key, path) in KEYS {
        proxy.put(&format!("curl/{path}"), &["--data-binary", path]);
        assert_eq!(direct(&["get", "curl", key]), path, "the key {key:?}");

        proxy.run(&["put", "cli", key, path]);
        assert_eq!(direct(&["get", "cli", key]), path, "the key {key:?}");
        assert_eq!(stdout(&proxy.run(&["get", "curl", key])), path);
    }
    assert_eq!(direct(&["keys", "other", "-r", "all"]), "");

    proxy.put("b/meta", &["--data", "v", "--header", "Quorate-Meta-user_id: 7", "--header", "Quorate-Meta-a.b: 8"]);
    let object: serde_json::Value = serde_json::from_str(&direct(&["get", "b", "meta", "-o", "json"])).unwrap();
    assert_eq!(object["siblings"][0]["meta"], serde_json::json!({"user_id": "7", "a.b": "8"}));

    proxy.put("b/page", &["--data", &"<p>".repeat(100), "--header", "Content-Type: text/html"]);
    let response = proxy.curl("b/page", &["--compressed"]).to_lowercase();
    assert!(response.contains("etag: \"") && response.contains("<p>"), "{response}");

    // A long header, and a value above nginx's own limit.
    direct(&["bucket", "set", "large", "max_value=2MiB"]);
    let file = proxy.files.path().join("value");
    fs::write(&file, vec![b'v'; 1_500_000]).unwrap();
    let header = format!("X-Long: {}", "h".repeat(20_000));
    proxy.put("large/k", &["--data-binary", &format!("@{}", file.display()), "--header", &header]);
    assert_eq!(proxy.run(&["get", "large", "k"]).stdout.len(), 1_500_000);
}

#[test]
fn write_whose_reply_is_lost_is_never_reported_as_not_applied() {
    const UNKNOWN: Option<i32> = Some(6);
    if !has_nginx() {
        return;
    }
    let _cpu = cpu::shared_blocking();
    let (_dev, base) = Process::dev();
    let direct =
        |code, arguments: &[&str]| stdout(&expect_exit(code, base, &[arguments, &["--timeout", "20s"]].concat()));
    direct(0, &["drain", "--node", "n2"]);

    // After its first failure, nginx sends everything to the drained node.
    let lossy = format!("{} fail_timeout=1h", losing_replies(local(base)));
    let drained = format!("{} backup", local(base + 10));

    // Each command retries for some seconds, so they run at once.
    direct(0, &["put", "b", "deleted", "v", "-w", "all"]);
    let through_defaults = |arguments: &[&str]| Proxy::with_defaults(&lossy, &drained).try_run(arguments);
    let outputs = std::thread::scope(|scope| {
        let delete = scope.spawn(|| through_defaults(&["delete", "b", "deleted"]));
        [through_defaults(&["put", "b", "stored", "v"]), delete.join().unwrap()]
    });
    assert_eq!(direct(0, &["get", "b", "stored"]), "v");
    direct(3, &["get", "b", "deleted"]);
    for output in outputs {
        assert_eq!(output.status.code(), UNKNOWN, "{}", stderr(&output));
    }

    // With the recipe, any client can trust a refusal, because no request is sent twice.
    let proxy = Proxy::with_recipe(&lossy, &drained);
    let lost = proxy.curl("b/lost", &["--request", "DELETE"]);
    assert!(lost.contains("HTTP/1.1 502"), "{lost}");
    let refused = proxy.curl("b/refused", &["--request", "PUT", "--data", "v"]);
    assert!(refused.contains("not_applied") && refused.contains("Quorate-Proxy: no-repeats"), "{refused}");
    direct(3, &["get", "b", "refused"]);

    let mut config = ClientConfig::new([proxy.url.clone()]);
    config.max_attempts = 1;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let error = runtime.block_on(async {
        let client = Client::new(config, Env::real()).unwrap().without_routing();
        client.put(id("refused"), "v".into(), WriteOptions::default()).await.unwrap_err()
    });
    assert_eq!((error.code, error.outcome), (ErrorCode::NotServing, Outcome::NotApplied));
}

#[tokio::test]
async fn default_size_limit_of_nginx_fails_no_batch_and_is_named_otherwise() {
    if !has_nginx() {
        return;
    }
    let _cpu = cpu::shared().await;
    let (_dev, base) = Process::dev();
    let proxy = Proxy::with_defaults(&local(base), &local(base + 10));

    expect_exit(0, base, &["bucket", "set", "large", "max_value=2MiB", "--timeout", "20s"]);
    let file = proxy.files.path().join("value");
    fs::write(&file, vec![b'v'; 1_500_000]).unwrap();
    let mut put = quorate(["put", "large", "k", "-", "--timeout", "20s", "--endpoint", &proxy.url]);
    let refused = put.stdin(fs::File::open(file).unwrap()).output().unwrap();
    let message = stderr(&refused);
    assert!(message.contains("client_max_body_size") && message.contains("next: raise the proxy's limit"), "{message}");

    let put = |index: usize| {
        let options = WriteOptions { timeout: Duration::from_secs(20), ..WriteOptions::default() };
        Operation::Put(id(&index.to_string()), "v".repeat(300_000).into(), options)
    };
    let client = Client::connect([proxy.url.clone()]).unwrap().without_routing();
    let results = client.batch((0..7).map(put).collect()).await.unwrap();
    assert_eq!(results.iter().filter(|result| matches!(result, BatchResult::Wrote(Ok(_)))).count(), 7, "{results:?}");
}

#[test]
fn nodes_keep_an_idle_connection_for_longer_than_the_proxy() {
    let (_, rest) = recipe().split_once("keepalive_timeout ").unwrap();
    let seconds = rest.split_once("s;").unwrap().0.parse().unwrap();
    assert!(ServeLimits::default().head_time > Duration::from_secs(seconds));
}
