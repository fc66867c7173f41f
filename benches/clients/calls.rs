//! Repeats calls of the Rust client. `clients/python/benches/table.py` describes the protocol.
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "a benchmark may panic and runs in real time")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use quorate::indexes::IndexQuery;
use quorate::{BucketHandle, Client, HandleError};
use serde::Deserialize;

#[derive(Deserialize)]
struct Job {
    operation: String,
    bucket: String,
    key: String,
    value: String,
    count: usize,
    callers: usize,
    seconds: f64,
}

/// Makes one call, and returns the number of bytes or keys in its result.
async fn call(bucket: &BucketHandle, job: &Job, value: &Bytes) -> Result<usize, HandleError> {
    let key = job.key.as_str();
    let keys = || (0..job.count).map(|index| format!("{key}{index}"));
    Ok(match job.operation.as_str() {
        "get" => bucket.get(key).await?.unwrap().len(),
        "put" => bucket.put(key, value.clone()).await.map(|()| value.len())?,
        "update" => bucket.update(key, |_| value.clone()).await?.len(),
        "get_or_load" => {
            bucket.get_or_load(key, async { Ok::<_, HandleError>(Some(value.clone())) }).await?.unwrap().len()
        }
        "batch_put" => bucket.put_many(keys().map(|key| (key, value.clone()))).await.into_iter().flatten().count(),
        "batch_get" => bucket.get_many(keys()).await.into_iter().flatten().flatten().count(),
        "entries" => bucket.scan(key).entries().await?.len(),
        "keys" => bucket.scan(key).keys().await?.len(),
        "folders" => bucket.scan("").delimiter(key).keys().await?.len(),
        "query" => bucket.query(IndexQuery::new(key).below(job.count)).entries().await?.len(),
        "lock" => bucket.lock(key, Duration::from_secs(30)).await?.release().await.map(|()| 1)?,
        other => panic!("unknown operation {other}"),
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let client = Client::connect(std::env::args().nth(1)).unwrap();
    for line in std::io::stdin().lines() {
        let job: Job = serde_json::from_str(&line.unwrap()).unwrap();
        let bucket = client.open_bucket(&job.bucket).unwrap().timeout(Duration::from_secs(30));
        let value = Bytes::from(job.value.clone());

        let end = Instant::now() + Duration::from_secs_f64(job.seconds);
        let repeat = || async {
            let mut calls = 0_u64;
            while calls == 0 || Instant::now() < end {
                assert_eq!(Box::pin(call(&bucket, &job, &value)).await.unwrap(), job.count);
                calls += 1;
            }
            calls
        };
        println!("{}", join_all((0..job.callers).map(|_| repeat())).await.into_iter().sum::<u64>());
    }
}
