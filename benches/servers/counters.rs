//! Compares the increments of a bucket with `mode=counter` with quorum writes.

use std::time::Duration;

use crate::case::{Case, Request, VALUE, comparison, retry};
use crate::client::{BUCKET, Client, Protocol};
use crate::cluster::Cluster;
use crate::load::CONNECTIONS;
use crate::options::Options;
use crate::report::{Report, number};
use crate::{Result, launch};

const COUNTERS: &str = "counters";

fn cases(count: usize) -> Vec<Case> {
    let keys = |prefix: &str| (0..count).map(|index| format!("{prefix}{index}")).collect::<Vec<_>>();
    let (plain, hot) = (keys("key"), ["hot".to_owned()]);
    vec![
        Case::new("Quorum PUT", Request::Put, BUCKET, &plain, None),
        Case::new("Increment", Request::Increment, COUNTERS, &plain, Some(0)),
        Case::new("Quorum PUT of one key", Request::Put, BUCKET, &hot, None),
        Case::new("Increment of one key", Request::Increment, COUNTERS, &hot, Some(2)),
        Case::new("Quorum GET", Request::Get, BUCKET, &plain, None),
        Case::new("GET of a counter", Request::Get, COUNTERS, &plain, Some(4)),
    ]
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let (keys, rounds, round_time) =
        if options.quick { (128, 1, Duration::from_millis(300)) } else { (4096, 3, Duration::from_secs(2)) };
    let plan = launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?;
    let port = plan.quorate_ports[0][0];
    let mut cluster = Cluster::start(plan, VALUE.len(), CONNECTIONS).await?;
    let mut client = Client::connect(Protocol::Quorate, port).await?;
    retry(async || client.create_bucket(COUNTERS, "counter").await).await?;
    let mut cases = cases(keys);
    // The first pass creates the keys, so that every measured write is a repeated one.
    for round in 0..=rounds {
        for case in &mut cases {
            let time = if round == 0 { Duration::ZERO } else { round_time };
            let measurement = cluster.measure_with(async |_, _| case.apply(&[port], time, round == 0).await).await?;
            if round > 0 {
                eprintln!("{}: {measurement}", case.name);
                case.total.add_round(measurement);
            }
        }
    }
    let setup = format!(
        "{CONNECTIONS} connections send requests for {} existing keys to one of three nodes. A PUT has {} B.",
        number(keys as f64),
        VALUE.len()
    );
    report.print(&[comparison(&cases), setup]);
    Ok(())
}
