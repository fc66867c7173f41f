//! Key waits, invalidations and change feeds over HTTP. A request that fails over starts its wait again.

use std::time::Duration;

use reqwest::Method;

use super::attempt::{self, Request};
use super::target::Route;
use super::{Client, buckets, decode_json};
use crate::kv::wire::changes::{ChangePageDocument, InvalidationsDocument};
use crate::kv::{
    ChangeCursor, ChangeOptions, ChangePage, Error, ErrorCode, Invalidations, Outcome, ReadAnswer, ReadOptions, Until,
    WatchKv, check_wait, wire,
};
use crate::platform::env::{BoxFuture, Env};
use crate::protocol::types::{Bucket, ObjectId};

/// Time limit of a request for invalidations, beyond its wait. It covers a node that passes the request on.
const INVALIDATIONS_TIMEOUT: Duration = Duration::from_secs(5);

impl WatchKv for Client {
    fn wait(
        &self,
        id: ObjectId,
        until: Until,
        wait: Duration,
        options: ReadOptions,
    ) -> BoxFuture<'_, Result<Option<ReadAnswer>, Error>> {
        Box::pin(async move {
            check_wait(wait)?;
            let mut request = attempt::read_request(&id, &options)?.inheriting(self.inherit).waiting(wait);
            match until {
                Until::Present => {}
                Until::Absent => request.header("if-none-match", "*"),
                Until::ChangedFrom(etag) => request.header("if-none-match", format!("\"{etag}\"")),
            }
            let response = self.execute(Route::Owners(&id), request, options.timeout, true, true).await?;
            if response.is_not_modified {
                return Ok(None);
            }
            Ok(Some(attempt::read_answer(&response)?).filter(|answer| until.is_met_by(answer)))
        })
    }

    fn invalidations(
        &self,
        bucket: Bucket,
        cursor: Option<String>,
        wait: Duration,
    ) -> BoxFuture<'_, Result<Invalidations, Error>> {
        Box::pin(async move {
            check_wait(wait)?;
            let request = Request::new(Method::GET, (buckets::path(&bucket, "/invalidations")?, Vec::new()));
            // Without a cursor the node responds at once.
            let mut request = request.waiting(if cursor.is_some() { wait } else { Duration::ZERO });
            cursor.into_iter().for_each(|cursor| request.param("cursor", cursor));
            let response = self.execute(Route::AnyNode, request, INVALIDATIONS_TIMEOUT, true, false).await?;
            decode_json::<InvalidationsDocument>(&response)?.decode().ok_or_else(malformed)
        })
    }

    fn watch_env(&self) -> &Env {
        &self.inner.env
    }
}

impl Client {
    pub(super) async fn fetch_changes(&self, bucket: Bucket, options: ChangeOptions) -> Result<ChangePage, Error> {
        options.check()?;
        if options.wait.is_zero() || !options.cursor.as_ref().is_some_and(ChangeCursor::is_now) {
            return self.request_changes(&bucket, options).await;
        }
        // After a failover during the wait, `now` would be later and skip the changes in between.
        let first = self.request_changes(&bucket, options.clone().with_wait(Duration::ZERO)).await?;
        if first.changes.is_empty() {
            self.request_changes(&bucket, options.with_cursor(first.cursor)).await
        } else {
            Ok(first)
        }
    }

    async fn request_changes(&self, bucket: &Bucket, options: ChangeOptions) -> Result<ChangePage, Error> {
        let request = Request::new(Method::GET, (buckets::path(bucket, "/changes")?, Vec::new()));
        let mut request = request.waiting(options.wait);
        request.param("limit", options.limit.to_string());
        if !options.prefix.is_empty() {
            request.param("prefix_b64", wire::to_base64(&options.prefix));
        }
        if options.values {
            request.param("values", "1");
        }
        if options.complete {
            request.param("complete", "1");
        }
        if options.pause {
            request.param("pause", "1");
        }
        if let Some(cursor) = &options.cursor {
            request.param("cursor", cursor.as_str());
        }
        request.trace(options.trace);
        let response = self.execute(Route::AnyNode, request, options.timeout, true, true).await?;
        decode_json::<ChangePageDocument>(&response)?.decode().ok_or_else(malformed)
    }
}

fn malformed() -> Error {
    Error::new(ErrorCode::Internal, Outcome::Unknown, "the response has a malformed key entry")
}
