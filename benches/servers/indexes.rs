//! Measures the CPU that a secondary index adds to a PUT, and that of a query in a small and in a large bucket.

use std::cell::Cell;
use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;

use crate::case::retry;
use crate::client::{Client, Protocol, RequestError};
use crate::cluster::Cluster;
use crate::growth::api::wait_for;
use crate::load::{self, CONNECTIONS};
use crate::measurement::Measurement;
use crate::options::Options;
use crate::report::{Report, median_and_range, number, table};
use crate::{Result, launch};

const MATCHES: u64 = 20;
const BUILD_DEADLINE: Duration = Duration::from_secs(600);

#[derive(Clone, Copy)]
enum Request {
    /// Writes the order with the request's number.
    Put,
    /// Reads all orders of a customer.
    Query,
}

#[derive(Clone, Copy)]
struct Orders {
    bucket: &'static str,
    customers: u64,
}

impl Orders {
    async fn send(self, client: &mut Client, request: Request, number: u64) -> Result<(), RequestError> {
        let bucket = self.bucket;
        let customer = load::key(number % self.customers);
        if let Request::Put = request {
            let value = format!(r#"{{"customer":"{customer}","text":"{number:055}"}}"#);
            return client.send("PUT", &format!("{bucket}/{}?timeout=20s", load::key(number)), value.as_bytes()).await;
        }
        let path = format!(
            "/v1/buckets/{bucket}/keys?index=by-customer&eq=%22{customer}%22&limit={MATCHES}&values=true&compact=true"
        );
        let body = client.request("GET", &path, &[]).await?;
        let text = String::from_utf8_lossy(&body);
        if text.matches(r#""term":"#).count() as u64 == MATCHES {
            Ok(())
        } else {
            Err(RequestError::Unexpected(text.into()))
        }
    }

    /// Sends the requests with these numbers, and returns the nodes' CPU microseconds for each.
    async fn measure(self, cluster: &mut Cluster, request: Request, numbers: Range<u64>) -> Result<f64> {
        let next = Cell::new(numbers.start);
        let drive = async |port| -> Result<()> {
            let mut client = Client::connect(Protocol::Quorate, port).await?;
            while next.get() < numbers.end {
                let number = next.replace(next.get() + 1);
                retry(async || self.send(&mut client, request, number).await).await?;
            }
            Ok(())
        };
        let load = async |_: &Cluster, port| {
            try_join_all((0..CONNECTIONS).map(|_| drive(port))).await.map(|_| Measurement::default())
        };
        Ok(cluster.measure_with(load).await?.cpu_seconds * 1e6 / (numbers.end - numbers.start) as f64)
    }

    /// Creates the index, and waits until every node has built it.
    async fn index(self, port: u16) -> Result<()> {
        let path = format!("/v1/buckets/{}/indexes/by-customer", self.bucket);
        let is_built = async || {
            let status = Client::connect(Protocol::Quorate, port)
                .await?
                .request("PUT", &path, br#"{"fields":["/customer"]}"#)
                .await?;
            Ok(String::from_utf8_lossy(&status).matches(r#""built""#).count() == 3)
        };
        let began = Instant::now();
        wait_for("the index", BUILD_DEADLINE, is_built).await?;
        eprintln!("indexed the bucket {} in {:.1?}", self.bucket, began.elapsed());
        Ok(())
    }
}

pub(crate) async fn run(options: &Options, report: &Report) -> Result<()> {
    let rounds = if options.quick { 1 } else { 5 };
    let requests = if options.quick { 1_000 } else { 10_000 };
    let keys = options.keys.unwrap_or(if options.quick { 2_000 } else { 1_000_000 });
    let plan = launch::quorate(options.quorate(), 3, &options.settings, options.first_port)?;
    let port = plan.quorate_ports[0][0];
    let mut cluster = Cluster::start(plan, 100, CONNECTIONS).await?;
    let small = Orders { bucket: "small", customers: requests / MATCHES };
    let large = Orders { bucket: "large", customers: keys / MATCHES };
    let indexed = Orders { bucket: "indexed", ..large };
    indexed.index(port).await?;
    for orders in [large, small] {
        orders.measure(&mut cluster, Request::Put, 0..orders.customers * MATCHES).await?;
        orders.index(port).await?;
    }
    cluster.nodes.settle().await;

    let among =
        |orders: Orders| format!("{MATCHES} matches among {} keys", number((orders.customers * MATCHES) as f64));
    let queries = vec![
        (among(small), small),
        (
            format!("{}, for {} of the terms", among(large), small.customers),
            Orders { customers: small.customers, ..large },
        ),
        (format!("{}, each term once", among(large)), large),
    ];
    let puts =
        vec![("PUT".to_owned(), Orders { bucket: "plain", ..large }), ("PUT with one index".to_owned(), indexed)];
    let mut rows = Vec::new();
    for (request, count, cases) in [(Request::Query, requests / 2, queries), (Request::Put, 2 * requests, puts)] {
        let mut costs = vec![Vec::new(); cases.len()];
        for round in 0..rounds {
            for ((_, orders), own) in cases.iter().zip(&mut costs) {
                own.push(orders.measure(&mut cluster, request, round * count..(round + 1) * count).await?);
            }
        }
        rows.extend(cases.iter().zip(&costs).map(|((name, _), own)| {
            let ratios = own.iter().zip(&costs[0]).map(|(own, first)| own / first);
            format!("{name} | {} | {}", median_and_range(own.iter().copied()), median_and_range(ratios))
        }));
    }
    report.print(&[table("Request | CPU (µs) | ÷ first of its kind", rows)]);
    Ok(())
}
