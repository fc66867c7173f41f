//! Evaluates a [`TransactionRequest`] on a view, for nodes and the mock.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::MAX_OPERATIONS;
use super::receipt::{Receipt, StoredResult, fingerprint, receipt_id};
use super::{KeyOperation, KeyResult, TransactionAnswer, TransactionRequest};
use crate::datatypes::atomic::{Action, Applied, Change, Entry, Operation, Rejection};
use crate::datatypes::redis::paged;
use crate::datatypes::transactions::{MAX_RESULT_BYTES, TooLarge, View};
use crate::kv::admin::BucketRules;
use crate::kv::atomic::{Body, Output, rejection_error, value_of};
use crate::kv::{Error, ErrorCode, ErrorReason, Outcome, WriteOptions, WriteRequest};
use crate::protocol::types::retry::FirstAttempt;
use crate::protocol::types::{Bucket, ObjectId, Wall};

/// A request that is valid under its bucket's rules.
pub(crate) struct TransactionPlan {
    /// Reads with a condition.
    conditions: Vec<(ObjectId, Operation)>,
    operations: Vec<(ObjectId, Operation)>,
    receipt: Option<ObjectId>,
    fingerprint: Vec<u8>,
    /// Minimum time for which the receipt is kept.
    idempotency_window: Duration,
    first_attempt: Option<FirstAttempt>,
    max_value: u64,
}

impl TransactionPlan {
    pub(crate) fn new(
        request: &TransactionRequest,
        rules: &BucketRules,
        window: Duration,
        now: Wall,
    ) -> Result<Self, Error> {
        if request.conditions.len().max(request.operations.len()) > MAX_OPERATIONS {
            let detail =
                format!("a transaction can have at most {MAX_OPERATIONS} conditions and as many operations; split it");
            return Err(Error { detail, ..TooLarge::Keys.into() });
        }

        let check = |(key, condition): &(_, _)| {
            (request.id(key), Operation { condition: Some(*condition), ..Operation::new(Action::Read) })
        };

        let convert = |(position, (key, operation)): (usize, &(_, KeyOperation))| {
            let id = request.id(key);
            let (write, ttl) = match operation.clone() {
                KeyOperation::Get => return Ok((id, Operation::new(Action::Read))),
                KeyOperation::Put(value, ttl) => (WriteRequest::put(id.clone(), value), ttl),
                KeyOperation::PutUntil(value, at) => {
                    (WriteRequest::put(id.clone(), value).with_expiry(at), Default::default())
                }
                KeyOperation::Update(value, expires_at) => {
                    let put = WriteRequest::put(id.clone(), value);
                    (WriteRequest { expires_at, inherits_expiry: true, ..put }, Default::default())
                }
                KeyOperation::Delete => (WriteRequest::delete(id.clone()), Default::default()),
                KeyOperation::Increment(amount, ttl) => (WriteRequest::increment(id.clone(), amount), ttl),
            };

            // A bucket may reject unconditional writes.
            let condition = request.conditions.iter().find(|(own, _)| own == key).map(|(_, condition)| *condition);
            let write = WriteRequest { condition, options: WriteOptions { ttl, ..WriteOptions::default() }, ..write };
            let operation = write.to_operation(rules, now).map_err(|error| at("ops", position, error))?;
            Ok((id, Operation { condition: None, ..operation }))
        };

        Ok(Self {
            conditions: request.conditions.iter().map(check).collect(),
            operations: request.operations.iter().enumerate().map(convert).collect::<Result<_, Error>>()?,
            receipt: receipt_id(request),
            fingerprint: fingerprint(request),
            idempotency_window: window,
            first_attempt: None,
            max_value: rules.max_value,
        })
    }

    pub(crate) fn without_receipt(self) -> Self {
        Self { receipt: None, ..self }
    }

    pub(crate) fn with_first_attempt(self, first_attempt: Option<FirstAttempt>) -> Self {
        Self { first_attempt, ..self }
    }

    fn evaluate(&self, view: &mut View) -> Receipt {
        let mut receipt = Receipt { fingerprint: self.fingerprint.clone(), ..Receipt::default() };
        let conditions = self.conditions.iter().zip(0..).map(|step| (step, false));
        let mut size = 0;
        let pages = view.pages().clone();
        for (((id, operation), position), has_result) in
            conditions.chain(self.operations.iter().zip(0..).map(|step| (step, true)))
        {
            let version = view.version(id);
            let now = view.now();
            match operation.apply(view.get(id), version, now, &pages) {
                Ok((Change::Keep | Change::Invalidate, _)) => {}
                Ok((Change::Put(entry), _)) => view.set(id.clone(), Some(entry)),
                Ok((Change::Delete, _)) => view.set(id.clone(), None),
                Err(rejection) => {
                    let results = vec![result_of(view, id, None)];
                    view.discard_writes();
                    return Receipt { results, rejection: rejection.code().into(), position, ..receipt };
                }
            }

            if has_result {
                let has_value = matches!(operation.action, Action::Read | Action::Increment(..));
                let result = result_of(view, id, has_value.then_some(self.max_value));
                size += result.encoded_len();
                receipt.results.push(result);
            }
            if size > MAX_RESULT_BYTES {
                view.discard_writes();
                return Receipt { results: Vec::new(), is_too_large: true, ..receipt };
            }
        }
        receipt
    }

    /// Converts the output of the run that took effect.
    pub(crate) fn answer(&self, output: Output) -> Result<TransactionAnswer, Error> {
        if output == Err(Rejection::RetryTooOld) {
            return Err(Error::retry_too_old());
        }

        let damaged = || Error::new(ErrorCode::Internal, Outcome::Unknown, "the transaction's receipt is damaged");
        let receipt = output.ok().and_then(|bytes| Receipt::decode(bytes).ok()).ok_or_else(damaged)?;
        if receipt.fingerprint != self.fingerprint {
            let detail = "this Idempotency-Key was used for another transaction; use a new key";
            return Err(Error::refused(ErrorCode::IdempotencyReused, detail));
        }
        if receipt.is_too_large {
            return Err(TooLarge::Results.into());
        }

        let results: Vec<_> = receipt.results.into_iter().map(KeyResult::from).collect();
        let Some(rejection) = receipt.rejection.try_into().ok().and_then(Rejection::from_code) else {
            return Ok(TransactionAnswer { results, replayed: receipt.replayed });
        };

        let position = receipt.position as usize;
        let is_condition = rejection == Rejection::ConditionFailed;
        let (list, steps) = if is_condition { ("conditions", &self.conditions) } else { ("ops", &self.operations) };
        let (id, _) = steps.get(position).ok_or_else(damaged)?;
        let version = results.first().and_then(|key| key.version);
        let state =
            Applied { exists: version.is_some(), ..Applied::new(Err(rejection), version.unwrap_or_default(), None) };
        let error = at(list, position, rejection_error(id, rejection, &state));
        Err(error.with_failed_condition(is_condition.then_some(position)))
    }
}

impl Body for TransactionPlan {
    fn run(&self, view: &mut View) -> Output {
        // Naming every key first has them loaded together.
        for (id, operation) in self.conditions.iter().chain(&self.operations) {
            if operation.is_read() { view.mark_used(id) } else { view.expect_write(id) }
        }
        let Some(id) = &self.receipt else { return Ok(self.evaluate(view).encode_to_vec().into()) };
        view.expect_write(id);
        if let Some(earlier) = view.get(id) {
            let earlier = Receipt::decode(earlier.value.clone()).map_err(|_| Rejection::KeyReused)?;
            return Ok(Receipt { replayed: true, ..earlier }.encode_to_vec().into());
        }
        if self.first_attempt.is_some_and(|first| first.may_be_forgotten(view.now(), self.idempotency_window, None)) {
            return Err(Rejection::RetryTooOld);
        }
        let value = Bytes::from(self.evaluate(view).encode_to_vec());
        let now = view.now();
        let expires_at = Some(now + self.idempotency_window);
        view.set(id.clone(), Some(Entry { value: value.clone(), written_at: now, expires_at, ..Entry::default() }));
        Ok(value)
    }

    fn is_read_only(&self) -> bool {
        self.operations.iter().all(|(_, operation)| operation.is_read())
    }
}

/// The result has the value if `max_value` is given.
fn result_of(view: &mut View, id: &ObjectId, max_value: Option<u64>) -> StoredResult {
    let pages = view.pages().clone();
    let version = view.version(id);
    let entry = view.get(id);
    StoredResult {
        version: entry.map(|_| version.into()),
        entry: entry.zip(max_value).map(|(entry, max_value)| paged::assemble(entry, &pages, max_value).into()),
        expires_at_ms: entry.and_then(|entry| entry.expires_at).map(|at| at.0),
    }
}

impl From<StoredResult> for KeyResult {
    fn from(StoredResult { version, entry, expires_at_ms }: StoredResult) -> Self {
        let value = entry.map(Entry::from).map(value_of);
        Self { version: version.map(Into::into), value, expires_at: expires_at_ms.map(Wall) }
    }
}

/// Names the condition or operation that caused an error.
fn at(list: &str, position: usize, error: Error) -> Error {
    Error { detail: format!("{list}[{position}]: {}", error.detail), ..error }
}

pub(crate) fn not_linearizable_error(bucket: &Bucket) -> Error {
    let detail = format!(
        "bucket {bucket} has no transactions; create a bucket for them with `quorate bucket set NAME mode=linearizable`"
    );
    Error::bad_parameter(detail).with_reason(ErrorReason::NotLinearizable)
}
