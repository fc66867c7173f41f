//! Per-replica request traces, as returned with `explain=1`.
//!
//! The state machines write to an optional [`Recorder`], which identifies replicas by store ID. The caller supplies
//! names, zones and roles once, when it builds the [`Explain`].

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::NoVote;
use crate::protocol::causality::Object;
use crate::protocol::types::{Digest, Mono, StoreId, whole_micros};

/// A trace of which replicas a request contacted and how each responded.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Explain {
    /// Every replica that counts towards the quorum or was contacted, in query order.
    pub replicas: Vec<ExplainedReplica>,
    /// Microseconds from the start of the request to the quorum decision, if one was reached.
    pub decided_us: Option<u64>,
    /// The stale nodes that were sent a read repair.
    pub repaired: Vec<String>,
    /// The nodes for which a hint was stored.
    pub hinted: Vec<String>,
    /// The nodes that were contacted but had not responded by the quorum decision.
    pub late: Vec<String>,
    /// Whether all owners were queried because the first responses did not meet the session floor.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub widened: bool,
    /// The request's trace ID, as it appears in the nodes' logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
}

/// One replica's part in a request.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedReplica {
    /// The node's name.
    pub node: String,
    /// The node's zone.
    pub zone: String,
    /// The node's role for this key.
    pub role: Role,
    /// Microseconds from the start of the request until this replica was contacted, if it was.
    pub sent_us: Option<u64>,
    /// Microseconds from the start of the request until this replica responded or failed.
    pub answered_us: Option<u64>,
    /// The replica's response.
    pub result: Option<ReplicaResult>,
    /// The dots (version IDs) of the replica's siblings, if it reported them.
    pub dots: Vec<String>,
    /// The digest of the replica's copy, as in an `ETag`. Replicas that agree have equal digests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// Whether this was a hedged request, sent because another replica was slow.
    pub hedged: bool,
    /// Whether the response counted towards the quorum.
    pub counted: bool,
}

/// A node's role for a key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// The node owns a replica of the key.
    Owner,
    /// The node becomes an owner once it has synced.
    Joining,
    /// The node stores a hint for an owner.
    Fallback,
}

/// A replica's response to a read or write.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaResult {
    /// The replica returned its object.
    Value,
    /// The replica's digest matches the coordinator's copy.
    Same,
    /// The replica does not have the key.
    NotFound,
    /// The replica did not respond in time.
    Timeout,
    /// The replica had a storage error.
    Error,
    /// The replica rejected the request.
    Refused,
    /// The replica is not fully synced.
    Syncing,
    /// The replica was unreachable.
    Down,
    /// The replica acknowledged the write.
    Acked,
    /// The replica acknowledged the write after flushing it to disk.
    Flushed,
}

impl From<NoVote> for ReplicaResult {
    fn from(reason: NoVote) -> Self {
        match reason {
            NoVote::Failed => Self::Error,
            NoVote::Refused => Self::Refused,
            NoVote::Syncing => Self::Syncing,
            NoVote::Unreachable => Self::Down,
            NoVote::TimedOut => Self::Timeout,
        }
    }
}

/// A replica's name, zone and role, for display in an [`Explain`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaDescription {
    /// The node's name.
    pub node: String,
    /// The node's zone.
    pub zone: String,
    /// The node's role for this key.
    pub role: Role,
}

/// The events recorded for one replica.
#[derive(Clone, Debug)]
struct Row {
    id: StoreId,
    sent: Option<Mono>,
    answered: Option<Mono>,
    result: Option<ReplicaResult>,
    dots: Vec<String>,
    digest: Option<Digest>,
    hedged: bool,
    counted: bool,
    repaired: bool,
    hinted: bool,
    late: bool,
}

const TYPICAL_REPLICAS: usize = 3;

/// A timed log of one operation's replica requests and responses.
#[derive(Clone, Debug)]
pub struct Recorder {
    began: Mono,
    decided: Option<Mono>,
    widened: bool,
    /// Whether to record each replica's dots and digest.
    records_versions: bool,
    rows: Vec<Row>,
}

impl Recorder {
    /// Creates a recorder for a request that started at `began`.
    #[must_use]
    pub const fn new(began: Mono) -> Self {
        Self { began, decided: None, widened: false, records_versions: true, rows: Vec::new() }
    }

    /// Creates a recorder that omits dots and digests. It is cheap enough to use on every request for the slow request
    /// log.
    #[must_use]
    pub(crate) fn without_versions(began: Mono) -> Self {
        Self { records_versions: false, ..Self::new(began) }
    }

    /// Adds replicas to the trace in this order, whether or not they are contacted later.
    pub fn expect(&mut self, ids: impl IntoIterator<Item = StoreId>) {
        self.rows.reserve(TYPICAL_REPLICAS);
        for id in ids {
            self.row(id);
        }
    }

    /// Records a request to a replica.
    pub fn sent(&mut self, now: Mono, id: StoreId, hedged: bool) {
        let row = self.row(id);
        row.sent = row.sent.or(Some(now));
        row.hedged |= hedged;
    }

    /// Records a replica's response or failure, replacing any earlier one. A response after the decision remains listed
    /// as late.
    pub fn answered(&mut self, now: Mono, id: StoreId, result: ReplicaResult, stored: Option<&Object>) {
        let stored = if self.records_versions { stored } else { None };
        let row = self.row(id);
        row.answered = Some(now);
        row.result = Some(result);
        row.dots = stored.map_or_else(Vec::new, versions);
        row.digest = stored.map(Object::digest);
    }

    /// Records the quorum decision. `counted` selects the replicas that counted towards it.
    pub fn decided(&mut self, now: Mono, counted: impl Fn(StoreId) -> bool) {
        if self.decided.is_none() {
            self.decided = Some(now);
            for row in &mut self.rows {
                row.counted = counted(row.id);
                row.late = row.sent.is_some() && row.answered.is_none();
            }
        }
    }

    /// Records that all owners were queried to meet a session floor.
    pub const fn widened(&mut self) {
        self.widened = true;
    }

    /// Records that a read repair was sent to a replica.
    pub fn repaired(&mut self, id: StoreId) {
        self.row(id).repaired = true;
    }

    /// Records that a hint was stored for an owner.
    pub fn hinted(&mut self, id: StoreId) {
        self.row(id).hinted = true;
    }

    /// Builds the trace recorded so far, naming each replica with `describe`.
    #[must_use]
    pub fn explain(&self, describe: impl Fn(StoreId) -> ReplicaDescription) -> Explain {
        let since = |at: Mono| whole_micros(at.since(self.began));
        let names = |wanted: fn(&Row) -> bool| {
            self.rows.iter().filter(|row| wanted(row)).map(|row| describe(row.id).node).collect()
        };

        let replica = |row: &Row| {
            let ReplicaDescription { node, zone, role } = describe(row.id);
            ExplainedReplica {
                node,
                zone,
                role,
                sent_us: row.sent.map(since),
                answered_us: row.answered.map(since),
                result: row.result,
                dots: row.dots.clone(),
                digest: row.digest.map(|digest| digest.to_string()),
                hedged: row.hedged,
                counted: row.counted,
            }
        };

        Explain {
            replicas: self.rows.iter().map(replica).collect(),
            decided_us: self.decided.map(since),
            repaired: names(|row| row.repaired),
            hinted: names(|row| row.hinted),
            late: names(|row| row.late),
            widened: self.widened,
            trace: None,
        }
    }

    fn row(&mut self, id: StoreId) -> &mut Row {
        let index = self.rows.iter().position(|row| row.id == id).unwrap_or_else(|| {
            self.rows.push(Row {
                id,
                sent: None,
                answered: None,
                result: None,
                dots: Vec::new(),
                digest: None,
                hedged: false,
                counted: false,
                repaired: false,
                hinted: false,
                late: false,
            });
            self.rows.len() - 1
        });
        &mut self.rows[index]
    }
}

/// Returns the dots of an object's versions. Those of a counter, set or map are its heads, not its entries.
fn versions(object: &Object) -> Vec<String> {
    let has_entries = object.is_mergeable();
    let versions = object.siblings().iter().filter(|sibling| !has_entries || sibling.is_head());
    versions.map(|sibling| sibling.dot.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explain_reports_replica_names_results_and_timings() {
        let id = StoreId::from_bits;
        let mut recorder = Recorder::new(Mono(1_000));
        recorder.expect([id(1), id(2), id(3), id(4)]);
        recorder.sent(Mono(1_010), id(1), false);
        recorder.sent(Mono(1_020), id(2), false);
        recorder.answered(Mono(1_015), id(1), ReplicaResult::NotFound, None);
        recorder.sent(Mono(1_200), id(3), true);
        recorder.answered(Mono(1_300), id(3), ReplicaResult::Same, None);
        recorder.decided(Mono(1_310), |candidate| candidate != id(2));
        recorder.repaired(id(1));
        recorder.hinted(id(2));
        recorder.widened();
        recorder.answered(Mono(1_400), id(2), NoVote::TimedOut.into(), None);
        let explain = recorder.explain(|store_id| ReplicaDescription {
            node: format!("n{}", store_id.bits()),
            zone: "z".into(),
            role: Role::Owner,
        });
        let json = serde_json::to_value(&explain).unwrap();
        assert_eq!(json["decided_us"], 310);
        assert_eq!(json["late"], serde_json::json!(["n2"]));
        assert_eq!(json["repaired"], serde_json::json!(["n1"]));
        assert_eq!(json["hinted"], serde_json::json!(["n2"]));
        assert_eq!(json["widened"], true);
        assert_eq!(
            json["replicas"][2],
            serde_json::json!({"node": "n3", "zone": "z", "role": "owner", "sent_us": 200, "answered_us": 300,
                "result": "same", "dots": [], "hedged": true, "counted": true})
        );
        assert_eq!(json["replicas"][1]["result"], "timeout");
        assert_eq!(json["replicas"][3]["sent_us"], serde_json::Value::Null);
        assert_eq!(serde_json::from_value::<Explain>(json).unwrap(), explain);
    }
}
