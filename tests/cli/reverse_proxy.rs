//! Runs the nginx server of `docs/guides/deploy.md` in front of a node.

use std::fs;
use std::process::{Command, Output};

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

struct Proxy {
    url: String,
    _nginx: Process,
    files: TempDir,
}

impl Proxy {
    /// Starts nginx with the guide's block, in which only the two addresses are replaced.
    fn start(node_port: u16) -> Self {
        let guide = include_str!("../../docs/guides/deploy.md");
        let block = guide.split_once("```nginx\n").unwrap().1.split_once("```").unwrap().0;
        let address = ports::free_addresses(1).remove(0);
        assert!(block.contains("listen 8080;") && block.contains("127.0.0.1:7400"), "{block}");
        let block = block.replace("127.0.0.1:7400", &format!("127.0.0.1:{node_port}"));
        let block = block.replace("listen 8080;", &format!("listen {address};"));

        let files = tempfile::tempdir().unwrap();
        let paths =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let process = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
        let configuration = format!("{process} http {{ access_log off; gzip on; {} {block} }}", paths.concat());
        fs::write(files.path().join("nginx.conf"), configuration).unwrap();

        let nginx = Command::new("nginx").args(["-c", "nginx.conf", "-p"]).arg(files.path()).spawn().unwrap();
        let nginx = Process(nginx);
        until("nginx listens", || std::net::TcpStream::connect(&address).map(drop).map_err(|error| error.to_string()));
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

    fn run(&self, arguments: &[&str]) -> Output {
        let output = quorate(arguments).args(["--timeout", "20s", "--endpoint", &self.url]).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", stderr(&output));
        output
    }
}

#[test]
fn nginx_recipe_changes_no_key_and_no_metadata() {
    if Command::new("nginx").arg("-v").output().is_err() {
        return skip::skip("nginx is not installed");
    }
    let _cpu = cpu::shared_blocking();
    let (_dev, base) = Process::dev();
    let proxy = Proxy::start(base);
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
