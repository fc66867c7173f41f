//! Waits for effects that follow a response, such as the last replica's write or a worker's metric.

use std::time::Duration;

pub(crate) const DEADLINE: Duration = Duration::from_secs(120);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls `condition` until it holds, and panics at the deadline. The interval grows, so a long wait costs little CPU.
#[allow(clippy::disallowed_methods, reason = "real nodes run in real time")]
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let poll = async {
        let mut interval = Duration::from_millis(2);
        while !condition().await {
            tokio::time::sleep(interval).await;
            interval = (interval * 5 / 4).min(MAX_POLL_INTERVAL);
        }
    };
    assert!(tokio::time::timeout(DEADLINE, poll).await.is_ok(), "timed out waiting until {what}");
}
