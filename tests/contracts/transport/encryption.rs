//! Encryption from the cluster secret, and the refusal of clear text (I-ENCRYPTED).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::node::Node;
use quorate::platform::env::Env;
use quorate::platform::transport::handshake::{PREVIOUS_PROTOCOL, Secrets};
use quorate::platform::transport::tcp::{TcpConfig, TcpTransport, TokioNet};
use quorate::platform::transport::{CallError, Hello, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::release_gate::EarlierNode;
use super::suite::{self, Echo, echo_request, hello};
use super::tcp::Loopback;
use crate::support::ports::free_addresses;
use crate::support::wait::until;

/// Resolves to 127.0.0.1, but counts as a name that may lead to another machine.
const REMOTE: &str = "127.1";
const SECRET: &[u8] = b"sixteen bytes or more";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a transport that does not serve yet, and its address under the name `host`.
async fn bind(host: &str) -> (TcpTransport, String) {
    let config = TcpConfig {
        listen: Some("127.0.0.1:0".into()),
        secrets: Secrets::new(&[SECRET]),
        backoff: (Duration::ZERO, Duration::ZERO),
        ..TcpConfig::default()
    };
    let transport = TcpTransport::bind(Env::real(), Arc::new(TokioNet), config).await.unwrap();
    let address = transport.local_address().unwrap().replace("127.0.0.1", host);
    (transport, address)
}

async fn serving(number: u128, echo: &Arc<Echo>) -> (TcpTransport, String) {
    let (transport, address) = bind("127.0.0.1").await;
    transport.serve(hello(number, &address), echo.clone());
    (transport, address)
}

/// A proxy that records the bytes in both directions, and can send the dialler's next ones twice.
#[derive(Default)]
struct Wiretap {
    bytes: Mutex<Vec<u8>>,
    replays: AtomicBool,
}

impl Wiretap {
    async fn start(to: String) -> (Arc<Self>, u16) {
        let (listener, tap) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::<Self>::default());
        let (port, shared) = (listener.local_addr().unwrap().port(), Arc::clone(&tap));
        tokio::spawn(async move {
            while let Ok((dialler, _)) = listener.accept().await {
                let (dialler, listener) = (dialler.into_split(), TcpStream::connect(&to).await.unwrap().into_split());
                for (mut from, mut to) in [(dialler.0, listener.1), (listener.0, dialler.1)] {
                    let tap = Arc::clone(&shared);
                    tokio::spawn(async move {
                        let mut buffer = vec![0; 4096];
                        while let Ok(length @ 1..) = from.read(&mut buffer).await {
                            tap.bytes.lock().unwrap().extend(&buffer[..length]);
                            let copies = 1 + usize::from(tap.replays.swap(false, Ordering::Relaxed));
                            drop(to.write_all(&buffer[..length].repeat(copies)).await);
                        }
                    });
                }
            }
        });
        (tap, port)
    }

    fn has_seen(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.bytes.lock().unwrap()).contains(text)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_connections_keep_the_transport_contract() {
    suite::all(&Loopback(REMOTE)).await;
}

#[tokio::test]
async fn only_loopback_is_in_clear_text() {
    for (host, is_readable) in [("127.0.0.1", true), (REMOTE, false)] {
        let ((dialler, _), (_listener, address)) = (serving(1, &Echo::new()).await, serving(2, &Echo::new()).await);
        let (tap, port) = Wiretap::start(address).await;
        dialler.call(&format!("{host}:{port}"), None, echo_request("private key"), TIMEOUT).await.unwrap();
        assert_eq!(tap.has_seen("private key"), is_readable, "{host}");
    }
}

#[tokio::test]
async fn replayed_request_closes_the_connection_and_is_not_served() {
    let echo = Echo::new();
    let ((dialler, _), (listener, address)) = (serving(1, &Echo::new()).await, serving(2, &echo).await);
    let (tap, port) = Wiretap::start(address).await;
    let address = format!("{REMOTE}:{port}");
    let call = || dialler.call(&address, None, echo_request("x"), TIMEOUT);
    call().await.unwrap();

    tap.replays.store(true, Ordering::Relaxed);
    drop(call().await);
    until("the listener closes the connection", async || listener.stats().open_inbound == 0).await;
    assert_eq!((listener.stats().bad_checksums, echo.handled.load(Ordering::Relaxed)), (1, 2));
}

/// Calls a node as release 0.8.0 does from `host`.
async fn call_as_previous_release(host: &str, node: &str) -> Result<(), CallError> {
    let (transport, address) = bind(host).await;
    transport.serve(Hello { protocol: (1, PREVIOUS_PROTOCOL), ..hello(9, &address) }, EarlierNode::new(Ok("0.8")));
    transport.call(node, None, echo_request("x"), TIMEOUT).await.map(drop)
}

async fn refuses_clear_text(node: &str) -> bool {
    match call_as_previous_release(REMOTE, node).await {
        Ok(()) => false,
        Err(CallError::Rejected(rejection)) if rejection.text.contains("cannot encrypt") => true,
        Err(error) => panic!("{error}"),
    }
}

#[cfg(feature = "rocksdb")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_refuses_clear_text_once_it_knows_that_all_members_encrypt() {
    use quorate::node::NodeOptions;
    use quorate::platform::security::TlsMode;
    use quorate::platform::storage::Keyspace;

    let _cpu = crate::support::cpu::shared().await;
    let (root, addresses) = (tempfile::tempdir().unwrap(), free_addresses(2));
    let start = async |index: usize, mode: TlsMode| {
        let mut options = NodeOptions::default();
        options.tls.mode = mode;
        let config = crate::support::embedded::config(&format!("n{index}"), &addresses[index], addresses.clone());
        let builder = Node::builder().config(config).options(options).secret(SECRET);
        builder.data_dir(root.path().join(index.to_string())).start().await.unwrap()
    };
    let first = start(0, TlsMode::Required).await;
    assert!(!refuses_clear_text(&addresses[0]).await, "a node outside a cluster may be joining a mixed one");
    let second = start(1, TlsMode::Required).await;
    until("the node refuses clear text", async || refuses_clear_text(&addresses[0]).await).await;
    assert_eq!(call_as_previous_release("127.0.0.1", &addresses[0]).await, Ok(()));
    let stored = || first.replica().storage().get(Keyspace::Meta, b"layout/encryption").unwrap();
    until("the node has stored that", async || stored().is_some()).await;
    crate::support::embedded::stop(vec![first, second]).await;

    // The other member is down, so gossip says nothing about it.
    for (mode, refuses) in [(TlsMode::Required, true), (TlsMode::Allowed, false), (TlsMode::Required, true)] {
        let alone = start(0, mode).await;
        assert_eq!(refuses_clear_text(&addresses[0]).await, refuses, "{mode:?}");
        crate::support::embedded::stop(vec![alone]).await;
    }
}
