//! Lua 5.1's string patterns, with a limit on work. A match can take exponential time.

use mlua::{IntoLua, Lua, LuaString, MultiValue};

use super::meter::{Meter, STEPS_PER_CALL};

const MAX_CAPTURES: usize = 32;
/// Maximum number of captures and repetitions that a match can backtrack into.
const MAX_DEPTH: usize = 200;

/// Implements `string.find`, from a position that counts from 1 and is at most one past the end.
pub(super) fn search(
    lua: &Lua,
    (text, pattern, from, is_plain): (LuaString, LuaString, usize, bool),
    meter: &Meter,
) -> mlua::Result<MultiValue> {
    let text = text.as_bytes();
    let pattern = pattern.as_bytes();
    let mut matcher = Matcher { text: &text, captures: Vec::new(), steps: 0, max_steps: meter.steps_left() };
    let found = matcher.find(&pattern, from.saturating_sub(1), is_plain);
    meter.spend(STEPS_PER_CALL + matcher.steps as usize)?;
    let Some((start, end)) = found.map_err(mlua::Error::runtime)? else { return Ok(MultiValue::new()) };
    let captures = matcher.captures.iter().map(|(start, extent)| match extent {
        Extent::Open => Err(mlua::Error::runtime(PatternError::Unfinished)),
        Extent::Position => (start + 1).into_lua(lua),
        Extent::Until(end) => lua.create_string(&text[*start..*end])?.into_lua(lua),
    });
    [(start + 1).into_lua(lua), end.into_lua(lua)].into_iter().chain(captures).collect()
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum PatternError {
    #[error("malformed pattern (ends with '%')")]
    EndsWithEscape,
    #[error("malformed pattern (missing ']')")]
    OpenClass,
    #[error("missing '[' after '%f' in pattern")]
    Frontier,
    #[error("unbalanced pattern")]
    Unbalanced,
    #[error("invalid pattern capture")]
    NothingToClose,
    #[error("invalid capture index")]
    CaptureIndex,
    #[error("unfinished capture")]
    Unfinished,
    #[error("too many captures")]
    TooManyCaptures,
    #[error("pattern too complex")]
    TooComplex,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Open,
    Position,
    Until(usize),
}

struct Matcher<'a> {
    text: &'a [u8],
    captures: Vec<(usize, Extent)>,
    steps: u64,
    max_steps: u64,
}

/// The end of a match, if there is one.
type Matched = Result<Option<usize>, PatternError>;

impl Matcher<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), PatternError> {
        self.steps += steps as u64;
        if self.steps > self.max_steps { Err(PatternError::TooComplex) } else { Ok(()) }
    }

    fn find(&mut self, pattern: &[u8], from: usize, is_plain: bool) -> Result<Option<(usize, usize)>, PatternError> {
        let anchored = if is_plain { None } else { pattern.strip_prefix(b"^") };
        let last = if anchored.is_some() { from.min(self.text.len()) } else { self.text.len() };
        for start in from..=last {
            let end = if is_plain {
                self.literal(start, pattern)?
            } else {
                self.rest(start, anchored.unwrap_or(pattern), 0)?
            };
            if let Some(end) = end {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    fn literal(&mut self, at: usize, literal: &[u8]) -> Matched {
        let common = self.text[at..].iter().zip(literal).take_while(|(a, b)| a == b).count();
        self.spend(1 + common / 8)?;
        Ok((common == literal.len()).then_some(at + common))
    }

    /// Matches the rest of the pattern at a position.
    fn rest(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Matched {
        if depth > MAX_DEPTH {
            return Err(PatternError::TooComplex);
        }
        loop {
            self.spend(1)?;
            let (next, tail) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', tail @ ..] => return self.open(at, Extent::Position, tail, depth),
                [b'(', tail @ ..] => return self.open(at, Extent::Open, tail, depth),
                [b')', tail @ ..] => return self.close(at, tail, depth),
                [b'%', b'b', open, close, tail @ ..] => (self.balanced(at, *open, *close)?, tail),
                [b'%', b'b', ..] => return Err(PatternError::Unbalanced),
                [b'%', b'f', class @ ..] => self.frontier(at, class)?,
                [b'%', digit @ b'0'..=b'9', tail @ ..] => (self.repeated_capture(at, *digit)?, tail),
                _ => match split_item(pattern)? {
                    (item, [b'?', tail @ ..]) => return self.longest(at, item, 0, 1, tail, depth),
                    (item, [b'*', tail @ ..]) => return self.longest(at, item, 0, usize::MAX, tail, depth),
                    (item, [b'+', tail @ ..]) => return self.longest(at, item, 1, usize::MAX, tail, depth),
                    (item, [b'-', tail @ ..]) => return self.shortest(at, item, tail, depth),
                    (item, tail) => (self.is_at(at, item)?.then_some(at + 1), tail),
                },
            };
            let Some(next) = next else { return Ok(None) };
            at = next;
            pattern = tail;
        }
    }

    fn is_at(&mut self, at: usize, item: &[u8]) -> Result<bool, PatternError> {
        self.spend(1 + item.len() / 4)?;
        Ok(self.text.get(at).is_some_and(|byte| item_matches(item, *byte)))
    }

    fn longest(&mut self, at: usize, item: &[u8], min: usize, max: usize, tail: &[u8], depth: usize) -> Matched {
        let mut count = 0;
        while count < max && self.is_at(at + count, item)? {
            count += 1;
        }
        (min..=count).rev().find_map(|count| self.rest(at + count, tail, depth + 1).transpose()).transpose()
    }

    fn shortest(&mut self, mut at: usize, item: &[u8], tail: &[u8], depth: usize) -> Matched {
        loop {
            let matches_item = self.is_at(at, item)?;
            match self.rest(at, tail, depth + 1)? {
                None if matches_item => at += 1,
                end => return Ok(end),
            }
        }
    }

    fn open(&mut self, at: usize, extent: Extent, tail: &[u8], depth: usize) -> Matched {
        if self.captures.len() == MAX_CAPTURES {
            return Err(PatternError::TooManyCaptures);
        }
        self.captures.push((at, extent));
        let end = self.rest(at, tail, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, tail: &[u8], depth: usize) -> Matched {
        let open = self.captures.iter().rposition(|(_, extent)| *extent == Extent::Open);
        let open = open.ok_or(PatternError::NothingToClose)?;
        self.captures[open].1 = Extent::Until(at);
        let end = self.rest(at, tail, depth + 1)?;
        if end.is_none() {
            self.captures[open].1 = Extent::Open;
        }
        Ok(end)
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut level = 1;
        for index in at + 1..self.text.len() {
            self.spend(1)?;
            match self.text[index] {
                byte if byte == close && level == 1 => return Ok(Some(index + 1)),
                byte if byte == close => level -= 1,
                byte if byte == open => level += 1,
                _ => {}
            }
        }
        Ok(None)
    }

    fn frontier<'p>(&mut self, at: usize, pattern: &'p [u8]) -> Result<(Option<usize>, &'p [u8]), PatternError> {
        if !pattern.starts_with(b"[") {
            return Err(PatternError::Frontier);
        }
        let (class, tail) = split_item(pattern)?;
        self.spend(class.len())?;
        let is_member =
            |index: Option<usize>| item_matches(class, index.and_then(|i| self.text.get(i)).map_or(0, |b| *b));
        Ok(((!is_member(at.checked_sub(1)) && is_member(Some(at))).then_some(at), tail))
    }

    fn repeated_capture(&mut self, at: usize, digit: u8) -> Matched {
        let text = self.text;
        match digit.checked_sub(b'1').and_then(|index| self.captures.get(usize::from(index)).copied()) {
            Some((start, Extent::Until(end))) => self.literal(at, &text[start..end]),
            Some((_, Extent::Position)) => Ok(None),
            Some((_, Extent::Open)) | None => Err(PatternError::CaptureIndex),
        }
    }
}

/// Splits off the first item of a pattern that is not empty: a byte, an escape or a class in brackets.
fn split_item(pattern: &[u8]) -> Result<(&[u8], &[u8]), PatternError> {
    let len = match pattern {
        [b'%'] => return Err(PatternError::EndsWithEscape),
        [b'%', ..] => 2,
        [b'[', ..] => {
            // The first member may be a closing bracket.
            let mut end = if pattern.get(1) == Some(&b'^') { 2 } else { 1 };
            loop {
                end += if *pattern.get(end).ok_or(PatternError::OpenClass)? == b'%' { 2 } else { 1 };
                if pattern.get(end) == Some(&b']') {
                    break end + 1;
                }
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(len))
}

fn item_matches(item: &[u8], byte: u8) -> bool {
    match item {
        [b'.'] => true,
        [b'%', class] => escape_matches(*class, byte),
        [b'[', b'^', members @ .., b']'] => !members_match(members, byte),
        [b'[', members @ .., b']'] => members_match(members, byte),
        literal => literal == [byte],
    }
}

fn members_match(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_match, rest) = match members {
            [] => return false,
            [b'%', class, rest @ ..] => (escape_matches(*class, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_match {
            return true;
        }
        members = rest;
    }
}

fn escape_matches(class: u8, byte: u8) -> bool {
    let is_member = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_member == class.is_ascii_lowercase()
}
