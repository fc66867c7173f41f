//! The security checks of `quorate doctor`.

use super::site::{Site, TLS, TOKENS, reload};

#[test]
fn doctor_blames_insecure_only_when_it_permits_a_listener() {
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(1, &[]);
    let doctor = |flags: &str| {
        site.try_run(&format!("quorate doctor --config quorate.toml --set node.client_listen=0.0.0.0:7400 {flags}")).1
    };
    for insecure in [false, true] {
        let output = doctor(&format!("--set node.access.tokens_file=tokens --set node.insecure={insecure}"));
        assert!(!output.contains("insecure") && output.contains("ok     listeners"), "{output}");
    }
    let open = doctor("--set node.insecure=true");
    assert!(open.contains("node.insecure lets anyone in, because node.access.tokens_file"), "{open}");
}

#[test]
fn doctor_reports_expiring_certificates_and_differing_token_files() {
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(2, &[TLS, TOKENS]).start();
    let doctor = "quorate doctor --config quorate.toml --ca-file certs/ca.crt --timeout 20s";
    let healthy = site.try_run(doctor).1;
    assert!(healthy.contains("ok     tls") && healthy.contains("ok     tokens"), "{healthy}");
    site.run("quorate cert node node --days 3 --force");
    site.create_token("late", "--monitor");
    reload(&site.nodes[1]);
    site.assert_fails(doctor, "ERROR  tls");
    site.assert_fails(doctor, "the token files differ");
}

#[test]
fn doctor_reports_a_token_that_only_some_members_know() {
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(2, &[TOKENS]).start();
    site.create_token("late", "--admin");
    reload(&site.nodes[0]);
    let (passed, output) = site.try_run("quorate doctor --token-file late.token --timeout 20s");
    assert!(!passed && output.contains("the token files differ") && !output.contains("ok     tokens"), "{output}");
}
