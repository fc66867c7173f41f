//! A model of a store bucket in any mode.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::backups::Cluster;

/// A key that is not UTF-8, as a URL spells it.
pub(super) const BINARY_KEY: &str = "%FF%00";

/// The expected contents of a bucket. Its methods change both the bucket and the model.
#[derive(Clone)]
pub(super) struct Model {
    pub(super) bucket: &'static str,
    pub(super) mode: &'static str,
    /// The numbers written to each key since its last delete.
    pub(super) keys: BTreeMap<String, Vec<u32>>,
}

impl Model {
    pub(super) fn create(cluster: &Cluster, bucket: &'static str, mode: &'static str, settings: &str) -> Self {
        cluster.run(format!("bucket set --wait 60s {bucket} mode={mode} changes=true {settings}").trim_end());
        Self { bucket, mode, keys: BTreeMap::new() }
    }

    pub(super) fn create_every_kind(cluster: &Cluster) -> Vec<Self> {
        vec![
            Self::create(cluster, "carts", "siblings", "max_siblings=9"),
            Self::create(cluster, "bank", "linearizable", "max_value=16KiB"),
            Self::create(cluster, "latest", "lww", "ttl=30d"),
            Self::create(cluster, "hits", "counter", ""),
            Self::create(cluster, "tags", "set", ""),
            Self::create(cluster, "profiles", "map", ""),
            Self::create(cluster, "chat", "siblings", "group_by=/"),
        ]
    }

    /// Writes without a context. `path` is a key with an optional query.
    pub(super) async fn write(&mut self, cluster: &Cluster, path: &str, number: u32) {
        let (method, body) = match self.mode {
            "counter" => ("PATCH", json!({"increment": number})),
            "set" => ("PATCH", json!({"add": [number.to_string()]})),
            "map" => ("PATCH", json!({"set": {number.to_string(): "x"}})),
            _ => ("PUT", json!({"number": number})),
        };
        cluster.send(method, &format!("{}/{path}", self.bucket), body.to_string()).await;
        self.keys.entry(path.split('?').next().unwrap().to_owned()).or_default().push(number);
    }

    pub(super) async fn delete(&mut self, cluster: &Cluster, key: &str) {
        cluster.send("DELETE", &format!("{}/{key}", self.bucket), "").await;
        self.keys.remove(key);
    }

    pub(super) fn purge(&mut self, cluster: &Cluster) {
        cluster.run(&format!("bucket purge {} --yes --wait 60s", self.bucket));
        self.keys.clear();
    }

    fn values(&self, numbers: &[u32]) -> Vec<String> {
        let names = numbers.iter().map(u32::to_string);
        let values = match self.mode {
            "counter" => vec![json!(numbers.iter().sum::<u32>())],
            "set" => vec![json!(names.collect::<BTreeSet<_>>())],
            "map" => vec![json!(names.map(|name| (name, "x")).collect::<BTreeMap<_, _>>())],
            "siblings" => numbers.iter().map(|number| json!({"number": number})).collect(),
            _ => vec![json!({"number": numbers.last()})],
        };
        sorted(values.iter().map(Value::to_string))
    }

    #[track_caller]
    pub(super) fn assert_matches(&self, rows: &[Value]) {
        let expected = self.keys.iter().map(|(key, numbers)| (key.clone(), self.values(numbers))).collect();
        assert_eq!(values_by_key(rows), expected, "{}", self.bucket);
    }
}

fn sorted(values: impl Iterator<Item = String>) -> Vec<String> {
    let mut values = Vec::from_iter(values);
    values.sort();
    values
}

/// Exports a bucket without the tombstones among its siblings, which an archive does not keep.
pub(super) fn live_rows(cluster: &Cluster, bucket: &str) -> Vec<Value> {
    let mut rows = cluster.export(bucket);
    for row in &mut rows {
        row["siblings"].as_array_mut().unwrap().retain(|sibling| sibling["deleted"] != true);
    }
    rows
}

/// Returns the key in a line of `export` or `undo`.
pub(super) fn key_of(line: &Value) -> String {
    if line["key_b64"] == "_wA" { BINARY_KEY } else { line["key"].as_str().unwrap() }.to_owned()
}

/// Returns the sorted values of each key.
pub(super) fn values_by_key(rows: &[Value]) -> BTreeMap<String, Vec<String>> {
    let value = |sibling: &Value| sibling["value"].as_str().unwrap().to_owned();
    rows.iter().map(|row| (key_of(row), sorted(row["siblings"].as_array().unwrap().iter().map(value)))).collect()
}
