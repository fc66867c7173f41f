//! Runs the `sh run` blocks of a page with bash, curl and `quorate`, and checks their documented output. A page either starts
//! its own nodes or runs against a fresh `quorate dev` cluster.

use std::process::Command;

use super::process::{stderr, stdout};

/// Reads a page. `QUORATE_CHECKOUT` selects another checkout, such as that of the previous release.
pub(crate) fn read_page(name: &str) -> String {
    let checkout = std::env::var_os("QUORATE_CHECKOUT").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    std::fs::read_to_string(std::path::Path::new(&checkout).join(name)).unwrap()
}

/// Returns the lines of each `sh run` block.
fn blocks(page: &str) -> Vec<Vec<String>> {
    let mut found: Vec<Vec<String>> = Vec::new();
    let mut open = false;
    for line in page.lines() {
        match line {
            "```sh run" => {
                open = true;
                found.push(Vec::new());
            }
            "```" => open = false,
            _ if open => found.last_mut().unwrap().push(line.to_owned()),
            _ => {}
        }
    }
    found
}

/// Pairs each command with the expected output from the `#=>` lines after it.
fn steps(block: &[String]) -> Vec<(String, Vec<String>)> {
    let mut steps: Vec<(String, Vec<String>)> = Vec::new();
    let mut closed = true;
    for line in block {
        if let Some(expected) = line.strip_prefix("#=> ") {
            steps.last_mut().unwrap().1.push(expected.to_owned());
            closed = true;
        } else if closed {
            steps.push((line.clone(), Vec::new()));
            closed = false;
        } else {
            let command = &mut steps.last_mut().unwrap().0;
            *command = format!("{command}\n{line}");
        }
    }
    steps
}

/// Builds a script that prints a separator after each step and uses free ports instead of the documented ones.
fn script(steps: &[(String, Vec<String>)], base: u16) -> String {
    let marked: Vec<String> = steps.iter().map(|(command, _)| format!("{command}\nprintf '\\n#next#\\n'")).collect();
    let mut script = marked.join("\n");
    for node in 0..4 {
        for service in 0..3 {
            let (documented, port) = (7400 + 10 * node + service, base + 10 * node + service);
            script = script.replace(&format!("127.0.0.1:{documented}"), &format!("127.0.0.1:{port}"));
        }
        script = script.replace(&format!("-p {}", 7403 + 10 * node), &format!("-p {}", base + 3 + 10 * node));
    }
    assert!(!script.contains("127.0.0.1:74") && !script.contains("-p 74"), "a port that no node has:\n{script}");
    script
}

/// Checks each step's output and returns the number of expectations checked.
fn check_output(place: &str, steps: &[(String, Vec<String>)], text: &str) -> usize {
    let mut ran = 0;
    for ((command, expected), answer) in steps.iter().zip(text.split("\n#next#\n")) {
        for wanted in expected {
            let shown = answer.to_lowercase().contains(&wanted.to_lowercase());
            assert!(shown, "{place}: {command}\nshould show {wanted:?}, shows:\n{answer}");
            ran += 1;
        }
    }
    ran
}

/// Runs a page verbatim in one shell and an empty directory, and returns the directory.
pub(crate) fn run_page(name: &str, page: &str, min_expectations: usize) -> tempfile::TempDir {
    run_page_at(name, page, min_expectations, super::ports::free_base())
}

/// Like [`run_page`], with `base` in place of port 7400.
pub(crate) fn run_page_at(name: &str, page: &str, min_expectations: usize, base: u16) -> tempfile::TempDir {
    let _cpu = super::cpu::shared_blocking();
    let dir = tempfile::tempdir().unwrap();
    let blocks = blocks(page);
    let all: Vec<_> = blocks.iter().flat_map(|block| steps(block)).collect();
    // Kill the nodes even if a step fails.
    let ended = "trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT\n";
    let script = format!("{ended}{}", script(&all, base));
    let program = std::path::Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap().to_owned();
    let path = format!("{}:{}", program.display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.env("QUORATE_ENDPOINTS", format!("http://127.0.0.1:{base}"));
    // The default reserve is a percentage and may exceed the free space on a large disk.
    shell.env("PATH", path).env("NO_COLOR", "1").env("QUORATE_NODE__DISK_RESERVE", "64MiB");
    let output = shell.args(["-euo", "pipefail", "-c", &script]).current_dir(&dir).output().unwrap();
    let (text, errors) = (stdout(&output), stderr(&output));
    assert!(output.status.success(), "{name}: {script}\n{text}\n{errors}");
    let ran = check_output(name, &all, &text);
    assert!(ran >= min_expectations, "only {ran} expectations were checked");
    dir
}
