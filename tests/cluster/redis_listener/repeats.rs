//! Clients that stay on one node, while the other two are killed in turn.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::Connection;
use crate::support::ports::free_addresses;
use crate::support::server::{Server, pause, start_all};
use crate::support::{cpu, is_full_run};

/// Number of counters and of queues. With this many, every node is the proposer of some.
const KEYS: usize = 6;
/// Ways to increment the key `@` once.
const INCREMENTS: [&str; 4] = [
    "INCR @",
    "MULTI\r\nINCR @\r\nEXEC",
    "EVAL \"return redis.call('INCR', KEYS[1])\" 1 @",
    "EVAL \"redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])\" 2 @ @:twin",
];
const POPS: [&str; 2] = ["RPOP @", "BLPOP @ 0.1"];
/// Sizes of jobs. The largest moves its list into pages.
const JOB_BYTES: [usize; 4] = [1, 1000, 1, 20_000];

/// The replies that the clients of one counter and one queue have received.
#[derive(Default)]
struct Received {
    counts: Mutex<Vec<usize>>,
    pushed: AtomicUsize,
    popped: Mutex<Vec<usize>>,
}

impl Received {
    fn progress(&self) -> [usize; 2] {
        [self.counts.lock().unwrap().len(), self.popped.lock().unwrap().len()]
    }

    /// Records the reply to a pop, and returns whether it has a job.
    fn add_pop(&self, reply: &str) -> bool {
        if reply == "nil" {
            return false;
        }
        let job = reply.trim_end_matches(']').rsplit(' ').next().unwrap();
        let number = job.split(':').next().unwrap().parse().unwrap();
        assert!(job == job_of(number), "job {number} has changed");
        self.popped.lock().unwrap().push(number);
        true
    }
}

fn job_of(number: usize) -> String {
    format!("{number}:{}", "x".repeat(JOB_BYTES[number % JOB_BYTES.len()]))
}

/// Sends one command per line, and returns the last reply.
async fn call(connection: &mut Connection, commands: &str) -> String {
    let mut reply = connection.try_call(commands).await;
    for _ in 1..commands.lines().count() {
        reply = connection.reply().await;
    }
    let reply = reply.unwrap_or_else(|error| panic!("{commands:.60} got no reply: {error}"));
    assert!(!reply.starts_with('-'), "{commands:.60}: {reply}");
    reply
}

/// Runs the clients of counter and queue `key` until `is_over`.
async fn run_clients(address: &str, key: usize, received: &Received, is_over: &AtomicBool) {
    let count = async |command: &str| {
        let mut connection = Connection::open(address).await.unwrap();
        let command = command.replace('@', &format!("count{key}"));
        while !is_over.load(SeqCst) {
            let reply = call(&mut connection, &command).await;
            received.counts.lock().unwrap().push(reply.trim_matches(['[', ']']).parse().unwrap());
        }
    };
    let push = async {
        let mut connection = Connection::open(address).await.unwrap();
        while !is_over.load(SeqCst) {
            let job = job_of(received.pushed.fetch_add(1, SeqCst));
            call(&mut connection, &format!("LPUSH jobs{key} {job}")).await;
        }
    };
    let pop = async |command: &str| {
        let mut connection = Connection::open(address).await.unwrap();
        let command = command.replace('@', &format!("jobs{key}"));
        while !is_over.load(SeqCst) {
            received.add_pop(&call(&mut connection, &command).await);
        }
    };
    tokio::join!(join_all(INCREMENTS.map(count)), push, join_all(POPS.map(pop)));
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_of_another_node_loses_and_doubles_nothing() {
    let _cpu = cpu::exclusive().await;
    let dir = tempfile::tempdir().unwrap();
    let (mut servers, address) = (Server::cluster(3, dir.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &address);
    servers.iter_mut().for_each(|server| server.set("cluster.partitions", "16"));
    start_all(&mut servers).await;

    let is_over = AtomicBool::new(false);
    let all: [Received; KEYS] = Default::default();
    let progress = async || {
        let deadline = Instant::now() + Duration::from_secs(60);
        for (received, before) in all.iter().zip(all.each_ref().map(Received::progress)) {
            while received.progress().into_iter().zip(before).any(|(now, before)| now < before + 20) {
                assert!(Instant::now() < deadline, "no progress from {before:?} to {:?}", received.progress());
                pause(Duration::from_millis(10)).await;
            }
        }
    };
    let kills = async {
        for victim in (1..3).cycle().take(if is_full_run() { 20 } else { 4 }) {
            progress().await;
            servers[victim].kill();
            progress().await;
            servers[victim].start();
            servers[victim].wait_until_ready().await;
            for server in &servers {
                server.wait_until_up(3).await;
            }
        }
        is_over.store(true, SeqCst);
    };
    let clients = all.iter().enumerate().map(|(key, received)| run_clients(&address, key, received, &is_over));
    tokio::join!(join_all(clients), kills);

    let mut connection = Connection::open(&address).await.unwrap();
    for (key, received) in all.iter().enumerate() {
        while received.add_pop(&call(&mut connection, &format!("RPOP jobs{key}")).await) {}
        let total: usize = call(&mut connection, &format!("GET count{key}")).await.parse().unwrap();
        let sorted = |numbers: &Mutex<Vec<usize>>| {
            let mut numbers = numbers.lock().unwrap().clone();
            numbers.sort_unstable();
            numbers
        };

        let (counts, popped, pushed) =
            (sorted(&received.counts), sorted(&received.popped), received.pushed.load(SeqCst));
        println!("key {key}: {total} increments, {pushed} jobs");
        assert!(counts.iter().copied().eq(1..=total), "count{key} is {total} after {counts:?}");
        assert!(popped.iter().copied().eq(0..pushed), "jobs{key} got {pushed} jobs, and returned {popped:?}");
    }
}
