//! Runs the examples in the README, the tutorial and the guides with bash, curl and `quorate`, and checks their
//! documented output. A page either starts its own nodes or runs against a fresh `quorate dev` cluster.

use std::process::Command;

use crate::support::process::{Process, stderr, stdout};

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

#[test]
fn readme_examples_print_the_documented_output() {
    let (_dev, base) = Process::dev();
    run_page_at("README.md", include_str!("../../README.md"), 3, base);
}

/// Returns the part of the tutorial that starts its own nodes, and the part that assumes `quorate dev`.
fn tutorial_parts() -> (&'static str, &'static str) {
    include_str!("../../docs/tutorial.md").split_once("\n## Use it from a program\n").unwrap()
}

#[test]
fn the_tutorials_requests_print_the_documented_output() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/tutorial.md", tutorial_parts().1, 20, base);
}

/// Needs RocksDB, because a killed node restarts with its data.
#[cfg(feature = "rocksdb")]
#[test]
fn the_tutorial_works_word_for_word() {
    let dir = run_page("docs/tutorial.md", tutorial_parts().0, 25);
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0, "the tutorial must remove its files");
}

#[test]
fn the_security_guide_sets_up_a_secure_cluster() {
    run_page("docs/guides/security.md", include_str!("../../docs/guides/security.md"), 5);
}

#[test]
fn the_recipes_for_linearizable_buckets_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/linearizable.md", include_str!("../../docs/guides/linearizable.md"), 10, base);
}

#[test]
fn the_examples_of_counters_sets_and_maps_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/mergeable.md", include_str!("../../docs/guides/mergeable.md"), 6, base);
}

#[test]
fn the_recipes_for_data_modelling_work() {
    let (_dev, base) = Process::dev();
    // Japan and its neighbours in the index give the same answers as the whole file, in less time.
    let cities = include_str!("../../data/cities.tsv").split_inclusive('\n');
    let cities = crate::import::file(
        cities.filter(|line| line.starts_with(['k', 'J']) || line.starts_with("KE/")).collect::<String>(),
    );
    let page =
        include_str!("../../docs/guides/data-modelling.md").replace("data/cities.tsv", cities.path().to_str().unwrap());
    run_page_at("docs/guides/data-modelling.md", &page, 17, base);
}

#[test]
fn the_guide_to_indexes_works() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/indexes.md", include_str!("../../docs/guides/indexes.md"), 2, base);
}

#[cfg(feature = "backup")]
#[test]
fn the_guide_undoes_its_mistake() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/point-in-time.md", include_str!("../../docs/guides/point-in-time.md"), 6, base);
}

#[test]
fn the_guide_to_changes_works() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/changes.md", include_str!("../../docs/guides/changes.md"), 10, base);
}

#[test]
fn the_guides_to_finding_a_cause_and_limiting_a_tenant_work() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/guides/find-the-cause.md", include_str!("../../docs/guides/find-the-cause.md"), 5, base);
    run_page_at("docs/guides/guard-rails.md", include_str!("../../docs/guides/guard-rails.md"), 2, base);
}

/// Runs a page verbatim in one shell and an empty directory, and returns the directory.
fn run_page(name: &str, page: &str, min_expectations: usize) -> tempfile::TempDir {
    run_page_at(name, page, min_expectations, crate::support::ports::free_base())
}

/// Like [`run_page`], with `base` in place of port 7400.
fn run_page_at(name: &str, page: &str, min_expectations: usize, base: u16) -> tempfile::TempDir {
    let _cpu = crate::support::cpu::shared_blocking();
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
