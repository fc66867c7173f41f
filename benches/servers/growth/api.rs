//! Requests to one node, and polling for the end of its work.

use std::time::{Duration, Instant};

use bytes::Bytes;
use serde_json::Value;
use tokio::time::sleep;

use super::records::BUCKET;
use crate::Result;
use crate::case::retry;
use crate::client::{self, Client, Protocol};

#[derive(Clone, Copy)]
pub(crate) struct Api {
    pub(crate) client_port: u16,
    pub(crate) admin_port: u16,
}

impl Api {
    pub(crate) async fn request(self, method: &str, path: &str, body: &str) -> Result<Bytes> {
        let port = if path.starts_with("/v1/") { self.client_port } else { self.admin_port };
        let mut client = Client::connect(Protocol::Quorate, port).await?;
        let mut response = Bytes::new();
        let attempt = async || client.request(method, path, body.as_bytes()).await.map(|body| response = body);
        retry(attempt).await.map_err(|error| format!("{method} {path}: {error}"))?;
        Ok(response)
    }

    pub(crate) async fn json(self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.request("GET", path, "").await?)?)
    }

    pub(crate) async fn metric(self, name: &str) -> Result<f64> {
        Ok(client::metric(self.admin_port, name).await?)
    }

    /// Checks that a metric has reached `least`.
    pub(crate) async fn check_count(self, name: &str, least: u64) -> Result<()> {
        let count = self.metric(name).await?;
        if count < least as f64 { Err(format!("{name} is {count}, but should reach {least}").into()) } else { Ok(()) }
    }

    /// Returns whether the node serves and has counted `keys` records.
    pub(crate) async fn has_counted(self, keys: u64) -> Result<bool> {
        let metrics = self.request("GET", "/metrics", "").await?;
        let text = String::from_utf8_lossy(&metrics);
        let sample = |series: &str| text.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok());
        let counted = sample(&format!(r#"quorate_bucket_keys{{bucket="{BUCKET}"}}"#)).unwrap_or(0.0);
        // Release 0.5.0 lacks this gauge.
        let uncounted = sample("quorate_uncounted_partitions").unwrap_or(0.0);
        Ok(sample("quorate_serving") == Some(1.0) && uncounted == 0.0 && counted >= keys as f64)
    }

    pub(crate) async fn control(self, worker: &str, verb: &str) -> Result<()> {
        self.request("POST", &format!("/admin/workers/{worker}/{verb}"), "").await.map(drop)
    }

    /// Returns the number of runs that a worker has ended. Fails if it has reported an error.
    pub(crate) async fn runs(self, name: &str) -> Result<u64> {
        let view = self.json("/admin/workers").await?;
        let mut workers = view["workers"].as_array().into_iter().flatten();
        let worker = workers.find(|worker| worker["name"] == name).ok_or_else(|| format!("no worker {name}"))?;
        match worker["error"].as_str() {
            Some(error) => Err(format!("the worker {name} failed: {error}").into()),
            None => Ok(worker["runs"].as_u64().unwrap_or(0)),
        }
    }

    /// Runs a worker once, even if it is paused.
    pub(crate) async fn run(self, worker: &str, limit: Duration) -> Result<()> {
        let before = self.runs(worker).await?;
        self.control(worker, "run").await?;
        self.control(worker, "resume").await?;
        wait_for(worker, limit, async || Ok(self.runs(worker).await? > before)).await
    }
}

pub(crate) async fn wait_for(work: &str, limit: Duration, is_done: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    if poll(limit, is_done).await? { Ok(()) } else { Err(format!("{work} did not end within {limit:?}").into()) }
}

/// Returns whether `is_done` held within `limit`. The intervals grow, because each poll adds to the measured CPU time.
pub(crate) async fn poll(limit: Duration, mut is_done: impl AsyncFnMut() -> Result<bool>) -> Result<bool> {
    let started = Instant::now();
    while started.elapsed() < limit {
        sleep((started.elapsed() / 4).clamp(Duration::from_millis(100), Duration::from_secs(1))).await;
        if is_done().await? {
            return Ok(true);
        }
    }
    Ok(false)
}
