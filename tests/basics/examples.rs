//! Runs the examples in the README and the tutorial.

use crate::support::pages::{read_page, run_page, run_page_at};
use crate::support::process::Process;

#[test]
fn readme_examples_print_the_documented_output() {
    let (_dev, base) = Process::dev();
    run_page_at("README.md", &read_page("README.md"), 3, base);
}

/// Returns the part of the tutorial that starts its own nodes, and the part that assumes `quorate dev`.
fn tutorial_parts() -> (String, String) {
    let page = read_page("docs/tutorial.md");
    let (first, second) = page.split_once("\n## Use it from a program\n").unwrap();
    (first.into(), second.into())
}

#[test]
fn the_tutorials_requests_print_the_documented_output() {
    let (_dev, base) = Process::dev();
    run_page_at("docs/tutorial.md", &tutorial_parts().1, 11, base);
}

#[test]
fn the_tutorial_works_word_for_word() {
    let dir = run_page("docs/tutorial.md", &tutorial_parts().0, 25);
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0, "the tutorial must remove its files");
}
