//! Compares reading the newest keys of a large and of a small group with a quorum GET.

use std::time::Duration;

use crate::case::{Case, Request, VALUE, comparison, retry};
use crate::client::{Client, Protocol};
use crate::cluster::Cluster;
use crate::load::CONNECTIONS;
use crate::options::Options;
use crate::report::{Report, number};
use crate::{Result, launch};

pub(crate) const TIMELINES: &str = "timelines";
pub(crate) const NEWEST: usize = 20;
const SMALL_GROUP: u64 = 100;

fn keys(group: &str, count: u64) -> Vec<String> {
    (0..count).map(|index| format!("{group}/{index:09}")).collect()
}

fn newest_of(name: &'static str, group: &str, baseline: usize) -> Case {
    let mut case = Case::new(name, Request::Newest, TIMELINES, &[String::new()], Some(baseline));
    case.targets[0].0 = format!("{group}/");
    case
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let (large, rounds, round_time) =
        if options.quick { (2_000, 1, Duration::from_millis(300)) } else { (1_000_000, 3, Duration::from_secs(2)) };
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
    let mut cases = [
        Case::new("Quorum GET", Request::Get, TIMELINES, &small, None),
        newest_of("Newest of the small group", "small", 0),
        newest_of("Newest of the large group", "large", 1),
    ];
    for _ in 0..rounds {
        for case in &mut cases {
            let measurement = cluster.measure_with(async |_, _| case.apply(&[port], round_time, false).await).await?;
            eprintln!("{}: {measurement}", case.name);
            case.total.add_round(measurement);
        }
    }
    let setup = format!(
        "{CONNECTIONS} connections to one of three nodes read the newest {NEWEST} values of {} B at quorum, from groups of \
         {SMALL_GROUP} and {} keys.",
        VALUE.len(),
        number(large as f64),
    );
    report.print(&[comparison(&cases), setup]);
    Ok(())
}
