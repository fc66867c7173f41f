//! Checks that the numbers in `docs/internals/placement.md` match the output of the `placement` example.

#[path = "../../examples/placement/figures.rs"]
#[allow(dead_code, reason = "the example uses the rest")]
pub(crate) mod figures;
#[path = "../../examples/placement/plot.rs"]
pub(crate) mod plot;
#[path = "../../examples/placement/random_tokens.rs"]
pub(crate) mod random_tokens;
#[path = "../../examples/placement/tables.rs"]
#[allow(dead_code, reason = "the example uses the rest")]
mod tables;

use std::fs;

/// Returns the documented cluster sizes that are small enough to recompute in a test.
fn small() -> impl Iterator<Item = usize> {
    let largest = if std::env::var_os("QUORATE_FULL").is_some_and(|value| value == "1") { 7 } else { 4 };
    figures::SIZES.into_iter().filter(move |nodes| *nodes <= largest)
}

fn read(name: &str) -> String {
    fs::read_to_string(format!("{}/docs/internals/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

#[test]
fn placement_plot_matches_the_table() {
    assert_eq!(tables::plot(&read("placement.md")).unwrap(), read("placement.svg"), "run the example with --write");
}

#[test]
fn placement_tables_match_the_planner() {
    let document = read("placement.md");
    for table in tables::TABLES {
        let (_, rows) = document.split_once(table.head).unwrap();
        for nodes in small() {
            let row = (table.row)(nodes).unwrap();
            assert!(!row.contains(tables::BROKEN), "{row}");
            assert!(rows.lines().skip(2).take_while(|line| line.starts_with('|')).any(|line| line == row), "{row}");
        }
    }
}
