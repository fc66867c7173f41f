//! The mock's transactions. They hold its one lock, and so need none of their own.

use super::MockKv;
use super::atomic::execute;
use crate::datatypes::atomic::{Action, Operation};
use crate::datatypes::transactions::{Isolation, KeyState, Need, View};
use crate::kv::Error;
use crate::kv::atomic::Body;
use crate::kv::transaction::{TransactionAnswer, TransactionPlan, TransactionRequest, not_linearizable_error};
use crate::protocol::causality::MergeRules;
use crate::protocol::ring::BucketKind;
use crate::protocol::types::Wall;

pub(super) fn run(mock: &MockKv, request: &TransactionRequest) -> Result<TransactionAnswer, Error> {
    let mut state = mock.state();
    state.calls += 1;
    let failure = state.failures.pop_front();
    if let Some((error, false)) = failure {
        return Err(error);
    }

    if state.buckets.kind(&request.bucket) != BucketKind::Linearizable {
        return Err(not_linearizable_error(&request.bucket));
    }
    request.check_expiries(|| state.wall)?;
    for value in request.operations.iter().filter_map(|(_, operation)| operation.value()) {
        crate::kv::index::check_elements(state.buckets.indexes_of(&request.bucket), value)?;
    }

    let rules = mock.bucket_rules(&state, &request.bucket);
    let plan = TransactionPlan::new(request, &rules, MergeRules::default().idempotency_window, state.wall)?;

    state.wall = Wall(state.wall.0 + 1);
    let mut view = View::new(state.wall, Isolation::Lock);
    let mut output = Ok(Default::default());
    loop {
        match view.next()? {
            Need::Run => {
                view.begin_run();
                output = plan.run(&mut view);
            }
            Need::Load(keys) | Need::Lock(keys) | Need::Validate(keys) => {
                for id in keys {
                    let mut register = state.registers.get(&id).cloned().unwrap_or_default();
                    let read = execute(&mut register, &Operation::new(Action::Read), view.now());
                    let found = KeyState { entry: read.entry, version: read.version, gc_epoch: 0 };
                    view.locked(id.clone(), found, read.version.next(0))?;
                    state.registers.entry(id).and_modify(|stored| *stored = register);
                }
            }
            // The mock stores every collection as one value.
            Need::Pages | Need::Commit => break,
        }
    }

    for (id, entry) in view.into_writes() {
        let register = state.registers.entry(id.clone()).or_default();
        (register.entry, register.version) = (entry, register.version.next(0));
        if id.bucket == request.bucket {
            state.log.record(id);
        }
    }

    plan.answer(output).and_then(|answer| failure.map_or(Ok(answer), |(error, _)| Err(error)))
}
