//! `quorate config`: validating and printing the configuration without starting a server.

use serde_json::Value;

use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};

#[test]
fn a_configuration_is_checked_without_starting_anything() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("q.toml");
    let check = |text: &str| {
        std::fs::write(&file, text).unwrap();
        quorate(["config", "check", "--config", file.to_str().unwrap()]).current_dir(&dir).output().unwrap()
    };
    let right = check("[node]\nzone = 'b'\n");
    assert_eq!((right.status.code(), stdout(&right).as_str()), (Some(0), ""), "{}", stderr(&right));
    assert!(stderr(&right).contains("1 of ") && stderr(&right).contains("settings are given"), "{}", stderr(&right));
    let typo = check("[node]\nzone = 'b'\nwieght = 1\n");
    assert_eq!(typo.status.code(), Some(2));
    assert!(
        stderr(&typo).contains("q.toml:3: unknown setting node.wieght: did you mean node.weight?"),
        "{}",
        stderr(&typo)
    );
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 1, "no data directory is made");
}

#[test]
fn config_show_prints_origins_and_hides_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("q.toml");
    std::fs::write(&file, "[node]\nregion = 'eu'\n").unwrap();
    let show = |args: &[&str]| {
        let mut command = quorate(["config", "show", "--config", file.to_str().unwrap(), "--zone", "b"]);
        command.args(args).env("QUORATE_CLUSTER__SECRET", "sixteen bytes at least").env("QUORATE_NODE__WEIGHT", "7");
        let output = command.output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
        stdout(&output)
    };
    let origins = show(&["--origin"]);
    let line = |key: &str| origins.lines().find(|line| line.starts_with(key)).unwrap_or_default().to_owned();
    assert!(line("region = ").ends_with("q.toml:2"), "{origins}");
    assert!(line("weight = 7 ").ends_with("# QUORATE_NODE__WEIGHT"), "{origins}");
    assert!(line("zone = \"b\"").ends_with("# the command line"), "{origins}");
    assert!(line("timeout = \"1s\"").ends_with("# default [SIGHUP]"), "{origins}");
    let document: Value = serde_json::from_str(&show(&["-o", "json"])).unwrap();
    assert!(document.as_array().unwrap().iter().any(|one| one["key"] == "node.weight" && one["value"] == 7));
    for shown in [origins, document.to_string(), show(&[])] {
        assert!(!shown.contains("sixteen"), "{shown}");
    }
    // The output is itself a valid configuration file.
    std::fs::write(&file, show(&[])).unwrap();
    let again = quorate(["config", "check", "--config", file.to_str().unwrap()]).output().unwrap();
    assert_eq!(again.status.code(), Some(0), "{}", stderr(&again));
    let documented = quorate(["config", "default"]).output().unwrap();
    assert_eq!(stdout(&documented), include_str!("../../config/quorate.toml"));
}

#[test]
fn a_list_is_a_toml_array_or_has_commas() {
    let show = |list: &str| quorate(["config", "show", "--set", &format!("node.seeds={list}")]).output().unwrap();
    for list in [r#"["[::1]:7402", "b:7402"]"#, "[ '[::1]:7402','b:7402', ]", "[::1]:7402,b:7402"] {
        let shown = show(list);
        assert!(stdout(&shown).contains(r#"seeds = ["[::1]:7402", "b:7402"]"#), "{list}: {}", stderr(&shown));
    }
    assert!(stdout(&show("[]")).contains("seeds = []"));

    // The first is what remains of an array that the shell has unquoted.
    for list in ["[a:7402,b:7402]", "[7402]", r#"["a:7402""#] {
        let refusal = stderr(&show(list));
        assert!(refusal.contains("node.seeds: must be a TOML array of strings"), "{list}: {refusal}");
    }
}

#[tokio::test]
async fn dev_applies_settings_to_every_node() {
    let base = free_base();
    let dev = |setting: &str| quorate(["dev", "--nodes", "2", "--base-port", &base.to_string(), "--set", setting]);
    for (setting, cause) in [("node.wieght=1", "did you mean node.weight?"), ("node.name=x", "cannot change node.name")]
    {
        let refused = dev(setting).output().unwrap();
        assert!(refused.status.code() == Some(2) && stderr(&refused).contains(cause), "{}", stderr(&refused));
    }

    let _dev = Process::start(dev(r#"node.access.allowed_origins=["http://localhost:5173"]"#), "quorate where");
    let http = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    for (port, origin, status) in [
        (base, "http://localhost:5173", 204),
        (base + 10, "http://localhost:5173", 204),
        (base, "http://localhost:1", 403),
    ] {
        let put = http.put(format!("http://127.0.0.1:{port}/v1/kv/b/{port}?timeout=30s")).header("origin", origin);
        assert_eq!(put.body("v").send().await.unwrap().status(), status, "{origin}");
    }
}
