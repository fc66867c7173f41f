//! Runs the text tables of `tests/tables/`; their format is described in `tests/tables/README.md`.

use std::collections::BTreeMap;
use std::path::Path;

use proptest::prelude::*;

use super::*;
use crate::protocol::types::StoreId;

/// Converts a store name to an ID.
fn store(name: &str) -> StoreId {
    assert!(
        !name.is_empty() && name.len() <= 16 && name.bytes().all(|b| b.is_ascii_alphanumeric()),
        "{name:?} is not a valid store name"
    );
    StoreId::from_bits(name.bytes().fold(0, |bits, b| bits << 8 | u128::from(b)))
}

/// Parses owners in the form `eu/3 a b c | us/1 d`.
fn owners(layout: u64, text: &str) -> OwnersIn {
    let region = |text: &str| {
        let mut words = text.split_whitespace();
        let (region, n) = words.next().and_then(|word| word.split_once('/')).expect("region/n");
        RegionOwners { region: region.into(), n: n.parse().expect("n"), owners: words.map(store).collect() }
    };
    OwnersIn { layout, regions: text.split('|').map(region).collect() }
}

#[derive(Default)]
struct Table {
    live: BTreeMap<u64, OwnersIn>,
    region: String,
    level: String,
    durable: usize,
}

impl Table {
    /// Runs one line. For a test case, returns the actual and expected results.
    fn line(&mut self, line: &str) -> Option<(String, String)> {
        if let Some((votes, expected)) = line.split_once("->") {
            return Some((self.case(votes), expected.split_whitespace().collect::<Vec<_>>().join(" ")));
        }
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        match word {
            "owners" => {
                let (layout, rest) = rest.split_once(' ').expect("owners LAYOUT REGION/N STORE...");
                let layout = layout.parse().expect("a layout's version");
                self.live.insert(layout, owners(layout, rest));
            }
            "forget" => drop(self.live.remove(&rest.parse().expect("a layout's version"))),
            "region" => self.region = rest.into(),
            "level" => {
                let (level, durable) = rest.split_once(" durable=").unwrap_or((rest, "0"));
                self.level = level.into();
                self.durable = durable.parse().expect("durable=K");
            }
            _ => panic!("unknown table directive {word:?}"),
        }
        None
    }

    fn case(&self, votes: &str) -> String {
        let live: Vec<_> = self.live.values().cloned().collect();
        let found = self.level.parse().and_then(|level: Level| requirement(level, &live, &self.region));
        let requirement = match found.and_then(|found| found.check_durable(self.durable).map(|()| found)) {
            Ok(requirement) => requirement,
            Err(error) => return format!("error {error}"),
        };
        let mut tally = Tally::durable(requirement, self.durable);
        for vote in votes.split_whitespace().filter(|vote| *vote != "none") {
            let at = vote.find(['+', '-', '!']).expect("store, then +, - or !");
            let member = store(&vote[..at]);
            let layouts = &vote[at + 1..];
            let all: Vec<u64> = self.live.keys().copied().collect();
            let layouts = if layouts.is_empty() { all } else { vec![layouts.parse().expect("a layout's version")] };
            match &vote[at..=at] {
                "-" => tally.failed(member),
                mark => tally.acknowledged(member, &layouts, mark == "!"),
            }
        }
        let Counted { answered, needed, n, layout, .. } = tally.counted();
        let verdict = format!("{:?}", tally.verdict()).to_lowercase();
        format!("{verdict} {answered}/{needed}/{n} in {layout}")
    }
}

#[test]
fn all_quorum_table_cases_pass() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/tables");
    let mut files: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    let mut cases = 0;
    let mut problems = Vec::new();
    for path in &files {
        let mut table = Table::default();
        for (number, line) in std::fs::read_to_string(path).unwrap().lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            if let Some((got, expected)) = table.line(line) {
                cases += 1;
                if got != expected {
                    problems.push(format!("{}:{}: {line}\n    got {got}", path.display(), number + 1));
                }
            }
        }
    }
    assert!(problems.is_empty(), "{} of {cases} cases are wrong:\n{}", problems.len(), problems.join("\n"));
    assert!(files.len() >= 3 && cases >= 100, "found only {cases} cases in {} tables", files.len());
}

/// Computes the verdict naively, as a reference for `Tally`.
fn reference_verdict(requirement: &Requirement, votes: &[(StoreId, u8)]) -> QuorumVerdict {
    let best =
        |id: StoreId| votes.iter().filter(|(candidate, _)| *candidate == id).map(|(_, vote)| *vote).max().unwrap_or(0);
    let matches = |group: &Group, wanted: fn(u8) -> bool| group.members.iter().filter(|id| wanted(best(**id))).count();
    if requirement.groups().iter().all(|group| matches(group, |vote| vote >= 2) >= group.need) {
        QuorumVerdict::Met
    } else if requirement.groups().iter().any(|group| matches(group, |vote| vote != 1) < group.need) {
        QuorumVerdict::Hopeless
    } else {
        QuorumVerdict::Open
    }
}

/// Covers every level, one or two layouts, and every combination of waiting, failed and successful for N up to 5.
#[test]
fn tally_matches_reference_for_all_levels_and_responses() {
    let mut cases = 0;
    for n in 1..=5u128 {
        for older in [0, 1, n] {
            let mut live = vec![testing::owners(2, 0..n)];
            if older > 0 {
                live.push(testing::owners(1, (n - 1)..(n - 1 + older.min(3))));
            }
            let levels = Level::NAMED.into_iter().chain((1..=5).map(Level::Count));
            for requirement in levels.filter_map(|level| requirement(level, &live, "eu").ok()) {
                let members = requirement.members();
                for code in 0..3u32.pow(u32::try_from(members.len()).unwrap()) {
                    let votes: Vec<_> = members
                        .iter()
                        .enumerate()
                        .map(|(at, id)| (*id, (code / 3u32.pow(at as u32) % 3) as u8))
                        .collect();
                    let mut tally = Tally::new(requirement.clone());
                    for (id, vote) in &votes {
                        match vote {
                            0 => {}
                            1 => tally.failed(*id),
                            _ => tally.record_success(*id),
                        }
                    }
                    assert_eq!(tally.verdict(), reference_verdict(&requirement, &votes), "{requirement:?} {votes:?}");
                    assert!(!(tally.is_met() && tally.is_unsatisfiable()));
                    cases += 1;
                }
            }
        }
    }
    assert!(cases > 10_000, "{cases}");
}

proptest! {
    #[test]
    fn tally_is_monotonic_and_ignores_order_and_duplicates(
        level in proptest::sample::select(Level::NAMED.to_vec()),
        durable in 0usize..4,
        votes in proptest::collection::vec((0u128..7, 1u8..4, any::<bool>(), any::<bool>()), 0..24),
    ) {
        let live = [testing::owners(2, 0..5), testing::owners(1, 3..6)];
        let Ok(requirement) = requirement(level, &live, "eu") else { return Ok(()) };
        let record = |tally: &mut Tally, (id, vote, one, two): (u128, u8, bool, bool)| {
            let id = StoreId::from_bits(id);
            let layouts: Vec<u64> = [(1, one), (2, two)].into_iter().filter(|(_, named)| *named).map(|(l, _)| l).collect();
            match vote {
                1 => tally.failed(id),
                _ => tally.acknowledged(id, &layouts, vote == 3),
            }
        };
        let mut tally = Tally::durable(requirement.clone(), durable);
        let mut previous = (false, 0);
        for vote in &votes {
            record(&mut tally, *vote);
            prop_assert!(!(tally.is_met() && tally.is_unsatisfiable()));
            prop_assert!(tally.is_met() || !previous.0, "a met quorum became unmet");
            if vote.1 == 1 {
                prop_assert!(previous.1 != 2 || tally.is_unsatisfiable(), "a failure reopened an impossible quorum");
            }
            previous = (tally.is_met(), if tally.is_unsatisfiable() { 2 } else { 0 });
        }
        let mut again = Tally::durable(requirement, durable);
        votes.iter().rev().chain(&votes).for_each(|vote| record(&mut again, *vote));
        prop_assert_eq!(tally.verdict(), again.verdict());
        prop_assert_eq!(tally.counted(), again.counted());
    }
}
