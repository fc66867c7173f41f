//! The JSON of an [`Error`], in which peers exchange it. The HTTP API has its own form.
//!
//! The bytes are those that a 0.8.0 peer sends and expects. They have no field for three facts:
//!
//! | Fact | Encoding |
//! |---|---|
//! | The reason | A last entry of `replicas` without a node, whose state is the reason's name |
//! | The failed condition | The same, with the state `condition POSITION` |
//! | [`InternalCause::HiddenWrite`] | The code `layout_conflict`, which no other reply to a peer has |
//!
//! The last applies only between peers, so they use [`Error::to_peer_json`] and [`Error::from_peer_json`], not serde.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{ContextToken, Error, ErrorCode, ErrorReason, InternalCause, Outcome, ReplicaReport};
use crate::protocol::quorum::Explain;

const CONDITION_PREFIX: &str = "condition ";

/// The serde form of an [`Error`].
#[derive(Serialize, Deserialize)]
#[serde(rename = "Error")]
pub(super) struct ErrorJson {
    code: ErrorCode,
    outcome: Outcome,
    detail: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    required: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    answered: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    n: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    layout: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    replicas: Vec<ReplicaReport>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    retry_after: Option<Duration>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    context: Option<Box<ContextToken>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    explain: Option<Box<Explain>>,
}

impl From<Error> for ErrorJson {
    fn from(error: Error) -> Self {
        let reason = error.reason.map(ErrorReason::name);
        let condition = error.failed_condition.map(|position| format!("{CONDITION_PREFIX}{position}"));
        let nameless = reason.into_iter().chain(condition).map(|state| ReplicaReport { node: String::new(), state });

        Self {
            code: error.code,
            outcome: error.outcome,
            detail: error.detail,
            required: error.required,
            answered: error.answered,
            n: error.n,
            layout: error.layout,
            replicas: error.replicas.into_iter().chain(nameless).collect(),
            retry_after: error.retry_after,
            context: error.context,
            explain: error.explain,
        }
    }
}

impl From<ErrorJson> for Error {
    fn from(json: ErrorJson) -> Self {
        let (nameless, replicas): (Vec<_>, Vec<_>) = json.replicas.into_iter().partition(|entry| entry.node.is_empty());
        let states = || nameless.iter().map(|entry| entry.state.as_str());

        Self {
            code: json.code,
            reason: states().find_map(ErrorReason::parse),
            outcome: json.outcome,
            detail: json.detail,
            required: json.required,
            answered: json.answered,
            n: json.n,
            layout: json.layout,
            replicas: replicas.into(),
            retry_after: json.retry_after,
            context: json.context,
            explain: json.explain,
            failed_condition: states().find_map(|state| state.strip_prefix(CONDITION_PREFIX)?.parse().ok()),
            current: None,
            internal_cause: None,
        }
    }
}

impl Error {
    /// Encodes the error of an operation that a peer has forwarded.
    pub(crate) fn to_peer_json(&self) -> String {
        let is_hidden = self.internal_cause == Some(InternalCause::HiddenWrite);
        let code = if is_hidden { ErrorCode::LayoutConflict } else { self.code };
        serde_json::to_string(&ErrorJson { code, ..self.clone().into() }).unwrap_or_default()
    }

    /// Decodes the error in a peer's reply. A reason that this release does not know is dropped.
    pub(crate) fn from_peer_json(json: &[u8]) -> serde_json::Result<Self> {
        let mut error: Self = serde_json::from_slice(json)?;
        if error.code == ErrorCode::LayoutConflict {
            error.code = ErrorCode::NotServing;
            error.internal_cause = Some(InternalCause::HiddenWrite);
        }
        Ok(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_json_has_the_golden_bytes() {
        let stalled = Error {
            required: Some(2),
            answered: Some(1),
            n: Some(3),
            layout: Some(7),
            replicas: [ReplicaReport { node: "n1".into(), state: "ok".into() }].into(),
            retry_after: Some(Duration::from_millis(50)),
            context: Some(Box::new(ContextToken("token".into()))),
            ..Error::overloaded("stalled").with_reason(ErrorReason::DiskStalled)
        };
        let hidden = Error {
            internal_cause: Some(InternalCause::HiddenWrite),
            ..Error::new(ErrorCode::NotServing, Outcome::Unknown, "hidden")
        };
        let cases = [
            (Error::not_serving("no"), r#"{"code":"not_serving","outcome":"not_applied","detail":"no"}"#),
            (
                stalled,
                concat!(
                    r#"{"code":"overloaded","outcome":"not_applied","detail":"stalled","required":2,"answered":1,"n":3,"#,
                    r#""layout":7,"replicas":[{"node":"n1","state":"ok"},{"node":"","state":"disk_stalled"}],"#,
                    r#""retry_after":{"secs":0,"nanos":50000000},"context":"token"}"#,
                ),
            ),
            (
                Error::refused(ErrorCode::PreconditionFailed, "no").with_failed_condition(Some(2)),
                concat!(
                    r#"{"code":"precondition_failed","outcome":"not_applied","detail":"no","#,
                    r#""replicas":[{"node":"","state":"condition 2"}]}"#,
                ),
            ),
            (hidden, r#"{"code":"layout_conflict","outcome":"unknown","detail":"hidden"}"#),
        ];
        for (error, golden) in cases {
            assert_eq!(error.to_peer_json(), golden);
            assert_eq!(Error::from_peer_json(golden.as_bytes()).unwrap(), error);
        }
    }

    #[test]
    fn unknown_reason_of_a_peer_is_dropped() {
        let json = concat!(
            r#"{"code":"not_yet","outcome":"not_applied","detail":"no","#,
            r#""replicas":[{"node":"","state":"of_a_later_release"}]}"#,
        );
        assert_eq!(Error::from_peer_json(json.as_bytes()).unwrap(), Error::refused(ErrorCode::NotYet, "no"));
    }

    #[test]
    fn serde_keeps_a_layout_conflict_and_its_reason() {
        let error = Error::refused(ErrorCode::LayoutConflict, "no").with_reason(ErrorReason::ForceRequired);
        assert_eq!(serde_json::from_str::<Error>(&serde_json::to_string(&error).unwrap()).unwrap(), error);
    }
}
