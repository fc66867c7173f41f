//! Detection of misspelled `QUORATE_*` environment variables.

use super::keys::KEYS;
use crate::protocol::types::nearest;

/// `QUORATE_*` variables that belong to other commands and that the server ignores silently.
const NON_SERVER_VARIABLES: [&str; 7] = [
    "QUORATE_CA_FILE",
    "QUORATE_TOKEN_FILE",
    "QUORATE_ENDPOINTS",
    "QUORATE_ADMIN_ENDPOINTS",
    "QUORATE_ADMIN_TOKEN_FILE",
    "QUORATE_FENCING_TOKEN",
    "QUORATE_TARGET_DIR",
];

/// Classification of a `QUORATE_*` variable that lacks the `__` section separator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum StrayVariable {
    /// A variable used by another command.
    NotOurs,
    /// A misspelled setting, with the correct variable name.
    Misspelled(String),
    /// An unrelated variable, with the closest valid name. Kubernetes sets such variables for a service named
    /// `quorate`.
    Unknown(String),
}

/// Classifies a `QUORATE_*` variable that lacks the `__` section separator.
pub(super) fn classify_variable(name: &str) -> StrayVariable {
    if NON_SERVER_VARIABLES.contains(&name) {
        return StrayVariable::NotOurs;
    }
    let bare = |text: &str| text.to_lowercase().replace(['_', '.'], "");
    let given = bare(name.strip_prefix("QUORATE_").unwrap_or(name));
    let same = |key: &str| bare(key) == given || key.split_once('.').is_some_and(|(_, rest)| bare(rest) == given);
    match KEYS.iter().find(|(key, ..)| same(key)) {
        Some((key, ..)) => StrayVariable::Misspelled(variable(key)),
        None => {
            let near = nearest(&name.to_lowercase(), KEYS.iter().map(|(key, ..)| *key));
            StrayVariable::Unknown(variable(near.unwrap_or_default()))
        }
    }
}

/// Returns the name of the environment variable that sets `key`.
fn variable(key: &str) -> String {
    format!("QUORATE_{}", key.replace('.', "__").to_uppercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_misspelled_from_unrelated_variables() {
        let cases = [
            ("QUORATE_NODE_DATA_DIR", "QUORATE_NODE__DATA_DIR"),
            ("QUORATE_DATA_DIR", "QUORATE_NODE__DATA_DIR"),
            ("QUORATE_NODE_LIMITS_MAX_VALUE", "QUORATE_NODE__LIMITS__MAX_VALUE"),
            ("QUORATE_LIMITS_MAX_VALUE", "QUORATE_NODE__LIMITS__MAX_VALUE"),
            ("QUORATE_CLUSTER_SECRET", "QUORATE_CLUSTER__SECRET"),
            ("QUORATE_SEEDS", "QUORATE_NODE__SEEDS"),
        ];
        for (given, variable) in cases {
            assert_eq!(classify_variable(given), StrayVariable::Misspelled(variable.into()), "{given}");
        }
        for other in NON_SERVER_VARIABLES {
            assert_eq!(classify_variable(other), StrayVariable::NotOurs);
        }
        // Kubernetes sets these for a service named `quorate`.
        for given in ["QUORATE_SERVICE_HOST", "QUORATE_PORT", "QUORATE_PORT_7400_TCP_ADDR"] {
            assert!(matches!(classify_variable(given), StrayVariable::Unknown(_)), "{given}");
        }
    }
}
