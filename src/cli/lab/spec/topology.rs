//! The regions of a cluster in the lab or in `quorate dev`, and the round trips between them.

use std::fmt::{self, Display};
use std::ops::Range;
use std::str::FromStr;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::values::{Time, serde_as_text, to_text};
use crate::protocol::types::parse::{self, excerpt};

pub(super) const MAX_REGIONS: usize = 16;
const MAX_NAME_LEN: usize = 64;
/// Leaves a margin below the heartbeat timeout of 500 ms.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_millis(400);

#[derive(Debug, thiserror::Error)]
pub(crate) enum TopologyError {
    #[error("expected REGION=NODES with at least one node, such as eu=3,us=3, got {0:?}")]
    Syntax(String),
    #[error("a region name must be 1 to {MAX_NAME_LEN} ASCII letters, digits, '-', '_' or '.', got {0:?}")]
    Name(String),
    #[error("region {0} is listed twice")]
    Duplicate(RegionName),
    #[error("expected at most {MAX_REGIONS} regions")]
    TooManyRegions,
    #[error("a development cluster has at most {} nodes", Topology::MAX_NODES)]
    TooManyNodes,
    #[error("there is no region {name}; the regions are {known}")]
    Unknown { name: RegionName, known: String },
    #[error("expected a round-trip time of at most {MAX_ROUND_TRIP:?}, such as 80ms or eu:us=80ms, got {0:?}")]
    RoundTrip(String),
    #[error("expected two different regions, such as eu:us=80ms, got {0:?}")]
    Pair(String),
    #[error("the round trip between {0} and {1} is listed twice; it is the same in both directions")]
    DuplicatePair(RegionName, RegionName),
    #[error("only one round trip can apply to all other pairs; name the regions, as in eu:us=80ms")]
    DuplicateDefault,
    #[error("the round trip between {0} and {1} is missing; add it, as in {0}:{1}=80ms")]
    MissingPair(RegionName, RegionName),
}

/// A region's name, which needs no quoting in a shell or a terminal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RegionName(String);

serde_as_text!(RegionName);

impl RegionName {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for RegionName {
    type Err = TopologyError;

    fn from_str(text: &str) -> Result<Self, TopologyError> {
        let name = text.trim();
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=MAX_NAME_LEN).contains(&name.len()) || !name.bytes().all(is_plain) {
            return Err(TopologyError::Name(excerpt(name)));
        }
        Ok(Self(name.to_owned()))
    }
}

impl Display for RegionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Lists names for a message, such as `eu, us`.
pub(crate) fn list_names<'a>(names: impl IntoIterator<Item = &'a RegionName>) -> String {
    names.into_iter().map(RegionName::as_str).collect::<Vec<_>>().join(", ")
}

/// A region and the positions of its nodes in the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Region {
    pub(crate) name: RegionName,
    pub(crate) nodes: Range<usize>,
}

/// The regions of a cluster, written as `eu=3,us=3`. Nodes are numbered in the order of their regions.
#[derive(Clone, Default, Debug)]
pub(crate) struct Topology(Vec<Region>);

impl Topology {
    /// The most nodes that `quorate dev` starts.
    pub(crate) const MAX_NODES: usize = 16;

    /// Parses the regions of a cluster that `quorate dev` can start.
    pub(crate) fn parse_local(text: &str) -> Result<Self, TopologyError> {
        let topology: Self = text.parse()?;
        if topology.nodes() > Self::MAX_NODES { Err(TopologyError::TooManyNodes) } else { Ok(topology) }
    }

    /// Appends a region with at least one node.
    pub(crate) fn add(&mut self, name: RegionName, nodes: usize) -> Result<(), TopologyError> {
        if self.find(&name).is_ok() {
            return Err(TopologyError::Duplicate(name));
        }
        if self.0.len() == MAX_REGIONS {
            return Err(TopologyError::TooManyRegions);
        }
        let first = self.nodes();
        self.0.push(Region { name, nodes: first..first.saturating_add(nodes) });
        Ok(())
    }

    pub(crate) fn regions(&self) -> &[Region] {
        &self.0
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &RegionName> {
        self.0.iter().map(|region| &region.name)
    }

    pub(crate) fn nodes(&self) -> usize {
        self.0.last().map_or(0, |region| region.nodes.end)
    }

    /// Returns the region of one of the cluster's nodes.
    pub(crate) fn region_of(&self, node: usize) -> &RegionName {
        &self.0[self.0.partition_point(|region| region.nodes.end <= node)].name
    }

    pub(crate) fn find(&self, name: &RegionName) -> Result<&Region, TopologyError> {
        let found = self.0.iter().find(|region| region.name == *name);
        found.ok_or_else(|| TopologyError::Unknown { name: name.clone(), known: list_names(self.names()) })
    }
}

impl FromStr for Topology {
    type Err = TopologyError;

    fn from_str(text: &str) -> Result<Self, TopologyError> {
        let mut topology = Self::default();
        for item in text.split(',') {
            let syntax = || TopologyError::Syntax(excerpt(item));
            let (name, count) = item.split_once('=').ok_or_else(syntax)?;
            let count = count.trim().parse::<usize>().ok().filter(|count| *count > 0).ok_or_else(syntax)?;
            topology.add(name.parse()?, count)?;
        }
        Ok(topology)
    }
}

impl Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let items: Vec<_> = self.0.iter().map(|region| format!("{}={}", region.name, region.nodes.len())).collect();
        f.write_str(&items.join(","))
    }
}

/// The round trips between regions, written as `eu:us=72ms,150ms`. A time alone applies to every pair not listed.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoundTrips {
    pub(crate) pairs: Vec<([RegionName; 2], Time)>,
    default: Option<Time>,
}

impl RoundTrips {
    /// Checks that these are the round trips of exactly the regions in `topology`.
    pub(crate) fn check(&self, topology: &Topology) -> Result<(), TopologyError> {
        self.pairs.iter().flat_map(|(names, _)| names).try_for_each(|name| topology.find(name).map(drop))?;
        for (index, one) in topology.names().enumerate() {
            let is_missing = |other: &&RegionName| self.listed(one, other).or(self.default).is_none();
            if let Some(other) = topology.names().skip(index + 1).find(is_missing) {
                return Err(TopologyError::MissingPair(one.clone(), other.clone()));
            }
        }
        Ok(())
    }

    /// Returns the round trip between two regions, which is zero within one.
    pub(crate) fn between(&self, one: &RegionName, other: &RegionName) -> Duration {
        if one == other {
            return Duration::ZERO;
        }
        self.listed(one, other).or(self.default).map_or(Duration::ZERO, |time| time.0)
    }

    fn listed(&self, one: &RegionName, other: &RegionName) -> Option<Time> {
        self.pairs.iter().find(|(names, _)| names.contains(one) && names.contains(other)).map(|(_, time)| *time)
    }

    fn add_pair(&mut self, names: &str, time: Time) -> Result<(), TopologyError> {
        let not_a_pair = || TopologyError::Pair(excerpt(names));
        let (one, other) = names.split_once(':').ok_or_else(not_a_pair)?;
        let one: RegionName = one.parse()?;
        let other: RegionName = other.parse()?;
        if one == other {
            return Err(not_a_pair());
        }
        if self.listed(&one, &other).is_some() {
            return Err(TopologyError::DuplicatePair(one, other));
        }
        if self.pairs.len() == MAX_REGIONS * (MAX_REGIONS - 1) / 2 {
            return Err(TopologyError::TooManyRegions);
        }
        self.pairs.push(([one, other], time));
        Ok(())
    }
}

impl FromStr for RoundTrips {
    type Err = TopologyError;

    fn from_str(text: &str) -> Result<Self, TopologyError> {
        let time = |text: &str| {
            let time = parse::precise_duration(text).ok().filter(|time| *time <= MAX_ROUND_TRIP);
            time.map(Time).ok_or_else(|| TopologyError::RoundTrip(excerpt(text)))
        };
        let mut round_trips = Self::default();
        for item in text.split(',') {
            if let Some((names, value)) = item.split_once('=') {
                round_trips.add_pair(names, time(value)?)?;
            } else if round_trips.default.replace(time(item)?).is_some() {
                return Err(TopologyError::DuplicateDefault);
            }
        }
        Ok(round_trips)
    }
}

impl Display for RoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.pairs.iter().map(|([one, other], time)| format!("{one}:{other}={time}"));
        f.write_str(&pairs.chain(self.default.map(|time| time.to_string())).collect::<Vec<_>>().join(","))
    }
}

/// Deserializes comma-separated text, or an array of its items. A table is refused, because it has no order.
fn joined<'de, D: Deserializer<'de>, T: FromStr<Err: Display>>(deserializer: D, example: &str) -> Result<T, D::Error> {
    let items = match toml::Value::deserialize(deserializer)? {
        toml::Value::Array(items) => items,
        item => vec![item],
    };
    if items.iter().any(toml::Value::is_table) {
        return Err(D::Error::custom(format!("must be text such as \"{example}\", not a table")));
    }
    items.iter().map(to_text).collect::<Vec<_>>().join(",").parse().map_err(D::Error::custom)
}

impl<'de> Deserialize<'de> for Topology {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        joined(deserializer, "eu=3,us=3")
    }
}

impl<'de> Deserialize<'de> for RoundTrips {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        joined(deserializer, "eu:us=80ms,eu:ap=190ms")
    }
}

impl Serialize for Topology {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl Serialize for RoundTrips {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}
