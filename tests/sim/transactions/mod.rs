//! The guarantee of transactions (I-SERIAL): random fault schedules, snapshots, purges and progress.
//!
//! The runs fail without validation, its check for locks, the rerun after a lock, the raise or the write of a
//! settlement, the reset after an unknown commit, the releases of a reset, receipts, or the wait of reads.

mod check;
mod clocks;
mod progress;
mod random;
mod whole;

use quorate::transactions::{KeyResult, TransactionRequest};
use quorate::{Bucket, Error, Key, Kv};

use crate::harness::short_transaction;

const BUCKET: &str = "bank";
const ACCOUNTS: u64 = 4;

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

fn request() -> TransactionRequest {
    short_transaction(Bucket::new(BUCKET).unwrap())
}

fn account(index: u64) -> Key {
    key(&format!("account{}", index % ACCOUNTS))
}

/// Moves an amount between the two accounts that `choice` selects. The balances add up to zero.
fn transfer(choice: u64) -> TransactionRequest {
    let amount = 1 + (choice % 1000) as i64;
    request().increment(account(choice), -amount).increment(account(choice + 1 + choice / 8 % (ACCOUNTS - 1)), amount)
}

fn number(result: &KeyResult) -> Option<i64> {
    Some(std::str::from_utf8(&result.value.as_ref()?.bytes).unwrap().parse().unwrap())
}

async fn balances(kv: &dyn Kv) -> Result<Vec<i64>, Error> {
    let read = kv.transact((0..ACCOUNTS).map(account).fold(request(), TransactionRequest::get)).await?;
    Ok(read.results.iter().map(|result| number(result).unwrap_or(0)).collect())
}
