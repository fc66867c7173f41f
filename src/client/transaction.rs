//! Sends a transaction.

use reqwest::Method;

use super::attempt::Request;
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::wire::IDEMPOTENCY_KEY;
use crate::kv::wire::transaction::{TransactionDocument, TransactionResults};
use crate::kv::{Error, ErrorCode, Outcome, TransactionAnswer, TransactionRequest};

pub(super) async fn send(client: &Client, transaction: TransactionRequest) -> Result<TransactionAnswer, Error> {
    let mut key = transaction.idempotency_key.clone();
    if key.is_none() && client.inner.config.idempotent {
        key = Some(format!("{:032x}", client.inner.env.entropy.u128()).into());
    }

    // A bucket's name needs no escaping.
    let mut request =
        Request::new(Method::POST, (format!("/v1/buckets/{}/transaction", transaction.bucket), Vec::new()));
    request.headers.extend(key.iter().map(|key| (IDEMPOTENCY_KEY.to_owned(), key.to_vec())));
    request.retry_age = transaction.retry_age;
    request.trace(transaction.trace);
    if transaction.durable > 0 {
        request.param("durable", transaction.durable.to_string());
    }
    request.json(serde_json::to_vec(&TransactionDocument::of(&transaction)).unwrap_or_default());
    let first = transaction.written().next();
    let route = first.as_ref().map_or(Route::AnyNode, Route::Owners);
    let is_safe = key.is_some() || first.is_none();
    let response = client.execute(route, request, transaction.timeout, is_safe, true).await.map_err(|error| {
        // The receipt of a failed condition also keeps an earlier attempt from applying.
        let is_settled = first.is_none() || is_safe && error.failed_condition().is_some();
        if is_settled { Error { outcome: Outcome::NotApplied, ..error } } else { error }
    })?;
    let malformed = || Error::new(ErrorCode::Internal, Outcome::Applied, "the server returned a malformed result");
    decode_json::<TransactionResults>(&response)?.parse().ok_or_else(malformed)
}
