//! The health of each bucket's archive, for Prometheus.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

use super::RETRY_DELAY;
use super::monitor::Health;
use crate::cli::support::output::{Failure, note};
use crate::kv::admin::archives::Stall;
use crate::platform::env::Env;
use crate::protocol::types::Wall;

const SCRAPE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SCRAPES: usize = 16;

pub(super) fn text(buckets: &BTreeMap<String, Health>, now: Wall) -> String {
    const AGE: &str = "quorate_archive_point_age_seconds";
    const STALLED: &str = "quorate_archive_stalled";
    const OMITTED: &str = "quorate_archive_omitted_keys";
    let heading = |name: &str, help: &str| format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
    let mut ages = heading(AGE, "Age of the newest restore point.");
    let mut stalls = heading(STALLED, "Whether the follower stores no restore points for this reason.");
    let mut omitted = heading(OMITTED, "Redis collections above max_value, which the newest restore point lacks.");

    for (bucket, health) in buckets {
        // A clock that was set back must not hide an old point.
        let seconds = |covers: Wall| (now.0.abs_diff(covers.0) as f64 / 1e3).to_string();
        let age = health.newest_point.map_or_else(|| "+Inf".to_owned(), seconds);
        ages += &format!("{AGE}{{bucket=\"{bucket}\"}} {age}\n");
        for reason in Stall::ALL {
            let value = u8::from(health.stall == Some(reason));
            stalls += &format!("{STALLED}{{bucket=\"{bucket}\",reason=\"{}\"}} {value}\n", reason.as_str());
        }
        omitted += &format!("{OMITTED}{{bucket=\"{bucket}\"}} {}\n", health.omitted_keys);
    }
    [ages, stalls, omitted].concat()
}

/// Answers every HTTP request with `text`. Returns at once if there is no address.
pub(super) async fn serve(address: Option<SocketAddr>, env: &Env, text: impl Fn() -> String) -> Result<(), Failure> {
    let Some(address) = address else { return Ok(()) };
    let failed =
        |error| Failure::general(format!("cannot listen on {address}: {error}"), "choose another --metrics-listen");
    let listener = TcpListener::bind(address).await.map_err(failed)?;
    note(&format!("serving metrics on http://{}/metrics", listener.local_addr().map_err(failed)?));
    let respond = |_| {
        std::future::ready(http::Response::builder().header("content-type", "text/plain; version=0.0.4").body(text()))
    };
    let sockets = stream::poll_fn(|context| listener.poll_accept(context).map(Some));
    let served = sockets.for_each_concurrent(MAX_SCRAPES, async |accepted| {
        let Ok((socket, _)) = accepted else { return env.clock.sleep(RETRY_DELAY).await };
        let connection =
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service_fn(respond));
        let _scraper_retries = env.timeout(SCRAPE_TIMEOUT, connection).await;
    });
    served.await;
    Ok(())
}
