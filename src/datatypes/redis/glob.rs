//! The glob patterns of `KEYS` and the `SCAN` commands.

/// Returns whether `text` matches a pattern with `*`, `?`, `[a-z]`, `[^a]` and `\`.
///
/// It takes at most time proportional to the product of the two lengths.
pub(crate) fn glob_matches(mut pattern: &[u8], mut text: &[u8]) -> bool {
    // The pattern after the last star, and the text that the star has not consumed.
    let mut after_star = None;
    while let [byte, rest @ ..] = text {
        if let [b'*', tail @ ..] = pattern {
            (pattern, after_star) = (tail, Some((tail, text)));
        } else if let Some(tail) = match_byte(pattern, *byte) {
            (pattern, text) = (tail, rest);
        } else if let Some((tail, [_, later @ ..])) = after_star {
            (pattern, text, after_star) = (tail, later, Some((tail, later)));
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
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
