//! Values that keep a throttled join from finishing, and compress well.

use quorate::{Kv, Level};

use crate::support::data::{self, for_each_concurrent};
use crate::support::server::Server;

fn records() -> impl Iterator<Item = (String, String)> {
    // Each start of the joiner copies 1 MiB before its rate limit applies, so it needs several times as much.
    (0..512).map(|n| (format!("ballast/{n}"), format!("{n:016384}")))
}

pub(crate) async fn write(server: &Server) {
    let client = &server.client();
    for_each_concurrent(records(), |(key, value)| async move {
        client.put(data::id(&key), value.into(), data::write(Level::Quorum)).await.unwrap();
    })
    .await;
}

pub(crate) async fn assert_stored(server: &Server, r: Level) {
    let client = &server.client();
    for_each_concurrent(records(), |(key, value)| async move {
        assert!(data::value(client, &key, r).await == Some(value), "{key} is missing or wrong");
    })
    .await;
}
