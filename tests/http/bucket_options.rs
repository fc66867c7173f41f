//! The typed bucket settings, against a node that validates them.

use std::time::Duration;

use quorate::options::BucketOptions;
use quorate::{Bucket, Level};
use serde_json::{Value, json};

use crate::support::embedded;

#[tokio::test]
async fn node_accepts_each_option_and_reports_its_value() {
    let node = embedded::cluster(1).await.remove(0);
    let region = node.config().node.region.clone();
    let seconds = Duration::from_secs;

    let store =
        BucketOptions::siblings().replicas(2).replicas_in(&region, 1).only_listed_regions(false).level(Level::Any);
    let store = store.sloppy(true).reject_blind_writes().ttl(seconds(90)).group_by('/').changes(true);
    let store = store.max_value(4096).max_object(8192).max_siblings(5).max_rate(7).max_bytes(1 << 20).protected(true);
    let cache = BucketOptions::cache(seconds(60)).backing("b1").origin_timeout(seconds(2)).ttl_jitter(9);
    let cache = cache.stale_while_revalidate(seconds(3)).stale_if_error(seconds(4)).negative_ttl(seconds(5));
    let cases = [
        (
            store,
            json!({"n": 2, "regions": {region: 1}, "r": "one", "w": "any", "blind_writes": "reject", "max_siblings": 5}),
        ),
        (
            BucketOptions::default().overwrite_on_blind_writes(),
            json!({"mode": "siblings", "blind_writes": "overwrite"}),
        ),
        (BucketOptions::last_write_wins().read_level(Level::Count(1)), json!({"mode": "lww", "w": "quorum"})),
        (BucketOptions::linearizable(), json!({"mode": "linearizable"})),
        (BucketOptions::counter(), json!({"mode": "counter"})),
        (BucketOptions::set(), json!({"mode": "set"})),
        (BucketOptions::map(), json!({"mode": "map"})),
        (cache, json!({"role": "cache", "ttl": "1m"})),
    ];

    for (number, (options, expected)) in cases.into_iter().enumerate() {
        let name = format!("b{number}");
        node.open_bucket(&name).unwrap().ensure(options.into()).await.unwrap();

        let view = json!(node.bucket(&Bucket::new(&name).unwrap()).unwrap());
        for (setting, value) in expected.as_object().unwrap() {
            assert_eq!(&view[setting], value, "{setting} of {view}");
        }
    }

    let origin =
        Value::from(BucketOptions::default().origin("https://example.invalid/{key}").ttl(Duration::from_nanos(1)));
    assert_eq!(origin, json!({"origin": "https://example.invalid/{key}", "ttl": "1ms"}));
}
