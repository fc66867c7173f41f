//! Uses linearizable and mergeable buckets, TTLs, locks, a change feed and Redis through every node of a cluster that
//! runs two releases.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;

use super::{KEYS, pairs};
use crate::support::server::Server;
use crate::{api_request, connect_redis, request, run_cli, send, send_for_json};

pub(super) struct Updates {
    /// The number of updates that each key has received.
    updates: u64,
    /// The consumer's position in the feed.
    cursor: String,
}

impl Updates {
    pub(super) async fn create(server: &Server) -> Self {
        for settings in [
            "registers mode=linearizable",
            "counters mode=counter",
            "sets mode=set",
            "maps mode=map",
            "feed changes=true",
        ] {
            run_cli(server, &format!("bucket set {settings} --timeout 10s"));
        }
        let page = send_for_json(api_request(server, Method::GET, "buckets/feed/changes?cursor=now")).await;
        Self { updates: 0, cursor: page["cursor"].as_str().unwrap().into() }
    }

    /// Updates every key through each running node, and reads the result through the next one.
    pub(super) async fn check(&mut self, running: &[&Server], stage: &str) {
        for (writer, reader) in pairs(running) {
            self.updates += 1;
            join_all((0..KEYS).map(|key| self.check_key(writer, reader, key, stage))).await;
            let key = format!("key-{}", self.updates);
            self.check_expiry(writer, reader, stage).await;
            send(request(writer, Method::PUT, &format!("feed/{key}?timeout=10s")).body("value")).await;
            self.follow_until(reader, &key, stage).await;
        }
    }

    async fn check_key(&self, writer: &Server, reader: &Server, key: usize, stage: &str) {
        for bucket in ["registers", "counters"] {
            let target = format!("{bucket}/{key}?timeout=10s");
            send(request(writer, Method::PATCH, &target).body(r#"{"increment": 1}"#)).await;
            let value = send_for_json(request(reader, Method::GET, &target)).await;
            assert_eq!(value, self.updates, "{stage}: {target}");
        }
        self.check_set_and_map(writer, reader, key, stage).await;

        let length = self.updates.to_string();
        connect_redis(writer).await.expect(&[(&format!("RPUSH list-{key} item"), &length)]).await;
    }

    /// Replaces the member that another node has added to a set, and increments a field of a map.
    async fn check_set_and_map(&self, writer: &Server, reader: &Server, key: usize, stage: &str) {
        let (old, new) = ((self.updates - 1).to_string(), self.updates.to_string());
        for (bucket, update, expected) in [
            ("sets", json!({"remove": [old], "add": [new]}), json!([new])),
            ("maps", json!({"increment": {"updates": 1}}), json!({"updates": self.updates})),
        ] {
            let target = format!("{bucket}/{key}?timeout=10s");
            let found = request(writer, Method::GET, &target).send().await.unwrap();
            let patch =
                request(writer, Method::PATCH, &target).header("quorate-context", &found.headers()["quorate-context"]);
            send(patch.body(update.to_string())).await;
            assert_eq!(send_for_json(request(reader, Method::GET, &target)).await, expected, "{stage}: {target}");
        }
    }

    /// Takes a lock and writes a value with a TTL, and checks those of this and all earlier stages.
    async fn check_expiry(&self, writer: &Server, reader: &Server, stage: &str) {
        let put = |server, bucket: &str, key: u64| {
            request(server, Method::PUT, &format!("{bucket}/ttl-{key}?ttl=1h&timeout=10s")).body("1")
        };
        send(put(writer, "sessions", self.updates)).await;
        send(put(writer, "registers", self.updates).header("if-none-match", "*")).await;
        for key in 1..=self.updates {
            let session = request(reader, Method::GET, &format!("sessions/ttl-{key}?timeout=10s"));
            assert_eq!(send_for_json(session).await, 1, "{stage}");
            let second_holder = put(reader, "registers", key).header("if-none-match", "*").send().await.unwrap();
            assert_eq!(second_holder.status(), 412, "{stage}");
        }
    }

    /// Reads the feed until it shows `key`, which it must do before it has caught up.
    async fn follow_until(&mut self, server: &Server, key: &str, stage: &str) {
        loop {
            let path = format!("buckets/feed/changes?cursor={}&wait=30s&timeout=10s", self.cursor);
            let page = send_for_json(api_request(server, Method::GET, &path)).await;
            self.cursor = page["cursor"].as_str().unwrap().into();
            let changes = page["changes"].as_array().unwrap();
            if changes.iter().any(|change| change["key"] == key) {
                return;
            }
            assert!(!changes.is_empty() || page["more"] == true, "{stage}: the feed lacks {key}: {page}");
        }
    }
}
