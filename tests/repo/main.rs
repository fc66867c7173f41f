//! Checks on the repository itself: module layering, docs, alerts, dashboards, packages and dependencies.
#![allow(clippy::unwrap_used, reason = "tests")]

#[cfg(feature = "cli")]
mod book;
#[cfg(feature = "cli")]
mod build_dist;
mod build_memory;
mod build_script;
mod checks;
mod determinism;
mod layering;
#[cfg(feature = "cli")]
mod observability;
#[cfg(feature = "cli")]
mod packages;
mod placement;
#[cfg(feature = "cli")]
mod reference;
mod scripts;
#[cfg(feature = "cli")]
#[path = "../support/skip.rs"]
mod skip;
#[cfg(feature = "cli")]
mod tools;
#[cfg(feature = "cli")]
mod yaml;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

// The modules of the `placement` example import each other from the crate root.
use placement::{figures, plot, random_tokens};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the sorted repository-relative paths of all files under `dir` that end with `ending`.
fn files(dir: &str, ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(dir)).unwrap_or_else(|error| panic!("{dir}: {error}")) {
        let entry = entry.unwrap();
        let path = format!("{dir}/{}", entry.file_name().into_string().unwrap());
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, ending));
        } else if path.ends_with(ending) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns `section.key` for every setting in a configuration file, including commented-out `#key = ...` lines.
fn settings(text: &str) -> BTreeSet<String> {
    let is_setting = |rest: &&str| rest.starts_with(|c: char| c.is_ascii_lowercase());
    let lines: Vec<_> = text.lines().map(|line| line.strip_prefix('#').filter(is_setting).unwrap_or(line)).collect();
    leaf_keys(&toml::from_str(&lines.join("\n")).unwrap_or_else(|error| panic!("{error}")))
}

/// Returns the dotted path of every value in `table`.
fn leaf_keys(table: &toml::Table) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (name, value) in table {
        match value.as_table() {
            Some(inner) => found.extend(leaf_keys(inner).iter().map(|key| format!("{name}.{key}"))),
            None => found.extend([name.clone()]),
        }
    }
    found
}
