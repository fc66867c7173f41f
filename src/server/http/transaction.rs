//! Handler for `POST /v1/buckets/{bucket}/transaction`.

use super::entity_tags::is_conditional;
use super::params::{check_header_safe, idempotency_key, retry_age};
use super::problem::Problem;
use super::route_table::{Call, Reply};
use super::{body, explain};
use crate::kv::wire::transaction::{MAX_TRANSACTION_BYTES, TransactionDocument, TransactionResults};
use crate::kv::{Error, ErrorCode, KeyOperation, TransactionRequest};
use crate::platform::security::tokens::Right;

pub(super) async fn transaction(call: Call<'_>) -> Result<Reply, Problem> {
    let bucket = call.bucket()?;
    let Call { api, caller, parts, query, body, begun, .. } = call;
    if is_conditional(&parts.headers) {
        return Err(Problem::bad_parameter("a transaction takes no conditional header; add to its conditions"));
    }
    let options = query.batch_options(&api.limits_of(&bucket).for_transaction())?;
    let idempotency_key = idempotency_key(&parts.headers)?;
    let retry_age = retry_age(&parts.headers)?;

    let bytes = body::read_bounded(api, &parts.headers, std::mem::take(body), MAX_TRANSACTION_BYTES).await?;
    let too_large = format!("a transaction's body must be at most {} MiB; split it", MAX_TRANSACTION_BYTES >> 20);
    let (bytes, _guard) = bytes.ok_or_else(|| Error::refused(ErrorCode::ValueTooLarge, too_large))?;
    let _work = body::reserve_values(api, &bytes, usize::MAX, options.timeout).await?;
    let request = TransactionRequest {
        idempotency_key,
        retry_age: retry_age.map(|age| age.saturating_add(api.env.clock.now().since(begun.at))),
        durable: options.durable,
        timeout: options.timeout,
        trace: begun.trace(&parts.headers),
        ..TransactionDocument::parse(bucket, &bytes)?
    };

    let has = |wanted: fn(&KeyOperation) -> bool| request.operations.iter().any(|(_, operation)| wanted(operation));
    let gets = has(|own| *own == KeyOperation::Get);
    let writes = has(|own| *own != KeyOperation::Get);
    if writes {
        caller.require(Right::Write, &request.bucket)?;
    }
    // The response to a condition or an increment depends on the stored value.
    if gets || !writes || !request.conditions.is_empty() || has(|own| matches!(own, KeyOperation::Increment(..))) {
        caller.require(Right::Read, &request.bucket)?;
    }

    for (_, operation) in &request.operations {
        if let Some(value) = operation.value() {
            check_header_safe(value)?;
        }
    }
    if gets {
        api.responses.check_not_full()?;
    }
    explain::json(api, begun, &TransactionResults::from(api.kv.transact(request).await?))
}
