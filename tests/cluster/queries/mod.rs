//! Index queries, range deletes and batches as applications use them, on real processes.
//!
//! Each test fails with release 0.6.0 in `QUORATE_SERVER_BINARY`.

mod cost;
mod reports;
mod results;

use serde_json::{Value, json};

use crate::support::wait::until;
use crate::usage::Cluster;

/// Three nodes with the `lww` bucket `b`. Requests go through the first.
struct App(Cluster);

impl App {
    async fn start(settings: &[(&str, &str)]) -> Self {
        let mut cluster = Cluster::new();
        settings.iter().for_each(|(key, value)| cluster.set(key, value));
        cluster.start().await;
        cluster.create("", "b", json!({"mode": "lww"})).await;
        Self(cluster)
    }

    async fn with_index(fields: &[&str]) -> Self {
        let app = Self::start(&[]).await;
        app.create_index("b", fields).await;
        app
    }

    /// Sends a request that must succeed.
    async fn send(&self, request: &str, body: impl ToString) -> Value {
        let response = self.0.call(0, "", request, body.to_string()).await;
        assert!(response.status < 300, "{request}: {}", response.body);
        response.body
    }

    /// Creates the index `i`, and waits until all members have built it.
    async fn create_index(&self, bucket: &str, fields: &[&str]) {
        self.send(&format!("PUT /v1/buckets/{bucket}/indexes/i"), json!({ "fields": fields })).await;
        let is_built = async || self.members(bucket).await.iter().all(|member| member["state"] == "built");
        until("the index is built", is_built).await;
    }

    /// Returns each member's report on the index.
    async fn members(&self, bucket: &str) -> Vec<Value> {
        self.send(&format!("GET /v1/buckets/{bucket}/indexes/i"), "").await["members"].as_array().unwrap().clone()
    }

    /// Writes a value under `count` keys of `b`.
    async fn fill(&self, prefix: &str, count: usize, value: &Value, ttl: &str) {
        let put = |n| json!({"op": "put", "bucket": "b", "key": format!("{prefix}{n}"), "value": value.to_string(), "ttl": ttl});
        for ops in Vec::from_iter((0..count).map(put)).chunks(100) {
            let response = self.send("POST /v1/batch?w=all", json!({ "ops": ops })).await;
            assert!(response["results"].as_array().unwrap().iter().all(|result| result["status"] == 204), "{response}");
        }
    }

    async fn query(&self, conditions: &str) -> Value {
        self.send(&format!("GET /v1/buckets/b/keys?index=i&timeout=30s&{conditions}"), "").await
    }

    /// Returns the number of rows of a query that must have one page.
    async fn rows(&self, conditions: &str) -> usize {
        let page = self.query(conditions).await;
        assert_eq!(page["cursor"], Value::Null, "{conditions}");
        page["keys"].as_array().unwrap().len()
    }

    /// Returns the sum of a counter's series on the first node.
    async fn counter(&self, name: &str) -> u64 {
        let text = self.0.servers[0].client().metrics().await.unwrap();
        let series = text.lines().filter(|line| line.starts_with(&format!("quorate_{name}_total")));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).reduce(|sum, n| sum + n).unwrap()
    }
}
