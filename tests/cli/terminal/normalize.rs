//! Replaces values that vary between runs (times, IDs, ports, latencies, sizes) with fixed ones. Fixed-width values
//! keep their width, and tables are parsed and realigned.

use super::screen::{Glyph, Line, plain};

/// Base port shown in snapshots.
pub(crate) const PORT: u16 = 17400;

/// Patterns, in which `~` matches a number, and their replacements.
const NUMBERS: [(&str, &str); 20] = [
    ("partition ~  token", "partition 123  token"),
    ("decided after ~ us", "decided after 250 us"),
    ("decided after ~ ms", "decided after 250 us"),
    ("~ successful requests per second over ~ s", "1000 successful requests per second over 0.2 s"),
    ("layout ~ -> ~", "layout 7 -> 8"),
    ("layout ~", "layout 7"),
    ("layout-~-", "layout-7-"),
    ("writes use layout ~, reads use layout ~", "writes use layout 7, reads use layout 7"),
    ("generation    ~", "generation    1"),
    ("~ kept, ~ replayed, ~ dropped", "1 kept, 0 replayed, 0 dropped"),
    ("load: ~ before, ~ after", "load: 1.000 before, 1.333 after"),
    ("--version ~", "--version 7"),
    ("layouts ~", "layouts 7"),
    ("~ GiB of ~ GiB are free", "100 GiB of 250 GiB are free"),
    ("may open ~", "may open 1024"),
    ("at most ~ ms", "at most 1 ms"),
    ("partition ~ and ~ more", "partition 0 and 682 more"),
    ("copies, ~ KiB in total, ~ KiB of it new", "copies, 100 KiB in total, 100 KiB of it new"),
    ("of ~ checks failed", "of 9 checks failed"),
    ("process ~", "process 12345"),
];

/// Table columns with varying values, and their replacements. A `-` cell is kept.
const COLUMNS: [(&str, &str); 28] = [
    ("PHI", "0.1"),
    ("RTT", "250 us"),
    ("CHANGES", "bucket orders deleted"),
    ("AGE", "1 s"),
    ("LAYOUT", "7"),
    ("ACK", "7"),
    ("SYNCED", "7"),
    ("READS", "7"),
    ("ASKED AT", "50 us"),
    ("ANSWERED AT", "250 us"),
    ("FIRST", "341"),
    ("SHARE", "33.3%"),
    ("COUNT", "100"),
    ("PER SECOND", "500"),
    ("P50", "1.0 ms"),
    ("P90", "1.0 ms"),
    ("P99", "1.0 ms"),
    ("P99.9", "1.0 ms"),
    ("MAX", "1.0 ms"),
    ("BYTES", "100 KiB"),
    ("NEW", "100 KiB"),
    ("RUNS", "1"),
    ("COMPARED", "1024"),
    ("PROGRESS", "-"),
    ("LAST ENDED", "2026-01-01T00:00:00Z"),
    ("GENERATION", "1"),
    ("WAITING", "1"),
    ("PARTITIONS", "1024"),
];

/// Normalizes the first `first` lines of a screen, and all its tables.
pub(crate) fn normalize(mut lines: Vec<Line>, base: u16, first: usize) -> Vec<Line> {
    hide_local_servers(&mut lines);
    for line in lines.iter_mut().take(first) {
        mask_timestamps(line);
        mask_ids(line);
        ports(line, base);
        for (pattern, shown) in NUMBERS {
            numbers(line, pattern, shown);
        }
    }
    tables(lines)
}

/// `doctor` checks the open file limit of every `quorate server` on the machine, including unrelated ones. Replaces
/// the checks that passed with the one line that it prints when no server runs.
fn hide_local_servers(lines: &mut Vec<Line>) {
    const CHECK: &str = "ok     open files     ";
    let (mut replaced, mut in_check) = (false, false);
    lines.retain_mut(|line| {
        let text = plain(line);
        if in_check && text.starts_with(&" ".repeat(CHECK.len())) {
            return false;
        }
        in_check = text.strip_prefix(CHECK).is_some_and(|finding| finding.starts_with("the local server (process "));
        if in_check {
            replace(line, CHECK.len(), line.len(), "a server started here may open 1024 files");
        }
        !in_check || !std::mem::replace(&mut replaced, true)
    });
}

/// Replaces a range with `text`, in the style of the range's first character.
fn replace(line: &mut Line, from: usize, to: usize, text: &str) {
    let style = line[from].style;
    line.splice(from..to, text.chars().map(|char| Glyph { char, style }));
}

/// Replaces timestamps such as `2026-12-18T18:25:07.602Z` with a fixed one.
fn mask_timestamps(line: &mut Line) {
    const SHAPE: &str = "0000-00-00T00:00:00";
    const MOMENT: &str = "2026-01-01T00:00:00.000Z";
    let fits = |at: &[Glyph]| {
        SHAPE.chars().zip(at).all(|(shape, glyph)| match shape {
            '0' => glyph.char.is_ascii_digit(),
            // Snapshot names use `-` instead of `:`.
            ':' => glyph.char == ':' || glyph.char == '-',
            other => glyph.char == other,
        })
    };
    for index in 0..line.len().saturating_sub(SHAPE.len() - 1) {
        if fits(&line[index..]) {
            for (glyph, char) in line[index..].iter_mut().zip(MOMENT.chars()) {
                if !glyph.char.is_ascii_digit() && glyph.char != char && char != ':' {
                    break;
                }
                if glyph.char.is_ascii_digit() {
                    glyph.char = char;
                }
            }
        }
    }
}

/// Masks hexadecimal IDs of eight or more digits with `x`, and replaces context tokens.
fn mask_ids(line: &mut Line) {
    let mut at = 0;
    while at < line.len() {
        let word = line[at..].iter().take_while(|glyph| glyph.char.is_ascii_alphanumeric()).count();
        let hex = |glyph: &Glyph| matches!(glyph.char, '0'..='9' | 'a'..='f');
        if word >= 8 && line[at..at + word].iter().all(hex) {
            line[at..at + word].iter_mut().for_each(|glyph| glyph.char = 'x');
            // The middle groups of a UUID have fewer than eight digits.
            if line.get(at + word).is_some_and(|glyph| glyph.char == '-') && uuid(line, at, word) {
                line[at + 9..at + 36].iter_mut().filter(|glyph| glyph.char != '-').for_each(|glyph| glyph.char = 'x');
            }
        }
        at += word.max(1);
    }
    // Only context tokens are longer than 40 characters.
    let word = |glyph: &Glyph| glyph.char.is_ascii_alphanumeric() || "_-".contains(glyph.char);
    if let Some(at) = (0..line.len()).find(|at| line[*at..].iter().take_while(|glyph| word(glyph)).count() > 40) {
        let length = line[at..].iter().take_while(|glyph| word(glyph)).count();
        replace(line, at, at + length, "CONTEXT");
    }
}

fn uuid(line: &[Glyph], index: usize, word: usize) -> bool {
    word == 8
        && line.len() >= index + 36
        && line[index..index + 36].iter().enumerate().all(|(place, glyph)| match place {
            8 | 13 | 18 | 23 => glyph.char == '-',
            _ => glyph.char.is_ascii_hexdigit() || glyph.char == 'x',
        })
}

/// Rebases the cluster's ports, which always have five digits, onto [`PORT`].
fn ports(line: &mut Line, base: u16) {
    for index in 0..line.len().saturating_sub(4) {
        let around = [index.checked_sub(1), Some(index + 5)].into_iter().flatten().filter_map(|at| line.get(at));
        let port: Option<u16> = plain(&line[index..index + 5]).parse().ok();
        if let Some(port) = port.and_then(|port| port.checked_sub(base)).filter(|offset| *offset < 100)
            && around.into_iter().all(|glyph| !glyph.char.is_ascii_alphanumeric())
        {
            replace(line, index, index + 5, &(PORT + port).to_string());
        }
    }
}

/// Returns the length of the match if the line starts with `pattern`.
fn matches(line: &[Glyph], pattern: &str) -> Option<usize> {
    let mut at = 0;
    for wanted in pattern.chars() {
        if wanted == '~' {
            let number = |glyph: &&Glyph| glyph.char.is_ascii_digit() || glyph.char == '.';
            match line[at..].iter().take_while(number).count() {
                0 => return None,
                digits => at += digits,
            }
        } else if line.get(at)?.char == wanted {
            at += 1;
        } else {
            return None;
        }
    }
    Some(at)
}

fn numbers(line: &mut Line, pattern: &str, shown: &str) {
    let mut at = 0;
    while at < line.len() {
        let inside = at > 0 && line[at - 1].char.is_ascii_alphanumeric();
        match matches(&line[at..], pattern).filter(|_| !inside) {
            Some(length) => {
                replace(line, at, at + length, shown);
                at += shown.len();
            }
            None => at += 1,
        }
    }
}

// -- Tables ----------------------------------------------------------------------------------------------------------

/// Returns the column offsets if the line is a table header: upper-case names separated by at least two spaces.
fn header(line: &[Glyph]) -> Option<Vec<usize>> {
    let text = plain(line);
    let capitals = |char: char| !char.is_lowercase() && char != '=' && char != ':' && char != '"';
    if !text.chars().all(capitals) || !text.chars().next()?.is_ascii_graphic() || !text.contains("  ") {
        return None;
    }
    let chars: Vec<char> = text.chars().collect();
    let begins =
        |index: &usize| chars[*index] != ' ' && (*index == 0 || (chars[*index - 1] == ' ' && chars[*index - 2] == ' '));
    let columns: Vec<usize> = (0..chars.len()).filter(|at| *at != 1 || chars[0] != ' ').filter(begins).collect();
    // Exclude key-value lines such as `ID 7`, whose second column is not a name.
    let named = |index: &usize| chars[*index].is_ascii_uppercase() || chars[*index] == '#';
    columns.iter().all(named).then_some(columns)
}

/// Splits a row into cells, or returns `None` if text crosses a column gap.
fn cells(line: &[Glyph], columns: &[usize]) -> Option<Vec<Line>> {
    if line.is_empty() {
        return None;
    }
    let blank = |index: usize| line.get(index).is_none_or(|glyph| glyph.char == ' ');
    if !columns.iter().skip(1).all(|column| blank(column - 1) && blank(column - 2)) {
        return None;
    }
    let ends = columns.iter().skip(1).copied().chain([usize::MAX]);
    let cell = |(from, to): (&usize, usize)| {
        let mut cell = line.get(*from..to.min(line.len()).max(*from)).unwrap_or_default().to_vec();
        while cell.last().is_some_and(|glyph| glyph.char == ' ') {
            cell.pop();
        }
        cell
    };
    Some(columns.iter().zip(ends).map(cell).collect())
}

/// Renders rows with minimal column widths, two-space gaps and no trailing spaces.
fn render_table(rows: &[Vec<Line>]) -> Vec<Line> {
    let widths: Vec<usize> =
        (0..rows[0].len()).map(|index| rows.iter().map(|row| row[index].len()).max().unwrap_or_default()).collect();
    let blank = Glyph { char: ' ', style: super::screen::Style::default() };
    let draw = |row: &Vec<Line>| {
        let mut line = Line::new();
        for (cell, width) in row.iter().zip(&widths) {
            line.extend(cell);
            line.resize(line.len() + width - cell.len() + 2, blank);
        }
        while line.last().is_some_and(|glyph| glyph.char == ' ') {
            line.pop();
        }
        line
    };
    rows.iter().map(draw).collect()
}

fn tables(lines: Vec<Line>) -> Vec<Line> {
    let (mut shown, mut at) = (Vec::new(), 0);
    while at < lines.len() {
        let Some(columns) = header(&lines[at]) else {
            shown.push(block(&lines[at]));
            at += 1;
            continue;
        };
        let mut rows: Vec<Vec<Line>> = lines[at..].iter().map_while(|line| cells(line, &columns)).collect();
        let actual = &lines[at..at + rows.len()];
        at += rows.len();
        for (line, again) in actual.iter().zip(render_table(&rows)) {
            assert_eq!(plain(line), plain(&again), "table columns are misaligned");
        }
        if plain(&rows[0][0]) == "NODE" {
            // Replicas are listed in request order, so sort by name. A continuation row belongs to the name above it.
            let mut name = String::new();
            let named = rows.drain(1..).map(|row| {
                let own = plain(&row[0]);
                name = if own.is_empty() { name.clone() } else { own };
                (name.clone(), row)
            });
            let mut named: Vec<_> = named.collect();
            named.sort_by(|(one, _), (other, _)| one.cmp(other));
            rows.extend(named.into_iter().map(|(_, row)| row));
        }
        // The statistics of buckets count the last minute's requests from their fourth column on.
        if rows[0].get(3).is_some_and(|name| plain(name) == "READS/S") {
            for cell in rows[1..].iter_mut().flat_map(|row| &mut row[3..]) {
                replace(cell, 0, cell.len(), "0");
            }
        }
        for column in 0..columns.len() {
            let name = plain(&rows[0][column]);
            let Some((_, replacement)) = COLUMNS.iter().find(|(varies, _)| *varies == name) else { continue };
            for row in &mut rows[1..] {
                let cell = &mut row[column];
                // In these two columns `-` varies too: a worker may not have run yet, and a layout may be recommitted
                // unchanged.
                if !cell.is_empty() && (plain(cell) != "-" || ["LAST ENDED", "CHANGES"].contains(&name.as_str())) {
                    let length = cell.len();
                    replace(cell, 0, length, replacement);
                }
            }
        }
        shown.extend(render_table(&rows));
    }
    shown
}

/// Normalizes a key-value line of a table that is printed vertically.
fn block(line: &Line) -> Line {
    let text = plain(line);
    let mut line = line.clone();
    if let Some((name, value)) = text.split_once("  ") {
        let value = value.trim_start();
        if let Some((_, replacement)) = COLUMNS.iter().find(|(varies, _)| *varies == name).filter(|_| value != "-") {
            let (from, to) = (text.len() - value.len(), line.len());
            if text.is_ascii() && from < to {
                replace(&mut line, from, to, replacement);
            }
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::screen::read;

    fn shown(text: &str) -> String {
        let lines = normalize(read(text.replace('\n', "\r\n").as_bytes()), 11_200, usize::MAX);
        lines.iter().map(|line| plain(line)).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn varying_values_are_normalized() {
        let cases = [
            (
                "since 2031-12-18T18:25:07.602Z, 2031-12-18T18:25:07Z",
                "since 2026-01-01T00:00:00.000Z, 2026-01-01T00:00:00Z",
            ),
            (
                "c3111846-9ec9-a306-ff11-e159ccb0b816 b2f6d21465d0a913@01a28a66",
                "xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx xxxxxxxxxxxxxxxx@xxxxxxxx",
            ),
            ("http://127.0.0.1:11221/ and 112001", "http://127.0.0.1:17421/ and 112001"),
            ("decided after 1.2 ms", "decided after 250 us"),
            ("no id: a cafe, deadlines", "no id: a cafe, deadlines"),
        ];
        for (text, same) in cases {
            assert_eq!(shown(text), same);
        }
    }

    #[test]
    fn tables_are_realigned() {
        let table = "ON  AGE   HOLDS\nn1  12 s  a version\nn2  -     -\n\nAGE  HOLDS\n";
        assert_eq!(shown(table), "ON  AGE  HOLDS\nn1  1 s  a version\nn2  -    -\n\nAGE  HOLDS");
        assert_eq!(shown("OWNER  n1\nAGE    12 s"), "OWNER  n1\nAGE    1 s");
    }

    #[test]
    #[should_panic(expected = "columns are misaligned")]
    fn misaligned_column_is_detected() {
        shown("ON   HOLDS\nn1   a version\n");
    }
}
