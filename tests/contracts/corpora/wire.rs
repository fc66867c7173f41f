//! Fuzz corpora for frames, handshakes and peer messages.

use bytes::Bytes;
use prost::Message;
use quorate::platform::env::Entropy;
use quorate::platform::transport::frame::FrameKind;
use quorate::platform::transport::handshake::{Greeting, Handshake, HandshakeStep, Role, Secrets, encode_hello};
use quorate::platform::transport::messages::buckets::{BucketEntry, BucketTable};
use quorate::platform::transport::messages::gossip::{Gossip, GossipReply};
use quorate::platform::transport::messages::layouts::{
    AbortProposalsRequest, Ballot, Digests, Layouts, LayoutsReply, ListDigests, PaxosReplyBody, Promised,
    WireKeyDigest, WirePaxosReply, WirePaxosRequest, WireTracker,
};
use quorate::platform::transport::messages::lists::{
    List, ListKeysReply, ListedKey, UnlistedPartition, WirePartitionEpochs,
};
use quorate::platform::transport::messages::{
    self, BarrierReply, BarrierRequest, CopyStatus, Fetch, ForwardedRead, ForwardedWrite, Heartbeat, Page, PageEntry,
    Probe, ProbeReply, Read, ReadReply, RefusalCode, Reply, ReplyBody, Request, RequestBody, Target, Write, WriteAck,
    WriteBatchReply, WriteOutcome, Writes,
};
use quorate::protocol::membership::{GossipView, Name, ProcessRun};
use quorate::protocol::types::{Mono, NodeId};

#[path = "../../../fuzz/entry/wire.rs"]
#[allow(unreachable_pub)]
mod entry;

use super::{replay_corpus, save, should_regenerate};

fn target() -> Target {
    Target { bucket: "b".into(), generation: 1, key: Bytes::from_static(b"key") }
}

/// Returns both sides of a gossip exchange: hash and push requests, digest and delta replies.
fn gossip() -> ([Gossip; 2], [GossipReply; 2]) {
    let now = Mono(1);
    let view = |node, zone: &'static str| {
        let mut view = GossipView::new(NodeId::from_bits(node), ProcessRun { generation: 2, boot: 3 }, now);
        view.set(Name::new("zone").unwrap(), Bytes::from_static(zone.as_bytes())).unwrap();
        view
    };
    let (mine, mut theirs) = (view(1, "a"), view(2, "b"));
    assert!(theirs.remove(NodeId::from_bits(9)));
    let digest = theirs.digest(0, now);
    let (push, _) = mine.answer_digest(&digest, 0, now);
    let (delta, _) = theirs.answer_push(&push, 0, now);
    ([mine.hash().into(), (&push).into()], [Some(&digest).into(), (&delta).into()])
}

fn buckets() -> BucketTable {
    let entry = BucketEntry { bucket: "b".into(), settings: Bytes::from_static(&[1; 40]) };
    BucketTable { hash: Bytes::from_static(&[8; 16]), entries: vec![entry] }
}

fn requests() -> Vec<(&'static str, RequestBody)> {
    let record = Bytes::from_static(b"a record");
    let ([hash, push], _) = gossip();
    let ballot = Ballot { round: 1, node: Bytes::from_static(&[7; 16]), proposal: 5 };
    let decide = WirePaxosRequest { decision: Bytes::from_static(&[9; 32]), ballot, value: Some(record.clone()) };
    let list = ListDigests { partition: 9, after: Bytes::new(), to: Bytes::from_static(b"to"), most: 100 };
    vec![
        ("gossip-hash", RequestBody::Gossip(hash)),
        ("gossip-push", RequestBody::Gossip(push)),
        ("probe", RequestBody::Probe(Probe { weight: 1, by_plan: false })),
        ("heartbeat", RequestBody::Heartbeat(Heartbeat { wall_ms: 1, state: 7, progress: 3 })),
        ("read", RequestBody::Read(Read { target: target(), have: Some(record.clone()), to_mend: true })),
        (
            "write",
            RequestBody::Write(Write {
                target: target(),
                record: record.clone(),
                epoch: 4,
                flush: true,
                repair: false,
            }),
        ),
        (
            "writes",
            RequestBody::Writes(Writes {
                writes: vec![
                    Write { target: target(), record: record.clone(), epoch: 4, flush: false, repair: true };
                    2
                ],
            }),
        ),
        (
            "handed-read",
            RequestBody::HandedRead(ForwardedRead {
                target: target(),
                level: "one".into(),
                floor: Some(Bytes::from_static(&[0; 16])),
                ..ForwardedRead::default()
            }),
        ),
        (
            "handed-write",
            RequestBody::HandedWrite(ForwardedWrite {
                target: target(),
                level: "quorum".into(),
                payload: messages::Payload { value: Some(record), ..messages::Payload::default() },
                ..ForwardedWrite::default()
            }),
        ),
        (
            "fetch",
            RequestBody::Fetch(Fetch {
                partition: 9,
                after: Bytes::from_static(b"after"),
                max_bytes: 1000,
                held: Bytes::from_static(&[5; 32]),
            }),
        ),
        ("layouts", RequestBody::Layouts(Layouts { since: 3 })),
        ("decide", RequestBody::Decide(decide)),
        ("renounce", RequestBody::Renounce(AbortProposalsRequest { decision: Bytes::from_static(&[7; 32]) })),
        ("list-digests", RequestBody::ListDigests(list)),
        ("buckets", RequestBody::Buckets(buckets())),
        ("settle", RequestBody::Settle(BarrierRequest { partition: 9, until: 300 })),
        (
            "list",
            RequestBody::List(List {
                bucket: "b".into(),
                generation: 1,
                partitions: vec![3, 9, 700],
                prefix: Bytes::from_static(b"k"),
                after: Bytes::from_static(b"k1"),
                now_ms: 1,
                keys: 100,
                max_bytes: 1000,
                records: true,
                dead: true,
            }),
        ),
    ]
}

fn replies() -> Vec<(&'static str, Reply)> {
    let record = Bytes::from_static(b"a record");
    let (_, [digest, delta]) = gossip();
    let entries = vec![PageEntry { target: target(), record: record.clone() }];
    let tracker = WireTracker { store: Bytes::from_static(&[3; 16]), tracker: record.clone() };
    let reply = LayoutsReply { chain: Some(record.clone()), trackers: vec![tracker] };
    let ballot = Ballot { round: 2, node: Bytes::from_static(&[7; 16]), proposal: 5 };
    let promised = Promised { ballot: ballot.clone(), accepted: Some(ballot), value: Some(record.clone()) };
    let listed_key = ListedKey {
        key: Bytes::from_static(b"k2"),
        digest: Bytes::from_static(&[1; 16]),
        siblings: 2,
        expired: 1,
        record: Some(record.clone()),
    };
    let unable = vec![UnlistedPartition { partition: 9, why: RefusalCode::Syncing.into() }];
    let read = vec![WirePartitionEpochs { partition: 3, epoch: 1 << 32, sealed: 7 }];
    let listed = ListKeysReply { keys: vec![listed_key], whole: Some(record.clone()), unable, read };
    let digest_of = WireKeyDigest { stored: record.clone(), digest: Bytes::from_static(&[1; 16]) };
    vec![
        (
            "probed",
            Reply::new(ReplyBody::Probed(ProbeReply {
                fresh: true,
                chain: Some(record.clone()),
                seeds: vec!["10.0.0.1:7402".into()],
                weight: 100,
                has_init: false,
            })),
        ),
        ("gossiped-same", Reply::new(ReplyBody::Gossiped(None.into()))),
        ("gossiped-digest", Reply::new(ReplyBody::Gossiped(digest))),
        ("gossiped-delta", Reply::new(ReplyBody::Gossiped(delta))),
        (
            "copy",
            Reply::new(ReplyBody::Copy(ReadReply {
                held: CopyStatus::Object.into(),
                record: Some(record),
                epoch: 1,
                sealed: 2,
            })),
        ),
        ("written", Reply::new(ReplyBody::Written(WriteAck { flushed: true, layouts: vec![2] }))),
        (
            "written-each",
            Reply::new(ReplyBody::WrittenEach(WriteBatchReply {
                each: vec![
                    WriteOutcome::of(Ok(WriteAck { flushed: false, layouts: vec![2] })),
                    WriteOutcome::of(Err(messages::RefusalReply::new(RefusalCode::Sealed, "too old"))),
                ],
            })),
        ),
        (
            "page",
            Reply::new(ReplyBody::Page(Page {
                entries,
                next: None,
                epoch: 1,
                unreadable: vec![target()],
                acked: 2,
                ..Page::default()
            })),
        ),
        ("refused", Reply::refused(RefusalCode::Layout, "another layout")),
        ("buckets-told", Reply::new(ReplyBody::Buckets(buckets()))),
        ("settled", Reply::new(ReplyBody::Settled(BarrierReply { counting: true, until: 300 }))),
        ("listed", Reply::new(ReplyBody::Listed(listed))),
        ("layouts-told", Reply::new(ReplyBody::Layouts(reply))),
        ("decided", Reply::new(ReplyBody::Decided(WirePaxosReply { voice: Some(PaxosReplyBody::Promised(promised)) }))),
        (
            "digests",
            Reply::new(ReplyBody::Digests(Digests { entries: vec![digest_of], next: Some(Bytes::from_static(b"k")) })),
        ),
    ]
}

/// Returns both directions of a successful handshake, using a secret that the fuzz targets do not have.
fn conversation() -> (Vec<u8>, Vec<u8>) {
    let side = |role, n, nonce| {
        Handshake::new(
            role,
            entry::hello(n).into(),
            Secrets::new(&[b"corpus"]).into(),
            [nonce; 32],
            Entropy::seeded(nonce.into()).into(),
            &Greeting::default(),
        )
        .unwrap()
    };
    let (mut dialler, mut listener) = (side(Role::Dialler, 2, 2), side(Role::Listener, 3, 3));
    let mut outbound = entry::framed(FrameKind::Hello, false, 0, &dialler.hello());
    let HandshakeStep::Send(_, hello) = listener.receive(FrameKind::Hello as u8, &dialler.hello()).unwrap() else {
        panic!("hello")
    };
    let mut inbound = entry::framed(FrameKind::Hello, false, 0, &hello);
    let HandshakeStep::Send(_, proof) = dialler.receive(FrameKind::Hello as u8, &hello).unwrap() else {
        panic!("proof")
    };
    outbound.extend(entry::framed(FrameKind::Proof, false, 0, &proof));
    let HandshakeStep::Verified { welcome, .. } = listener.receive(FrameKind::Proof as u8, &proof).unwrap() else {
        panic!("end")
    };
    inbound.extend(entry::framed(FrameKind::Proof, false, 0, &welcome.unwrap()));
    (outbound, inbound)
}

fn write_corpora() {
    let mut stream = Vec::new();
    for (n, (name, body)) in requests().into_iter().enumerate() {
        let bytes =
            Request { head: 3, counted: 2, also: vec![1], budget_us: 1000, ..Request::new(body) }.encode_to_vec();
        save("message", name, &bytes);
        stream.extend(entry::framed(FrameKind::Request, false, n as u64, &bytes));
    }
    for (name, reply) in replies() {
        save("message", name, &reply.encode_to_vec());
    }
    save("frame", "requests", &stream);
    save("frame", "ping", &entry::framed(FrameKind::Ping, false, 0, &[]));
    let pieces = [(true, 1, "first "), (false, 2, "between"), (true, 1, "second "), (false, 1, "last")];
    let pieces: Vec<u8> = pieces
        .iter()
        .flat_map(|(more, id, body)| entry::framed(FrameKind::Reply, *more, *id, body.as_bytes()))
        .collect();
    save("frame", "pieces", &pieces);
    let (outbound, inbound) = conversation();
    save("handshake", "dialler", &outbound);
    save("handshake", "listener", &inbound);
    let to_member = Greeting { dialled: Some("10.0.0.1:7402".into()), ..Greeting::default() };
    save("handshake", "to-member", &encode_hello(&entry::hello(2), &[2; 32], &to_member));
    save("handshake", "hello", &encode_hello(&entry::hello(2), &[2; 32], &Greeting::default()));
    save("handshake", "refused", &entry::framed(FrameKind::Refused, false, 0, b"wrong cluster secret"));
}

#[test]
fn wire_corpora_replay_cleanly() {
    if should_regenerate() {
        write_corpora();
    }
    replay_corpus("frame", entry::frame);
    replay_corpus("handshake", entry::handshake);
    replay_corpus("message", entry::message);
}
