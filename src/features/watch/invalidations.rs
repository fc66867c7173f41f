//! The polls of near caches.
//!
//! A cursor is a position in one node's merged log. Other nodes pass the poll on to that node, because a load balancer
//! would otherwise cause a reset with every request.

use std::sync::Arc;
use std::time::Duration;

use super::follower::{PEER_TIMEOUT, PEER_WAIT};
use super::messages::{ChangedKeys, LogPosition, PollKeys};
use super::state::Watches;
use crate::kv::{Error, Invalidations};
use crate::protocol::types::{Bucket, Key, StoreId};

/// Longest wait for a new subscription to reach all members. One that responds later causes a reset.
const START_WAIT: Duration = Duration::from_millis(200);

impl Watches {
    /// Returns the keys that may have changed since `cursor`, waiting up to `wait` if there are none.
    pub(crate) async fn invalidations(
        self: &Arc<Self>,
        bucket: &Bucket,
        cursor: Option<&str>,
        wait: Duration,
    ) -> Result<Invalidations, Error> {
        let cursor = cursor.map(|text| parse_cursor(text).ok_or_else(invalid_cursor)).transpose()?;
        if let Some((home, position)) = cursor.filter(|(home, _)| *home != self.me)
            && let Some(reply) = self.forward(home, bucket, position, wait).await
        {
            return Ok(to_invalidations(home, reply));
        }
        let reply = self.poll_subscription(bucket, cursor.map(|(_, position)| position), wait).await?;
        Ok(to_invalidations(self.me, reply))
    }

    pub(super) async fn poll_subscription(
        self: &Arc<Self>,
        bucket: &Bucket,
        after: Option<LogPosition>,
        wait: Duration,
    ) -> Result<ChangedKeys, Error> {
        let _admitted = self.admit()?;
        let subscription = self.subscription(bucket)?;
        if after.is_none() {
            // Waiting only saves the near cache a reset.
            let _ = self.env.timeout(START_WAIT, subscription.links.started()).await;
        }
        Ok(subscription.log.poll(after, wait).await)
    }

    /// Polls another node's merged log. The wait is short, so that a failure of that node is noticed soon.
    async fn forward(&self, home: StoreId, bucket: &Bucket, after: LogPosition, wait: Duration) -> Option<ChangedKeys> {
        if !self.peers.up().is_up(home) {
            return None;
        }

        let _permit = self.forwarded.try_acquire().ok()?;
        let wait_ms = wait.min(PEER_WAIT).as_millis() as u64;
        let request =
            PollKeys { bucket: bucket.to_string(), after: Some(after), wait_ms, merged: true, ..PollKeys::default() };
        let reply = self.peers.call(home, &request, PEER_TIMEOUT).await.ok()?;
        // A reset costs the same on any node, and one from here ends the forwarding.
        (reply.position.is_some() && !reply.reset).then_some(reply)
    }
}

fn to_invalidations(home: StoreId, ChangedKeys { position, reset, keys, .. }: ChangedKeys) -> Invalidations {
    let LogPosition { log, next } = position.unwrap_or_default();
    let keys = keys.into_iter().filter_map(|key| Key::new(key).ok()).collect();
    Invalidations { keys, reset, cursor: format!("{:x}-{log:x}-{next:x}", home.bits()) }
}

fn parse_cursor(text: &str) -> Option<(StoreId, LogPosition)> {
    let (home, position) = text.split_once('-')?;
    let (log, next) = position.split_once('-')?;
    let position = LogPosition { log: u64::from_str_radix(log, 16).ok()?, next: u64::from_str_radix(next, 16).ok()? };
    Some((StoreId::from_bits(u128::from_str_radix(home, 16).ok()?), position))
}

fn invalid_cursor() -> Error {
    let detail = "invalid cursor; send the `cursor` of the last invalidations response, or omit it";
    Error::bad_parameter(detail)
}
