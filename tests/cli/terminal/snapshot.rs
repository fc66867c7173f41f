//! Compares or regenerates the files in `snapshots`, one per command.

use std::path::Path;

const REGENERATE: &str = "QUORATE_WRITE_REFERENCE=1 scripts/test cli terminal";
/// Number of context lines in a diff.
const CONTEXT_LINES: usize = 3;

/// Returns the diff between a snapshot and `text`, if any. Overwrites the snapshot first if `QUORATE_WRITE_REFERENCE`
/// is set.
pub(crate) fn compare_snapshot(name: &str, text: &str) -> Option<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli/terminal/snapshots").join(format!("{name}.txt"));
    if std::env::var_os("QUORATE_WRITE_REFERENCE").is_some() {
        std::fs::write(&path, text).unwrap();
    }
    let actual = std::fs::read_to_string(&path).unwrap_or_default();
    let differs = actual != text;
    differs.then(|| format!("--- {}\n+++ actual output\n{}", path.display(), difference(&actual, text)))
}

/// Formats the diffs with instructions for updating the snapshots.
pub(crate) fn failure_message(differences: &[String]) -> String {
    format!(
        "{}\nThe output of {} commands has changed. If that is intended, run: {REGENERATE}",
        differences.join("\n"),
        differences.len()
    )
}

/// Returns a line diff with context.
fn difference(old: &str, new: &str) -> String {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    // Length of the longest common subsequence for each pair of suffixes.
    let mut common = vec![vec![0_u32; new.len() + 1]; old.len() + 1];
    for index in (0..old.len()).rev() {
        for other in (0..new.len()).rev() {
            common[index][other] = match old[index] == new[other] {
                true => common[index + 1][other + 1] + 1,
                false => common[index + 1][other].max(common[index][other + 1]),
            };
        }
    }
    let (mut at, mut other, mut lines) = (0, 0, Vec::new());
    while at < old.len() || other < new.len() {
        if at < old.len() && other < new.len() && old[at] == new[other] {
            lines.push((' ', old[at]));
            (at, other) = (at + 1, other + 1);
        } else if other == new.len() || (at < old.len() && common[at + 1][other] >= common[at][other + 1]) {
            lines.push(('-', old[at]));
            at += 1;
        } else {
            lines.push(('+', new[other]));
            other += 1;
        }
    }
    let near = |index: usize| {
        let around = index.saturating_sub(CONTEXT_LINES)..(index + CONTEXT_LINES + 1).min(lines.len());
        lines[around].iter().any(|(mark, _)| *mark != ' ')
    };
    let mut text = String::new();
    for (index, (mark, line)) in lines.iter().enumerate().filter(|(at, _)| near(*at)) {
        if index > 0 && !near(index - 1) {
            text += "@@\n";
        }
        text += &format!("{mark}{line}\n");
    }
    text
}

#[test]
fn diff_includes_context_lines() {
    let old = "1\n2\n3\n4\n5\n6\n7\n8\n9\nlast\n";
    assert_eq!(difference(old, &old.replace('6', "six")), "@@\n 3\n 4\n 5\n-6\n+six\n 7\n 8\n 9\n");
    assert_eq!(difference("", "new\n"), "+new\n");
    assert_eq!(difference("a\nold\n", "a\n"), " a\n-old\n");
}
