//! Uses linearizable and mergeable buckets, TTLs, locks, a change feed and Redis through every node of a cluster that
//! runs two versions.

use reqwest::Method;

use crate::support::server::Server;
use crate::{api_request, connect_redis, request, run_cli, send, send_for_json};

/// Enough keys that every node is almost certainly the first owner of one.
const KEYS: usize = 16;

pub(crate) struct Format2 {
    /// The number of updates that each key has received.
    updates: u64,
    /// The consumer's position in the feed.
    cursor: String,
}

impl Format2 {
    pub(crate) async fn create(server: &Server) -> Self {
        for settings in ["registers mode=linearizable", "counters mode=counter", "feed changes=true"] {
            run_cli(server, &format!("bucket set {settings} --timeout 10s"));
        }
        let page = send_for_json(api_request(server, Method::GET, "buckets/feed/changes?cursor=now")).await;
        Self { updates: 0, cursor: page["cursor"].as_str().unwrap().into() }
    }

    /// Updates every key through each running node, and reads the result through the next one.
    pub(crate) async fn check(&mut self, servers: &[Server], stage: &str) {
        let running: Vec<&Server> = servers.iter().filter(|server| server.is_running()).collect();
        for (writer, reader) in running.iter().zip(running.iter().cycle().skip(1)) {
            self.updates += 1;
            let mut redis = connect_redis(writer).await;
            for key in 0..KEYS {
                for bucket in ["registers", "counters"] {
                    let target = format!("{bucket}/{key}?timeout=10s");
                    send(request(writer, Method::PATCH, &target).body(r#"{"increment": 1}"#)).await;
                    let value = send_for_json(request(reader, Method::GET, &target)).await;
                    assert_eq!(value, self.updates, "{stage}: {target}");
                }
                let length = self.updates.to_string();
                redis.expect(&[(&format!("RPUSH list-{key} item"), &length)]).await;
            }
            let key = format!("key-{}", self.updates);
            self.check_expiry(writer, reader, stage).await;
            send(request(writer, Method::PUT, &format!("feed/{key}?timeout=10s")).body("value")).await;
            self.follow_until(reader, &key, stage).await;
        }
        println!("{stage}: every key has all {} updates, and the feed has shown each", self.updates);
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
