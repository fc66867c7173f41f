//! Configuration reload on SIGHUP, including rotation of the cluster secret under load.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate::kv::{Kv, ReadOptions, WriteOptions};
use quorate::protocol::types::{Bucket, Key, ObjectId};
use serde_json::Value;

use super::{log_entries, until};
use crate::support::cpu;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr};
use crate::support::server::{Server, start_all};

const CHANGED: &str = "SIGHUP: a setting has changed";
const RESTART: &str = "SIGHUP: this setting needs a restart to take effect";
const READ: &str = "SIGHUP: configuration reloaded";
const REFUSED: &str = "SIGHUP: reload failed, nothing was changed";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_applies_reloadable_settings_and_logs_the_others() {
    let _cpu = cpu::shared().await;
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (config, token, log, base) = (path("q.toml"), path("token"), path("log"), free_base());
    let configure = |zone: &str, max_value: &str| {
        let text = format!(
            "[node]\nzone = '{zone}'\nadmin_token_file = '{token}'\n[node.limits]\nmax_value = '{max_value}'\n"
        );
        std::fs::write(&config, text).unwrap();
    };
    configure("a", "1KiB");
    std::fs::write(&token, "the first token").unwrap();
    let listen = |service: u16| format!("127.0.0.1:{}", base + service);
    let flags = [
        ("--config", config.clone()),
        ("--data-dir", path("data")),
        ("--client-listen", listen(0)),
        ("--admin-listen", listen(1)),
        ("--peer-listen", listen(2)),
        ("--set", "node.disk_reserve=64MiB".to_owned()),
    ];
    let flags: Vec<String> = flags.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
    let mut command = quorate([&["server".to_owned()], &flags[..]].concat());
    command.stderr(std::fs::File::create(&log).unwrap());
    let server = Process::start(command, "serves on");
    let logged = |message: &str| log_entries(&std::fs::read_to_string(&log).unwrap(), message);

    let endpoint = format!("http://{}", listen(0));
    let put = || quorate(["put", "b", "k", &"v".repeat(2000), "--endpoint", &endpoint]).output().unwrap();
    assert!(stderr(&put()).contains("at most 1024 bytes"), "{}", stderr(&put()));
    let status = |token: &str| {
        std::fs::write(path("mine"), token).unwrap();
        let args = ["status", "--endpoint", &endpoint, "--admin-token-file", &path("mine")];
        quorate(args).output().unwrap().status.success()
    };
    assert!(status("the first token"));

    configure("b", "4KiB");
    std::fs::write(&token, "the second token").unwrap();
    server.signal("HUP");
    until("the configuration is reloaded", || logged(READ).len() == 1).await;
    assert!(put().status.success(), "{}", stderr(&put()));
    assert!(status("the second token") && !status("the first token"));
    let changed = logged(CHANGED);
    assert_eq!(changed.len(), 1, "{changed:?}");
    let only = |fields: &Value, names: [&str; 3]| names.map(|name| fields[name].as_str().unwrap().to_owned());
    assert_eq!(only(&changed[0], ["setting", "from", "to"]), ["node.limits.max_value", "\"1KiB\"", "\"4KiB\""]);
    let waits = logged(RESTART);
    assert_eq!(waits.len(), 1, "{waits:?}");
    assert_eq!(only(&waits[0], ["setting", "now", "asked"]), ["node.zone", "\"a\"", "\"b\""]);

    // One invalid value rejects the whole reload, with the same message as `config check`.
    configure("a", "8 kilobytes");
    let checked = quorate([&["config".to_owned(), "check".to_owned()], &flags[..]].concat()).output().unwrap();
    server.signal("HUP");
    until("the reload is rejected", || logged(REFUSED).len() == 1).await;
    let refused = logged(REFUSED)[0]["problem"].as_str().unwrap().to_owned();
    assert!(refused.contains("node.limits.max_value") && stderr(&checked).contains(&refused), "{refused}");
    assert!(put().status.success(), "{}", stderr(&put()));
    let all = std::fs::read_to_string(&log).unwrap();
    assert!(!all.contains("first token") && !all.contains("second token"), "a token is in the log");
}

/// Reads and writes through each node in turn until `stop` is set, and returns the failures.
async fn load(servers: &[Server], done: &AtomicU64, stop: &AtomicBool) -> Vec<String> {
    let clients: Vec<_> = servers.iter().map(Server::client).collect();
    let mut failed = Vec::new();
    let mut written = WriteOptions::default();
    while !stop.load(Ordering::Relaxed) {
        let round = done.load(Ordering::Relaxed);
        let id = ObjectId::new(Bucket::new("b").unwrap(), Key::new(format!("k{}", round % 50)).unwrap());
        let (writer, reader) = (&clients[round as usize % 3], &clients[(round as usize + 1) % 3]);
        written.context = match reader.get(id.clone(), ReadOptions::default()).await {
            Ok(found) => Some(found.context),
            Err(error) => {
                failed.push(format!("reading, turn {round}: {error}"));
                None
            }
        };
        if let Err(error) = writer.put(id, "v".into(), written.clone()).await {
            failed.push(format!("writing, turn {round}: {error}"));
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    failed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_rotation_causes_no_client_errors() {
    let _cpu = cpu::shared().await;
    const OLD: &str = "the secret that everybody knows by now\n";
    const NEW: &str = "the secret that nobody knows yet\n";
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(3, root.path());
    let file = |server: &Server| server.directory.with_extension("secret");
    let write = |path: &Path, lines: &[&str]| std::fs::write(path, lines.concat()).unwrap();
    for server in &mut servers {
        let path = file(server);
        write(&path, &[OLD]);
        server.set("cluster.secret_file", path.to_str().unwrap());
    }
    start_all(&mut servers).await;

    let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let rotate = async {
        let some = async || {
            let before = done.load(Ordering::Relaxed);
            until("clients make progress", || done.load(Ordering::Relaxed) >= before + 30).await;
        };
        some().await;
        // Dropping the old secret in one step would isolate the node, so the reload is rejected.
        write(&file(&servers[0]), &[NEW]);
        servers[0].signal("HUP");
        until("the reload is rejected", || log_entries(&servers[0].log(), REFUSED).len() == 1).await;
        for (step, lines) in [&[OLD, NEW][..], &[NEW, OLD], &[NEW]].into_iter().enumerate() {
            for server in &servers {
                write(&file(server), lines);
                server.signal("HUP");
                until("the secrets are reloaded", || log_entries(&server.log(), READ).len() == step + 1).await;
                some().await;
            }
        }
        stop.store(true, Ordering::Relaxed);
    };
    let (failed, ()) = tokio::join!(load(&servers, &done, &stop), rotate);
    assert!(failed.is_empty(), "{} of {done:?} turns: {failed:#?}", failed.len());
    for server in &servers {
        server.wait_until_up(3).await;
        let log = server.log();
        assert!(!log.contains("wrong cluster secret"), "{log}");
        assert!(!log.contains(OLD.trim()) && !log.contains(NEW.trim()), "a secret is in the log");
    }
    // A node with only the old secret is now rejected.
    servers[2].kill();
    write(&file(&servers[2]), &[OLD]);
    servers[2].start();
    until("it is refused", || servers[2].log().contains("wrong cluster secret")).await;
}
