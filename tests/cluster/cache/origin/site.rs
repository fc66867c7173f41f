//! Server processes with a cache bucket `c` in front of a scripted origin.

use quorate::{Error, Kv};
use tempfile::TempDir;

use crate::cache::origin_server::Origin;
use crate::cache::{id, reading, text};
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, start_all};

pub(super) struct Site {
    pub(super) servers: Vec<Server>,
    pub(super) origin: Origin,
    /// A second allowed origin.
    pub(super) other: Origin,
    pub(super) root: TempDir,
}

impl Site {
    /// Configures `size` nodes without starting them.
    pub(super) async fn new(size: usize) -> Self {
        let (origin, other, root) = (Origin::start().await, Origin::start().await, tempfile::tempdir().unwrap());
        let mut servers = Server::cluster(size, root.path());
        for server in &mut servers {
            server.set("node.origins.allow", &format!("{},{}", origin.address, other.address));
        }
        Self { servers, origin, other, root }
    }

    pub(super) async fn start(mut self) -> Self {
        start_all(&mut self.servers).await;
        self.add_bucket("c", &self.origin, "origin_timeout=30s");
        self
    }

    /// Adds a bucket whose own lifetimes never end during a test.
    pub(super) fn add_bucket(&self, name: &str, origin: &Origin, setting: &str) {
        let endpoint = format!("--endpoint=http://{}", self.servers[0].client_address());
        let output = quorate(["bucket", "set", name, "role=cache", "--timeout=20s", &endpoint, setting])
            .args(["ttl=1h", "negative_ttl=1h", "stale_if_error=1h", "max_value=16"])
            .arg(format!("origin={}", origin.template()))
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", stderr(&output));
    }

    /// Returns the outcome and value of a read, such as `Hit v`, or `Hit -` for an absent key.
    pub(super) async fn try_read(&self, node: usize, bucket: &str, key: &str) -> Result<String, Error> {
        let read = self.servers[node].client().get(id(bucket, key), reading()).await?;
        let value = read.siblings.into_iter().find_map(|sibling| sibling.value).map_or("-".into(), text);
        Ok(format!("{:?} {value}", read.cache.unwrap().outcome))
    }

    /// Like [`Self::try_read`] of bucket `c`, with `Failed` for an origin failure.
    pub(super) async fn read_at(&self, node: usize, key: &str) -> String {
        self.try_read(node, "c", key).await.unwrap_or_else(|error| {
            assert!(error.is_origin_failure(), "{error}");
            "Failed".into()
        })
    }

    pub(super) async fn read(&self, key: &str) -> String {
        self.read_at(0, key).await
    }
}
