//! Level names in `node.log.filter`. The filter syntax reads any unknown word as a module name and logs nothing else,
//! so a level from another logging system, or a typo, would turn the log off.

use tracing::level_filters::LevelFilter;

use crate::protocol::types::parse;

const SYNONYMS: [(&str, &str); 6] = [
    ("warning", "warn"),
    ("err", "error"),
    ("fatal", "error"),
    ("critical", "error"),
    ("notice", "info"),
    ("none", "off"),
];

/// Replaces synonyms with level names.
pub(super) fn normalize(filter: &str) -> String {
    filter.split(',').map(normalize_directive).collect::<Vec<_>>().join(",")
}

/// Returns a warning if the filter has an unknown word in place of its default level. The level is then `info`.
pub(in crate::cli) fn unknown_level_warning(filter: &str) -> Option<String> {
    let mut directives = filter.split(',').filter(|one| !one.is_empty());
    if directives.clone().any(|one| one.parse::<LevelFilter>().is_ok()) {
        return None;
    }
    let names_module = |one: &str| one == "quorate" || one.contains("::") || one.contains(['=', '[']);
    let word = directives.find(|one| !names_module(one))?;
    Some(format!("node.log.filter: {word:?} is not a level, so info applies; use error, warn, info, debug or trace"))
}

fn normalize_directive(directive: &str) -> String {
    let level = |word: &str| parse::one_of(word, &SYNONYMS).unwrap_or(word.trim()).to_owned();
    match directive.rsplit_once('=') {
        Some((module, word)) => format!("{}={}", module.trim(), level(word)),
        None => level(directive),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_levels_are_translated_or_reported() {
        assert_eq!(normalize("WARNING, quorate::dynamo = err"), "warn,quorate::dynamo=error");
        for kept in ["info,hyper", "quorate", "quorate::trace=trace"] {
            assert_eq!((normalize(kept).as_str(), unknown_level_warning(kept)), (kept, None));
        }
        assert!(unknown_level_warning("hyper=off,inof").unwrap().contains("inof"));
    }
}
