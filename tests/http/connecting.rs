//! One timeout covers the client's name lookup, each of the name's addresses, TLS and the request.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{Client, ClientConfig};
use quorate::kv::{Error, ErrorCode, Kv, Outcome, ReadOptions, WriteAnswer, WriteOptions};
use quorate::options::WriteRequest;
use quorate::platform::env::Tasks;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::client::{id, node};

const SLOW_LOOKUP: Duration = Duration::from_millis(1500);
const TIMEOUT: Duration = Duration::from_secs(30);

fn loopback(last: u8) -> SocketAddr {
    ([127, 0, 0, last], 0).into()
}

fn with_name(url: &str, name: &str) -> String {
    url.replace("127.0.0.1", name)
}

fn port_of(url: &str) -> u16 {
    url.rsplit_once(':').unwrap().1.parse().unwrap()
}

/// Returns a client that looks names up with `resolve`, and makes one attempt for each endpoint.
fn client(endpoints: &[String], resolve: impl Fn(&str) -> Vec<SocketAddr> + Send + Sync + 'static) -> Client {
    let config = ClientConfig { max_attempts: endpoints.len() as u32, ..ClientConfig::new(endpoints) };
    Client::with_resolver(config, move |name| Ok(resolve(name))).unwrap().without_routing()
}

fn slowly(_: &str) -> Vec<SocketAddr> {
    std::thread::sleep(SLOW_LOOKUP);
    vec![loopback(1)]
}

async fn put(client: &Client, timeout: Duration) -> Result<WriteAnswer, Error> {
    client.put(id(b"k"), "v".into(), WriteOptions { timeout, ..WriteOptions::default() }).await
}

/// Makes the kernel ignore connections to an address, by filling a listener's queue.
async fn silence(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    let queued = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener, queued)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_thousand_calls_share_one_slow_lookup() {
    // Each call has a socket in the client, and one in the node.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let files = rustix::process::Rlimit { current: files.maximum, ..files };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, files).unwrap();

    let tasks = Tasks::default();
    let lookups = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&lookups);
    let client = client(&[with_name(&node(&tasks).await.url, "node.test")], move |name| {
        counted.fetch_add(1, Relaxed);
        slowly(name)
    });

    let options = ReadOptions { timeout: TIMEOUT, ..ReadOptions::default() };
    let results = join_all((0..1000).map(|_| client.get(id(b"k"), options.clone()))).await;
    assert_eq!(results.into_iter().find_map(Result::err), None);
    assert_eq!(lookups.load(Relaxed), 1);
    tasks.shutdown().await;
}

#[tokio::test]
async fn a_slow_lookup_starts_those_of_the_other_endpoints() {
    let tasks = Tasks::default();
    let url = node(&tasks).await.url;
    // The first name resolves only once the second is being looked up.
    let (second_began, first_waits) = mpsc::channel();
    let first_waits = Mutex::new(first_waits);
    let config = ClientConfig::new([with_name(&url, "first.test"), with_name(&url, "second.test")]);
    let client = Client::with_resolver(ClientConfig { max_attempts: 1, ..config }, move |name| {
        match name {
            "first.test" => first_waits.lock().unwrap().recv().map_err(std::io::Error::other)?,
            _ => second_began.send(()).map_err(std::io::Error::other)?,
        }
        Ok(vec![loopback(1)])
    });

    put(&client.unwrap().without_routing(), TIMEOUT).await.unwrap();
    tasks.shutdown().await;
}

#[tokio::test]
async fn a_call_that_ends_in_a_lookup_is_not_applied() {
    let (_unblock, blocked) = mpsc::channel::<()>();
    let blocked = Mutex::new(blocked);
    let client = client(&["http://node.test:1".to_owned()], move |_| {
        blocked.lock().unwrap().recv().unwrap_err();
        Vec::new()
    });

    let error = put(&client, Duration::from_millis(300)).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::Unreachable, Outcome::NotApplied), "{error}");
}

#[cfg(feature = "tls")]
#[tokio::test]
async fn a_call_that_ends_in_the_tls_handshake_is_not_applied() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[format!("https://{}", frozen.local_addr().unwrap())], |_| Vec::new());

    let error = put(&client, Duration::from_millis(300)).await.unwrap_err();
    assert_eq!((error.code, error.outcome), (ErrorCode::Unreachable, Outcome::NotApplied), "{error}");
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn silent_addresses_and_endpoints_leave_time_for_the_next() {
    let tasks = Tasks::default();
    let node = node(&tasks).await;
    let _silent = silence(SocketAddr::new(loopback(2).ip(), port_of(&node.url))).await;

    let by_name = client(&[with_name(&node.url, "node.test")], |_| vec![loopback(2), loopback(3), loopback(1)]);
    put(&by_name, TIMEOUT).await.unwrap();

    // Without an idempotency key, the write moves on only because it was not sent.
    let config = ClientConfig::new([with_name(&node.url, "127.0.0.2"), node.url]);
    let bare = Client::with_resolver(ClientConfig { idempotent: false, ..config }, |_| Ok(Vec::new())).unwrap();
    put(&bare.without_routing(), TIMEOUT).await.unwrap();
    tasks.shutdown().await;
}

/// With an age that is too low, a node could apply a retry whose first attempt it has forgotten.
#[tokio::test]
async fn the_age_and_timeout_of_a_request_include_its_lookup() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[format!("http://node.test:{}", listener.local_addr().unwrap().port())], slowly);
    let options = WriteOptions { timeout: TIMEOUT, ..WriteOptions::default() };
    let retry = WriteRequest::delete(id(b"k")).with_options(options).with_retry_age(Duration::from_secs(1));

    let receive = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = vec![0; 65536];
        let length = stream.read(&mut request).await.unwrap();
        stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        String::from_utf8_lossy(&request[..length]).into_owned()
    };
    let request = tokio::select! {
        request = receive => request,
        result = client.submit(retry) => panic!("the call ended without a request: {result:?}"),
    };

    let millis_after = |name: &str| {
        let digits: String = request.split_once(name).unwrap().1.chars().take_while(char::is_ascii_digit).collect();
        Duration::from_millis(digits.parse().unwrap())
    };
    assert!(millis_after("quorate-retry-age: ") >= Duration::from_secs(1) + SLOW_LOOKUP, "{request}");
    assert!(millis_after("timeout=") <= TIMEOUT - SLOW_LOOKUP, "{request}");
}
