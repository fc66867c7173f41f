//! Makes user text safe to show on a terminal. The escapes are those of the shell's `$'...'` quoting.

use std::borrow::Cow;

/// Returns whether a character can move the cursor, start an escape sequence or reorder the text around it.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes every unprintable character, so the result is one line.
pub(crate) fn field(text: &str) -> Cow<'_, str> {
    escape_where(text, |_, c| is_unprintable(c))
}

/// Escapes only the control characters other than tabs. Scripts get one line, and ordinary text in any language as is.
#[cfg(feature = "cli")]
pub(crate) fn piped(text: &str) -> Cow<'_, str> {
    escape_where(text, |_, c| c.is_control() && c != '\t')
}

/// Escapes unprintable characters other than tabs and line endings.
#[cfg(feature = "cli")]
pub(crate) fn lines(text: &str) -> Cow<'_, str> {
    escape_where(text, |rest, c| is_unprintable(c) && !starts_with_spacing(rest))
}

/// Like [`lines`], but keeps the colours that the CLI itself uses. It is the last step before the terminal.
#[cfg(feature = "cli")]
pub(crate) fn rendered(text: &str) -> Cow<'_, str> {
    const COLOURS: [&str; 10] = ["0m", "1m", "2m", "31m", "32m", "33m", "39m", "38;5;1m", "38;5;2m", "38;5;3m"];
    let is_colour =
        |rest: &str| rest.strip_prefix("\x1b[").is_some_and(|code| COLOURS.iter().any(|own| code.starts_with(own)));
    escape_where(text, |rest, c| is_unprintable(c) && !starts_with_spacing(rest) && !is_colour(rest))
}

/// Adds an apostrophe wherever a spreadsheet could see a formula in a cell. Some locales split cells at `;`.
#[cfg(feature = "cli")]
pub(crate) fn spreadsheet(text: &str) -> String {
    let guard = |part: &str| {
        let is_formula = part.trim_start_matches([' ', '"', '\t', '\r', '\n']).starts_with(['=', '+', '-', '@']);
        if is_formula { format!("'{part}") } else { part.to_owned() }
    };
    text.split_inclusive(';').map(guard).collect()
}

#[cfg(feature = "cli")]
fn starts_with_spacing(text: &str) -> bool {
    text.starts_with(['\n', '\t']) || text.starts_with("\r\n")
}

/// Escapes the characters that `select` picks. It receives the text from each character on, and the character.
fn escape_where(text: &str, select: impl Fn(&str, char) -> bool) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut copied = 0;
    for (at, c) in text.char_indices().filter(|(at, c)| select(&text[*at..], *c)) {
        escaped.push_str(&text[copied..at]);
        copied = at + c.len_utf8();
        escaped.extend(text.as_bytes()[at..copied].escape_ascii().map(char::from));
    }
    if copied == 0 { text.into() } else { (escaped + &text[copied..]).into() }
}

#[cfg(all(test, feature = "cli"))]
mod tests {
    use super::*;

    #[test]
    fn only_unprintable_characters_are_escaped() {
        assert_eq!(field("東京 \x1b[2J\n\u{9b}\u{202e}"), r"東京 \x1b[2J\n\xc2\x9b\xe2\x80\xae");
        assert_eq!(lines("a\tb\r\nc\rd\x1b[31m"), "a\tb\r\nc\\rd\\x1b[31m");
        assert_eq!(rendered("\x1b[31mred\x1b[8m\x1b]0;x\x07"), "\x1b[31mred\\x1b[8m\\x1b]0;x\\x07");
    }
}
