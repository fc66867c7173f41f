//! Entry points of the `frame`, `handshake` and `message` fuzz targets. The test suite also runs them on every corpus
//! file. They must not panic on any input.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorate::platform::env::Entropy;
use quorate::platform::transport::Hello;
use quorate::platform::transport::frame::{self, Assembler, FrameKind, HEADER_LEN, UNAUTHENTICATED_CAP};
use quorate::platform::transport::handshake::{
    Greeting, Handshake, HandshakeStep, Role, Secrets, decode_hello, encode_hello,
};
use quorate::platform::transport::messages::gossip::{Gossip, GossipReply, GossipReplyBody, GossipRequestBody};
use quorate::platform::transport::messages::{Reply, ReplyBody, Request, RequestBody};
use quorate::protocol::membership::{self, GossipView, ProcessRun};
use quorate::protocol::types::{ClusterId, Incarnation, Mono, NodeId, StoreId};

/// Decodes and reassembles frames, and checks that the output is no larger than the input.
pub fn frame(data: &[u8]) {
    for cap in [UNAUTHENTICATED_CAP, 1 << 24] {
        let mut buffer = BytesMut::from(data);
        let mut assembler = Assembler::new(1 << 24);
        let (mut read, mut whole) = (0, 0);
        while let Ok(Some(frame)) = frame::decode(&mut buffer, cap) {
            read += HEADER_LEN + frame.body.len();
            match assembler.push(frame) {
                Ok(Some(message)) => whole += message.body.len(),
                Ok(None) => {}
                Err(_) => break,
            }
        }
        assert!(read <= data.len() && whole <= read);
    }
}

/// Feeds frames to both handshake roles, and checks that authentication fails without the secret.
pub fn handshake(data: &[u8]) {
    for role in [Role::Dialler, Role::Listener] {
        let secrets = Arc::new(Secrets::new(&[b"not in any corpus"]));
        let Ok(mut handshake) =
            Handshake::new(role, Arc::new(hello(1)), secrets, [7; 32], Entropy::seeded(7).into(), &Greeting::default())
        else {
            continue;
        };
        let mut buffer = BytesMut::from(data);
        while let Ok(Some(frame)) = frame::decode(&mut buffer, UNAUTHENTICATED_CAP) {
            match handshake.receive(frame.kind, &frame.body) {
                Ok(HandshakeStep::Verified { .. }) => panic!("verified without the secret"),
                Ok(HandshakeStep::Send(..)) => {}
                Err(error) => assert!(error.to_string().len() < 16 * UNAUTHENTICATED_CAP),
            }
        }
    }
    // A decodable hello must survive a round trip.
    if let Ok((hello, nonce, greeting)) = decode_hello(&Bytes::copy_from_slice(data)) {
        assert_eq!(decode_hello(&encode_hello(&hello, &nonce, &greeting)), Ok((hello, nonce, greeting)));
    }
}

/// Checks that decodable requests and replies survive a round trip, and that accepted gossip stays within its size
/// limits and can be applied.
pub fn message(data: &[u8]) {
    use prost::Message;
    if let Ok(request) = Request::decode(data) {
        if let Some(RequestBody::Gossip(Gossip { ask: Some(GossipRequestBody::Push(push)) })) = &request.ask
            && let Ok(push) = membership::Push::try_from(push)
        {
            assert!(push.delta.weight() <= membership::DELTA_MAX);
            let (delta, _) = view().answer_push(&push, 1, Mono(1));
            assert!(delta.weight() <= membership::DELTA_MAX);
        }
        assert_eq!(Request::decode(&request.encode_to_vec()[..]).as_ref(), Ok(&request));
    }
    if let Ok(reply) = Reply::decode(data) {
        if let Some(ReplyBody::Gossiped(GossipReply { tell: Some(GossipReplyBody::Digest(digest)) })) = &reply.tell
            && let Ok(digest) = membership::Digest::try_from(digest)
        {
            assert!(view().answer_digest(&digest, 1, Mono(1)).0.wants.len() <= membership::KNOWN_MAX);
        }
        if let Some(ReplyBody::Gossiped(GossipReply { tell: Some(GossipReplyBody::Delta(delta)) })) = &reply.tell
            && let Ok(delta) = membership::Delta::try_from(delta)
        {
            view().apply(&delta, Mono(1));
        }
        assert_eq!(Reply::decode(&reply.encode_to_vec()[..]).as_ref(), Ok(&reply));
    }
}

/// Creates a gossip view without peers.
fn view() -> GossipView {
    GossipView::new(NodeId::from_bits(1), ProcessRun { generation: 2, boot: 3 }, Mono(0))
}

/// Builds the hello that the corpus files use for node `n`.
pub fn hello(n: u128) -> Hello {
    Hello {
        node: NodeId::from_bits(n),
        store: StoreId::from_bits(n + 1),
        cluster: Some(ClusterId::from_bits(1)),
        incarnation: Incarnation(n + 2),
        generation: 3,
        boot: n as u64,
        name: format!("n{n}"),
        region: "eu".into(),
        zone: "a".into(),
        peer_address: "10.0.0.1:7402".into(),
        client_address: "10.0.0.1:7400".into(),
        protocol: (1, 1),
        settings: 1,
        defaults: String::new(),
    }
}

/// Encodes one frame for a corpus seed.
pub fn framed(kind: FrameKind, more: bool, id: u64, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put(&mut out, kind, more, id, body);
    out
}
