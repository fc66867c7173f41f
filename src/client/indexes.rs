//! Client methods that manage secondary indexes.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use super::attempt::Request;
use super::buckets::path;
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::wire::range::IndexList;
use crate::kv::{Error, IndexKv, IndexSpec, IndexStatus};
use crate::platform::env::BoxFuture;
use crate::protocol::index::check_name;
use crate::protocol::types::Bucket;

fn index_request(method: Method, bucket: &Bucket, name: &str) -> Result<Request, Error> {
    // A name such as `..` would address the bucket itself.
    check_name(name)?;
    Ok(Request::new(method, (path(bucket, &format!("/indexes/{name}"))?, Vec::new())))
}

impl IndexKv for Client {
    fn create_index(
        &self,
        bucket: Bucket,
        name: String,
        spec: IndexSpec,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let mut request = index_request(Method::PUT, &bucket, &name)?;
            request.json(json!(spec).to_string().into_bytes());
            Ok(self.execute(Route::AnyNode, request, timeout, true, true).await?.is_created)
        })
    }

    fn indexes(&self, bucket: Bucket, timeout: Duration) -> BoxFuture<'_, Result<Vec<IndexStatus>, Error>> {
        Box::pin(async move {
            let request = Request::new(Method::GET, (path(&bucket, "/indexes")?, Vec::new()));
            Ok(decode_json::<IndexList>(&self.execute(Route::AnyNode, request, timeout, true, true).await?)?.indexes)
        })
    }

    fn drop_index(&self, bucket: Bucket, name: String, timeout: Duration) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let request = index_request(Method::DELETE, &bucket, &name)?;
            // A retry could drop an index that has been created again.
            self.execute(Route::AnyNode, request, timeout, false, true).await.map(drop)
        })
    }
}
