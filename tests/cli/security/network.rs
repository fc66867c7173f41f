//! The shipped configurations on hosts of their own, which are network namespaces, beside a host without credentials.

use super::site::{Site, lacks};
use crate::support::skip::skip;

/// Runs a function of `network.sh` in new namespaces.
fn run_in_namespaces(scenario: &str) {
    if lacks("redis-cli") || lacks("python3") {
        return;
    }
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(1, &[]);
    let unshare = "PATH=$PATH:/usr/sbin unshare --map-root-user --net --mount --pid --kill-child --mount-proc";
    if let (false, reason) = site.try_run(&format!("{unshare} ip link add test type veth")) {
        return skip(&format!("cannot create network namespaces: {reason}"));
    }
    let checkout = env!("CARGO_MANIFEST_DIR");
    site.run(&format!("{unshare} bash {checkout}/tests/cli/security/network.sh {checkout} {scenario}"));
}

#[test]
fn deployment_guide_lets_no_stranger_in() {
    run_in_namespaces("deployment_guide");
}

#[test]
fn compose_files_let_no_stranger_in() {
    run_in_namespaces("compose");
}

#[test]
fn kubernetes_files_let_no_stranger_in() {
    run_in_namespaces("kubernetes");
}

#[test]
fn capture_between_peers_without_tls_has_no_key_or_value() {
    run_in_namespaces("capture");
}
