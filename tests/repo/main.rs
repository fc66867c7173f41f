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
fn settings(toml: &str) -> BTreeSet<String> {
    let mut section = String::new();
    let mut found = BTreeSet::new();
    for line in toml.lines() {
        if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']').to_owned();
        } else if let Some((key, _)) = line.trim_start_matches('#').split_once(" = ")
            && key.chars().all(|c| c.is_ascii_lowercase() || matches!(c, '_' | '.'))
        {
            found.insert(format!("{section}.{key}"));
        }
    }
    found
}
