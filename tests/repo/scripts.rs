//! Checks that every script can be found and reached, and has help.

use std::process::Command;

use crate::{files, read, root};

/// Returns the paths of the scripts below `scripts/`, without libraries.
fn scripts() -> Vec<String> {
    let paths = files("scripts", "").into_iter().map(|path| path.replacen("scripts/", "", 1));
    paths.filter(|path| !path.ends_with(".sh")).collect()
}

/// Returns the command that reaches a script, such as `test upgrade` for `suites/upgrade`.
fn command_of(path: &str) -> String {
    path.replace("suites/", "test ").replace("benches/", "bench ").replace("packaging/", "build ")
}

fn help(command: &str) -> String {
    let line = format!("./{command} --help");
    let output = Command::new("sh").args(["-c", &line]).current_dir(root().join("scripts")).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn scripts_use_strict_mode_and_have_help() {
    for path in scripts() {
        let text = read(&format!("scripts/{path}"));
        assert!(text.starts_with("#!/usr/bin/env bash\n# "), "{path}");
        assert!(text.contains("\nset -euo pipefail\n"), "{path}");
        assert!(help(&path).contains(&format!("usage: scripts/{}", command_of(&path))), "{path} --help");
    }
}

#[test]
fn top_scripts_list_and_reach_the_grouped_ones() {
    for path in scripts() {
        let command = command_of(&path);
        let Some((top, name)) = command.split_once(' ') else { continue };
        assert_eq!(help(&command), help(&path), "scripts/{command} does not reach {path}");
        let list = help(top);
        assert!(list.contains(&command) || list.contains(&format!("\n  {name} ")), "{top} --help omits {name}");
    }
}

#[test]
fn hacking_guide_has_every_command() {
    let guide = read("docs/internals/hacking.md");
    for path in scripts().iter().filter(|path| !path.starts_with("support/")) {
        let command = format!("scripts/{}", command_of(path));
        assert!(guide.contains(&command), "{command} is not in docs/internals/hacking.md");
    }
}
