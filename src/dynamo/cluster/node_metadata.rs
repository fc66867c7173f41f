//! Encoding and decoding of the attributes that a node advertises in gossip.
//!
//! Values are text, for easy inspection. For compatibility with newer nodes, unknown attributes are relayed unchanged
//! and unparsable values count as absent. Frequently changing values are rounded, so an idle cluster sends no updates.

use std::fmt;

use bytes::Bytes;

use crate::protocol::membership::{GossipState, Name};
use crate::protocol::ring::{Layout, Tracker};
use crate::protocol::types::{Incarnation, StoreId, Wall};

/// Health of a node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskState {
    /// The disk accepts writes.
    Ok,
    /// Free space has reached the reserve; deletes are the only writes accepted.
    DeletesOnly,
    /// The disk has failed; only reads are served.
    ReadOnly,
}

impl DiskState {
    const NAMES: [(Self, &str); 3] =
        [(Self::Ok, "ok"), (Self::DeletesOnly, "deletes_only"), (Self::ReadOnly, "read_only")];

    /// Returns the state's name as used in gossip.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        Self::NAMES.into_iter().find(|(state, _)| *state == self).map_or("ok", |(_, word)| word)
    }

    fn read(text: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(_, word)| *word == text).map(|(state, _)| state)
    }
}

/// Version and hash of the newest layout a node knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LayoutHead {
    /// The layout version.
    pub version: u64,
    /// The layout's content hash.
    pub hash: String,
}

impl LayoutHead {
    /// Returns the version and hash of `layout`.
    #[must_use]
    pub fn of(layout: &Layout) -> Self {
        Self { version: layout.version(), hash: layout.hash().to_string() }
    }
}

/// A node's gossiped attributes. A field is `None` if it is missing or cannot be parsed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeMetadata {
    /// The node's name.
    pub name: Option<String>,
    /// The node's region.
    pub region: Option<String>,
    /// The node's zone.
    pub zone: Option<String>,
    /// Address for connections from other nodes.
    pub peer_address: Option<String>,
    /// Address for client connections.
    pub client_address: Option<String>,
    /// Identity of the node's data directory.
    pub store: Option<StoreId>,
    /// The incarnation under which the node assigns versions to writes.
    pub incarnation: Option<Incarnation>,
    /// The newest layout the node knows.
    pub head: Option<LayoutHead>,
    /// The node's progress through layout changes.
    pub tracker: Option<Tracker>,
    /// Hash of the node's bucket settings table.
    pub buckets: Option<String>,
    /// Oldest and newest supported protocol versions.
    pub protocol: Option<(u16, u16)>,
    /// The node's software version.
    pub software: Option<String>,
    /// Bytes used on the data directory's file system, rounded down to 1% of its size.
    pub used_bytes: Option<u64>,
    /// Health of the node's disk.
    pub disk: Option<DiskState>,
    /// Process start time, by the node's wall clock.
    pub started_at: Option<Wall>,
}

const NAME: &str = "name";
const REGION: &str = "region";
const ZONE: &str = "zone";
const PEER_ADDRESS: &str = "peer_address";
const CLIENT_ADDRESS: &str = "client_address";
const STORE: &str = "store";
const INCARNATION: &str = "incarnation";
const HEAD: &str = "layout";
const TRACKER: &str = "tracker";
const BUCKETS: &str = "buckets";
const PROTOCOL: &str = "protocol";
const SOFTWARE: &str = "version";
const USED: &str = "used_bytes";
const DISK: &str = "disk";
const STARTED: &str = "started_ms";

impl NodeMetadata {
    /// Encodes the fields that are present as gossip name/value pairs.
    #[must_use]
    pub fn values(&self) -> Vec<(Name, Bytes)> {
        fn text<T: fmt::Display>(value: Option<T>) -> Option<String> {
            value.map(|value| value.to_string())
        }
        let all = [
            (NAME, self.name.clone()),
            (REGION, self.region.clone()),
            (ZONE, self.zone.clone()),
            (PEER_ADDRESS, self.peer_address.clone()),
            (CLIENT_ADDRESS, self.client_address.clone()),
            (STORE, self.store.map(|store| format!("{:032x}", store.bits()))),
            (INCARNATION, self.incarnation.map(|incarnation| format!("{:032x}", incarnation.0))),
            (HEAD, self.head.as_ref().map(|head| format!("{} {}", head.version, head.hash))),
            (TRACKER, self.tracker.as_ref().map(tracker_text)),
            (BUCKETS, self.buckets.clone()),
            (PROTOCOL, self.protocol.map(|(oldest, newest)| format!("{oldest} {newest}"))),
            (SOFTWARE, self.software.clone()),
            (USED, text(self.used_bytes)),
            (DISK, self.disk.map(|disk| disk.as_str().to_owned())),
            (STARTED, text(self.started_at.map(|wall| wall.0))),
        ];
        let named = |(name, value): (&str, Option<String>)| Some((Name::new(name).ok()?, Bytes::from(value?)));
        all.into_iter().filter_map(named).collect()
    }

    /// Parses a node's gossip state, ignoring unknown and invalid values.
    #[must_use]
    pub fn read(state: &GossipState) -> Self {
        let text = |name: &str| {
            let value = state.get(&Name::new(name).ok()?)?;
            String::from_utf8(value.to_vec()).ok()
        };
        let hex = |name| u128::from_str_radix(&text(name)?, 16).ok();
        let pair = |name| text(name)?.split_once(' ').map(|(one, two)| (one.to_owned(), two.to_owned()));
        let head = |(version, hash): (String, String)| Some(LayoutHead { version: version.parse().ok()?, hash });
        let versions = |(oldest, newest): (String, String)| Some((oldest.parse().ok()?, newest.parse().ok()?));
        Self {
            name: text(NAME),
            region: text(REGION),
            zone: text(ZONE),
            peer_address: text(PEER_ADDRESS),
            client_address: text(CLIENT_ADDRESS),
            store: hex(STORE).map(StoreId::from_bits),
            incarnation: hex(INCARNATION).map(Incarnation),
            head: pair(HEAD).and_then(head),
            tracker: text(TRACKER).and_then(|text| read_tracker(&text)),
            buckets: text(BUCKETS),
            protocol: pair(PROTOCOL).and_then(versions),
            software: text(SOFTWARE),
            used_bytes: text(USED).and_then(|text| text.parse().ok()),
            disk: text(DISK).and_then(|text| DiskState::read(&text)),
            started_at: text(STARTED).and_then(|text| text.parse().ok()).map(Wall),
        }
    }
}

/// Formats a tracker as `ack sync_ack synced,...`, for example `7 6 6,7`.
fn tracker_text(tracker: &Tracker) -> String {
    let synced: Vec<String> = tracker.synced.iter().map(u64::to_string).collect();
    format!("{} {} {}", tracker.ack, tracker.sync_ack, synced.join(","))
}

fn read_tracker(text: &str) -> Option<Tracker> {
    let mut words = text.split(' ');
    let ack = words.next()?.parse().ok()?;
    let sync_ack = words.next()?.parse().ok()?;
    let synced = words.next()?;
    let versions = synced.split(',').filter(|version| !version.is_empty());
    let synced = versions.map(|version| version.parse().ok()).collect::<Option<_>>()?;
    words.next().is_none().then_some(Tracker { ack, synced, sync_ack })
}

/// Returns the used bytes, rounded down to a multiple of 1% of `total`.
pub(super) fn rounded_used_bytes(free: u64, total: u64) -> u64 {
    let step = (total / 100).max(1);
    total.saturating_sub(free) / step * step
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::membership::{GossipView, ProcessRun};
    use crate::protocol::types::{Mono, NodeId};

    fn full_metadata() -> NodeMetadata {
        NodeMetadata {
            name: Some("n1".into()),
            region: Some("eu".into()),
            zone: Some("a".into()),
            peer_address: Some("10.0.0.1:7402".into()),
            client_address: Some("10.0.0.1:7400".into()),
            store: Some(StoreId::from_bits(1)),
            incarnation: Some(Incarnation(u128::MAX)),
            head: Some(LayoutHead { version: 7, hash: "abc".into() }),
            tracker: Some(Tracker { ack: 7, synced: [6, 7].into(), sync_ack: 6 }),
            buckets: Some("00".into()),
            protocol: Some((1, 2)),
            software: Some("0.1.0".into()),
            used_bytes: Some(10),
            disk: Some(DiskState::DeletesOnly),
            started_at: Some(Wall(5)),
        }
    }

    fn parse_values(values: Vec<(Name, Bytes)>) -> NodeMetadata {
        let node = NodeId::from_bits(1);
        let mut view = GossipView::new(node, ProcessRun { generation: 1, boot: 1 }, Mono(0));
        for (name, value) in values {
            assert_eq!(view.set(name, value), Ok(true));
        }
        NodeMetadata::read(view.get(node).unwrap())
    }

    #[test]
    fn metadata_round_trips() {
        assert_eq!(full_metadata().values().len(), 15, "every field is encoded");
        assert_eq!(parse_values(full_metadata().values()), full_metadata());
        assert_eq!(parse_values(Vec::new()), NodeMetadata::default());
        for (state, word) in DiskState::NAMES {
            assert_eq!((state.as_str(), DiskState::read(word)), (word, Some(state)));
        }
    }

    #[test]
    fn unknown_and_invalid_values_are_ignored() {
        let odd = |name, value: &'static [u8]| (Name::new(name).unwrap(), Bytes::from_static(value));
        let metadata = parse_values(vec![
            odd(NAME, b"n1"),
            odd(ZONE, &[0xff]),
            odd(HEAD, b"seven"),
            odd(PROTOCOL, b"1 2 3"),
            odd(TRACKER, b"1 2 3,x"),
            odd(DISK, b"on fire"),
            odd(INCARNATION, b"-"),
            odd("what newer nodes say", b"?"),
        ]);
        assert_eq!(metadata, NodeMetadata { name: Some("n1".into()), ..NodeMetadata::default() });
    }

    #[test]
    fn disk_usage_is_rounded_to_one_percent() {
        assert_eq!(rounded_used_bytes(1000, 1000), 0);
        assert_eq!(
            (rounded_used_bytes(991, 1000), rounded_used_bytes(990, 1000), rounded_used_bytes(500, 1000)),
            (0, 10, 500)
        );
        assert_eq!((rounded_used_bytes(0, 0), rounded_used_bytes(2, 1), rounded_used_bytes(0, 50)), (0, 0, 50));
    }
}
