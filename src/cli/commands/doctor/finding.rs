//! The result type of the `quorate doctor` checks.

use serde::Serialize;

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    /// The check passed.
    #[serde(rename = "fine")]
    Passed,
    /// Informational only.
    Note,
    /// The check failed and needs operator action.
    #[serde(rename = "wrong")]
    Failed,
}

/// The result of one check, with a suggested next step if it found a problem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) verdict: Verdict,
    pub(super) text: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(super) next: String,
}

impl Finding {
    pub(super) fn ok(check: &'static str, text: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Passed, text: text.into(), next: String::new() }
    }

    pub(super) fn note(check: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Note, text: text.into(), next: next.into() }
    }

    pub(super) fn failed(check: &'static str, text: impl Into<String>, next: impl Into<String>) -> Self {
        Self { check, verdict: Verdict::Failed, text: text.into(), next: next.into() }
    }
}
