//! Collects the figures that the nodes of a running cluster keep about themselves and one bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::lab::stats::Proportion;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{admin_and_data_client, member_clients};
use crate::cli::support::output::{Exit, Failure, note};
use crate::cli::support::series::Series;
use crate::client::Client;
use crate::kv::admin::BucketDetails;
use crate::kv::usage::{BucketStatistics, HotView};
use crate::platform::env::Env;
use crate::platform::env::join::join_all;
use crate::protocol::types::Bucket;

/// Minimum timeout of a request that a node passes on to every member.
const MIN_TIMEOUT: Duration = Duration::from_secs(3);
const HOT_KEYS: u8 = 100;
/// A node reports only its latest heartbeats, which a busy moment delays, so the shortest of several readings is used.
const ROUND_TRIP_READINGS: usize = 5;
const READING_INTERVAL: Duration = Duration::from_millis(300);

pub(super) struct ClusterReports {
    pub(super) bucket: BucketDetails,
    /// The number of members in each region, including those that are down.
    pub(super) regions: BTreeMap<String, usize>,
    /// `None` if the bucket has neither keys nor recent requests, or the nodes report no statistics.
    pub(super) statistics: Option<BucketStatistics>,
    pub(super) hot: Option<HotView>,
    /// The members whose admin address responded.
    pub(super) members: Vec<MemberReport>,
}

pub(super) struct MemberReport {
    pub(super) region: String,
    /// The shortest heartbeat round trip to each region that has a live peer.
    pub(super) round_trips: BTreeMap<String, Duration>,
    /// The mean time of a commit since the member started.
    pub(super) commit_time: Option<Duration>,
    /// The bucket's requests that the member has received since it started.
    pub(super) requests: f64,
    pub(super) samples: ReadSamples,
}

/// The bucket's reads that a member has sampled since it started. A member of release 0.8.0 reports none.
pub(super) struct ReadSamples {
    /// The number of reads up to each time after a write, as [`Series::buckets`] returns it.
    ages: BTreeMap<u64, f64>,
    pub(super) checked: u64,
    pub(super) stale: u64,
}

impl ReadSamples {
    /// Counts the reads that came at most `age` after a write. `Duration::MAX` counts all.
    pub(super) fn not_older_than(&self, age: Duration) -> u64 {
        let bound = if age == Duration::MAX { f64::INFINITY } else { age.as_secs_f64() };
        self.ages.get(&bound.to_bits()).map_or(0, |count| *count as u64)
    }
}

impl ClusterReports {
    /// Fails only without the bucket's settings or the list of members.
    pub(super) async fn fetch(args: &AdminArgs, bucket: &Bucket) -> Result<Self, Failure> {
        let node = admin_and_data_client(args).await?;
        let timeout = args.connection.timeout.max(MIN_TIMEOUT);
        let details = node.bucket_details(bucket, timeout).await.map_err(Failure::from_read_error)?;
        let status = node.status().await.map_err(Failure::from_read_error)?;

        let mut regions = BTreeMap::new();
        for member in status.members {
            *regions.entry(member.region).or_default() += 1;
        }

        let statistics = match node.bucket_statistics(timeout).await {
            Ok(mut list) => {
                let statistics = list.statistics.remove(bucket.as_str());
                if statistics.is_none() && !details.view.configured && list.incomplete.is_empty() {
                    let text = format!("bucket {bucket} has no settings, keys or recent requests");
                    return Err(Failure::new(Exit::NotFound, text, "check its name with `quorate bucket list`"));
                }
                statistics
            }
            Err(error) => {
                note(&format!("note: cannot read the bucket's statistics: {}", error.detail));
                None
            }
        };
        let hot = node.hot(Some(bucket), HOT_KEYS, timeout).await.ok();

        let clients = member_clients(args).await?;
        let members = join_all(clients.iter().map(|(_, client)| MemberReport::fetch(client, bucket))).await;
        let silent = clients.iter().zip(&members).filter(|(_, report)| report.is_none());
        let silent: Vec<&str> = silent.map(|((name, _), _)| name.as_str()).collect();
        if !silent.is_empty() {
            note(&format!("note: cannot query the admin address of {}", silent.join(", ")));
        }

        Ok(Self { bucket: details, regions, statistics, hot, members: members.into_iter().flatten().collect() })
    }

    /// Returns the stale share of the checked reads, in one region or in all.
    pub(super) fn stale_reads(&self, region: Option<&str>) -> Proportion {
        let members = self.members.iter().filter(|member| region.is_none_or(|region| member.region == region));
        let add =
            |(stale, checked), member: &MemberReport| (stale + member.samples.stale, checked + member.samples.checked);
        let (stale, checked) = members.fold((0, 0), add);
        Proportion::new(stale, checked)
    }
}

impl MemberReport {
    async fn fetch(client: &Client, bucket: &Bucket) -> Option<Self> {
        let series = Series::parse(&client.metrics().await.ok()?);

        let mut region = String::new();
        let mut round_trips = BTreeMap::new();
        for reading in 0..ROUND_TRIP_READINGS {
            if reading > 0 {
                Env::real().clock.sleep(READING_INTERVAL).await;
            }
            let view = client.regions().await.ok()?;
            region = view.region;
            for (to, micros) in view.regions.into_iter().filter_map(|to| Some((to.name, to.rtt_us?))) {
                let shortest = round_trips.entry(to).or_insert(Duration::MAX);
                *shortest = Duration::from_micros(micros).min(*shortest);
            }
        }

        let commits = |part| series.sum(&format!("quorate_commit_duration_seconds_{part}"), &[]).unwrap_or(0.0);
        let requests = |name| series.sum(name, &[("bucket", bucket.as_str())]).unwrap_or(0.0);
        Some(Self {
            region,
            round_trips,
            commit_time: Duration::try_from_secs_f64(commits("sum") / commits("count")).ok(),
            requests: requests("quorate_bucket_reads_total") + requests("quorate_bucket_writes_total"),
            samples: ReadSamples {
                ages: series.buckets("quorate_bucket_read_after_write_seconds", &[("bucket", bucket.as_str())]),
                checked: requests("quorate_bucket_checked_reads_total") as u64,
                stale: requests("quorate_bucket_stale_reads_total") as u64,
            },
        })
    }
}
