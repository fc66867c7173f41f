//! Reads and appends the elements of a Redis collection.

use std::time::Duration;

use reqwest::Method;

use super::attempt::Request;
use super::target::Route;
use super::{Client, decode_json};
use crate::kv::wire::elements::{AppendDocument, ElementsDocument};
use crate::kv::wire::to_base64;
use crate::kv::{ElementPage, Error, Value};
use crate::protocol::types::ObjectId;

fn request(method: Method, id: &ObjectId) -> Request {
    // A bucket's name needs no escaping.
    Request::new(
        method,
        (format!("/v1/buckets/{}/elements", id.bucket), vec![("key_b64", to_base64(id.key.as_bytes()))]),
    )
}

impl Client {
    /// Reads a page of a Redis collection; see [`Node::elements`](crate::Node::elements).
    pub async fn elements(
        &self,
        id: ObjectId,
        cursor: Option<String>,
        timeout: Duration,
    ) -> Result<ElementPage, Error> {
        let mut request = request(Method::GET, &id);
        cursor.into_iter().for_each(|cursor| request.param("cursor", cursor));
        let response = Box::pin(self.execute(Route::Owners(&id), request, timeout, true, true)).await?;
        decode_json(&response).map(ElementsDocument::into_page)
    }

    /// Adds elements to a Redis collection; see [`Node::append_elements`](crate::Node::append_elements).
    pub async fn append_elements(
        &self,
        id: ObjectId,
        value: Value,
        offset: u64,
        timeout: Duration,
    ) -> Result<(), Error> {
        let invalid = || Error::bad_parameter("the elements must be JSON, with a collection's content type");
        let mut request = request(Method::POST, &id);
        request.json(serde_json::to_vec(&AppendDocument::of(&value, offset).ok_or_else(invalid)?).unwrap_or_default());
        Box::pin(self.execute(Route::Owners(&id), request, timeout, true, true)).await.map(drop)
    }
}
