//! `quorate server` and `quorate demo`: configuration errors, clean shutdown and recovery after a kill.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr};

#[test]
fn invalid_configuration_exits_with_2_and_suggests_a_fix() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("q.toml");
    std::fs::write(&file, "[node]\nwieght = 1\n").unwrap();
    let file = file.to_str().unwrap();
    let cases: [(&[&str], &str); 9] = [
        (&["--config", file], "did you mean node.weight?"),
        (&["--config", "/none.toml"], "cannot be read"),
        (&["--set", "node.zone"], "KEY=VALUE"),
        (&["--set", "node.limits.max_value=1"], "1MiB"),
        (&["--client-listen", "0.0.0.0:7400"], "node.access.tokens_file: is required"),
        (&["--seed", "127.0.0.1:1", "--bootstrap-expect", "2"], "the command line: node.bootstrap_expect"),
        (&["--set", "cluster.w=any"], "cluster.w: got any, which can be set only per request or per bucket"),
        (
            &["--set", "node.limits.connections=0"],
            "the command line: node.limits.connections: must be 1 to 1000000, got 0",
        ),
        (&["--set", "node.log.filter=a=b=c"], "node.log.filter"),
    ];
    for (args, wanted) in cases {
        let output = quorate(["server"].iter().chain(args)).current_dir(dir.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{args:?} {}", stderr(&output));
        assert!(stderr(&output).contains(wanted), "{args:?} {}", stderr(&output));
    }
    assert!(!dir.path().join("quorate-data").exists(), "an invalid configuration must not create a data directory");
}

/// Starting with an empty store would bootstrap a new cluster or replace the node, ignoring the restored data.
#[cfg(feature = "rocksdb")]
#[test]
fn server_refuses_to_start_after_an_interrupted_restore() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir = dir.path().join("data");
    std::fs::create_dir_all(data_dir.join("restoring/store")).unwrap();
    let output = quorate(["server", "--data-dir"]).arg(&data_dir).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).contains("rerun the same `quorate restore`"), "{}", stderr(&output));
    assert!(!data_dir.join("store").exists());
}

/// A server that runs as under systemd's `Type=notify`.
struct Service {
    process: Process,
    socket: std::os::unix::net::UnixDatagram,
    _dir: tempfile::TempDir,
}

impl Service {
    fn start(base: u16, seeds: &[u16]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = std::os::unix::net::UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(std::time::Duration::from_secs(60))).unwrap();
        let mut command = quorate(["server", "--set=node.disk_reserve=64MiB", "--set=cluster.partitions=16"]);
        command.arg("--data-dir").arg(dir.path().join("data")).env("NOTIFY_SOCKET", &path);
        let listeners = [("--client-listen", base), ("--admin-listen", base + 1), ("--peer-listen", base + 2)];
        for (flag, port) in listeners.into_iter().chain(seeds.iter().map(|seed| ("--seed", seed + 2))) {
            command.args([flag, &format!("127.0.0.1:{port}")]);
        }
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        Self { process: Process(command.spawn().unwrap()), socket, _dir: dir }
    }

    /// Returns the notifications up to the first that starts with `prefix`.
    fn receive_until(&self, prefix: &str) -> Vec<String> {
        let (mut received, mut buffer) = (Vec::<String>::new(), [0; 1024]);
        while !received.last().is_some_and(|last| last.starts_with(prefix)) {
            let length = self.socket.recv(&mut buffer).unwrap_or_else(|error| panic!("{error}: {received:?}"));
            received.push(String::from_utf8(buffer[..length].to_vec()).unwrap());
        }
        received
    }
}

#[test]
fn server_notifies_systemd_when_ready_and_extends_the_start_during_a_rebuild() {
    let base = free_base();
    let mut first = Service::start(base, &[]);
    let ready = |port| format!("READY=1\nSTATUS=serves clients on 127.0.0.1:{port}\n");
    assert_eq!(first.receive_until("READY=1").pop(), Some(ready(base)));
    let mut received = Service::start(base + 10, &[base]).receive_until("READY=1");
    assert_eq!(received.pop(), Some(ready(base + 10)));
    assert!(received.iter().any(|text| text.starts_with("EXTEND_TIMEOUT_USEC=120000000\n")), "{received:?}");
    assert!(received.iter().all(|text| text.contains("STATUS=not ready: ")), "{received:?}");
    first.process.signal("TERM");
    assert_eq!(first.process.0.wait().unwrap().code(), Some(0));
    assert_eq!(first.receive_until("STOPPING=1"), ["STOPPING=1\nSTATUS=finishing in-flight requests\n"]);
}

/// A script starts the next node of a new cluster only when `systemctl start` has returned.
#[test]
fn server_that_awaits_bootstrap_completes_its_start() {
    let base = free_base();
    let started = Service::start(base, &[base, base + 10]).receive_until("READY=1").pop().unwrap();
    assert!(started.starts_with("READY=1\nSTATUS=not ready: "), "{started}");
}

/// Writing to stdout fails if the terminal has closed or the output file's disk is full.
#[cfg(target_os = "linux")]
#[test]
fn server_runs_when_stdout_is_unwritable() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_base());
    let address = |service: u16| format!("127.0.0.1:{}", base + service);
    let mut command = quorate(["server", "--set", "node.disk_reserve=64MiB", "--data-dir"]);
    command.arg(dir.path().join("data"));
    for (flag, service) in [("--client-listen", 0), ("--admin-listen", 1), ("--peer-listen", 2)] {
        command.args([flag, &address(service)]);
    }
    let log = dir.path().join("log");
    command.stdout(std::fs::File::create("/dev/full").unwrap()).stderr(std::fs::File::create(&log).unwrap());
    let mut server = Process(command.spawn().unwrap());
    let message = || std::fs::read_to_string(&log).unwrap();
    let logged = (0..600).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(50));
        message().contains("cannot print the startup message")
    });
    assert!(logged, "{}", message());
    let endpoint = format!("http://{}", address(0));
    let put = quorate(["put", "b", "k", "v", "--endpoint", &endpoint]).output().unwrap();
    assert!(put.status.success(), "{}", stderr(&put));
    server.signal("TERM");
    assert_eq!(server.0.wait().unwrap().code(), Some(0));
}

#[cfg(feature = "rocksdb")]
mod durable {
    use super::{Process, free_base, quorate, stderr};
    use crate::support::process::stdout;

    const SERVES: &str = " serves on http://";

    /// Returns the arguments for a server on three ports starting at `base`.
    fn flags(base: u16, dir: &std::path::Path) -> Vec<String> {
        let mut flags = vec!["server".to_owned(), "--data-dir".to_owned(), dir.display().to_string()];
        // The default reserve is a percentage and may exceed the free space on a large disk.
        flags.extend(["--set".to_owned(), "node.disk_reserve=64MiB".to_owned()]);
        for (service, flag) in ["--client-listen", "--admin-listen", "--peer-listen"].into_iter().enumerate() {
            flags.extend([flag.to_owned(), format!("127.0.0.1:{}", base + service as u16)]);
        }
        flags
    }

    /// Starts a server with an empty log and waits until it serves.
    fn start(base: u16, dir: &std::path::Path) -> Process {
        let mut command = quorate(flags(base, &dir.join("data")));
        command.stderr(std::fs::File::create(dir.join("log")).unwrap());
        Process::start(command, SERVES)
    }

    /// Returns the logged reason why the node switched to new actor IDs.
    fn new_actor_reason(dir: &std::path::Path) -> String {
        let log = std::fs::read_to_string(dir.join("log")).unwrap();
        let lines = log.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        let lines = lines.filter(|line| line["fields"]["incarnation"].is_string());
        let mut reasons = lines.filter_map(|line| Some(line["fields"]["why"].as_str()?.to_owned()));
        reasons.next_back().unwrap()
    }

    fn run(base: u16, args: &[&str]) -> String {
        let endpoint = format!("http://127.0.0.1:{base}");
        let output = quorate(args.iter().chain(&["--endpoint", &endpoint])).output().unwrap();
        assert!(output.status.success(), "{args:?} {}", stderr(&output));
        stdout(&output)
    }

    #[test]
    fn writes_survive_restarts_and_unclean_shutdown_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let base = free_base();
        let mut server = start(base, dir.path());
        run(base, &["put", "b", "k", "kept", "-w", "1"]);
        assert_eq!(new_actor_reason(dir.path()), "New");

        // A second process must not touch the same directory.
        let other = quorate(flags(free_base(), &dir.path().join("data"))).output().unwrap();
        assert_eq!(other.status.code(), Some(1), "{}", stderr(&other));
        assert!(stderr(&other).contains("in use by another process"), "{}", stderr(&other));

        server.signal("TERM");
        let status = server.0.wait().unwrap();
        assert_eq!(status.code(), Some(0), "a drain is a success");
        let mut server = start(base, dir.path());
        assert_eq!(run(base, &["get", "b", "k", "-r", "1"]), "kept");
        // The shutdown was clean, but a single node has no peer that can confirm its last run.
        assert_eq!(new_actor_reason(dir.path()), "Unvouched");
        run(base, &["put", "b", "k", "kept, too", "-w", "1"]);

        server.signal("KILL");
        assert_eq!(server.0.wait().unwrap().code(), None);
        let _server = start(base, dir.path());
        assert_eq!(run(base, &["get", "b", "k", "-r", "1"]), "kept, too");
        assert_eq!(new_actor_reason(dir.path()), "Unclean", "a kill must not leave a clean-shutdown marker");
    }

    #[test]
    fn admin_commands_need_the_configured_token() {
        let dir = tempfile::tempdir().unwrap();
        let (base, token) = (free_base(), dir.path().join("token"));
        std::fs::write(&token, "the admin's token\n").unwrap();
        let mut flags = flags(base, &dir.path().join("data"));
        flags.extend(["--set".into(), format!("node.admin_token_file={}", token.display())]);
        let mut command = quorate(flags);
        command.stderr(std::fs::File::create(dir.path().join("log")).unwrap());
        let _server = Process::start(command, SERVES);
        let endpoint = format!("http://127.0.0.1:{base}");
        let status = |more: &[&str]| quorate(["status", "--endpoint", &endpoint].iter().chain(more)).output().unwrap();
        let without = status(&[]);
        assert_eq!(without.status.code(), Some(1), "{}", stderr(&without));
        let message = stderr(&without);
        assert!(
            message.contains("unauthorized") && message.contains("--admin-token-file with the admin token"),
            "{message}"
        );
        let configured = status(&["--admin-token-file", token.to_str().unwrap()]);
        assert!(configured.status.success() && stdout(&configured).contains("layout 1"), "{}", stderr(&configured));
    }

    #[test]
    fn demo_succeeds_and_cleans_up() {
        let _cpu = crate::support::cpu::exclusive_blocking();
        let dir = tempfile::tempdir().unwrap();
        let output = quorate(["demo"]).env("TMPDIR", dir.path()).output().unwrap();
        assert!(output.status.success(), "{}\n{}", stderr(&output), stdout(&output));
        let shown = stdout(&output);
        assert!(shown.lines().filter(|line| line.starts_with("  ok ")).count() >= 20, "{shown}");
        assert!(shown.lines().filter(|line| line.starts_with("  $ curl")).count() >= 14, "{shown}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn demo_keep_prints_working_endpoints() {
        let _cpu = crate::support::cpu::exclusive_blocking();
        let dir = tempfile::tempdir().unwrap();
        let output = quorate(["demo", "--keep"]).env("TMPDIR", dir.path()).output().unwrap();
        let shown = stdout(&output);
        assert!(output.status.success(), "{}\n{shown}", stderr(&output));
        let endpoints = shown.lines().find_map(|line| line.trim().strip_prefix("export QUORATE_ENDPOINTS=")).unwrap();
        let status = quorate(["status"]).env("QUORATE_ENDPOINTS", endpoints).output().unwrap();
        let end = shown.lines().find(|line| line.trim().starts_with("kill ")).unwrap();
        assert!(std::process::Command::new("bash").args(["-c", end]).status().unwrap().success());
        let warnings = stdout(&status).split("\n\n").skip(2).collect::<String>();
        assert!(warnings.contains("Nothing needs attention."), "{warnings}{}", stderr(&status));
        assert!(shown.lines().any(|line| line.contains("Console: http://") && line.ends_with("/console/")), "{shown}");
    }

    #[test]
    fn interrupted_demo_removes_its_nodes_and_data() {
        let _cpu = crate::support::cpu::shared_blocking();
        let dir = tempfile::tempdir().unwrap();
        let mut command = quorate(["demo"]);
        command.env("TMPDIR", dir.path());
        let mut demo = Process::start(command, "gamma  http://127.0.0.1:");
        let children = std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", demo.0.id())).unwrap_or_default();
        demo.signal("INT");
        assert_eq!(demo.0.wait().unwrap().code(), Some(1));
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
        for child in children.split_whitespace() {
            assert!(!std::path::Path::new(&format!("/proc/{child}/cmdline")).exists(), "process {child} is left");
        }
    }
}

/// Client connections must not use up the file descriptors that storage needs.
#[test]
fn client_connections_cannot_exhaust_file_descriptors() {
    if crate::support::isolation::ran_in_child_process() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let base = free_base();
    let listen = |service: u16| format!("127.0.0.1:{}", base + service);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 600; exec \"$0\" server \"$@\"", env!("CARGO_BIN_EXE_quorate")]);
    limited.args(["--client-listen", &listen(0), "--admin-listen", &listen(1), "--peer-listen", &listen(2)]);
    limited.arg("--data-dir").arg(data.path());
    let _server = Process::start(limited, "serves on");
    let put = |key: usize| {
        let mut stream = TcpStream::connect(listen(0)).unwrap();
        let request = format!("PUT /v1/kv/b/{key} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\nv");
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        assert_eq!(&answer, b"HTTP/1.1 204", "with {key} connections open");
        stream
    };
    // Keep more connections open than the server's descriptor limit allows.
    let open: Vec<TcpStream> = (0..800).map(put).collect();
    assert_eq!(open.len(), 800);
}
