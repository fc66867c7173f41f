//! Fleets of `quorate server` processes.

mod busy_deploy;
mod confinement;
mod data_loss;
mod lifecycle;
mod memory;
mod settings;
mod startup;

use std::path::Path;

use quorate::kv::admin::Status;
use serde_json::Value;

use crate::support::ports::free_addresses;
use crate::support::redis::Connection;
use crate::support::server::Server;
use crate::support::wait::until;

/// A server with `cluster.ephemeral` and a Redis listener.
struct Member {
    server: Server,
    redis: String,
}

impl Member {
    fn new(mut server: Server) -> Self {
        let redis = free_addresses(1).remove(0);
        server.set("cluster.ephemeral", "true");
        server.set("cluster.remove_after", "5s");
        server.set("node.redis_listen", &redis);
        Self { server, redis }
    }

    /// Sends a request to the client port, with a timeout that a busy machine does not reach.
    async fn http(&self, method: &str, path: &str, body: &str) -> Response {
        let separator = if path.contains('?') { '&' } else { '?' };
        request(method, &format!("http://{}{path}{separator}timeout=30s", self.server.client_address()), body).await
    }

    async fn admin(&self, method: &str, path: &str) -> Response {
        request(method, &format!("{}{path}", self.server.admin_address()), "").await
    }

    /// Sends a command on a new connection.
    async fn redis(&self, command: &str) -> String {
        Connection::open(&self.redis).await.unwrap().call(command).await
    }

    /// Returns the value of a metric without labels, or `None` while the admin port does not answer.
    async fn metric(&self, name: &str) -> Option<u64> {
        let text = self.server.client().metrics().await.ok()?;
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
    }

    async fn wait_for(&self, what: &str, wanted: impl Fn(&Status) -> bool) {
        let client = self.server.client();
        until(what, async || client.status().await.is_ok_and(|status| wanted(&status))).await;
    }

    /// Waits until the node is ready and has exactly `count` members, all of them up.
    async fn wait_for_members(&self, count: usize) {
        let are_all_up = |status: &Status| status.members.iter().all(|member| member.state == "up");
        self.wait_for(&format!("{count} members are up"), |status| status.members.len() == count && are_all_up(status))
            .await;
        self.server.wait_until_ready().await;
    }
}

#[derive(Debug)]
struct Response {
    status: u16,
    body: String,
}

impl Response {
    #[track_caller]
    fn expect(self, status: u16) -> String {
        assert_eq!(self.status, status, "{}", self.body);
        self.body
    }

    #[track_caller]
    fn expect_json(self, status: u16) -> Value {
        serde_json::from_str(&self.expect(status)).unwrap()
    }
}

async fn request(method: &str, url: &str, body: &str) -> Response {
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]).build().unwrap();
    let response = client.request(method.parse().unwrap(), url).body(body.to_owned()).send().await.unwrap();
    Response { status: response.status().as_u16(), body: response.text().await.unwrap() }
}

fn configure_fleet(size: usize, root: &Path, settings: &[(&str, &str)]) -> Vec<Member> {
    let mut members: Vec<Member> = Server::cluster(size, root).into_iter().map(Member::new).collect();
    for member in &mut members {
        for (key, value) in settings {
            member.server.set(key, value);
        }
    }
    members
}

/// Starts the members, and waits until all are ready.
async fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(|member| member.server.start());
    for member in &*members {
        member.wait_for_members(members.len()).await;
    }
}

async fn start_fleet(size: usize, root: &Path, settings: &[(&str, &str)]) -> Vec<Member> {
    let mut members = configure_fleet(size, root, settings);
    start_all(&mut members).await;
    members
}
