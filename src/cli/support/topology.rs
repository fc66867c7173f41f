//! The regions of a `quorate dev` cluster, and the latency between them.

use std::str::FromStr;
use std::time::Duration;

const MAX_NODES: usize = 16;
const MAX_NAME_LEN: usize = 32;
/// Leaves a margin below the heartbeat timeout of 500 ms.
const MAX_ROUND_TRIP: Duration = Duration::from_millis(400);

#[derive(Debug, thiserror::Error)]
pub(crate) enum TopologyError {
    #[error("expected REGION=NODES with at least one node, such as eu=3,us=3, got {0:?}")]
    Syntax(String),
    #[error("a region name must be 1 to {MAX_NAME_LEN} ASCII letters, digits, '-' or '_', got {0:?}")]
    Name(String),
    #[error("region {0} is listed twice")]
    Duplicate(String),
    #[error("a development cluster has at most {MAX_NODES} nodes")]
    TooManyNodes,
    #[error("expected a round-trip time of at most {MAX_ROUND_TRIP:?}, such as 80ms")]
    RoundTrip,
}

/// The region of each node, parsed from a list such as `eu=3,us=3`.
#[derive(Clone, Debug)]
pub(crate) struct Topology(Vec<String>);

impl Topology {
    pub(crate) fn nodes(&self) -> u16 {
        u16::try_from(self.0.len()).unwrap_or(u16::MAX)
    }

    pub(crate) fn region(&self, node: u16) -> &str {
        &self.0[usize::from(node)]
    }
}

impl FromStr for Topology {
    type Err = TopologyError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut regions = Vec::new();
        for item in text.split(',') {
            let parsed =
                item.split_once('=').and_then(|(name, count)| Some((name, count.trim().parse::<usize>().ok()?)));
            let (name, count) =
                parsed.filter(|(_, count)| *count > 0).ok_or_else(|| TopologyError::Syntax(item.into()))?;
            let name = name.trim().to_owned();
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            if !(1..=MAX_NAME_LEN).contains(&name.len()) || !name.bytes().all(is_plain) {
                return Err(TopologyError::Name(name));
            }
            if regions.contains(&name) {
                return Err(TopologyError::Duplicate(name));
            }
            if count > MAX_NODES - regions.len() {
                return Err(TopologyError::TooManyNodes);
            }
            regions.extend(std::iter::repeat_n(name, count));
        }
        Ok(Self(regions))
    }
}

pub(crate) fn parse_round_trip(text: &str) -> Result<Duration, TopologyError> {
    crate::cli::config::duration(text).ok().filter(|time| *time <= MAX_ROUND_TRIP).ok_or(TopologyError::RoundTrip)
}
