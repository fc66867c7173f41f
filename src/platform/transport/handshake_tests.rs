//! Tests of the handshake state machines, including tampered exchanges.

use proptest::prelude::*;

use super::*;

fn hello(n: u128) -> Hello {
    Hello {
        node: NodeId::from_bits(n),
        store: StoreId::from_bits(n + 100),
        cluster: Some(ClusterId::from_bits(7)),
        incarnation: Incarnation(n + 200),
        generation: 3,
        boot: 40 + n as u64,
        name: format!("n{n}"),
        region: "eu".into(),
        zone: "a".into(),
        peer_address: format!("10.0.0.{n}:7402"),
        client_address: format!("10.0.0.{n}:7400"),
        protocol: (1, 1),
        settings: 0xfeed,
        defaults: String::new(),
    }
}

fn side(role: Role, me: Hello, secrets: &[&[u8]], nonce: u8) -> Handshake {
    Handshake::new(
        role,
        Arc::new(me),
        Arc::new(Secrets::new(secrets)),
        [nonce; 32],
        Entropy::seeded(nonce.into()).into(),
        &Greeting::default(),
    )
    .unwrap()
}

type Parties = (Arc<Hello>, Arc<Hello>, u16);

/// Completes a handshake and returns the peer identity that each side saw, and the protocol version.
fn run(mut dialler: Handshake, mut listener: Handshake) -> Result<Parties, HandshakeError> {
    let HandshakeStep::Send(kind, body) = listener.receive(FrameKind::Hello as u8, &dialler.hello())? else {
        panic!("hello")
    };
    let HandshakeStep::Send(kind, body) = dialler.receive(kind as u8, &body)? else { panic!("proof") };
    let HandshakeStep::Verified { peer: seen, protocol, welcome, .. } = listener.receive(kind as u8, &body)? else {
        panic!("end")
    };
    let last = dialler.receive(FrameKind::Proof as u8, &welcome.expect("the listener's proof"))?;
    let HandshakeStep::Verified { peer, protocol: same, welcome: None, .. } = last else { panic!("end") };
    assert_eq!(protocol, same);
    Ok((peer, seen, protocol))
}

fn handshake_between(a: Hello, b: Hello) -> Result<Parties, HandshakeError> {
    run(side(Role::Dialler, a, &[b"s"], 1), side(Role::Listener, b, &[b"s"], 2))
}

#[test]
fn golden_bytes() {
    let body = encode_hello(&hello(1), &[0xab; 32], &Greeting::default());
    assert_eq!(
        hex(&body),
        concat!(
            "71756f7261746500080110011a20abababababababababababababababababababababababababababababababab2210",
            "000000000000000000000000000000012a10000000000000000000000000000000653210000000000000000000000000",
            "000000073a10000000000000000000000000000000c9400349290000000000000052026e315a0265756201616a0d3130",
            "2e302e302e313a37343032720d31302e302e302e313a3734303079edfe000000000000"
        )
    );
    let mut dialler = side(Role::Dialler, hello(1), &[b"secret"], 1);
    assert_eq!(
        hex(&dialler.prove(&encode_hello(&hello(2), &[2; 32], &Greeting::default())).unwrap()),
        "c5cca99e29a8b2cc6f44b25c9cc4f8309c96b60fd2552908f9573870c3128b7a"
    );
}

/// Starts a handshake of this release. A dialler asks for encryption.
fn encrypting(role: Role, secrets: &[&[u8]], nonce: u8) -> Handshake {
    let me = Hello { protocol: PROTOCOLS, ..hello(if role == Role::Dialler { 1 } else { 2 }) };
    let greeting = Greeting { encrypt: role == Role::Dialler, ..Greeting::default() };
    Handshake::new(
        role,
        Arc::new(me),
        Arc::new(Secrets::new(secrets)),
        [nonce; 32],
        Entropy::seeded(nonce.into()).into(),
        &greeting,
    )
    .unwrap()
}

/// Passes a hello to each side, and returns the dialler's proof.
fn exchange_hellos(dialler: &mut Handshake, listener: &mut Handshake, diallers: &Bytes, listeners: &Bytes) -> Bytes {
    listener.receive(FrameKind::Hello as u8, diallers).unwrap();
    match dialler.receive(FrameKind::Hello as u8, listeners).unwrap() {
        HandshakeStep::Send(FrameKind::Proof, proof) => proof,
        other => panic!("{other:?}"),
    }
}

#[test]
fn encryption_needs_a_secret_that_the_listener_accepts() {
    let (old, new): (&[u8], &[u8]) = (b"old", b"new");
    let between =
        |a: &[&[u8]], b: &[&[u8]]| run(encrypting(Role::Dialler, a, 1), encrypting(Role::Listener, b, 2)).map(drop);
    assert_eq!(between(&[old, new], &[new, old]), Ok(()));
    assert_eq!(between(&[new, old], &[old]), Err(HandshakeError::WrongSecret));
    assert_eq!(between(&[], &[old]), Err(HandshakeError::WrongSecret));
}

#[test]
fn encryption_cannot_be_negotiated_away_in_transit() {
    let edit = |hello: Bytes, change: fn(&mut Hello, &mut Greeting)| {
        let (mut hello, nonce, mut greeting) = decode_hello(&hello).unwrap();
        change(&mut hello, &mut greeting);
        encode_hello(&hello, &nonce, &greeting)
    };
    let as_old_release: fn(&mut Hello, &mut Greeting) = |hello, _| hello.protocol.1 = PREVIOUS_PROTOCOL;
    for change in [|_: &mut Hello, greeting: &mut Greeting| greeting.encrypt = false, as_old_release] {
        let (mut dialler, mut listener) =
            (encrypting(Role::Dialler, &[b"s"], 1), encrypting(Role::Listener, &[b"s"], 2));
        let (diallers, listeners) = (edit(dialler.hello(), change), edit(listener.hello(), change));
        let proof = exchange_hellos(&mut dialler, &mut listener, &diallers, &listeners);
        assert!(listener.receive(FrameKind::Proof as u8, &proof).is_err());
    }
}

#[test]
fn encrypted_handshake_rejects_a_replay_and_a_listener_without_the_secret() {
    let (mut dialler, mut listener) = (encrypting(Role::Dialler, &[b"s"], 1), encrypting(Role::Listener, &[b"s"], 2));
    let (diallers, listeners) = (dialler.hello(), listener.hello());
    let proof = exchange_hellos(&mut dialler, &mut listener, &diallers, &listeners);

    let mut later = encrypting(Role::Listener, &[b"s"], 3);
    later.receive(FrameKind::Hello as u8, &diallers).unwrap();
    assert_eq!(later.receive(FrameKind::Proof as u8, &proof), Err(HandshakeError::WrongSecret));
    assert_eq!(dialler.receive(FrameKind::Proof as u8, &proof), Err(HandshakeError::WrongSecret));
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn both_sides_learn_peer_identity() {
    let (peer, seen, protocol) = handshake_between(hello(1), hello(2)).unwrap();
    assert_eq!((&*peer, &*seen, protocol), (&hello(2), &hello(1), 1));
}

#[test]
fn negotiates_newest_common_protocol() {
    let speaks = |n, protocol| Hello { protocol, ..hello(n) };
    assert_eq!(handshake_between(speaks(1, (1, 4)), speaks(2, (2, 3))).unwrap().2, 3);
    assert_eq!(
        handshake_between(speaks(1, (1, 2)), speaks(2, (3, 4))),
        Err(HandshakeError::PeerTooOld("\"n1\"".into()))
    );
    assert_eq!(
        handshake_between(speaks(1, (3, 4)), speaks(2, (1, 2))),
        Err(HandshakeError::PeerTooNew("\"n1\"".into()))
    );
}

#[test]
fn refusal_keeps_its_cause_across_the_wire() {
    let same_node = HandshakeError::SameNode { node: NodeId::from_bits(1), address: "a:1".into() };
    let refusals = [
        (HandshakeError::Myself.to_string(), RejectionCause::Myself),
        (HandshakeError::WrongSecret.to_string(), RejectionCause::Authentication),
        #[cfg(tls)]
        (crate::platform::security::tls::error::TlsError::ClearTextRefused.to_string(), RejectionCause::Authentication),
        (HandshakeError::PeerTooOld("n1".into()).to_string(), RejectionCause::OldRelease),
        ("no common protocol version: (1, 1) here, (2, 3) there".into(), RejectionCause::OldRelease),
        (same_node.to_string(), RejectionCause::CopiedStore),
        (HandshakeError::Magic.to_string(), RejectionCause::Other),
    ];
    for (text, cause) in refusals {
        let error = side(Role::Dialler, hello(1), &[], 1).receive(FrameKind::Refused as u8, &text.into());
        assert!(matches!(&error, Err(HandshakeError::Refused(rejection)) if rejection.cause == cause), "{error:?}");
    }
}

#[test]
fn rejects_foreign_cluster_but_accepts_fresh_nodes() {
    let fresh = |n| Hello { cluster: None, ..hello(n) };
    assert!(handshake_between(fresh(1), hello(2)).is_ok());
    assert!(handshake_between(hello(1), fresh(2)).is_ok());
    assert!(handshake_between(fresh(1), fresh(2)).is_ok());
    let other = Hello { cluster: Some(ClusterId::from_bits(8)), ..hello(2) };
    let refused = handshake_between(hello(1), other).unwrap_err();
    assert!(refused.to_string().starts_with("node belongs to another cluster"), "{refused}");
}

#[test]
fn foreign_node_is_reported_only_after_authentication() {
    let other = Hello { cluster: Some(ClusterId::from_bits(8)), ..hello(1) };
    let meets = |secret: &[u8], dialled: Option<&str>| {
        let greeting =
            Greeting { dialled: dialled.map(str::to_owned), member_since: Some(Wall(5)), ..Greeting::default() };
        let secrets = Arc::new(Secrets::new(&[secret]));
        let dialler = Handshake::new(
            Role::Dialler,
            Arc::new(other.clone()),
            secrets,
            [1; 32],
            Entropy::seeded(1).into(),
            &greeting,
        )
        .unwrap();
        run(dialler, side(Role::Listener, hello(2), &[b"s"], 2)).unwrap_err()
    };
    for dialled in [Some("10.0.0.2:7402"), None] {
        let HandshakeError::OtherCluster { mine, foreign } = meets(b"s", dialled) else { panic!("{dialled:?}") };
        let dialled = dialled.map(str::to_owned);
        let cluster = ClusterId::from_bits(8);
        let name = "n1".to_owned();
        let address = "10.0.0.1:7402".to_owned();
        assert_eq!(
            (mine, foreign),
            (ClusterId::from_bits(7), ForeignNode { cluster, name, address, dialled, member_since: Some(Wall(5)) })
        );
    }
    assert_eq!(meets(b"guessed", Some("10.0.0.2:7402")), HandshakeError::WrongSecret);
}

#[test]
fn settings_are_compared_only_if_both_sides_send_them() {
    let build = |n, settings| Hello { settings, ..hello(n) };
    assert!(handshake_between(build(1, 0), build(2, 5)).is_ok());
    assert!(handshake_between(build(1, 5), build(2, 0)).is_ok());
    let refused = handshake_between(build(1, 4), build(2, 5)).unwrap_err();
    assert!(matches!(refused, HandshakeError::OtherSettings { mine: 5, theirs: 4, .. }), "{refused:?}");
}

#[test]
fn rejects_self_and_duplicate_node_id() {
    assert_eq!(handshake_between(hello(1), hello(1)).unwrap_err(), HandshakeError::Myself);
    let copy = Hello { boot: 99, ..hello(1) };
    assert!(matches!(handshake_between(hello(1), copy).unwrap_err(), HandshakeError::SameNode { .. }));
}

#[test]
fn secrets_rotate_without_a_gap() {
    let build = |dialler: &[&[u8]], listener: &[&[u8]]| {
        run(side(Role::Dialler, hello(1), dialler, 1), side(Role::Listener, hello(2), listener, 2)).map(|_| ())
    };
    let steps: [&[&[u8]]; 4] = [&[b"old"], &[b"old", b"new"], &[b"new", b"old"], &[b"new"]];
    for pair in steps.windows(2) {
        for (a, b) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            assert_eq!(build(pair[a], pair[b]), Ok(()), "{a} {b} of {pair:?}");
        }
    }
    assert_eq!(build(&[b"old"], &[b"new"]), Err(HandshakeError::WrongSecret));
    assert_eq!(build(&[], &[b"new"]), Err(HandshakeError::WrongSecret));
    assert_eq!(build(&[], &[]), Ok(()));
}

#[test]
fn a_proof_replayed_on_another_connection_fails() {
    let mut dialler = side(Role::Dialler, hello(1), &[b"s"], 1);
    let mut listener = side(Role::Listener, hello(2), &[b"s"], 2);
    let HandshakeStep::Send(_, answer) = listener.receive(1, &dialler.hello()).unwrap() else { panic!("hello") };
    let HandshakeStep::Send(_, proof) = dialler.receive(1, &answer).unwrap() else { panic!("proof") };
    // An eavesdropper replays the hello on a second connection.
    let mut later = side(Role::Listener, hello(2), &[b"s"], 3);
    later.receive(1, &dialler.hello()).unwrap();
    assert_eq!(later.receive(2, &proof), Err(HandshakeError::WrongSecret));
    assert!(listener.receive(2, &proof).is_ok());
}

#[test]
fn reflected_proof_fails() {
    // A listener without the secret echoes the dialler's proof.
    let mut dialler = side(Role::Dialler, hello(1), &[b"s"], 1);
    let HandshakeStep::Send(_, proof) =
        dialler.receive(1, &encode_hello(&hello(2), &[2; 32], &Greeting::default())).unwrap()
    else {
        panic!("proof")
    };
    assert_eq!(dialler.receive(2, &proof), Err(HandshakeError::WrongSecret));
}

#[test]
fn tampered_hello_fails() {
    let mut dialler = side(Role::Dialler, hello(1), &[b"s"], 1);
    let mut listener = side(Role::Listener, hello(2), &[b"s"], 2);
    let changed = encode_hello(&Hello { store: StoreId::from_bits(666), ..hello(1) }, &[1; 32], &Greeting::default());
    let HandshakeStep::Send(_, answer) = listener.receive(1, &changed).unwrap() else { panic!("hello") };
    let HandshakeStep::Send(_, proof) = dialler.receive(1, &answer).unwrap() else { panic!("proof") };
    assert_eq!(listener.receive(2, &proof), Err(HandshakeError::WrongSecret));
}

#[test]
fn rejects_unexpected_frames_and_sanitizes_refusals() {
    let mut listener = side(Role::Listener, hello(2), &[b"s"], 2);
    assert_eq!(listener.receive(2, &Bytes::from_static(&[0; 32])), Err(HandshakeError::Unexpected(2)));
    assert_eq!(listener.receive(FrameKind::Request as u8, &Bytes::new()), Err(HandshakeError::Unexpected(10)));
    assert_eq!(listener.receive(1, &Bytes::from_static(b"GET / HTTP/1.1")), Err(HandshakeError::Magic));
    let text = listener.receive(3, &Bytes::from_static(b"go\x1b[2J away\n")).unwrap_err().to_string();
    assert_eq!(text, "go [2J away ");
}

#[test]
fn oversized_local_hello_fails_immediately() {
    let me = Hello { name: "n".repeat(5000), ..hello(1) };
    let refused = Handshake::new(
        Role::Dialler,
        Arc::new(me),
        Arc::default(),
        [0; 32],
        Entropy::seeded(0).into(),
        &Greeting::default(),
    )
    .unwrap_err();
    assert!(matches!(refused, HandshakeError::OwnHelloTooLong(5001..)), "{refused:?}");
}

fn any_hello() -> impl Strategy<Value = Hello> {
    let ids = (any::<u128>(), any::<u128>(), any::<Option<u128>>(), any::<u128>());
    let numbers = (any::<u64>(), any::<u64>(), any::<(u16, u16)>(), any::<u64>());
    let texts = (".{0,20}", ".{0,20}", ".{0,20}", ".{0,20}", ".{0,20}", ".{0,20}");
    (ids, numbers, texts).prop_map(
        |((node, store, cluster, incarnation), (generation, boot, protocol, settings), texts)| Hello {
            node: NodeId::from_bits(node),
            store: StoreId::from_bits(store),
            cluster: cluster.map(ClusterId::from_bits),
            incarnation: Incarnation(incarnation),
            generation,
            boot,
            name: texts.0,
            region: texts.1,
            zone: texts.2,
            peer_address: texts.3,
            client_address: texts.4,
            protocol,
            settings,
            defaults: texts.5,
        },
    )
}

proptest! {
    #[test]
    fn hellos_round_trip(hello in any_hello(), nonce in any::<[u8; 32]>()) {
        let greeting = Greeting::default();
        prop_assert_eq!(decode_hello(&encode_hello(&hello, &nonce, &greeting)), Ok((hello, nonce, greeting)));
    }

    #[test]
    fn arbitrary_bytes_never_authenticate(kind in any::<u8>(), bytes in prop::collection::vec(any::<u8>(), 0..400), magic in any::<bool>()) {
        let mut body = if magic { MAGIC.to_vec() } else { Vec::new() };
        body.extend(bytes);
        let mut listener = side(Role::Listener, hello(2), &[b"s"], 2);
        let first = listener.receive(kind, &body.clone().into());
        let second = listener.receive(FrameKind::Proof as u8, &body.into());
        for step in [first, second] {
            let verified = matches!(step, Ok(HandshakeStep::Verified { .. }));
            prop_assert!(!verified);
        }
    }
}
