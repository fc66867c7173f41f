//! Terminal rendering: colours, word wrapping and tables.
//!
//! If a table is too wide, its cells wrap between words and empty columns are dropped. If it still does not fit, each
//! row becomes a block of lines. Words are never split. Files and pipes have no width, so they get one line per row.
//! `COLUMNS` overrides the width, and `NO_COLOR` and `CLICOLOR_FORCE` override colouring, for any destination.

use std::io::IsTerminal;

use comfy_table::{Cell, Color, ContentArrangement, Table, presets};
use textwrap::core::{Word, display_width};
use textwrap::wrap_algorithms::wrap_first_fit;

use crate::protocol::types::escape;

/// Number of spaces between table columns.
const GAP: usize = 2;
/// Minimum width that output is wrapped to.
const MIN_WIDTH: usize = 40;

/// Colour support and width of stdout or stderr.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OutputStyle {
    colour: bool,
    width: Option<usize>,
}

impl OutputStyle {
    pub(crate) fn stdout() -> Self {
        Self::detect(std::io::stdout().is_terminal(), &Table::new())
    }

    pub(crate) fn stderr() -> Self {
        let mut table = Table::new();
        table.use_stderr();
        Self::detect(std::io::stderr().is_terminal(), &table)
    }

    /// Returns whether lines must fit a width, as on a terminal.
    pub(crate) const fn has_width(self) -> bool {
        self.width.is_some()
    }

    fn detect(terminal: bool, measure: &Table) -> Self {
        let env_var = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let forced = env_var("CLICOLOR_FORCE").is_some_and(|value| value != "0");
        let width = env_var("COLUMNS").and_then(|columns| columns.parse().ok());
        let width = width.or_else(|| if terminal { measure.width().map(usize::from) } else { None });
        Self {
            colour: (terminal || forced) && env_var("NO_COLOR").is_none(),
            width: width.map(|width| width.max(MIN_WIDTH)),
        }
    }

    /// Returns a style with no colour and no width limit.
    #[cfg(test)]
    pub(crate) const fn plain() -> Self {
        Self { colour: false, width: None }
    }

    /// Returns a style with a fixed width.
    #[cfg(test)]
    pub(crate) const fn fixed(colour: bool, width: usize) -> Self {
        Self { colour, width: Some(width) }
    }

    fn with_ansi_code(self, code: &str, text: &str) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Returns the output width in columns, if known.
    pub(crate) const fn width(self) -> Option<usize> {
        self.width
    }

    pub(crate) fn bold(self, text: &str) -> String {
        self.with_ansi_code("1", text)
    }

    pub(crate) fn dim(self, text: &str) -> String {
        self.with_ansi_code("2", text)
    }

    pub(crate) fn red(self, text: &str) -> String {
        self.with_ansi_code("31", text)
    }

    pub(crate) fn green(self, text: &str) -> String {
        self.with_ansi_code("32", text)
    }

    pub(crate) fn yellow(self, text: &str) -> String {
        self.with_ansi_code("33", text)
    }

    /// Wraps text with a hanging indent. Assumes that the first line already starts at column `indent`.
    pub(crate) fn wrapped(self, text: &str, indent: usize) -> String {
        match self.width {
            Some(width) => wrap(text, width.saturating_sub(indent)).join(&indented_newline(indent)),
            None => text.to_owned(),
        }
    }

    /// Joins phrases, wrapping only between them, with a hanging indent of `indent` columns.
    pub(crate) fn join_phrases(self, phrases: &[String], indent: usize) -> String {
        let mut text = String::new();
        let mut at = indent;
        for phrase in phrases {
            let wide = display_width(phrase);
            if !text.is_empty() && self.width.is_some_and(|width| at + GAP + wide > width) {
                text += &indented_newline(indent);
                at = indent;
            } else if !text.is_empty() {
                text += &" ".repeat(GAP);
                at += GAP;
            }
            text += phrase;
            at += wide;
        }
        text
    }
}

/// Returns a newline followed by `indent` spaces.
fn indented_newline(indent: usize) -> String {
    format!("\n{}", " ".repeat(indent))
}

/// Wraps text between words to `width` columns, keeping each line's indentation. An overlong word gets its own line.
pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    for line in text.lines() {
        if display_width(line) <= width {
            lines.push(line.to_owned());
            continue;
        }
        let indent = " ".repeat(line.len() - line.trim_start().len());
        let free_width = width.saturating_sub(indent.len());
        let chunks: Vec<String> = words(line.trim_start(), free_width).into_iter().map(|word| word + " ").collect();
        let chunks: Vec<Word<'_>> = chunks.iter().map(|chunk| Word::from(chunk.as_str())).collect();
        for row in wrap_first_fit(&chunks, &[free_width as f64]) {
            let row: String = row.iter().flat_map(|chunk| [chunk.word, chunk.whitespace]).collect();
            lines.push(format!("{indent}{}", row.trim()));
        }
    }
    lines
}

/// Units that stay on the same line as the preceding number.
const UNITS: [&str; 11] = ["B", "KiB", "MiB", "GiB", "TiB", "us", "ms", "s", "min", "h", "d"];

/// Splits a line into unbreakable chunks: words, numbers with their units, and backquoted commands, which users copy. A
/// chunk is split at spaces only if it exceeds `width`.
fn words(line: &str, width: usize) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    let mut command = false;
    for word in line.split(' ') {
        let unit = word.trim_end_matches([',', '.', ':', ';', ')']);
        let unit = UNITS.contains(&unit.trim_end_matches("/s"));
        match words.last_mut() {
            Some(last)
                if (command || (unit && last.ends_with(|end: char| end.is_ascii_digit())))
                    && display_width(last) + 1 + display_width(word) <= width =>
            {
                *last = format!("{last} {word}");
            }
            _ => words.push(word.to_owned()),
        }
        command ^= word.matches('`').count() % 2 == 1;
    }
    words
}

/// Renders a table with space-separated columns, like `ps` and `kubectl`, so that `awk` can parse it.
pub(crate) fn table(header: &[&str], mut rows: Vec<Vec<Cell>>, paint: OutputStyle) -> String {
    for cell in rows.iter_mut().flatten().filter(|cell| cell.content().contains(escape::is_unprintable)) {
        *cell = Cell::new(escape::field(&cell.content()));
    }
    let Some(width) = paint.width else { return render_columns(header, rows, paint) };
    let mut header = header.to_vec();
    if fit_column_widths(&header, &rows, width).is_none() {
        // First drop the columns that contain only `-`.
        for at in (0..header.len()).rev() {
            if rows.iter().all(|row| row.get(at).is_none_or(|cell| cell.content() == "-")) {
                header.remove(at);
                rows.iter_mut().filter(|row| at < row.len()).for_each(|row| drop(row.remove(at)));
            }
        }
    }
    let header = &header;
    let Some(fitted) = fit_column_widths(header, &rows, width) else { return render_blocks(header, rows, paint) };
    for row in &mut rows {
        for (cell, width) in row.iter_mut().zip(&fitted) {
            let text = cell.content();
            // Rebuilding a cell loses its colour, but coloured cells are single words and never wrap.
            if display_width(&text) > *width {
                *cell = Cell::new(wrap(&text, *width).join("\n"));
            }
        }
    }
    render_columns(header, rows, paint)
}

/// Computes column widths that fit in `width`, or `None` if the table cannot fit.
fn fit_column_widths(header: &[&str], rows: &[Vec<Cell>], width: usize) -> Option<Vec<usize>> {
    let texts = |index: usize| {
        let cells = rows.iter().filter_map(move |row| row.get(index)).map(|cell| cell.content());
        std::iter::once(header[index].to_owned()).chain(cells)
    };
    // A column is at least as wide as its longest word and its header, which never wraps.
    let min = |text: &str| {
        let words = text.lines().flat_map(|line| words(line, usize::MAX));
        words.map(|word| display_width(&word)).max().unwrap_or_default()
    };
    let mut now: Vec<usize> =
        (0..header.len()).map(|at| texts(at).map(|text| display_width(&text)).max().unwrap_or(0)).collect();
    let min: Vec<usize> = (0..header.len())
        .map(|at| texts(at).map(|text| min(&text)).max().unwrap_or_default().max(display_width(header[at])))
        .collect();
    let free_width = width.saturating_sub(GAP * header.len().saturating_sub(1));
    while now.iter().sum::<usize>() > free_width {
        let widest = (0..now.len()).filter(|index| now[*index] > min[*index]).max_by_key(|index| now[*index])?;
        now[widest] -= 1;
    }
    Some(now)
}

fn render_columns(header: &[&str], rows: Vec<Vec<Cell>>, paint: OutputStyle) -> String {
    let mut table = borderless_table(paint);
    table.set_header(header.to_vec());
    finish(table, rows)
}

/// Renders each row as a block of name-value lines.
fn render_blocks(header: &[&str], rows: Vec<Vec<Cell>>, paint: OutputStyle) -> String {
    let block = |row: Vec<Cell>| {
        let mut table = borderless_table(paint);
        let named = header.iter().zip(row).map(|(name, cell)| vec![Cell::new(name), cell]);
        let width = paint.width.unwrap_or(usize::MAX);
        let named = named.map(|mut pair| {
            let free_width =
                width.saturating_sub(header.iter().map(|name| display_width(name)).max().unwrap_or(0) + GAP);
            let text = pair[1].content();
            if display_width(&text) > free_width {
                pair[1] = Cell::new(wrap(&text, free_width).join("\n"));
            }
            pair
        });
        table.set_content_arrangement(ContentArrangement::Disabled);
        finish(table, named.collect())
    };
    rows.into_iter().map(block).collect::<Vec<_>>().join("\n")
}

fn borderless_table(paint: OutputStyle) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    if paint.colour {
        // Styling the padding would prevent trailing spaces from being trimmed.
        table.enforce_styling().style_text_only();
    } else {
        table.force_no_tty();
    }
    table
}

fn finish(mut table: Table, rows: Vec<Vec<Cell>>) -> String {
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    lines.join("\n") + "\n"
}

/// Returns a cell coloured by health. Uses the dark colour variants, to match the other coloured output.
pub(crate) fn state_cell(state: &str) -> Cell {
    match state {
        "-" => Cell::new(state),
        "up" | "ok" | "idle" | "running" | "done" | "complete" | "built" => Cell::new(state).fg(Color::DarkGreen),
        "down" | "not_serving" => Cell::new(state).fg(Color::DarkRed),
        other => Cell::new(other).fg(Color::DarkYellow),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_table(width: usize) -> String {
        let row = |name: &str, description: &str| vec![Cell::new(name), state_cell("down"), Cell::new(description)];
        let rows = vec![row("n1", "compares what two members hold, pair by pair"), row("n2", "short")];
        table(&["NODE", "STATE", "WHAT IT DOES"], rows, OutputStyle::fixed(false, width))
    }

    #[test]
    fn tables_use_colour_only_when_enabled() {
        let rows = || vec![vec![Cell::new("a"), state_cell("down")]];
        assert_eq!(table(&["NODE", "STATE"], rows(), OutputStyle::plain()), "NODE  STATE\na     down\n");
        let coloured = table(&["NODE", "STATE"], rows(), OutputStyle::fixed(true, 80));
        assert!(coloured.contains("\x1b["), "{coloured:?}");
    }

    #[test]
    fn wide_cells_wrap_between_words() {
        assert_eq!(sample_table(80).lines().count(), 3);
        let lines = [
            "NODE  STATE  WHAT IT DOES",
            "n1    down   compares what two members",
            "             hold, pair by pair",
            "n2    down   short",
        ];
        assert_eq!(sample_table(40), lines.join("\n") + "\n");
    }

    #[test]
    fn overwide_table_falls_back_to_blocks() {
        let long = "x".repeat(30);
        let rows = vec![vec![Cell::new(&long), Cell::new(&long)], vec![Cell::new("a"), Cell::new("b")]];
        let shown = table(&["FIRST", "SECOND"], rows, OutputStyle::fixed(false, 50));
        assert_eq!(shown, format!("FIRST   {long}\nSECOND  {long}\n\nFIRST   a\nSECOND  b\n"));
    }

    #[test]
    fn text_wraps_with_hanging_indent() {
        let paint = OutputStyle::fixed(false, 40);
        let text = "one two three four five six seven eight nine";
        assert_eq!(
            paint.wrapped(text, 20),
            format!("one two three four\n{0}five six seven eight\n{0}nine", " ".repeat(20))
        );
        assert_eq!(OutputStyle::plain().wrapped(text, 20), text);
        let kept = ["it goes on, and 12 KiB are left; then", "  `quorate repair --dry-run` tells how", "  it is"];
        let text = "it goes on, and 12 KiB are left; then\n  `quorate repair --dry-run` tells how it is";
        assert_eq!(paint.wrapped(text, 0), kept.join("\n"));
        assert_eq!(wrap("about 100 KiB, it says", 12), ["about", "100 KiB, it", "says"]);
        let phrases = ["as n1 sees it", "layout 1", "version 0.1.0"].map(str::to_owned);
        assert_eq!(paint.join_phrases(&phrases, 4), "as n1 sees it  layout 1\n    version 0.1.0");
        assert_eq!(OutputStyle::plain().join_phrases(&phrases, 4), "as n1 sees it  layout 1  version 0.1.0");
        assert_eq!(display_width("東京"), 4);
    }
}
