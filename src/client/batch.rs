//! Client support for batches: one request, retried as a whole when that is safe.

use bytes::Bytes;
use reqwest::Method;
use serde::Serialize;

use super::attempt::Request;
use super::{Client, decode_json};
use crate::kv::batch::{BatchItem, BatchResult, Operation, check_count};
use crate::kv::wire::ENVELOPE_TYPE;
use crate::kv::wire::batch::{ResultDocument, Results};
use crate::kv::wire::batch_item::ItemDocument;
use crate::kv::{Error, ErrorCode, Outcome, ReadOptions, WriteRequest};

#[derive(Serialize)]
struct BatchBody {
    ops: Vec<ItemDocument>,
}

impl Client {
    /// Sends up to 100 operations (4 MiB) to one node, which runs them concurrently as in
    /// [`kv::batch::batch`](crate::kv::batch::batch). Results are in request order. The batch is not atomic.
    ///
    /// By default every write gets an idempotency key, so the batch can be retried on another node. Individual failed
    /// operations are not retried; check each error's outcome. The longest timeout of any operation applies to all.
    ///
    /// # Errors
    /// Fails if the whole batch is rejected or no node responds. The error's outcome then applies to every write.
    pub async fn batch(&self, operations: Vec<Operation>) -> Result<Vec<BatchResult>, Error> {
        self.send_items(operations.into_iter().map(BatchItem::from).collect()).await
    }

    /// Like [`Client::batch`], with fixed expiry times, conditions and patches.
    pub(crate) async fn send_items(&self, operations: Vec<BatchItem>) -> Result<Vec<BatchResult>, Error> {
        check_count(operations.len())?;
        let budget = operations.iter().map(BatchItem::timeout).max().unwrap_or(ReadOptions::default().timeout);
        let (mut reads, mut ops) = (Vec::with_capacity(operations.len()), Vec::with_capacity(operations.len()));
        let (mut explain, mut safe, mut trace) = (false, true, None);
        for mut item in operations {
            reads.push(matches!(item, BatchItem::Read(..)));
            match &mut item {
                BatchItem::Read(_, options) => {
                    explain |= options.explain;
                    trace = trace.or(options.trace);
                }
                BatchItem::Write(WriteRequest { options, .. }) => {
                    explain |= options.explain;
                    trace = trace.or(options.trace);
                    if options.idempotency_key.is_none() && self.0.config.idempotent {
                        options.idempotency_key = Some(Bytes::from(format!("{:032x}", self.0.env.entropy.u128())));
                    }
                    safe &= options.idempotency_key.is_some();
                }
            }
            let ItemDocument { mut document, extra } = ItemDocument::of(item)?;
            let Self(_, inherit) = self;
            document.r.take_if(|_| inherit.r);
            document.w.take_if(|_| inherit.w);
            document.sloppy.take_if(|_| inherit.sloppy);
            ops.push(ItemDocument { document, extra });
        }
        let mut request = Request::new(Method::POST, ("/v1/batch".to_owned(), Vec::new()));
        request.header("accept", ENVELOPE_TYPE);
        request.trace(trace);
        if explain {
            request.param("explain", "1");
        }
        let body = serde_json::to_vec(&BatchBody { ops }).map_err(|error| {
            Error::refused(ErrorCode::BadParameter, format!("cannot encode the request as JSON: {error}"))
        })?;
        request.json(body);
        let answer = self.execute(&self.0.endpoints, request, budget, safe, true).await?;
        let Results { results } = decode_json(&answer)?;
        if results.len() != reads.len() {
            let detail = format!("the server returned {} results for {} operations", results.len(), reads.len());
            return Err(Error::new(ErrorCode::Internal, Outcome::Unknown, detail));
        }
        let done = |(result, read): (ResultDocument, bool)| match result.done(read) {
            // An earlier attempt may have applied a write that this one rejected.
            BatchResult::Wrote(Err(error))
                if answer.other_attempt_may_apply && error.outcome == Outcome::NotApplied =>
            {
                BatchResult::Wrote(Err(Error { outcome: Outcome::Unknown, ..error }))
            }
            done => done,
        };
        Ok(results.into_iter().zip(reads).map(done).collect())
    }
}
