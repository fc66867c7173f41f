//! Keeps the order of a batch's operations on each object. A node runs those of one request concurrently.

use std::collections::{BTreeMap, BTreeSet};

use super::{BatchItem, BatchResult, Operation, check_count};
use crate::kv::{Error, ErrorCode, Outcome};

/// Passes the operations to `run` in rounds, and returns their results in the original order. Fails only if the first round
/// does as a whole.
pub(crate) async fn run_in_order<F: Future<Output = Result<Vec<BatchResult>, Error>>>(
    operations: Vec<Operation>,
    run: impl Fn(Vec<BatchItem>) -> F,
) -> Result<Vec<BatchResult>, Error> {
    check_count(operations.len())?;
    let rounds = rounds_of(&operations);
    if rounds.len() < 2 {
        return run(operations.into_iter().map(BatchItem::from).collect()).await;
    }

    let fail = |at: usize, error: &Error| BatchResult::failure(matches!(operations[at], Operation::Get(..)), error);
    let detail = "an earlier operation on this key has an unknown outcome, so this one was not sent";
    let unsent = Error::refused(ErrorCode::ReplicasFailed, detail);
    let mut results: Vec<_> = (0..operations.len()).map(|at| fail(at, &unsent)).collect();

    let mut in_doubt = BTreeSet::new();
    for (number, mut round) in rounds.into_iter().enumerate() {
        round.retain(|at| !in_doubt.contains(operations[*at].id()));
        let items = round.iter().map(|at| operations[*at].clone().into()).collect();
        let done = match run(items).await {
            Ok(done) => done,
            Err(error) if number == 0 => return Err(error),
            Err(error) => round.iter().map(|at| fail(*at, &error)).collect(),
        };

        for (at, result) in round.into_iter().zip(done) {
            if result.error().is_some_and(|error| error.outcome == Outcome::Unknown) {
                in_doubt.insert(operations[at].id());
            }
            results[at] = result;
        }
    }

    Ok(results)
}

/// Returns the positions in each round. An operation follows the previous one on its object, unless both are reads.
fn rounds_of(operations: &[Operation]) -> Vec<Vec<usize>> {
    let mut rounds = Vec::new();
    let mut previous = BTreeMap::new();
    for (at, operation) in operations.iter().enumerate() {
        let is_read = matches!(operation, Operation::Get(..));
        let round = match previous.get(operation.id()) {
            None => 0,
            Some(&(round, was_read)) if was_read && is_read => round,
            Some(&(round, _)) => round + 1,
        };
        previous.insert(operation.id(), (round, is_read));
        rounds.resize(rounds.len().max(round + 1), Vec::new());
        rounds[round].push(at);
    }
    rounds
}
