//! The credentials that a node needs, and the command that creates them.

use super::site::{Site, TOKENS, eventually};

#[test]
fn config_check_and_server_name_the_missing_credential() {
    let site = Site::new(1, &[]);
    for command in ["config check", "server"] {
        let refuses =
            |flags: &str, expected| site.assert_fails(&format!("timeout 20 quorate {command} {flags}"), expected);
        for listener in ["client_listen", "redis_listen"] {
            let flags = format!("--config quorate.toml --set node.{listener}=192.0.2.1:7400");
            refuses(&flags, "node.access.tokens_file: is required");
        }
        refuses("--set node.access.tokens_file=tokens", "cluster.secret_file: is required");
    }
    site.run("quorate config check --client-listen 192.0.2.1:7400 --insecure");
}

#[test]
fn insecure_leaves_tokens_and_the_secret_in_force() {
    let site = Site::new(1, &[TOKENS, "insecure = true"]).start();
    site.assert_fails("curl -fsS $CLIENT/v1/kv/b/k", "401");
    let seed = format!("127.0.0.1:{}", site.nodes[0].ports.peer);
    let mut stranger = crate::support::server::Server::fresh(&site.path(""), "stranger", &[seed]);
    stranger.start();
    assert!(eventually(|| stranger.log().contains("wrong cluster secret")), "{}", stranger.log());
}

#[test]
fn second_run_adds_a_node_and_keeps_all_other_files() {
    let site = Site::new(1, &[]);
    site.run("umask 022; quorate credentials a.test 192.0.2.2 --host db.test; cksum credentials/* > before");
    assert_eq!(site.run("stat -c %a credentials credentials/{secret,*.key,*.token} | sort -u"), "600\n700\n");
    site.assert_prints(
        "quorate token list --file credentials/tokens -o json | tr -d ' \n'",
        r#""monitor","rights":["monitor"]"#,
    );

    site.run("quorate credentials a.test c.test; cksum credentials/* > after");
    assert_eq!(site.run("grep -vxFf before after | cut -d/ -f2"), "c.test.crt\nc.test.key\n");
    assert_eq!(site.run("grep -cxFf after before"), site.run("wc -l < before"));
    site.assert_fails("quorate credentials a.test:7402", "without a scheme or port");
}

#[test]
fn incomplete_directory_is_an_error_and_stays_as_it_is() {
    let site = Site::new(1, &[]);
    site.run("quorate credentials a.test --dir whole; quorate cert ca --dir foreign");
    for (damage, flags, expected) in [
        ("rm secret", "", "cannot use ./secret"),
        (": > secret", "", "it is empty"),
        ("rm ca.crt ca.key", "", "but its CA ./ca.crt does not"),
        ("cp ../foreign/* .", "", "cannot keep ./a.test.crt"),
        ("rm a.test.key", "", "cannot keep ./a.test.crt"),
        ("rm tokens", "", "but ./tokens does not"),
        ("true", "--host db.test", "not valid for db.test"),
    ] {
        let before = site.run(&format!("rm -rf copy; cp -r whole copy; cd copy; {damage}; cksum *"));
        site.assert_fails(&format!("cd copy; quorate credentials a.test --dir . {flags}"), expected);
        assert_eq!(site.run("cd copy; cksum *"), before, "{damage}");
    }
}

#[test]
fn renewed_certificate_keeps_its_names() {
    let site = Site::new(1, &[]);
    let create = "quorate credentials a.test --host db.test,192.0.2.1,2001:db8:0::1";
    site.run(&format!("{create}; quorate cert node a.test --dir credentials --force; {create}"));
    site.run("quorate cert node a.test --dir credentials --force --host other.test");
    site.assert_fails(create, "not valid for db.test");
}

#[test]
fn concurrent_runs_leave_files_that_belong_together() {
    let site = Site::new(1, &[]);
    for round in 0..20 {
        let at_once = |command: &str| format!("for n in a b c d; do quorate {command} --dir d{round} & done; wait");
        let created = site.run(&format!("({}) 2>&1", at_once(["credentials $n.test", "cert ca"][round % 2])));
        assert_eq!(created.matches("ca.key, valid for").count(), 1, "{created}");
        site.run(&format!("quorate credentials a.test b.test c.test d.test --dir d{round}"));
    }
}

#[test]
fn dev_supplies_the_secret_that_tokens_need() {
    use crate::support::process::{Process, quorate};
    let _cpu = crate::support::cpu::shared_blocking();
    let (site, port) = (Site::new(1, &[]), crate::support::ports::free_base());
    let tokens = format!("--set=node.access.tokens_file={}", site.path("tokens").display());
    let _dev = Process::start(quorate(["dev", "--base-port", &port.to_string(), &tokens]), "quorate where");
    site.run(&format!("quorate put b k v -w all --timeout 20s --endpoint 127.0.0.1:{port}"));
}
