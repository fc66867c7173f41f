//! Collects the figures that the nodes of a running cluster keep about themselves and one bucket.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cli::lab::stats::Proportion;
use crate::cli::support::args::AdminArgs;
use crate::cli::support::connect::{admin_and_data_client, member_clients};
use crate::cli::support::output::{Exit, Failure, note};
use crate::cli::support::series::Series;
use crate::client::Client;
use crate::kv::admin::{BucketDetails, BucketSamples, ReadSamples};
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
    /// `None` if it has sampled no read of the bucket, as on release 0.8.0.
    samples: Option<BucketSamples>,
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

    /// Returns the members' samples, in one region or in all.
    pub(super) fn samples(&self, region: Option<&str>, only_recent: bool) -> impl Iterator<Item = &ReadSamples> {
        let members = self.members.iter().filter(move |member| region.is_none_or(|region| member.region == region));
        let samples = members.filter_map(|member| member.samples.as_ref());
        samples.map(move |samples| if only_recent { &samples.recent } else { &samples.total })
    }

    /// Returns the stale share of all checked reads, or of the recent ones if that is higher.
    pub(super) fn stale_reads(&self, region: Option<&str>) -> Proportion {
        let [total, recent] = [false, true].map(|only_recent| {
            let samples = || self.samples(region, only_recent);
            Proportion::new(samples().map(|own| own.stale).sum(), samples().map(|own| own.checked).sum())
        });
        if recent.share > total.share { recent } else { total }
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
            samples: client.staleness().await.ok().and_then(|mut view| view.buckets.remove(bucket.as_str())),
        })
    }
}
