//! The glob patterns of `KEYS`, the `SCAN` commands and `PSUBSCRIBE`.

/// Returns whether `text` matches a pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`.
///
/// The time is linear in the two lengths, plus at most [`search_cost`] steps for each byte of `text`.
pub(crate) fn glob_matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    while pattern.first() != Some(&b'*') {
        let [byte, rest @ ..] = text else { return pattern.is_empty() };
        let Some(tail) = match_byte(pattern, *byte) else { return false };
        pattern = tail;
        text = rest;
    }
    // The earliest match of each segment leaves the most text for the later ones.
    while let [b'*', after_star @ ..] = pattern {
        let segment;
        (segment, pattern) = Segment::split_off(after_star);
        if pattern.is_empty() {
            return text.len().checked_sub(segment.width).is_some_and(|at| segment.matches(&text[at..]));
        }
        let Some(at) = segment.find(text) else { return false };
        text = &text[at + segment.width..];
    }
    true
}

/// Returns the length of the longest part between two stars that is not plain text, and so is tried at each position.
pub(crate) fn search_cost(pattern: &[u8]) -> usize {
    let mut cost = 0;
    let mut pattern = Segment::split_off(pattern).1;
    while let [b'*', after_star @ ..] = pattern {
        let segment;
        (segment, pattern) = Segment::split_off(after_star);
        if !pattern.is_empty() && !segment.is_plain {
            cost = cost.max(segment.pattern.len());
        }
    }
    cost
}

/// A part of a pattern without a star.
struct Segment<'a> {
    pattern: &'a [u8],
    /// The number of bytes that it matches.
    width: usize,
    is_plain: bool,
}

impl<'a> Segment<'a> {
    /// Splits a pattern before its first star.
    fn split_off(pattern: &'a [u8]) -> (Self, &'a [u8]) {
        let mut rest = pattern;
        let mut width = 0;
        let mut is_plain = true;
        loop {
            (rest, is_plain) = match rest {
                [] | [b'*', ..] => break,
                [b'[', b'^', class @ ..] | [b'[', class @ ..] => (match_class(class, 0).1, false),
                [b'?', tail @ ..] | [b'\\', _, tail @ ..] => (tail, false),
                [_, tail @ ..] => (tail, is_plain),
            };
            width += 1;
        }
        (Self { pattern: &pattern[..pattern.len() - rest.len()], width, is_plain }, rest)
    }

    /// `text` must have the segment's width.
    fn matches(&self, text: &[u8]) -> bool {
        text.iter().try_fold(self.pattern, |pattern, byte| match_byte(pattern, *byte)).is_some()
    }

    fn find(&self, text: &[u8]) -> Option<usize> {
        if self.is_plain {
            memchr::memmem::find(text, self.pattern)
        } else {
            text.windows(self.width).position(|window| self.matches(window))
        }
    }
}

/// Returns the rest of the pattern if its first item matches `byte`.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => Some(match_class(class, byte)).filter(|(found, _)| !found).map(|(_, rest)| rest),
        [b'[', class @ ..] => Some(match_class(class, byte)).filter(|(found, _)| *found).map(|(_, rest)| rest),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

/// Returns whether a class contains `byte`, and the pattern after the class.
fn match_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut found = false;
    loop {
        let (low, high, rest) = match class {
            [] => return (found, class),
            [b']', rest @ ..] => return (found, rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        found |= (low..=high).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::env::Entropy;

    /// Tries every length for every star.
    fn matches_by_backtracking(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([b'*', tail @ ..], _) => (0..=text.len()).any(|at| matches_by_backtracking(tail, &text[at..])),
            (_, []) => pattern.is_empty(),
            (_, [byte, rest @ ..]) => {
                match_byte(pattern, *byte).is_some_and(|tail| matches_by_backtracking(tail, rest))
            }
        }
    }

    #[test]
    fn matching_agrees_with_backtracking() {
        let entropy = Entropy::seeded(1);
        let random = |alphabet: &[u8]| -> Vec<u8> {
            (0..entropy.below(9)).map(|_| alphabet[entropy.below(alphabet.len() as u64) as usize]).collect()
        };
        let mut matched = 0;
        for _ in 0..100_000 {
            let pattern = random(b"aab***?[]^-\\");
            let text = random(b"aaabb*]\\");
            let expected = matches_by_backtracking(&pattern, &text);
            assert_eq!(glob_matches(&pattern, &text), expected, "{} {}", pattern.escape_ascii(), text.escape_ascii());
            matched += usize::from(expected);
        }
        assert!(matched > 2000, "only {matched} matched");
    }

    #[test]
    fn only_wildcards_between_stars_have_a_search_cost() {
        for (pattern, cost) in [("a?c*", 0), ("*a?c", 0), ("*abc*", 0), ("*a?*[*x]b*", 5), (r"\*a?*", 0)] {
            assert_eq!(search_cost(pattern.as_bytes()), cost, "{pattern}");
        }
    }
}
