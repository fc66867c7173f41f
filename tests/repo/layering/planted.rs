//! Checks the checker, with planted violations and with allowed imports.

use std::collections::{BTreeMap, BTreeSet};

use super::source::test_files;
use super::violations;

/// Counts the layering violations in one file.
fn violation_count(file: &str, source: &str) -> usize {
    violations(file, source, false).len()
}

#[test]
fn layering_violations_are_detected() {
    let planted = [
        // Upward imports, in every syntax.
        ("protocol/quorum/get.rs", "use crate::dynamo::replica::Replica;"),
        ("protocol/quorum/get.rs", "use crate::{protocol::types::Stamp, dynamo::replica::{Replica, Shard}};"),
        ("protocol/quorum/get.rs", "pub use super::super::super::kv::Error as E;"),
        ("protocol/quorum/get.rs", "fn f() { let x = crate::kv::Outcome::Applied; }"),
        ("protocol/quorum/get.rs", "fn f(x: &'static crate::node::Node) {}"),
        ("protocol/quorum/get.rs", "mod inner { use super::super::super::super::dynamo::peers::Link; }"),
        ("protocol/causality/mint.rs", "use crate::protocol::quorum::Level;"),
        ("protocol/types/id.rs", "use crate::protocol::causality::Dot;"),
        ("datatypes/redis/slot.rs", "use crate::datatypes::atomic::Entry;"),
        // Inside generic arguments, macros and attributes.
        ("kv/mod.rs", "type T = Vec<crate::node::Node>;"),
        ("kv/mod.rs", "fn f() { select! { x = g(crate::node::start::<u8>()) => {} } }"),
        ("kv/mod.rs", "macro_rules! m { ($name:ident) => { $crate::node::$name } }"),
        ("kv/mod.rs", "m! { use tokio::{net, time::sleep}; }"),
        ("kv/mod.rs", "#[arg(value_parser = crate::cli::parse)] struct S;"),
        // After the end of test code.
        ("kv/mod.rs", "struct S { #[cfg(test)] a: u8, b: crate::node::Node }"),
        ("kv/mod.rs", "impl S { #[cfg(test)] fn a() {} fn b(_: crate::node::Node) {} }"),
        ("kv/mod.rs", "fn f(#[cfg(test)] a: u8) { #[cfg(test)] let b = 1; crate::node::start(); }"),
        // Imports between pure modules of the same layer.
        ("protocol/ring/plan.rs", "use crate::protocol::quorum::Level;"),
        ("protocol/merkle/mod.rs", "use crate::protocol::membership::View;"),
        ("protocol/pacing/mod.rs", "use crate::protocol::causality::Dot;"),
        // Upward imports in and around the shell.
        ("dynamo/replica/mod.rs", "use crate::dynamo::peers::Peers;"),
        ("dynamo/peers/mod.rs", "use crate::dynamo::coordinator::Put;"),
        ("dynamo/cluster/mod.rs", "use crate::dynamo::repair::Hints;"),
        ("dynamo/coordinator/mod.rs", "use crate::node::Node;"),
        ("features/feed/page.rs", "use crate::node::Node;"),
        ("node/inspect/reports.rs", "use crate::node::Node;"),
        ("node/admin/view.rs", "use crate::server::http::Api;"),
        ("server/listener/access.rs", "use crate::server::http::Api;"),
        ("node/lifecycle/builder.rs", "use crate::sim::cluster::Cluster;"),
        ("platform/storage/mod.rs", "use crate::platform::transport::Hello;"),
        ("kv/mod.rs", "use crate::dynamo::coordinator::Get;"),
        ("client/mod.rs", "use crate::node::Node;"),
        ("client/mod.rs", "use crate::platform::storage::Storage;"),
        ("server/http/kv.rs", "use crate::cli::Args;"),
        ("sim/mod.rs", "use crate::server::http::serve;"),
        ("cli/lab/run.rs", "use crate::cli::support::output;"),
        ("features/atomic/mod.rs", "use crate::features::cache::Cache;"),
        ("client/mod.rs", "use crate::protocol::merkle::Tree;"),
        ("datatypes/atomic/mod.rs", "use crate::protocol::quorum::Level;"),
        ("cli/backup/mod.rs", "use crate::sim::cluster::Cluster;"),
        // The core imports no feature.
        ("dynamo/coordinator/list.rs", "use crate::datatypes::atomic::Register;"),
        ("dynamo/coordinator/state.rs", "use crate::features::atomic::Proposer;"),
        ("platform/transport/messages.rs", "use crate::datatypes::redis::Program;"),
        ("server/http/kv.rs", "use crate::dynamo::coordinator::Coordinator;"),
        // Glob imports and unknown modules hide the real dependency.
        ("kv/mod.rs", "use crate::*;"),
        ("client/mod.rs", "use crate::platform;"),
        ("kv/mod.rs", "use crate::ring::Layout;"),
        ("kv/mod.rs", "use crate::elsewhere::Thing;"),
        // Impure.
        ("protocol/ring/plan.rs", "use std::time::Instant;"),
        ("protocol/ring/plan.rs", "use std::time; fn f() { time::SystemTime::now(); }"),
        ("protocol/ring/plan.rs", "use std::{collections::BTreeMap, net::SocketAddr};"),
        ("protocol/ring/plan.rs", "fn f() { std::fs::read(\"x\"); }"),
        ("protocol/ring/plan.rs", "use rand::RngExt;"),
        ("protocol/quorum/get.rs", "async fn f() { tokio::task::yield_now().await }"),
        ("protocol/quorum/get.rs", "fn f() -> ::tokio::task::JoinHandle<()> {}"),
        ("protocol/paxos/mod.rs", "#[cfg(not(test))] use tokio::sync::Mutex;"),
        ("protocol/paxos/mod.rs", "#[cfg(any(test, feature = \"sim\"))] use tokio::sync::Mutex;"),
        ("protocol/paxos/mod.rs", "#[cfg(test)] mod tests { use std::time::Instant; }"),
        ("protocol/paxos/mod.rs", "#[cfg(test)] use proptest::prelude::*; use rand::Rng;"),
        // Reserved.
        ("platform/storage/memory.rs", "use rocksdb::DB;"),
        ("dynamo/replica/mod.rs", "#[cfg(test)] mod tests { use rocksdb::DB; }"),
        ("protocol/ring/token.rs", "use murmur3::murmur3_x64_128;"),
        ("dynamo/coordinator/get.rs", "async fn f() { tokio::time::sleep(d).await }"),
        ("platform/transport/tcp.rs", "use tokio::{net::TcpStream, time::timeout};"),
        ("dynamo/replica/mod.rs", "use crate::platform::storage::memory::Memory;"),
        ("node/workers.rs", "use crate::platform::transport::tcp::Tcp;"),
        ("server/http/admin.rs", "use crate::platform::storage::rocks::Rocks;"),
    ];
    for (file, source) in planted {
        assert!(violation_count(file, source) > 0, "not caught: {file}: {source}");
    }
}

#[test]
fn allowed_imports_pass() {
    let good = [
        (
            "protocol/quorum/get.rs",
            "use crate::protocol::causality::{Dot, Object};\nuse super::tally::Tally;\nuse std::time::Duration;",
        ),
        (
            "protocol/quorum/get.rs",
            "// use crate::dynamo::replica::Replica;\n/* crate::kv /* nested */ tokio::spawn */\nconst X: &str = \"tokio::time\";",
        ),
        (
            "protocol/quorum/get.rs",
            "const X: &str = r#\"a \" crate::kv::X\"#; const C: char = '\"'; use crate::protocol::types::Key;",
        ),
        (
            "protocol/quorum/get.rs",
            "fn f<'a>(x: &'a str) -> char { '\\'' } pub(crate) struct S; pub(in crate::protocol::quorum) struct T;",
        ),
        (
            "protocol/quorum/get.rs",
            "#[cfg(test)]\nmod tests { use crate::kv::Error; use rand::Rng; use super::super::tally; }",
        ),
        ("protocol/quorum/get.rs", "#[cfg(test)] use crate::kv::{A, B};\nuse crate::protocol::types::Key;"),
        ("protocol/types/key.rs", "use murmur3::murmur3_x64_128;"),
        ("platform/env/mod.rs", "fn f() { tokio::time::sleep(d); std::time::Instant::now(); } use rand::Rng;"),
        (
            "platform/storage/rocks.rs",
            "use rocksdb::DB; use super::{Batch, Storage}; use crate::platform::metrics::Metrics;",
        ),
        ("platform/storage/mod.rs", "#[cfg(feature = \"rocksdb\")]\npub mod rocks;"),
        ("dynamo/replica/mod.rs", "use crate::{protocol::causality, kv::Error, platform::storage::{Batch, Storage}};"),
        (
            "node/lifecycle/builder.rs",
            "use crate::platform::storage::{memory::Memory, rocks::Rocks}; use crate::dynamo::coordinator::Put;",
        ),
        ("client/mod.rs", "use crate::kv::Kv; use crate::protocol::types::Key; use tokio::time::sleep;"),
        ("server/http/admin.rs", "use crate::node::Node;"),
        ("node/lifecycle/listeners.rs", "use crate::server::http::Api;"),
        ("main.rs", "use quorate::cli; fn main() { quorate::cli::run() }"),
        ("cli/dev.rs", "use crate::{client, server::http, node, sim};"),
    ];
    for (file, source) in good {
        assert_eq!(violations(file, source, false), Vec::<String>::new(), "{file}");
    }
}

#[test]
fn violations_report_their_line_number() {
    let source = "//! Doc\n\nuse crate::protocol::types::Key;\nuse crate::{\n    protocol::causality::Dot,\n    kv::Error,\n};\n";
    let problems = violations("protocol/ring/mod.rs", source, false);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert!(problems[0].starts_with("src/protocol/ring/mod.rs:6: crate::kv::Error"), "{problems:?}");
}

#[test]
fn test_modules_in_files_of_their_own_are_test_code() {
    let mut sources = BTreeMap::new();
    sources.insert("protocol/ring/mod.rs".to_owned(), "#[cfg(test)]\nmod laws;\nmod plan;".to_owned());
    sources.insert("protocol/ring/laws.rs".to_owned(), "use crate::kv::Error;".to_owned());
    sources.insert("protocol/ring/plan.rs".to_owned(), "use crate::kv::Error;".to_owned());
    assert_eq!(test_files(&sources), BTreeSet::from(["protocol/ring/laws.rs".to_owned()]));
}
