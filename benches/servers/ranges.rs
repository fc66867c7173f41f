//! Compares reading the newest keys of a large and of a small group with a quorum GET.

use std::time::Duration;

use crate::case::{Case, Request, VALUE, retry};
use crate::client::{Client, Protocol};
use crate::cluster::Cluster;
use crate::load::CONNECTIONS;
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, median_and_range, number, table};
use crate::{Result, launch};

pub(crate) const TIMELINES: &str = "timelines";
pub(crate) const NEWEST: usize = 20;
const SMALL_GROUP: u64 = 100;

pub(crate) fn keys(group: &str, count: u64) -> Vec<String> {
    (0..count).map(|index| format!("{group}/{index:09}")).collect()
}

pub(crate) fn newest_of(name: &'static str, group: &str) -> Case {
    let mut case = Case::new(name, Request::Newest, TIMELINES, &[String::new()], None);
    case.targets[0].0 = format!("{group}/");
    case
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let (large, rounds, round_time) =
        if options.quick { (2_000, 1, Duration::from_millis(300)) } else { (1_000_000, 5, Duration::from_secs(2)) };
    let large = options.keys.unwrap_or(large);
    let plan = launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?;
    let port = plan.quorate_ports[0][0];
    let mut cluster = Cluster::start(plan, VALUE.len(), CONNECTIONS).await?;
    let mut client = Client::connect(Protocol::Quorate, port).await?;
    retry(async || client.configure(TIMELINES, r#"{"group_by":"/"}"#).await).await?;
    let small = keys("small", SMALL_GROUP);
    for keys in [&keys("large", large), &small] {
        Case::new("Load", Request::Put, TIMELINES, keys, None).apply(&[port], Duration::ZERO, true).await?;
    }
    let cases = [
        Case::new("Quorum GET", Request::Get, TIMELINES, &small, None),
        newest_of("Newest of the small group", "small"),
        newest_of("Newest of the large group", "large"),
    ];
    let mut results = cases.each_ref().map(|_| Vec::new());
    for _ in 0..rounds {
        for (case, rounds) in cases.iter().zip(&mut results) {
            let measurement = cluster.measure_with(async |_, _| case.apply(&[port], round_time, false).await).await?;
            eprintln!("{}: {measurement}", case.name);
            rounds.push(measurement);
        }
    }
    let setup = format!(
        "{CONNECTIONS} connections to one of three nodes read the newest {NEWEST} values of {} B at quorum, from groups of \
         {SMALL_GROUP} and {} keys.",
        VALUE.len(),
        number(large as f64),
    );
    let rows = cases.iter().zip(&results).map(|(case, rounds)| {
        let rates = median_and_range(rounds.iter().map(Measurement::per_second));
        let cpu = median_and_range(rounds.iter().map(Measurement::cpu_micros));
        let gets =
            median_and_range(rounds.iter().zip(&results[0]).map(|(own, get)| own.cpu_micros() / get.cpu_micros()));
        format!("{} | {rates} | {cpu} | {gets}", case.name)
    });
    report.print(&[table("Request | Per second | CPU (µs) | CPU ÷ GET", rows), setup]);
    Ok(())
}
