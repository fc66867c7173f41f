use proptest::prelude::*;
use prost::Message as _;

use super::super::{Reply, ReplyBody, Request, RequestBody};
use super::*;
use crate::protocol::membership::GossipView;
use crate::protocol::types::Mono;

const NOW: Mono = Mono(5_000_000);

/// Builds the view of a node that advertises `values`.
fn view(node: u128, values: &[(&str, &str)]) -> GossipView {
    let run = ProcessRun { generation: node as u64, boot: 7 };
    let mut view = GossipView::new(NodeId::from_bits(node), run, NOW);
    for (name, value) in values {
        view.set(Name::new(name).unwrap(), Bytes::copy_from_slice(value.as_bytes())).unwrap();
    }
    view
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn an_exchange_over_the_wire_makes_two_views_equal() {
    let mut a = view(1, &[("name", "a"), ("zone", "x")]);
    let mut b = view(2, &[("name", "b")]);
    assert!(b.remove(NodeId::from_bits(9)));
    let round_trip_request = |body: Gossip| {
        let Ok(Request { ask: Some(RequestBody::Gossip(read)), .. }) =
            Request::decode(&Request::new(RequestBody::Gossip(body)).encode_to_vec()[..])
        else {
            panic!("expected a gossip request")
        };
        read.ask.unwrap()
    };
    let round_trip_reply = |body: GossipReply| {
        let Ok(Reply { tell: Some(ReplyBody::Gossiped(read)), .. }) =
            Reply::decode(&Reply::new(ReplyBody::Gossiped(body)).encode_to_vec()[..])
        else {
            panic!("expected a gossip reply")
        };
        read.tell.unwrap()
    };
    let GossipRequestBody::Hash(wire) = round_trip_request(a.hash().into()) else { panic!("no hash") };
    let digest = b.answer_hash(hash(&wire).unwrap(), 0, NOW).unwrap();
    let GossipReplyBody::Digest(wire) = round_trip_reply(Some(&digest).into()) else { panic!("no digest") };
    assert_eq!(membership::Digest::try_from(&wire), Ok(digest.clone()));
    let (push, events) = a.answer_digest(&digest, 0, NOW);
    assert_eq!(events, []);
    let GossipRequestBody::Push(wire) = round_trip_request((&push).into()) else { panic!("no push") };
    assert_eq!(membership::Push::try_from(&wire), Ok(push.clone()));
    let (delta, _) = b.answer_push(&push, 0, NOW);
    let GossipReplyBody::Delta(wire) = round_trip_reply((&delta).into()) else { panic!("no delta") };
    assert_eq!(membership::Delta::try_from(&wire), Ok(delta.clone()));
    assert_eq!(a.apply(&delta, NOW).len(), 2, "one changed, one removed");
    assert_eq!(a.hash(), b.hash());
    let GossipRequestBody::Hash(wire) = round_trip_request(a.hash().into()) else { panic!("no hash") };
    assert_eq!(b.answer_hash(hash(&wire).unwrap(), 0, NOW), None);
    assert_eq!(round_trip_reply(None.into()), GossipReplyBody::Same(Same {}));
}

/// Pins the encoding, so that messages from the previous release stay readable.
#[test]
fn golden_bytes() {
    let known = membership::DigestEntry {
        node: NodeId::from_bits(1),
        life: ProcessRun { generation: 3, boot: 0x0102_0304_0506_0708 },
        version: 5,
    };
    let digest = membership::Digest {
        scope: DigestScope::Arc(NodeId::from_bits(1), NodeId::from_bits(2)),
        known: vec![known],
        removed: 6,
    };
    let entry = membership::Entry { name: Name::new("zone").unwrap(), value: Bytes::from_static(b"a"), version: 5 };
    let delta = membership::Delta {
        nodes: vec![membership::NodeDelta {
            node: known.node,
            life: known.life,
            base: 4,
            age: Duration::from_millis(1500),
            entries: vec![entry],
        }],
        removed: vec![NodeId::from_bits(9)],
    };
    let push = membership::Push { delta: delta.clone(), wants: vec![known], removed: 6 };
    let one = "00000000000000000000000000000001";
    let two = "00000000000000000000000000000002";
    let six = "00000000000000000000000000000006";
    let nine = "00000000000000000000000000000009";
    let known = format!("0a10{one}1003190807060504030201");
    let node = format!("{known}200428dc0b320b0a047a6f6e651201611805");
    let wire = format!("0a2f{node}1210{nine}");
    for (bytes, golden) in [
        (Gossip::from(ViewHash([0xab; 16])).encode_to_vec(), format!("0a10{}", "ab".repeat(16))),
        (GossipReply::from(None::<&membership::Digest>).encode_to_vec(), "0a00".to_owned()),
        (GossipReply::from(Some(&digest)).encode_to_vec(), format!("12570a1f{known}20051210{one}1a10{two}2210{six}")),
        (GossipReply::from(&delta).encode_to_vec(), format!("1a43{wire}")),
        (Gossip::from(&push).encode_to_vec(), format!("12780a43{wire}121f{known}20051a10{six}")),
    ] {
        assert_eq!(hex(&bytes), golden);
    }
}

fn small_delta() -> Delta {
    let entry = Entry { name: "name".into(), value: Bytes::from_static(b"v"), version: 1 };
    let node = NodeDelta { node: encode_u128(1), entries: vec![entry], ..NodeDelta::default() };
    Delta { nodes: vec![node], removed: vec![encode_u128(2)] }
}

#[test]
fn messages_over_size_limits_are_rejected() {
    assert!(membership::Delta::try_from(&small_delta()).is_ok());
    let corrupted = |spoil: &dyn Fn(&mut Delta)| {
        let mut delta = small_delta();
        spoil(&mut delta);
        membership::Delta::try_from(&delta).unwrap_err()
    };
    let too_many = |what, got, most| BadGossip::TooMany { what, got, most };
    assert_eq!(corrupted(&|delta| delta.nodes[0].node = Bytes::from_static(b"short")), BadGossip::Sixteen(5));
    assert_eq!(corrupted(&|delta| delta.removed[0] = Bytes::new()), BadGossip::Sixteen(0));
    assert_eq!(corrupted(&|delta| delta.nodes[0].entries[0].name.clear()), BadGossip::Name(0));
    assert_eq!(corrupted(&|delta| delta.nodes[0].entries[0].name = "n".repeat(161)), BadGossip::Name(161));
    let large = |delta: &mut Delta| delta.nodes[0].entries[0].value = vec![0; VALUE_MAX + 1].into();
    assert_eq!(corrupted(&large), too_many("bytes in a value", VALUE_MAX + 1, VALUE_MAX));
    let many = |delta: &mut Delta| delta.nodes[0].entries = vec![delta.nodes[0].entries[0].clone(); ENTRIES_MAX + 1];
    assert_eq!(corrupted(&many), too_many("values of a node", ENTRIES_MAX + 1, ENTRIES_MAX));
    let removed = |delta: &mut Delta| delta.removed = vec![encode_u128(2); REMOVED_MAX + 1];
    assert_eq!(corrupted(&removed), too_many("removed ids", REMOVED_MAX + 1, REMOVED_MAX));
    let heavy = |delta: &mut Delta| delta.nodes = vec![delta.nodes[0].clone(); 1000];
    assert!(matches!(corrupted(&heavy), BadGossip::TooMany { what: "bytes in a delta", .. }));

    let known = WireNodeVersion { node: encode_u128(1), ..WireNodeVersion::default() };
    let digest = Digest { known: vec![known.clone(); KNOWN_MAX], removed: encode_u128(0), ..Digest::default() };
    assert!(membership::Digest::try_from(&digest).is_ok());
    let half = Digest { first: Some(encode_u128(1)), ..digest.clone() };
    assert_eq!(membership::Digest::try_from(&half), Err(BadGossip::HalfAScope));
    let long = Digest { known: vec![known.clone(); KNOWN_MAX + 1], ..digest };
    let beyond = too_many("nodes in a digest", KNOWN_MAX + 1, KNOWN_MAX);
    assert_eq!(membership::Digest::try_from(&long), Err(beyond));
    let push = Push { delta: small_delta(), wants: vec![known; KNOWN_MAX + 1], removed: encode_u128(0) };
    let beyond = too_many("nodes asked for", KNOWN_MAX + 1, KNOWN_MAX);
    assert_eq!(membership::Push::try_from(&push), Err(beyond));
    assert_eq!(hash(&Bytes::from_static(b"h")), Err(BadGossip::Sixteen(1)));
}

proptest! {
    #[test]
    fn valid_delta_round_trips(
        ids in prop::collection::vec(any::<u128>(), 0..5),
        values in prop::collection::vec(("[a-z]{1,8}", prop::collection::vec(any::<u8>(), 0..20)), 0..5),
        numbers in any::<[u32; 4]>(),
    ) {
        let [generation, boot, base, age] = numbers.map(u64::from);
        let entries = values.into_iter().zip(1..).map(|((name, value), version)| Entry { name, value: value.into(), version });
        let entries: Vec<Entry> = entries.collect();
        let nodes = ids.iter().map(|node| {
            let entries = entries.clone();
            NodeDelta { node: encode_u128(*node), generation, boot, base, age_ms: age, entries }
        });
        let delta = Delta { nodes: nodes.collect(), removed: ids.iter().map(|node| encode_u128(*node)).collect() };
        let read = membership::Delta::try_from(&delta).unwrap();
        prop_assert_eq!(Delta::from(&read), delta);
    }
}
