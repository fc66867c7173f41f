//! Checks that a history is strictly serializable.
//!
//! Each call writes its own number, so a value names its writer, and versions order the writes of a key. The history is
//! accepted if these dependencies and real time form no cycle.

use std::collections::BTreeMap;

use quorate::{Outcome, Version};

pub(super) struct Call {
    pub(super) began: u64,
    pub(super) ended: u64,
    pub(super) outcome: Outcome,
    /// The version and writer that it saw in each key, or `None` if the key had never been written.
    pub(super) reads: Vec<(u64, Option<(Version, usize)>)>,
    /// The versions that it reported for its writes.
    pub(super) writes: Vec<(u64, Version)>,
}

pub(super) fn violation(calls: &[Call]) -> Option<String> {
    let mut writers = BTreeMap::new();
    let mut versions = BTreeMap::new();
    for (index, call) in calls.iter().enumerate() {
        let seen = call.reads.iter().filter_map(|(key, read)| read.map(|(version, writer)| (*key, version, writer)));
        for (key, version, writer) in seen.chain(call.writes.iter().map(|(key, version)| (*key, *version, index))) {
            if calls[writer].outcome == Outcome::NotApplied {
                return Some(format!("call {index} saw the write of call {writer}, which was reported as not applied"));
            }
            if writers.insert((key, version), writer).is_some_and(|other| other != writer) {
                return Some(format!("key {key} has two values with version {version}"));
            }
            if versions.insert((key, writer), version).is_some_and(|other| other != version) {
                return Some(format!("call {writer} wrote key {key} twice"));
            }
        }
    }
    // After the calls comes one node for each end of a call, in order of time.
    let mut ends: Vec<_> = (0..calls.len()).filter(|index| calls[*index].outcome == Outcome::Applied).collect();
    ends.sort_by_key(|index| calls[*index].ended);
    let mut edges: Vec<(usize, usize)> = Vec::new();
    for (position, index) in ends.iter().enumerate() {
        edges.extend([(*index, calls.len() + position), (calls.len() + position, calls.len() + position + 1)]);
    }
    let next_writer = |key: u64, after: Option<Version>| {
        let mut later = writers.range((key, after.unwrap_or_default())..).filter(|((_, own), _)| Some(*own) != after);
        later.next().filter(|((own, _), _)| *own == key).map(|(_, writer)| *writer)
    };
    edges.extend(
        writers.iter().filter_map(|((key, version), writer)| Some((*writer, next_writer(*key, Some(*version))?))),
    );
    for (index, call) in calls.iter().enumerate() {
        let ended_before = ends.partition_point(|other| calls[*other].ended < call.began);
        edges.extend(ended_before.checked_sub(1).map(|position| (calls.len() + position, index)));
        for (key, read) in &call.reads {
            edges.extend(read.map(|(_, writer)| (writer, index)));
            let overwriter = next_writer(*key, read.map(|(version, _)| version));
            edges.extend(overwriter.filter(|writer| *writer != index).map(|writer| (index, writer)));
        }
    }
    first_in_cycle(calls.len() + ends.len() + 1, &edges).map(|index| format!("call {index} has no place in any order"))
}

fn first_in_cycle(nodes: usize, edges: &[(usize, usize)]) -> Option<usize> {
    let (mut waits_for, mut successors) = (vec![0; nodes], vec![Vec::new(); nodes]);
    for &(from, to) in edges {
        waits_for[to] += 1;
        successors[from].push(to);
    }
    let mut ready: Vec<_> = (0..nodes).filter(|node| waits_for[*node] == 0).collect();
    while let Some(node) = ready.pop() {
        for &next in &successors[node] {
            waits_for[next] -= 1;
            ready.extend((waits_for[next] == 0).then_some(next));
        }
    }
    waits_for.iter().position(|count| *count > 0)
}
