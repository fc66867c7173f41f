//! Jepsen-style histories of client requests and responses.
//!
//! One process records all clients on its own clock, so line order is event order. **ok** is a success, and **fail**
//! means that nothing was applied. **info** (timeout, reset, 5xx after sending) means that the operation may take
//! effect at any later time. An operation that never completes counts as info.
//!
//! Contexts are opaque to clients, but the recorder has the cluster secret and stores decoded version vectors and dots.
//! The text format is one JSON object per line.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::protocol::causality::{Dot, VersionVector};
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ActorId, Stamp};

/// Operation type.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    /// Read.
    Get,
    /// Write a value.
    Put,
    /// Write a tombstone.
    Delete,
}

/// Invocation of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Invoke {
    /// Client number.
    pub client: u32,
    /// Node that received the request.
    pub node: u32,
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: String,
    /// Operation type.
    pub verb: Verb,
    /// Number of replicas required: R for a read, W for a write.
    pub level: u8,
    /// The value to write: unique in the whole history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Context sent with a write, or `None` for a blind write.
    #[serde(default, with = "text::maybe_vector", skip_serializing_if = "Option::is_none")]
    pub context: Option<VersionVector>,
    /// A PUT under `blind_writes = overwrite`: without a context it supersedes what its coordinator sees.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub overwrite: bool,
    /// Whether the written value has a TTL.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expires: bool,
    /// Whether this is a final read, made at R = all on the healed, idle cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last: bool,
}

/// Sibling returned in a response.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Shown {
    /// The sibling's dot.
    #[serde(with = "text::dot")]
    pub dot: Dot,
    /// The sibling's value, or `None` for a tombstone.
    pub value: Option<String>,
}

/// Response to a successful operation.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Answered {
    /// Dot assigned to a write.
    #[serde(default, with = "text::maybe_dot", skip_serializing_if = "Option::is_none")]
    pub dot: Option<Dot>,
    /// Context returned to the client. Always present for a read, optional for a write.
    #[serde(default, with = "text::maybe_vector", skip_serializing_if = "Option::is_none")]
    pub context: Option<VersionVector>,
    /// The object's full version vector, decoded from the floor token. The client cannot use it as a context.
    #[serde(default, with = "text::maybe_vector", skip_serializing_if = "Option::is_none")]
    pub seen: Option<VersionVector>,
    /// Siblings returned to the client.
    #[serde(default)]
    pub shown: Vec<Shown>,
}

/// Invocation or completion of an operation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// An operation begins.
    Invoke(Invoke),
    /// The operation succeeded.
    Ok(Answered),
    /// The operation was definitely not applied.
    Fail {
        /// Error message.
        error: String,
    },
    /// The operation may have been applied, or may be applied later.
    Info {
        /// Error message.
        error: String,
    },
}

/// One timestamped event in a history.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Line {
    /// The recorder's clock, in microseconds.
    pub at: u64,
    /// Operation number, shared by its invocation and completion.
    pub op: u64,
    /// The recorded event.
    #[serde(flatten)]
    pub event: Event,
}

/// Error for a history line that cannot be parsed.
#[derive(Debug, Error)]
#[error("line {line} of the history: {error}")]
pub struct BadLine {
    /// Line number, starting at 1.
    pub line: usize,
    /// Parse error.
    pub error: serde_json::Error,
}

/// History recorder shared by all clients of a run.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<(u64, Vec<Line>)>);

impl Recorder {
    /// Records an invocation and returns its operation number.
    pub fn invoke(&self, at: u64, invoke: Invoke) -> u64 {
        let mut state = self.0.lock();
        let op = state.0;
        state.0 += 1;
        state.1.push(Line { at, op, event: Event::Invoke(invoke) });
        op
    }

    /// Records the completion of operation `op`.
    pub fn end(&self, at: u64, op: u64, event: Event) {
        self.0.lock().1.push(Line { at, op, event });
    }

    /// Returns the history so far.
    #[must_use]
    pub fn lines(&self) -> Vec<Line> {
        self.0.lock().1.clone()
    }
}

/// Serializes a history as JSON lines.
#[must_use]
pub fn write(lines: &[Line]) -> String {
    let json = |line| serde_json::to_string(line).expect("history lines always serialize to JSON");
    lines.iter().map(|line| json(line) + "\n").collect()
}

/// Parses the output of [`write()`], skipping empty lines.
///
/// # Errors
/// Returns the first line that is not a valid event.
pub fn read(text: &str) -> Result<Vec<Line>, BadLine> {
    let filled = text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty());
    filled.map(|(at, line)| serde_json::from_str(line).map_err(|error| BadLine { line: at + 1, error })).collect()
}

/// Parses a dot in its `Display` format: `actor@stamp`, both in hexadecimal.
#[must_use]
pub(crate) fn parse_dot(text: &str) -> Option<Dot> {
    let (actor, stamp) = text.split_once('@')?;
    let actor = u64::from_str_radix(actor, 16).ok()?;
    Some(Dot::new(ActorId(actor), Stamp(u64::from_str_radix(stamp, 16).ok()?)))
}

/// Serde adapters that represent dots and version vectors as text.
mod text {
    use serde::Deserializer;

    use super::{Dot, parse_dot};

    fn parse<E: serde::de::Error>(text: &str) -> Result<Dot, E> {
        parse_dot(text).ok_or_else(|| E::custom(format!("invalid dot {text:?}: expected actor@stamp in hexadecimal")))
    }

    pub(super) mod dot {
        use super::{Deserializer, Dot};

        pub(in super::super) fn serialize<S: serde::Serializer>(dot: &Dot, to: S) -> Result<S::Ok, S::Error> {
            to.collect_str(dot)
        }

        pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Dot, D::Error> {
            super::parse(&<String as super::super::Deserialize>::deserialize(from)?)
        }
    }

    pub(super) mod maybe_dot {
        use super::{Deserializer, Dot};

        pub(in super::super) fn serialize<S: serde::Serializer>(dot: &Option<Dot>, to: S) -> Result<S::Ok, S::Error> {
            to.serialize_some(&dot.map(|dot| dot.to_string()))
        }

        pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Dot>, D::Error> {
            let text = <Option<String> as super::super::Deserialize>::deserialize(from)?;
            text.map(|text| super::parse(&text)).transpose()
        }
    }

    pub(super) mod maybe_vector {
        use super::Deserializer;
        use crate::protocol::causality::VersionVector;

        pub(in super::super) fn serialize<S: serde::Serializer>(
            vector: &Option<VersionVector>,
            to: S,
        ) -> Result<S::Ok, S::Error> {
            let dots = vector.as_ref().map(|vector| vector.iter().map(|dot| dot.to_string()).collect::<Vec<_>>());
            serde::Serialize::serialize(&dots, to)
        }

        pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
            from: D,
        ) -> Result<Option<VersionVector>, D::Error> {
            let dots = <Option<Vec<String>> as super::super::Deserialize>::deserialize(from)?;
            dots.map(|dots| dots.iter().map(|text| super::parse(text)).collect()).transpose()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_round_trips_through_json() {
        let dot = Dot::new(ActorId(0xa1), Stamp(7));
        let recorder = Recorder::default();
        let invoke = Invoke {
            client: 1,
            node: 2,
            bucket: "b".into(),
            key: "k\n\"é".into(),
            verb: Verb::Put,
            level: 2,
            value: Some("e1".into()),
            context: Some(VersionVector::from_iter([dot])),
            overwrite: false,
            expires: true,
            last: false,
        };
        let op = recorder.invoke(5, invoke.clone());
        let shown = vec![Shown { dot, value: None }];
        let answered = Answered { dot: Some(dot), context: None, seen: Some([dot].into_iter().collect()), shown };
        recorder.end(6, op, Event::Ok(answered));
        let other = recorder.invoke(7, Invoke { context: None, value: None, verb: Verb::Get, ..invoke });
        recorder.end(8, other, Event::Info { error: "no answer in time".into() });
        let text = write(&recorder.lines());
        assert_eq!(read(&text).unwrap(), recorder.lines());
        assert_eq!(text.lines().count(), 4);
        assert!(text.contains(r#""dot":"00000000000000a1@0000000000000007""#), "{text}");
    }

    #[test]
    fn parse_error_reports_line_and_cause() {
        assert_eq!(read("\n{}\n").unwrap_err().line, 2);
        let invalid = r#"{"at":1,"op":1,"event":"ok","dot":"zz@1"}"#;
        assert!(read(invalid).unwrap_err().to_string().contains("invalid dot"));
    }
}
