//! Converts a fleet member's report to and from its peer message.

use std::time::Duration;

use bytes::Bytes;

use crate::platform::transport::messages::fleet::{FleetReply, MissingMember, WireCopy, WireHistory, WireTransfers};
use crate::protocol::ring::fleet::rules::{Absence, Report};
use crate::protocol::ring::fleet::{FleetState, History, LossMark, Partitions, RegionalCopy, Transferred};
use crate::protocol::types::{ClusterId, StoreId, Wall};

/// A report and its sender.
pub(super) struct Answer {
    pub(super) store: StoreId,
    pub(super) is_leaving: bool,
    pub(super) report: Report,
}

impl Answer {
    pub(super) fn encode(&self) -> FleetReply {
        let Report { history, has_majority, has_removed_caller, missing, is_cut_off, copies, transferred } =
            &self.report;
        let encode_copy = |copy: &RegionalCopy| WireCopy {
            source: Bytes::copy_from_slice(copy.source.as_bytes()),
            until_layout: copy.until_layout,
        };
        let encode_absence = |(store, absence): (&StoreId, &Absence)| MissingMember {
            store: Bytes::copy_from_slice(store.as_bytes()),
            missing_ms: u64::try_from(absence.duration.as_millis()).unwrap_or(u64::MAX),
            is_gone: absence.is_gone,
        };
        let encode_transfers = |(source, partitions): (&StoreId, &Partitions)| WireTransfers {
            source: Bytes::copy_from_slice(source.as_bytes()),
            partitions: partitions.0.clone(),
        };
        FleetReply {
            store: Bytes::copy_from_slice(self.store.as_bytes()),
            is_leaving: self.is_leaving,
            history: history.map(encode_history),
            has_majority: *has_majority,
            has_removed_caller: *has_removed_caller,
            missing: missing.iter().map(encode_absence).collect(),
            addresses: Vec::new(),
            written_names: Vec::new(),
            is_cut_off: *is_cut_off,
            copies: copies.iter().map(encode_copy).collect(),
            placed_since: transferred.placed_since,
            transferred: transferred.by_source.iter().map(encode_transfers).collect(),
        }
    }

    pub(super) fn decode(reply: &FleetReply) -> Option<Self> {
        let decode_absence = |member: &MissingMember| {
            let absence = Absence { duration: Duration::from_millis(member.missing_ms), is_gone: member.is_gone };
            Some((StoreId::from_slice(&member.store)?, absence))
        };
        let store = StoreId::from_slice(&reply.store)?;
        let decode_copy = |copy: &WireCopy| {
            Some(RegionalCopy {
                holder: store,
                source: StoreId::from_slice(&copy.source)?,
                until_layout: copy.until_layout,
            })
        };
        let decode_transfers =
            |wire: &WireTransfers| Some((StoreId::from_slice(&wire.source)?, Partitions(wire.partitions.clone())));
        let by_source = reply.transferred.iter().filter_map(decode_transfers).collect();
        let report = Report {
            history: match &reply.history {
                Some(history) => Some(decode_history(history)?),
                None => None,
            },
            has_majority: reply.has_majority,
            has_removed_caller: reply.has_removed_caller,
            missing: reply.missing.iter().map(decode_absence).collect::<Option<_>>()?,
            is_cut_off: reply.is_cut_off,
            copies: reply.copies.iter().filter_map(decode_copy).collect(),
            transferred: Transferred { placed_since: reply.placed_since, by_source },
        };
        Some(Self { store, is_leaving: reply.is_leaving, report })
    }
}

fn encode_history(History { cluster, state, version, members }: History) -> WireHistory {
    WireHistory {
        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
        founded_at_ms: state.founded_at.0,
        branch: state.branch,
        losses: state.losses,
        mark: state.mark.code().into(),
        version,
        members,
    }
}

fn decode_history(wire: &WireHistory) -> Option<History> {
    let state = FleetState {
        founded_at: Wall(wire.founded_at_ms),
        branch: wire.branch,
        losses: wire.losses,
        mark: LossMark::from_code(wire.mark)?,
    };
    Some(History {
        cluster: ClusterId::from_slice(&wire.cluster)?,
        state,
        version: wire.version,
        members: wire.members,
    })
}
