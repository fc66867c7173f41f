//! Counters and locks through every node, while server processes are killed and paused.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::Connection;
use crate::support::ports::free_addresses;
use crate::support::server::{Server, pause, start_all};
use crate::support::{cpu, is_full_run};

/// Deletes the lock only if the caller holds it, so that it is safe to repeat.
const UNLOCK: &str = "\"if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end return 1\"";

#[derive(Default)]
struct History {
    is_over: AtomicBool,
    /// The replies to acknowledged increments.
    counts: Mutex<BTreeSet<usize>>,
    uncertain_increments: AtomicUsize,
    is_locked: AtomicBool,
    grants: AtomicUsize,
}

pub(super) enum Outcome {
    Replied(String),
    NotApplied,
    Unknown,
}

/// A client that moves to the next node after a failure.
pub(super) struct Client {
    addresses: Vec<String>,
    home: usize,
    failures: usize,
    connection: Option<Connection>,
}

impl Client {
    pub(super) fn new(addresses: &[String], home: usize) -> Self {
        Self { addresses: addresses.to_vec(), home, failures: 0, connection: None }
    }

    /// Sends one command per line, and returns the outcome of the last.
    pub(super) async fn call(&mut self, command: &str) -> Outcome {
        let address = &self.addresses[(self.home + self.failures) % self.addresses.len()];
        if self.connection.is_none() {
            self.connection = Connection::open(address).await.ok();
        }
        let outcome = match &mut self.connection {
            None => Outcome::NotApplied,
            Some(connection) => match last_reply(connection, command).await {
                Ok(reply) if reply.starts_with("-TRYAGAIN ") => Outcome::NotApplied,
                Ok(reply) if reply.starts_with("-UNKNOWN ") => Outcome::Unknown,
                Ok(reply) if reply.starts_with('-') => panic!("{command}: {reply}"),
                Ok(reply) => return Outcome::Replied(reply),
                Err(_) => Outcome::Unknown,
            },
        };
        (self.connection, self.failures) = (None, self.failures + 1);
        pause(Duration::from_millis(10)).await;
        outcome
    }

    pub(super) async fn repeat_until_replied(&mut self, command: &str) -> String {
        loop {
            if let Outcome::Replied(reply) = self.call(command).await {
                return reply;
            }
        }
    }

    /// Returns to the client's own node, so that each node gets requests from the moment it is back.
    pub(super) fn go_home(&mut self) {
        if self.failures > 0 {
            (self.connection, self.failures) = (None, 0);
        }
    }
}

async fn last_reply(connection: &mut Connection, commands: &str) -> std::io::Result<String> {
    let mut reply = connection.try_call(commands).await?;
    for _ in 1..commands.lines().count() {
        reply = connection.reply().await?;
    }
    Ok(reply)
}

/// Starts three processes, and returns them with their Redis addresses.
pub(super) async fn start_three(root: &std::path::Path) -> (Vec<Server>, Vec<String>) {
    let (mut servers, addresses) = (Server::cluster(3, root), free_addresses(3));
    for (server, address) in servers.iter_mut().zip(&addresses) {
        server.set("node.redis_listen", address);
        server.set("cluster.partitions", "16");
        // The checks need to know which commands had no effect.
        server.set("node.redis.error_replies", "true");
        server.set("node.redis.timeout", "2s");
    }
    start_all(&mut servers).await;
    (servers, addresses)
}

async fn count(mut client: Client, history: Arc<History>) {
    while !history.is_over.load(SeqCst) {
        client.go_home();
        let earlier = history.counts.lock().unwrap().last().copied().unwrap_or(0);
        match client.call("INCR counter").await {
            Outcome::Replied(reply) => {
                let count = reply.parse().unwrap();
                assert!(count > earlier, "INCR returned {count} after {earlier} was acknowledged");
                assert!(history.counts.lock().unwrap().insert(count), "two increments returned {count}");
            }
            Outcome::Unknown => drop(history.uncertain_increments.fetch_add(1, SeqCst)),
            Outcome::NotApplied => {}
        }
    }
}

/// Takes and releases a lock without an expiry. A `SET` of unknown outcome may take it later, so the client also
/// releases a lock that it finds under its own name.
async fn lock(mut client: Client, history: Arc<History>) {
    let prefix = format!("client{}-", client.home);
    for attempt in (0..).take_while(|_| !history.is_over.load(SeqCst)) {
        client.go_home();
        let name = format!("{prefix}{attempt}");
        if matches!(client.call(&format!("SET lock {name} NX")).await, Outcome::Replied(reply) if reply == "OK") {
            assert!(!history.is_locked.swap(true, SeqCst), "two clients hold the lock");
            assert_eq!(client.repeat_until_replied("GET lock").await, name, "the holder lost the lock");
            history.grants.fetch_add(1, SeqCst);
            history.is_locked.store(false, SeqCst);
        }
        let holder = client.repeat_until_replied("GET lock").await;
        if holder.starts_with(&prefix) {
            client.repeat_until_replied(&format!("EVAL {UNLOCK} 1 lock {holder}")).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kills_and_pauses_lose_no_increment_and_grant_no_lock_twice() {
    let _cpu = cpu::exclusive().await;
    let dir = tempfile::tempdir().unwrap();
    let (mut servers, addresses) = start_three(dir.path()).await;
    let client = |home| Client::new(&addresses, home);
    client(0).repeat_until_replied("SET counter 0").await;
    let (history, mut clients) = (Arc::new(History::default()), tokio::task::JoinSet::new());
    for home in 0..3 {
        clients.spawn(count(client(home), Arc::clone(&history)));
        clients.spawn(lock(client(home), Arc::clone(&history)));
    }
    // The client of a paused node may hold the lock, so only the counter must advance during a pause.
    let mut progress = async |increments: usize, grants: usize| {
        let done = || (history.counts.lock().unwrap().len(), history.grants.load(SeqCst));
        let (before, deadline) = (done(), std::time::Instant::now() + Duration::from_secs(60));
        while done().0 < before.0 + increments || done().1 < before.1 + grants {
            assert!(std::time::Instant::now() < deadline, "no progress from {before:?} to {:?}", done());
            assert!(clients.try_join_next().is_none(), "a client failed");
            pause(Duration::from_millis(10)).await;
        }
    };
    for victim in (0..3).cycle().take(if is_full_run() { 18 } else { 3 }) {
        progress(10, 2).await;
        servers[victim].kill();
        progress(10, 2).await;
        servers[victim].start();
        servers[victim].wait_until_up(3).await;
        servers[victim].signal("STOP");
        progress(10, 0).await;
        servers[victim].signal("CONT");
    }
    progress(10, 2).await;
    history.is_over.store(true, SeqCst);
    clients.join_all().await;

    servers.iter_mut().for_each(Server::kill);
    start_all(&mut servers).await;
    let total: usize = client(0).repeat_until_replied("GET counter").await.parse().unwrap();
    let (counts, uncertain) = (history.counts.lock().unwrap(), history.uncertain_increments.load(SeqCst));
    println!("{} acknowledged, {uncertain} uncertain, {} locks", counts.len(), history.grants.load(SeqCst));
    assert!(total >= *counts.last().unwrap(), "an acknowledged increment was lost");
    assert!(total <= counts.len() + uncertain, "an increment was applied twice, or despite TRYAGAIN");
}

/// The pause outlasts a peer connection's ping, whose failure must not end the writes that were forwarded over it.
#[tokio::test(flavor = "multi_thread")]
async fn commands_wait_for_paused_processes_at_the_default_settings() {
    let _cpu = cpu::exclusive().await;
    let dir = tempfile::tempdir().unwrap();
    let (mut servers, address) = (Server::cluster(3, dir.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &address);
    servers.iter_mut().for_each(|server| server.set("cluster.partitions", "16"));
    start_all(&mut servers).await;
    let is_over = AtomicBool::new(false);
    let replies: [AtomicUsize; 24] = Default::default();
    let client = async |number: usize| {
        let mut connection = Connection::open(&address).await.unwrap();
        let command = match number % 3 {
            0 => format!("EVAL \"redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])\" 2 k{number} all"),
            _ => format!("INCR k{number}"),
        };
        for count in (1..).take_while(|_| !is_over.load(SeqCst)) {
            assert_eq!(connection.call(&command).await, count.to_string());
            replies[number].fetch_add(1, SeqCst);
        }
    };
    let pauses = async {
        for victims in [1..2, 1..3] {
            // Otherwise the two pauses can merge into one, in which a full socket times out.
            let before = replies.each_ref().map(|count| count.load(SeqCst));
            while replies.iter().zip(before).any(|(count, before)| count.load(SeqCst) == before) {
                pause(Duration::from_millis(10)).await;
            }
            servers[victims.clone()].iter().for_each(|server| server.signal("STOP"));
            pause(Duration::from_secs(4)).await;
            servers[victims].iter().for_each(|server| server.signal("CONT"));
        }
        is_over.store(true, SeqCst);
    };
    tokio::join!(futures_util::future::join_all((0..24).map(client)), pauses);
}
