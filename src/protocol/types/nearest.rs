//! "Did you mean" suggestions for misspelled setting, parameter and member names.

use super::parse::excerpt;

/// Returns the entry of `words` with the smallest edit distance to `word`, or `None` if there are no entries.
#[must_use]
pub(crate) fn nearest<'a>(word: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    words.into_iter().min_by_key(|candidate| edit_distance(word, candidate))
}

/// Returns the nearest entry of `words` if `word` could be a typo for it: at most one edit in three characters.
#[cfg(feature = "http")]
pub(crate) fn closest<'a>(word: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    nearest(word, words)
        .filter(|candidate| edit_distance(word, candidate) <= (word.len().min(candidate.len() + 1) + 1) / 3)
}

/// Counts the edits between the starts of two strings, ignoring case. The length limit bounds the cost.
fn edit_distance(from: &str, to: &str) -> usize {
    strsim::osa_distance(&excerpt(from).to_lowercase(), &excerpt(to).to_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word_is_found() {
        assert_eq!(nearest("wieght", ["weight", "zone", "seeds"]), Some("weight"));
        assert_eq!(nearest("n3", []), None);
    }

    #[test]
    fn edits_are_counted() {
        assert_eq!(
            (edit_distance("timeout", "timeout"), edit_distance("timout", "timeout"), edit_distance("", "abc")),
            (0, 1, 3)
        );
        assert_eq!(edit_distance(&"a".repeat(1_000_000), "a"), 63, "a long word costs no more than a short one");
    }
}
