//! The guarantee of counters, sets and maps (I-MERGE): a scenario for each rule, and random fault schedules.

mod random;
mod rules;

use std::collections::BTreeMap;

use quorate::SiblingView;
use quorate::sim::cluster::Cluster;
use serde_json::Value;

/// Parses the value of a response, which is `null` if the key has none.
fn json_of(siblings: &[SiblingView]) -> Value {
    assert!(siblings.len() <= 1, "{siblings:?}");
    let value = siblings.first().and_then(|sibling| sibling.value.as_ref());
    value.map_or(Value::Null, |value| serde_json::from_slice(&value.bytes).unwrap())
}

/// Returns whether these machines run, hold no hints, and agree on every record that more than one stores.
fn have_converged(cluster: &Cluster, machines: impl IntoIterator<Item = usize>) -> bool {
    let mut records = BTreeMap::new();
    machines.into_iter().all(|machine| {
        let mut stored = cluster.audit(machine).records.into_iter();
        cluster.node(machine).is_some_and(|node| node.replica().hints().total() == (0, 0))
            && stored.all(|(key, record)| *records.entry(key).or_insert_with(|| record.clone()) == record)
    })
}
