//! Six clients move amounts between eight accounts with `MULTI`, while server processes are killed and paused.
//!
//! With `QUORATE_HISTORIES`, the test also writes its history for `scripts/test linearizable`.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;

use super::faults::{Client, Outcome, start_three};
use crate::support::server::{Server, pause, start_all};
use crate::support::{cpu, is_full_run};

const ACCOUNTS: usize = 8;
/// Clients move on to other accounts after this many calls, which bounds the checker's work.
const CALLS_PER_GROUP: usize = 150;

/// One line of a history, as `tests/porcupine/transfers.go` reads it. Times are in nanoseconds.
#[derive(Serialize)]
struct Call {
    client: usize,
    group: usize,
    /// `None` for a read of all accounts.
    transfer: Option<Transfer>,
    start: u128,
    end: u128,
    /// The balances that the call returned, or `None` if its outcome is unknown.
    balances: Option<Vec<i64>>,
}

#[derive(Clone, Copy, Serialize)]
struct Transfer {
    from: usize,
    to: usize,
    amount: i64,
}

fn read_all(group: usize) -> String {
    (0..ACCOUNTS).fold("MGET".to_owned(), |command, account| format!("{command} {group}:{account}"))
}

fn numbers(reply: &str) -> Vec<i64> {
    reply
        .trim_matches(['[', ']'])
        .split(", ")
        .map(|item| if item == "nil" { 0 } else { item.parse().unwrap() })
        .collect()
}

struct Workload {
    began: Instant,
    calls: RefCell<Vec<Call>>,
    is_over: Cell<bool>,
}

impl Workload {
    async fn run(&self, index: usize, mut client: Client) {
        let mut random = StdRng::seed_from_u64(index as u64);
        while !self.is_over.get() {
            client.go_home();
            let (group, from) = (self.calls.borrow().len() / CALLS_PER_GROUP, random.random_range(0..ACCOUNTS));
            let (to, amount) = ((from + random.random_range(1..ACCOUNTS)) % ACCOUNTS, random.random_range(1..1 << 40));
            let transfer = random.random_bool(0.6).then_some(Transfer { from, to, amount });
            let moves = format!("MULTI\r\nDECRBY {group}:{from} {amount}\r\nINCRBY {group}:{to} {amount}\r\nEXEC");
            let start = self.began.elapsed().as_nanos();
            let balances = match client.call(&transfer.map_or(read_all(group), |_| moves)).await {
                Outcome::Replied(reply) => Some(numbers(&reply)),
                Outcome::Unknown if transfer.is_some() => None,
                // The checker rejects any trace of a transfer that is left out.
                _ => continue,
            };
            let end = self.began.elapsed().as_nanos();
            self.calls.borrow_mut().push(Call { client: index, group, transfer, start, end, balances });
        }
    }

    async fn wait_for_calls(&self, count: usize) {
        let (wanted, deadline) = (self.calls.borrow().len() + count, Instant::now() + Duration::from_secs(60));
        while self.calls.borrow().len() < wanted {
            assert!(Instant::now() < deadline, "the clients make no progress");
            pause(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test]
async fn kills_and_pauses_tear_no_transfer() {
    let _cpu = cpu::exclusive().await;
    let (dir, output) = (tempfile::tempdir().unwrap(), std::env::var_os("QUORATE_HISTORIES"));
    let (mut servers, addresses) = start_three(dir.path()).await;
    Client::new(&addresses, 0).repeat_until_replied("MSET a 1 b 2").await;
    let workload = Workload { began: Instant::now(), calls: RefCell::default(), is_over: Cell::new(false) };
    let (victims, calls) = if is_full_run() || output.is_some() { (9, 200) } else { (2, 30) };
    let disrupt = async {
        for victim in (0..3).cycle().take(victims) {
            workload.wait_for_calls(calls).await;
            servers[victim].kill();
            workload.wait_for_calls(calls).await;
            servers[victim].start();
            servers[victim].wait_until_up(3).await;
            workload.wait_for_calls(calls).await;
            servers[victim].signal("STOP");
            workload.wait_for_calls(calls).await;
            servers[victim].signal("CONT");
        }
        workload.is_over.set(true);
    };
    tokio::join!(join_all((0..6).map(|index| workload.run(index, Client::new(&addresses, index)))), disrupt);

    let calls = workload.calls.take();
    if let Some(directory) = output {
        let lines: Vec<String> = calls.iter().map(|call| serde_json::to_string(call).unwrap()).collect();
        std::fs::write(std::path::Path::new(&directory).join("transfers.jsonl"), lines.join("\n")).unwrap();
    }
    let reads: Vec<_> = calls.iter().filter(|call| call.transfer.is_none()).flat_map(|call| &call.balances).collect();
    let torn = reads.iter().filter(|balances| balances.iter().sum::<i64>() != 0).count();
    assert!(torn == 0 && !reads.is_empty(), "{torn} of {} reads saw part of a transfer", reads.len());
    servers.iter_mut().for_each(Server::kill);
    start_all(&mut servers).await;
    for group in 0..=calls.len() / CALLS_PER_GROUP {
        let balances = numbers(&Client::new(&addresses, group).repeat_until_replied(&read_all(group)).await);
        assert_eq!(balances.iter().sum::<i64>(), 0, "group {group}");
    }
}
