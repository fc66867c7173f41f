//! Creates buckets through a node of one release, and changes them through a node of the other.

use reqwest::Method;

use super::KEYS;
use crate::stored_data::bucket_settings;
use crate::support::server::Server;
use crate::{request, run_cli, send, send_for_json, wait_for_one_layout};

/// Does nothing unless two releases run. Every member must be up, because a change of `n` copies data.
pub(super) async fn check(servers: &[Server], run: usize, stage: &str) {
    let one = &servers[0];
    let Some(other) = servers.iter().find(|server| server.binary != one.binary) else { return };

    for (number, (creator, changer)) in [(one, other), (other, one)].into_iter().enumerate() {
        let (copied, purged) = (format!("copied-{run}-{number}"), format!("purged-{run}-{number}"));
        let call = |server, method, bucket: &str, key| request(server, method, &format!("{bucket}/{key}?timeout=10s"));
        run_cli(creator, &format!("bucket set {copied} n=2 --timeout 30s"));
        wait_for_one_layout(servers).await;
        run_cli(creator, &format!("bucket set {purged} mode=linearizable --timeout 30s"));
        for key in 0..KEYS {
            for bucket in [&copied, &purged] {
                send(call(changer, Method::PUT, bucket, key).body(key.to_string())).await;
            }
        }

        run_cli(changer, &format!("bucket purge {purged} --yes --timeout 30s"));
        run_cli(changer, &format!("bucket set {copied} n=3 ttl=1h --timeout 30s"));
        wait_for_one_layout(servers).await;
        for server in servers {
            let settings = bucket_settings(server, &copied).await;
            assert!(settings["n"] == 3 && settings["ttl"] == "1h", "{stage}: {settings:?}");
            for key in 0..KEYS {
                assert_eq!(send_for_json(call(server, Method::GET, &copied, key)).await, key, "{stage}: {copied}");
                let status = call(server, Method::GET, &purged, key).send().await.unwrap().status();
                assert_eq!(status, 404, "{stage}: {purged}/{key}");
            }
        }
    }
}
