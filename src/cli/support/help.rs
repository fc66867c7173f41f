//! Reflows the text below each command's options to the terminal width.
//!
//! In the source, prose is hard-wrapped and examples have remarks beside them. Without reflowing, a narrow terminal
//! would wrap both a second time at arbitrary points.

use clap::Command;

use super::terminal::wrap;

/// Width that clap uses when the terminal width is unknown.
const DEFAULT_WIDTH: usize = 100;
/// Maximum line width of help text, even on a wider terminal.
pub(crate) const MAX_WIDTH: usize = 120;
/// Indentation of a remark that is moved below its example.
const INDENT: &str = "      ";

/// Returns the line width of help text on a terminal whose width may be unknown.
pub(crate) fn line_width(terminal_width: Option<usize>) -> usize {
    terminal_width.unwrap_or(DEFAULT_WIDTH).min(MAX_WIDTH)
}

/// Reflows the help of a command and its subcommands to `width` columns.
pub(crate) fn fit_to_width(command: Command, width: usize) -> Command {
    let help = command.get_after_help().map(|help| reflow(&help.to_string(), width));
    let command = match help {
        Some(help) => command.after_help(help),
        None => command,
    };
    command.mut_subcommands(|below| fit_to_width(below, width))
}

/// Joins each paragraph into one line for clap to wrap, and moves remarks below their examples if they do not fit.
fn reflow(text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    for line in text.lines() {
        match lines.last_mut() {
            Some(last) if is_prose(line) && is_prose(last) => *last = format!("{last} {line}"),
            _ => lines.push(line.to_owned()),
        }
    }
    let narrow = lines.iter().any(|line| split_example(line).is_some() && line.chars().count() > width);
    let set = |line: &String| match split_example(line) {
        Some((command, remark)) if narrow => {
            format!("{command}\n{}", wrap(&format!("{INDENT}{remark}"), width).join("\n"))
        }
        _ => line.clone(),
    };
    lines.iter().map(set).collect::<Vec<_>>().join("\n")
}

/// Splits an example line into command and remark. Returns `None` if it has no remark.
pub(crate) fn split_example(line: &str) -> Option<(&str, &str)> {
    let indent = line.len() - line.trim_start().len();
    if indent == 0 {
        return None;
    }

    let command = line[indent..].find("  ")?;
    let (command, remark) = line.split_at(indent + command);
    Some((command, remark.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "Prose that was broken where\nthe source ends.\n\nExamples:\n  quorate a\n  quorate b      says what b is";

    #[test]
    fn reflow_joins_prose_and_moves_long_remarks() {
        let wide =
            "Prose that was broken where the source ends.\n\nExamples:\n  quorate a\n  quorate b      says what b is";
        assert_eq!(reflow(TEXT, 40), wide);
        let narrow = wide.replace("b      says what b is", "b\n      says what\n      b is");
        assert_eq!(reflow(TEXT, 16), narrow);
    }
}
