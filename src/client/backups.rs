//! The requests of `quorate backup`.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::utf8_percent_encode;
use reqwest::Method;

use super::attempt::Request;
use super::{Client, MAX_TIMEOUT, PATH_SEGMENT_ESCAPES, Route, buckets, decode_json};
use crate::kv::Error;
use crate::kv::admin::archives::ArchiveReport;
use crate::kv::admin::backups::{CompletionDocument, PagesDocument, PagesOutcome, PartDocument};
use crate::kv::admin::{SnapshotBegun, SnapshotRequest};
use crate::protocol::types::Bucket;

fn snapshot_request(segments: &[&str]) -> Request {
    let escaped = segments.iter().map(|segment| format!("/{}", utf8_percent_encode(segment, &PATH_SEGMENT_ESCAPES)));
    Request::new(Method::GET, (format!("/v1/snapshots{}", escaped.collect::<String>()), Vec::new()))
}

impl Client {
    /// Starts a snapshot that leaves out the members that are down. Poll it with [`Client::operation`].
    pub(crate) async fn begin_backup(&self, request: &SnapshotRequest) -> Result<SnapshotBegun, Error> {
        self.admin_post("/admin/backups", request, false).await
    }

    pub(crate) async fn snapshot_part(&self, id: &str, member: &str) -> Result<PartDocument, Error> {
        decode_json(&self.execute(Route::AnyNode, snapshot_request(&[id, member]), MAX_TIMEOUT, true, false).await?)
    }

    pub(crate) async fn read_snapshot(
        &self,
        id: &str,
        member: &str,
        file: &str,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, Error> {
        let mut request = snapshot_request(&[id, member, file]);
        request.param("offset", offset.to_string());
        request.param("length", length.to_string());
        Ok(self.execute(Route::AnyNode, request, MAX_TIMEOUT, true, false).await?.body)
    }

    pub(crate) async fn record_backup(&self, began: &str) -> Result<(), Error> {
        let mut request = self.admin_request(Method::POST, "/admin/backups/completed")?;
        request.json(serde_json::to_vec(&CompletionDocument { began: began.to_owned() }).unwrap_or_default());
        self.execute_slow_admin(request).await.map(drop)
    }

    pub(crate) async fn record_restore(&self) -> Result<(), Error> {
        self.execute_slow_admin(self.admin_request(Method::POST, "/admin/backups/restores")?).await.map(drop)
    }

    pub(crate) async fn report_archive(
        &self,
        bucket: &Bucket,
        report: &ArchiveReport,
        timeout: Duration,
    ) -> Result<(), Error> {
        let mut request = Request::new(Method::POST, (buckets::path(bucket, "/archive")?, Vec::new()));
        request.json(serde_json::to_vec(report).unwrap_or_default());
        self.execute(Route::AnyNode, request, timeout, true, false).await.map(drop)
    }

    pub(crate) async fn forget_archive(&self, bucket: &Bucket, timeout: Duration) -> Result<(), Error> {
        let request = Request::new(Method::DELETE, (buckets::path(bucket, "/archive")?, Vec::new()));
        self.execute(Route::AnyNode, request, timeout, true, false).await.map(drop)
    }

    pub(crate) async fn restore_pages(&self, bucket: &Bucket, pages: &PagesDocument) -> Result<PagesOutcome, Error> {
        self.admin_post(&format!("/admin/backups/pages/{bucket}"), pages, true).await
    }
}
