//! The requests that an experiment sends, and the clients and bucket that they use.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::topology::RegionName;
use super::values::{KeyDistribution, Share, Size, Switch, Time, ValueError, list, serde_as_text};
use crate::protocol::types::parse::{self, ParseError};

serde_as_text!(Kind, ClientRegion);

/// The requests sent for each setting.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Workload {
    pub(crate) duration: Time,
    /// Mean requests per second.
    pub(crate) rate: u32,
    pub(crate) reads: Share,
    /// The share of the reads that follow a write to their key as soon as it ends, from another region if one has clients.
    pub(crate) read_after_write: Share,
    pub(crate) keys: usize,
    pub(crate) distribution: KeyDistribution,
    pub(crate) value_size: Size,
    pub(crate) timeout: Time,
    pub(crate) kind: Kind,
    /// Whether a write is a single request without an idempotency key, instead of what the shipped clients send.
    pub(crate) raw_http: Switch,
    /// The regions that send requests. Empty means all.
    #[serde(deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) clients: Vec<ClientRegion>,
}

impl Workload {
    /// Returns a region's part of the requests, relative to the other regions. It is 0 without clients.
    pub(crate) fn weight_of(&self, region: &RegionName) -> f64 {
        match self.clients.iter().find(|clients| clients.name == *region) {
            Some(clients) => clients.share.map_or(1.0, Share::fraction),
            None if self.clients.is_empty() => 1.0,
            None => 0.0,
        }
    }

    /// Describes in a sentence what a write sends.
    pub(crate) fn describe_writes(&self) -> String {
        let requests = match (self.raw_http.0, self.kind) {
            (true, _) => "is one request, as with raw HTTP",
            (false, Kind::Siblings) => {
                "below a quorum first reads the key's context, as in the clients; --raw-http skips that"
            }
            (false, _) => "has an idempotency key, as in the clients; --raw-http omits it",
        };
        format!("The bucket's kind is {}. A write {requests}.", self.kind)
    }
}

impl Default for Workload {
    fn default() -> Self {
        Self {
            duration: Time(Duration::from_secs(10)),
            rate: 500,
            reads: Share { percent: 70.0 },
            read_after_write: Share { percent: 0.0 },
            keys: 100,
            distribution: KeyDistribution::ZIPF,
            value_size: Size(100),
            timeout: Time(Duration::from_secs(1)),
            kind: Kind::Siblings,
            raw_http: Switch(false),
            clients: Vec::new(),
        }
    }
}

/// A kind of bucket whose levels can be chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Siblings,
    /// Siblings, with `blind_writes=overwrite`.
    Overwrite,
    LastWriteWins,
    /// Also stands for sets and maps, where adding an entry takes the same requests as an increment.
    Counter,
}

impl Kind {
    const NAMES: [(&'static str, Self); 6] = [
        ("siblings", Self::Siblings),
        ("overwrite", Self::Overwrite),
        ("lww", Self::LastWriteWins),
        ("counter", Self::Counter),
        ("set", Self::Counter),
        ("map", Self::Counter),
    ];

    /// Returns the name and value of the setting that selects this kind, unless it is the default.
    pub(crate) const fn bucket_setting(self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Siblings => None,
            Self::Overwrite => Some(("blind_writes", "overwrite")),
            Self::LastWriteWins => Some(("mode", "lww")),
            Self::Counter => Some(("mode", "counter")),
        }
    }
}

impl FromStr for Kind {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse::one_of(text, &Self::NAMES)
    }
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.bucket_setting().map_or("siblings", |(_, value)| value))
    }
}

/// A region with clients, written as `eu`, or as `eu=80%` with its share of the requests.
#[derive(Clone, Debug)]
pub(crate) struct ClientRegion {
    pub(crate) name: RegionName,
    pub(crate) share: Option<Share>,
}

impl FromStr for ClientRegion {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        let (name, share) = match text.split_once('=') {
            Some((name, share)) => (name, Some(share.parse()?)),
            None => (text, None),
        };
        let name = name.parse().map_err(|_| ValueError::expected("a region such as eu or eu=80%", text))?;
        Ok(Self { name, share })
    }
}

impl Display for ClientRegion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.share {
            Some(share) => write!(f, "{}={share}", self.name),
            None => self.name.fmt(f),
        }
    }
}
