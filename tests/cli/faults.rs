//! `quorate fault` and `quorate drain`: their effects show in the status and can be undone.

use std::process::Output;
use std::time::{Duration, Instant};

use crate::support::dev::json;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};

pub(crate) fn run(base: u16, args: &[&str]) -> Output {
    quorate(args).env("QUORATE_ENDPOINTS", format!("http://127.0.0.1:{base}")).output().unwrap()
}

pub(crate) fn expect_exit(code: i32, base: u16, args: &[&str]) -> Output {
    let output = run(base, args);
    assert_eq!(output.status.code(), Some(code), "{args:?}\n{}\n{}", stdout(&output), stderr(&output));
    output
}

/// Polls until the check succeeds, or panics with its last error after a minute.
pub(crate) fn until(what: &str, mut check: impl FnMut() -> Result<(), String>) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while let Err(seen) = check() {
        assert!(Instant::now() < deadline, "{what}: {seen}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Waits until n1 reports n3 in the given state.
pub(crate) fn wait_for_n3(base: u16, state: &str) {
    until(state, || {
        let members = stdout(&run(base, &["members"]));
        let matches =
            members.lines().any(|line| line.starts_with("n3 ") && line.split_whitespace().nth(1) == Some(state));
        if matches { Ok(()) } else { Err(members) }
    });
}

#[test]
fn injected_faults_are_reported_and_healed() {
    let (_dev, base) = Process::dev();
    expect_exit(0, base, &["fault", "cut", "n3"]);
    wait_for_n3(base, "down");
    let shown = stdout(&expect_exit(0, base, &["fault", "show"]));
    assert!(shown.contains("n3    cut off from n1, cut off from n2"), "{shown}");
    let status = stdout(&expect_exit(0, base, &["status"]));
    assert!(status.contains("faults: fault injection is active on this node: cut off from n3"), "{status}");
    expect_exit(0, base, &["put", "faults", "k", "while n3 was cut off"]);
    expect_exit(4, base, &["put", "faults", "k", "x", "-w", "all"]);
    expect_exit(0, base, &["fault", "heal"]);
    wait_for_n3(base, "up");
    assert!(stdout(&expect_exit(0, base, &["fault", "show"])).lines().skip(1).all(|line| line.ends_with("none")));

    expect_exit(0, base, &["fault", "pause", "n3"]);
    wait_for_n3(base, "down");
    expect_exit(0, base, &["fault", "heal", "n3"]);
    wait_for_n3(base, "up");

    // Clock skew above half the allowed drift is detected.
    expect_exit(0, base, &["fault", "skew", "n3", "--by", "10s"]);
    let admin = format!("http://127.0.0.1:{}", base + 21);
    until("skew", || {
        let status = stdout(&run(base, &["status", "--admin", &admin]));
        if status.contains("clock 10000 ms ahead") && status.contains("coordinates_nothing") {
            Ok(())
        } else {
            Err(status)
        }
    });
    expect_exit(0, base, &["fault", "heal"]);

    expect_exit(0, base, &["fault", "kill", "n3"]);
    wait_for_n3(base, "down");
    expect_exit(0, base, &["put", "faults", "k", "while n3 was dead"]);
    expect_exit(0, base, &["fault", "heal", "n3"]);
    wait_for_n3(base, "up");
    until("n3 has what it missed", || {
        let output = run(base, &["get", "faults", "k", "-r", "all"]);
        if stdout(&output) == "while n3 was dead" { Ok(()) } else { Err(stderr(&output)) }
    });
    expect_exit(3, base, &["fault", "cut", "n4"]);
}

#[test]
fn hung_disk_is_reported_avoided_and_healed() {
    let (mut dev, base) = Process::dev();
    let wait_for_status = |base: u16, text: &str| {
        until(text, || {
            let status = stdout(&run(base, &["status"]));
            if status.contains(text) { Ok(()) } else { Err(status) }
        });
    };
    let refused = run(base, &["fault", "slow-disk", "n3", "2h"]);
    assert!(!refused.status.success() && stderr(&refused).contains("1 to 3600000 ms"), "{}", stderr(&refused));
    expect_exit(0, base, &["fault", "slow-disk", "n3", "400ms"]);
    wait_for_status(base + 20, "disk flushes take 400 ms longer");

    expect_exit(0, base, &["fault", "hang-disk", "n3"]);
    let shown = stdout(&expect_exit(0, base, &["fault", "show"]));
    assert!(shown.contains("n3    disk hung"), "{shown}");
    for node in [base, base + 10, base + 20] {
        wait_for_status(node, "n3 is degraded: its disk is slow or hung");
    }
    for node in [base, base + 10, base + 20] {
        expect_exit(0, node, &["put", "disks", &node.to_string(), "v"]);
    }
    expect_exit(0, base, &["fault", "heal"]);
    wait_for_status(base, "Nothing needs attention.");
    expect_exit(0, base, &["put", "disks", "healed", "v", "-w", "all"]);

    // A hung flush must hold up neither a kill nor a shutdown. The process handles them one after the other.
    expect_exit(0, base, &["fault", "hang-disk", "n2", "n3"]);
    assert!(!run(base, &["put", "disks", "blocked", "v", "--timeout", "300ms"]).status.success());
    expect_exit(0, base, &["fault", "kill", "n3"]);
    wait_for_n3(base, "down");
    dev.signal("INT");
    let deadline = Instant::now() + Duration::from_secs(60);
    while dev.0.try_wait().unwrap().is_none() {
        if Instant::now() > deadline {
            dev.0.kill().unwrap();
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(dev.0.wait().unwrap().success(), "the shutdown failed or hung");
}

#[test]
fn faults_are_rejected_without_enable_faults() {
    let (base, dir) = (free_base(), tempfile::tempdir().unwrap());
    let start = |flags: &[&str]| {
        let mut command = quorate(["server", "--name", "n1", "--set", "node.disk_reserve=1MiB", "--data-dir"]);
        command.arg(dir.path()).env("QUORATE_NODE__LOG__FILTER", "error").args(flags);
        for (at, flag) in ["--client-listen", "--admin-listen", "--peer-listen"].into_iter().enumerate() {
            command.args([flag, &format!("127.0.0.1:{}", base + at as u16)]);
        }
        Process::start(command, "serves on")
    };
    let server = start(&[]);
    for command in [&["fault", "kill", "n1"][..], &["fault", "hang-disk", "n1"], &["fault", "show"], &["fault", "heal"]]
    {
        let refused = expect_exit(1, base, command);
        let message = stderr(&refused);
        assert!(message.contains("with --enable-faults") && message.contains("quorate dev"), "{message}");
    }
    drop(server);
    let mut server = start(&["--enable-faults"]);
    expect_exit(0, base, &["fault", "kill", "n1"]);
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&server.0.wait().unwrap()), Some(9));
}

#[test]
fn drained_node_rejects_clients_and_reports_when_it_can_stop() {
    let (_dev, base) = Process::dev();
    expect_exit(2, base, &["drain"]);
    let drained = expect_exit(0, base, &["drain", "--node", "n3", "-o", "json"]);
    let view = json(&drained);
    assert_eq!((view["state"].as_str(), view["under_way"].as_u64()), (Some("drained"), Some(0)), "{view}");
    assert!(stderr(&drained).contains("n3 is drained and may be stopped"), "{}", stderr(&drained));
    // The node rejects clients but still acts as a replica.
    let n3 = base + 20;
    let refused = expect_exit(1, n3, &["get", "drain", "k", "--timeout", "100ms"]);
    assert!(stderr(&refused).contains("not_serving"), "{}", stderr(&refused));
    let own = stdout(&expect_exit(0, n3, &["status"]));
    assert!(own.starts_with("not_serving ") && own.contains("quorate drain --node n3 --undo"), "{own}");
    until("n1 sees that n3 is drained", || {
        let status = stdout(&run(base, &["status"]));
        if status.starts_with("degraded ") && status.contains("n3 is drained") { Ok(()) } else { Err(status) }
    });
    expect_exit(0, base, &["put", "drain", "k", "x", "-w", "all"]);
    // Stopping two of three nodes would lose the quorum.
    let second = stderr(&expect_exit(4, base, &["drain", "--node", "n2"]));
    assert!(second.contains("1 of 3 replicas would be left"), "{second}");
    assert!(second.contains("`quorate drain --node n2 --undo` cancels the drain"), "{second}");
    expect_exit(0, base, &["drain", "--node", "n2", "--undo"]);
    expect_exit(0, base, &["drain", "--node", "n3", "--undo"]);
    expect_exit(0, n3, &["get", "drain", "k"]);
    until("the drain warnings are gone", || {
        let status = stdout(&run(base, &["status"]));
        if status.ends_with("Nothing needs attention.\n") { Ok(()) } else { Err(status) }
    });
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread")]
async fn fault_contacts_only_given_and_reported_admin_addresses() {
    use crate::support::server::{Server, free_ports, start_all};

    let root = tempfile::tempdir().unwrap();
    let (mut servers, mut bystanders) = (Server::cluster(3, root.path()), Vec::new());
    for ((server, spare), name) in servers.iter_mut().zip(free_ports(3)).zip(["n1", "n2", "n3"]) {
        server.set("node.name", name);
        bystanders.push(std::net::TcpListener::bind(("127.0.0.1", server.ports.client + 1)).unwrap());
        server.ports.admin = spare.client;
        server.flags.push("--enable-faults".into());
    }
    start_all(&mut servers).await;
    let admins: Vec<_> = servers.iter().map(|server| format!("--admin={}", server.admin_address())).collect();
    let fault = |words: &[&str], admins: &[String]| quorate(["fault"]).args(words).args(admins).output().unwrap();
    let cut = fault(&["cut", "n3"], &admins);
    assert!(cut.status.success(), "{}", stderr(&cut));
    assert!(stdout(&fault(&["show"], &admins)).contains("cut off from n1, cut off from n2"));
    assert!(fault(&["heal"], &admins).status.success());
    until("n1 reports the address of n3", || {
        let skew = fault(&["skew", "n3", "--by", "1ms"], &admins[..1]);
        if skew.status.success() { Ok(()) } else { Err(stderr(&skew)) }
    });
    for bystander in bystanders {
        bystander.set_nonblocking(true).unwrap();
        assert!(bystander.accept().is_err());
    }
}
