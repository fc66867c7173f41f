//! A routing table with the state of its members, and the rules for advertised addresses. Performs no I/O.

use std::net::IpAddr;
use std::sync::Arc;

use http::HeaderValue;
use reqwest::Url;

use super::member::Member;
use crate::kv::admin::{RoutingMember, RoutingTable};
use crate::protocol::ring::Grid;
use crate::protocol::ring::grouping::{Delimiter, group_token};
use crate::protocol::types::ObjectId;

/// Number of members that one call tries before the configured endpoints.
const MAX_CHOICES: usize = 3;

/// A member's place in the order of choice, as the table's source sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rank {
    Healthy,
    Degraded,
    Down,
}

impl Rank {
    const fn of(member: &RoutingMember) -> Self {
        match (member.up, member.degraded.is_some()) {
            (true, false) => Self::Healthy,
            (true, true) => Self::Degraded,
            (false, _) => Self::Down,
        }
    }
}

pub(super) struct Topology {
    pub(super) table: RoutingTable,
    /// The index of the configured endpoint whose region this is.
    pub(super) home: usize,
    grid: Grid,
    /// The table's members by index. `None` if the client must not use the member's address.
    members: Vec<Option<Arc<Member>>>,
    /// The index of the member that served the table.
    source: Option<usize>,
}

/// The node from which a table was fetched.
#[derive(Clone, Copy)]
pub(super) struct TableSource<'a> {
    pub(super) url: &'a Url,
    /// See [`Topology::home`].
    pub(super) home: usize,
    /// Whether any configured endpoint uses HTTPS.
    pub(super) uses_tls: bool,
}

impl Topology {
    /// Keeps the state of the members that are unchanged since `previous`. Returns `None` for an invalid table.
    pub(super) fn new(table: RoutingTable, source: TableSource<'_>, previous: Option<&Self>) -> Option<Self> {
        let grid = Grid::new(u32::try_from(table.partitions.len()).ok()?).ok()?;
        let member = |listed: &RoutingMember| {
            let id = HeaderValue::try_from(&listed.id).ok()?;
            let url = member_url(&listed.address, source)?;
            let known = previous.into_iter().flat_map(Self::members).find(|known| known.id == id && known.url == url);
            Some(known.cloned().unwrap_or_else(|| Arc::new(Member::new(listed.name.clone(), id, url))))
        };
        // The configured endpoint already leads to a region's only member.
        let members = if table.members.len() > 1 { table.members.iter().map(member).collect() } else { Vec::new() };
        let position = table.members.iter().position(|member| member.id == table.member);
        Some(Self { table, home: source.home, grid, members, source: position })
    }

    pub(super) fn members(&self) -> impl Iterator<Item = &Arc<Member>> {
        self.members.iter().flatten()
    }

    /// Returns the number of degraded members.
    pub(super) fn degraded(&self) -> usize {
        self.table.members.iter().filter(|member| Rank::of(member) == Rank::Degraded).count()
    }

    /// Returns whether responses with this layout version and number of degraded members show a change.
    pub(super) fn is_behind(&self, layout: u64, degraded: usize) -> bool {
        self.table.layout < layout || self.degraded() != degraded
    }

    /// Returns the usable members to try: the object's owners, the table's source, then the others. Those that the
    /// source considers degraded follow all healthy ones, and those that it considers down come last.
    ///
    /// Owners keep their order of preference. The first is the one to which nodes forward in linearizable and cache
    /// buckets. In other buckets, it gives each key one coordinator, which has seen the client's earlier writes.
    pub(super) fn choose(&self, id: Option<&ObjectId>) -> Vec<Arc<Member>> {
        let owners = id.into_iter().flat_map(|id| {
            let n = self.table.buckets.get(id.bucket.as_str()).unwrap_or(&self.table.default_n);
            let delimiter = self.table.group_by.get(id.bucket.as_str()).and_then(|text| Delimiter::parse(text));
            self.table.partitions[self.grid.partition(group_token(&id.bucket, &id.key, delimiter)).0 as usize]
                .iter()
                .take(usize::from(*n))
        });
        let order = owners.map(|owner| usize::from(*owner)).chain(self.source).chain(0..self.members.len());
        let mut chosen = Vec::new();
        for rank in [Rank::Healthy, Rank::Degraded, Rank::Down] {
            for index in order.clone() {
                if chosen.len() == MAX_CHOICES {
                    return chosen;
                }
                if let Some(Some(member)) = self.members.get(index)
                    && Rank::of(&self.table.members[index]) == rank
                    && member.is_usable()
                    && !chosen.iter().any(|other| Arc::ptr_eq(other, member))
                {
                    chosen.push(Arc::clone(member));
                }
            }
        }
        chosen
    }
}

/// Returns the URL of an advertised `host:port`, unless it cannot lead to that member from here. The client chooses
/// the scheme, so a table cannot downgrade it.
fn member_url(address: &str, source: TableSource<'_>) -> Option<Url> {
    if address.contains(['/', '\\', '@', '?', '#']) {
        return None;
    }
    let url = Url::parse(&format!("{}://{address}", if source.uses_tls { "https" } else { "http" })).ok()?;
    let is_wildcard = ip_address(&url).is_some_and(|ip| ip.is_unspecified());
    (!is_wildcard && (is_loopback(source.url) || !is_loopback(&url))).then_some(url)
}

fn ip_address(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok().map(|ip: IpAddr| ip.to_canonical())
}

fn is_loopback(url: &Url) -> bool {
    let last_label = url.domain().and_then(|name| name.trim_end_matches('.').rsplit('.').next());
    last_label == Some("localhost") || ip_address(url).is_some_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::types::{Bucket, Key, Mono};

    fn url_of(address: &str, source: &str) -> Option<String> {
        let url = Url::parse(source).unwrap();
        member_url(address, TableSource { url: &url, home: 0, uses_tls: url.scheme() == "https" }).map(String::from)
    }

    #[test]
    fn only_a_local_node_can_advertise_loopback_and_none_a_wildcard() {
        for address in ["127.0.0.1:1", "127.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "localhost:1", "a.LOCALHOST.:1"] {
            assert_eq!(url_of(address, "http://db.example"), None, "{address}");
            assert!(url_of(address, "http://localhost:7400").is_some(), "{address}");
        }
        for address in ["0.0.0.0:1", "0:1", "[::]:1", "", "a:port"] {
            assert_eq!(url_of(address, "http://127.0.0.1"), None, "{address}");
        }
    }

    #[test]
    fn an_address_cannot_change_the_scheme_or_add_a_path() {
        assert_eq!(url_of("b.example:80", "https://a.example").as_deref(), Some("https://b.example:80/"));
        for address in ["http://b.example:1", "b.example:1/x", "user@b.example:1", "b.example:1?x", "b.example:1#x"] {
            assert_eq!(url_of(address, "https://a.example"), None, "{address}");
        }
    }

    #[test]
    fn usable_owners_come_first_and_degraded_or_down_members_last() {
        let member = |name: &str| RoutingMember {
            id: name.into(),
            name: name.into(),
            address: format!("{name}.example:1"),
            up: name != "d",
            degraded: None,
        };
        let table = RoutingTable {
            member: "b".into(),
            members: ["a", "b", "c", "d"].map(member).into(),
            partitions: vec![vec![3, 2, 0, 9]],
            default_n: 4,
            buckets: [("pair".into(), 2), ("remote".into(), 0)].into(),
            ..RoutingTable::default()
        };
        let url = Url::parse("http://b.example:1").unwrap();
        let source = TableSource { url: &url, home: 0, uses_tls: false };
        let topology = Topology::new(table.clone(), source, None).unwrap();
        let names = |topology: &Topology, bucket| -> String {
            let id = ObjectId::new(Bucket::new(bucket).unwrap(), Key::new("k").unwrap());
            topology.choose(Some(&id)).iter().map(|member| member.name.as_str()).collect()
        };
        assert_eq!(names(&topology, "any"), "", "no address is confirmed");
        topology.members().for_each(|member| member.record_check(true, Mono(0)));
        assert_eq!(["any", "pair", "remote"].map(|bucket| names(&topology, bucket)), ["cab", "cba", "bac"]);

        let mut slow = table.clone();
        slow.members[2].degraded = Some("slow_disk".into());
        let one_slow = Topology::new(slow.clone(), source, Some(&topology)).unwrap();
        assert_eq!(["any", "pair"].map(|bucket| names(&one_slow, bucket)), ["abc", "bac"]);
        assert_eq!([0, 1].map(|degraded| topology.is_behind(0, degraded)), [false, true]);
        assert_eq!([0, 1, 2].map(|degraded| one_slow.is_behind(0, degraded)), [true, false, true]);
        slow.members[1].degraded = Some("stalls".into());
        let slow_source = Topology::new(slow, source, Some(&topology)).unwrap();
        assert_eq!(slow_source.choose(None)[0].name, "a", "a healthy member supplies the next table");

        let mut moved = table.clone();
        moved.members[2].address = "elsewhere.example:1".into();
        assert_eq!(names(&Topology::new(moved, source, Some(&topology)).unwrap(), "any"), "abd");
        assert!(Topology::new(RoutingTable { partitions: Vec::new(), ..table }, source, None).is_none());
    }
}
