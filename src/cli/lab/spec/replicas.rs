//! The number of replicas in each region: as a sweep requests it, and as a cluster then stores it.

use std::fmt::{self, Display};

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::topology::{MAX_REGIONS, RegionName};
use super::values::{ValueError, to_text};
use crate::protocol::quorum::Level;
use crate::protocol::quorum::overlap::Need;
use crate::protocol::types::parse::excerpt;

/// One value of a sweep's `n`.
#[derive(Clone, Debug)]
pub(crate) enum ReplicaChoice {
    /// This many in each region. As in a cluster, a smaller region stores one replica on each node.
    InEachRegion(u8),
    /// A count for each region, written as `eu=3,us=2`.
    ByRegion(Vec<(RegionName, u8)>),
}

impl ReplicaChoice {
    /// Parses a list of numbers, or a single choice that names its regions.
    pub(crate) fn parse_list(text: &str) -> Result<Vec<Self>, ValueError> {
        let invalid = || ValueError::expected("numbers such as 3,5, or a count per region such as eu=3,us=2", text);
        let count = |count: &str| count.trim().parse::<u8>().map_err(|_| invalid());
        if !text.contains('=') {
            return text.split(',').map(|item| count(item).map(Self::InEachRegion)).collect();
        }

        let named = |item: &str| {
            let (name, number) = item.split_once('=').ok_or_else(invalid)?;
            Ok((name.parse().map_err(|_| invalid())?, count(number)?))
        };
        Ok(vec![Self::ByRegion(text.split(',').map(named).collect::<Result<_, ValueError>>()?)])
    }

    /// Deserializes a number, text or table, or an array of those.
    pub(super) fn deserialize_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Self>, D::Error> {
        let items = match toml::Value::deserialize(deserializer)? {
            toml::Value::Array(items) => items,
            item => vec![item],
        };

        let mut choices = Vec::new();
        for item in items {
            let text = match item {
                toml::Value::Table(counts) => {
                    counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(",")
                }
                other => to_text(&other),
            };
            choices.extend(Self::parse_list(&text).map_err(D::Error::custom)?);
        }
        Ok(choices)
    }

    /// Returns the highest count of any region.
    pub(super) fn largest(&self) -> u8 {
        match self {
            Self::InEachRegion(n) => *n,
            Self::ByRegion(counts) => counts.iter().map(|(_, count)| *count).max().unwrap_or(0),
        }
    }

    /// Returns the count that is requested for a region, which has no name if it is the only one.
    pub(super) fn count_in(&self, region: Option<&RegionName>) -> Option<u8> {
        match self {
            Self::InEachRegion(n) => Some(*n),
            Self::ByRegion(counts) => counts.iter().find(|(name, _)| Some(name) == region).map(|(_, count)| *count),
        }
    }
}

impl Display for ReplicaChoice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InEachRegion(n) => n.fmt(f),
            Self::ByRegion(counts) => {
                let items: Vec<_> = counts.iter().map(|(name, count)| format!("{name}={count}")).collect();
                f.write_str(&items.join(","))
            }
        }
    }
}

impl Serialize for ReplicaChoice {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::InEachRegion(n) => serializer.serialize_u8(*n),
            Self::ByRegion(_) => serializer.collect_str(self),
        }
    }
}

/// The replicas of a key in each region, in the order of the spec's regions.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(into = "ReplicaFields", try_from = "ReplicaFields")]
pub(crate) struct Replicas {
    counts: [u8; MAX_REGIONS],
    regions: u8,
}

impl FromIterator<u8> for Replicas {
    fn from_iter<I: IntoIterator<Item = u8>>(counts: I) -> Self {
        let mut replicas = Self::default();
        for (slot, count) in replicas.counts.iter_mut().zip(counts) {
            *slot = count;
            replicas.regions += 1;
        }
        replicas
    }
}

impl Replicas {
    pub(crate) fn counts(self) -> Vec<usize> {
        self.counts[..self.regions()].iter().copied().map(usize::from).collect()
    }

    pub(crate) fn regions(self) -> usize {
        self.regions.into()
    }

    pub(crate) fn total(self) -> usize {
        self.counts().iter().sum()
    }

    /// Returns the highest count of any region.
    pub(crate) fn n(self) -> u8 {
        self.counts.into_iter().max().unwrap_or(0)
    }

    /// Returns the counts of the regions, unless all are the same.
    pub(crate) fn if_uneven(self) -> Option<Vec<u8>> {
        let counts = &self.counts[..self.regions()];
        counts.iter().any(|count| *count != self.n()).then(|| counts.to_vec())
    }

    /// Returns the replicas that a request from the region `home` waits for.
    pub(crate) fn need(self, level: Level, home: usize) -> Need {
        Need::new(level, &self.counts(), home)
    }
}

/// Formats the counts as `3` in one region, `3x2` in two, and `3+2` if they differ.
impl Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.if_uneven() {
            Some(counts) => f.write_str(&counts.iter().map(u8::to_string).collect::<Vec<_>>().join("+")),
            None if self.regions > 1 => write!(f, "{}x{}", self.n(), self.regions),
            None => self.n().fmt(f),
        }
    }
}

/// [`Replicas`] in JSON.
#[derive(Serialize, Deserialize)]
struct ReplicaFields {
    n: u8,
    /// Absent for one region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    regions: Option<u8>,
    /// Absent if every region has `n`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    n_by_region: Option<Vec<u8>>,
}

impl From<Replicas> for ReplicaFields {
    fn from(replicas: Replicas) -> Self {
        let regions = if replicas.regions > 1 { Some(replicas.regions) } else { None };
        Self { n: replicas.n(), regions, n_by_region: replicas.if_uneven() }
    }
}

impl TryFrom<ReplicaFields> for Replicas {
    type Error = ValueError;

    fn try_from(ReplicaFields { n, regions, n_by_region }: ReplicaFields) -> Result<Self, ValueError> {
        let counts = n_by_region.unwrap_or_else(|| vec![n; regions.unwrap_or(1).into()]);
        if !(1..=MAX_REGIONS).contains(&counts.len()) {
            return Err(ValueError::expected("the replicas of 1 to 16 regions", &excerpt(&format!("{counts:?}"))));
        }
        Ok(counts.into_iter().collect())
    }
}
