//! Other users of a machine get no data from its files or logs, and no token from a command.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use super::site::{Site, TOKENS, eventually, reload, wait_for_log};
use crate::support::process::{Process, quorate, stdout};

/// Prints each file below these directories that another user can reach.
fn reachable_files(site: &Site, directories: &str) -> String {
    site.run(&format!("find {directories} -type d ! -perm /011 -prune -o -type f -print"))
}

#[test]
fn data_snapshots_and_restores_are_private_also_after_an_earlier_release() {
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = Site::new(1, &["snapshots.dir = 'DIR/shared'"]);
    site.nodes[0].runner = ["sh", "-c", "umask 022; exec \"$0\" \"$@\""].map(String::from).into();
    site.run("umask 022; mkdir shared; touch shared/foreign");
    let mut site = site.start();
    site.run("quorate put b k v --timeout 20s; quorate snapshot create --name monday --timeout 20s");
    site.run("umask 022; quorate restore shared/monday --data-dir restored --as vm");
    assert_eq!(reachable_files(&site, "n1 shared restored"), "shared/foreign\n");

    site.nodes[0].terminate();
    site.run("chmod -R go+rX n1 shared");
    site.nodes[0].start();
    wait_for_log(&site.nodes[0], "serves on", 2);
    assert_eq!(reachable_files(&site, "n1 shared"), "shared/foreign\n");
}

#[test]
fn backups_and_archives_are_private_in_a_directory_that_exists() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = Site::new(1, &[]).start();
    site.run("umask 022; mkdir -p shared/archive; touch shared/foreign shared/archive/of-an-earlier-release");
    site.run("quorate put b k v --timeout 20s; umask 022; quorate backup create file://$PWD/shared --timeout 20s");
    assert_eq!(reachable_files(&site, "shared"), "shared/foreign\n");
}

#[test]
fn directory_of_dev_is_private() {
    let _cpu = crate::support::cpu::shared_blocking();
    let (site, port) = (Site::new(1, &[]), crate::support::ports::free_base());
    site.run("mkdir tmp");
    let mut dev = quorate(["dev", "--nodes=1", "--base-port", &port.to_string()]);
    dev.env("TMPDIR", site.path("tmp"));
    let _dev = Process::start(dev, "quorate where");
    assert_eq!(site.run("stat -c %a tmp/*"), "700\n");
}

#[test]
fn log_identifies_a_key_and_shows_it_only_on_request() {
    const SLOW: &str = "log.slow = '1ms'\nlog.filter = 'debug'\n";
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = Site::new(2, &[SLOW]);
    site.nodes[0].flags.push("--enable-faults".into());
    let site = site.start();
    site.run(r#"curl -fsS -H content-type:application/json -d '{"kind":"slow","ms":5}' $ADMIN/admin/faults"#);
    assert!(eventually(|| site.try_run("quorate bucket set b mode=linearizable --timeout 20s").0));
    // The message of the failed increment names the key.
    let requests = "quorate put b session-4711 secret-value --timeout 20s; ! quorate incr b session-4711 --timeout 20s";
    site.run(requests);
    let id = site.run("quorate where b session-4711 -o wide --timeout 20s | sed -n 's/^key_id.*: //p'");
    wait_for_log(&site.nodes[0], &format!(r#""key_id":"{}""#, id.trim()), 2);
    for log in site.nodes.iter().map(|node| node.log()) {
        assert!(!log.contains("session-4711") && !log.contains("secret-value"), "{log}");
    }

    site.configure(&[SLOW, "log.keys = true"]);
    reload(&site.nodes[0]);
    assert!(eventually(|| {
        site.run(requests);
        site.nodes[0].log().contains(r#""key":"session-4711""#)
    }));
}

/// Serves a port with the responses of another, as a tunnel or an impostor does. Returns the requests so far.
fn relay(port: u16, to: u16) -> Arc<Mutex<String>> {
    let (listener, requests) = (TcpListener::bind(("127.0.0.1", port)).unwrap(), Arc::<Mutex<String>>::default());
    let seen = Arc::clone(&requests);
    std::thread::spawn(move || {
        for mut caller in listener.incoming().flatten() {
            let Ok(mut node) = TcpStream::connect(("127.0.0.1", to)) else { continue };
            let (mut responses, mut back) = (node.try_clone().unwrap(), caller.try_clone().unwrap());
            let seen = Arc::clone(&seen);
            std::thread::spawn(move || std::io::copy(&mut responses, &mut back));
            std::thread::spawn(move || {
                let mut buffer = [0; 4096];
                while let Ok(length @ 1..) = caller.read(&mut buffer) {
                    seen.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..length]));
                    drop(node.write_all(&buffer[..length]));
                }
            });
        }
    });
    requests
}

const ADMIN_COMMANDS: [&str; 5] = ["doctor", "status", "members", "drain --node n --undo", "snapshot list"];

#[test]
fn no_token_goes_to_an_impostor_on_the_port_after_the_client_port() {
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = Site::new(1, &[TOKENS, "name = 'n'"]);
    let next_port = std::mem::replace(&mut site.nodes[0].ports.admin, crate::support::ports::reserve(1)[0]);
    let site = site.start();
    let requests = relay(next_port, site.nodes[0].ports.admin);

    site.assert_prints("quorate doctor --admin $ADMIN --timeout 20s || true", "the only member answers");
    let without_endpoint = site.try_run("env -u QUORATE_ENDPOINTS quorate doctor --admin $ADMIN --timeout 20s").1;
    assert!(without_endpoint.contains("the only member answers") && !without_endpoint.contains(":7400"));
    site.assert_fails("quorate status", "--admin");
    for command in ADMIN_COMMANDS {
        site.try_run(&format!("quorate {command} --admin-token-file root.token --endpoint $CLIENT,$CLIENT/"));
    }
    assert!(!requests.lock().unwrap().contains(&site.secret("root")), "{requests:?}");
}

#[test]
fn backup_and_restore_with_only_an_admin_address_use_that_cluster() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = Site::new(1, &[TOKENS]).start();
    site.run("quorate put b k v --timeout 20s");
    for command in ["create", "restore --bucket b --into copy"] {
        let options = "file://$PWD/backups --name monday --admin $ADMIN --timeout 20s";
        site.run(&format!("env -u QUORATE_ENDPOINTS quorate backup {command} {options}"));
    }
    assert_eq!(site.run("quorate get copy k --timeout 20s").trim(), "v");
}

#[test]
fn token_follows_a_tunnel_only_if_the_next_port_leads_to_the_same_node() {
    let _cpu = crate::support::cpu::shared_blocking();
    let [site, other] = [(); 2].map(|()| Site::new(1, &[TOKENS]).start());
    let status_through = |admin: &Site| {
        let ports = crate::support::ports::reserve(2);
        relay(ports[0], site.nodes[0].ports.client);
        let requests = relay(ports[1], admin.nodes[0].ports.admin);
        let mut status = quorate(["status", "--timeout=20s", &format!("--endpoint=127.0.0.1:{}", ports[0])]);
        let output = status.arg("--token-file").arg(site.path("root.token")).output().unwrap();
        (stdout(&output).contains("layout"), requests.lock().unwrap().contains(&site.secret("root")))
    };
    assert_eq!(status_through(&site), (true, true));
    assert_eq!(status_through(&other), (false, false));
}
