//! Enforces the layering in `docs/architecture.md`: which folders and modules may import each other and external crates.
//!
//! Code under `#[cfg(test)]` may cross layers (a replica test may boot a simulated cluster). Two rules still apply to
//! it: tests of pure modules use no clocks or sockets, and only one module imports rocksdb.

mod planted;
mod source;

use std::collections::{BTreeMap, BTreeSet};

use source::{PathUse, Scan, has_prefix, module_of, sources, test_files};

/// The folders of `src/`, each with its modules, lowest first. Code imports only from earlier folders and modules. `*`
/// stands for the rest of a folder.
const FOLDERS: [(&str, &[&str]); 11] = [
    (
        "protocol",
        &["types", "causality", "index", "pacing", "quorum", "ring", "merkle", "membership", "paxos", "gc", "snapshot"],
    ),
    ("platform", &["security", "env", "metrics", "request", "storage", "transport"]),
    ("datatypes", &["btree", "redis", "atomic", "transactions"]),
    ("kv", &["*"]),
    ("dynamo", &["replica", "peers", "cluster", "repair", "coordinator", "service"]),
    (
        "features",
        &["atomic", "cache", "transactions", "collections", "watch", "pubsub", "feed", "folding", "clients", "usage"],
    ),
    ("client", &["*"]),
    ("node", &["inspect", "*"]),
    ("server", &["listener", "http", "redis"]),
    ("sim", &["*"]),
    ("cli", &["export_format", "retry", "lab", "backup", "*"]),
];

/// The files of `node` that configure and start the listeners, and so come after `server`.
const ABOVE_SERVER: [&str; 3] = ["node/lifecycle/builder.rs", "node/lifecycle/listeners.rs", "node/unstable.rs"];

/// Folders that use no runtime, clock, randomness or I/O.
const PURE: [&str; 2] = ["protocol", "datatypes"];

/// Downward imports that are forbidden too: the importer, the imported modules, and the reason.
const FORBIDDEN: &[(&str, &[&str], &str)] = &[
    ("dynamo", &["datatypes"], "the Dynamo core imports no feature"),
    ("platform::transport", &["platform::storage"], "the network and the disk are injected separately"),
    ("platform::metrics", &["platform::env"], "metrics read no clock"),
    ("server", &["dynamo", "client"], "listeners reach replicas and peers only through the node"),
    ("server::redis", &["server::http"], "client protocols share only the listener"),
    (
        "client",
        &["platform::metrics", "platform::storage", "platform::transport", "datatypes", "dynamo", "features"],
        "applications link the client, so it uses only the API and the ring",
    ),
    ("node", &["client"], "a node reaches other nodes through peers"),
    ("sim", &["server", "client"], "simulations call nodes directly"),
    ("cli::lab", &["server", "client"], "simulations call nodes directly"),
    ("cli::backup", &["server", "sim", "cli::lab"], "backups reach a cluster through the client"),
];

/// Importers that may use only some modules of `protocol`.
const PROTOCOL_IMPORTS: &[(&str, &[&str])] = &[
    ("protocol::pacing", &["types"]),
    ("protocol::snapshot", &["types"]),
    ("protocol::ring", &["types", "causality", "index"]),
    ("protocol", &["types", "causality"]),
    ("platform::security", &["types", "pacing"]),
    ("datatypes", &["types", "causality"]),
    ("client", &["types", "causality", "index", "pacing", "quorum", "ring"]),
];

/// Restricted paths in non-test code: path prefix, files under `src/` that may use it (by prefix), and the reason.
const RESERVED: &[(&[&str], &[&str], &str)] = &[
    (
        &["murmur3"],
        &["protocol/types/"],
        "only protocol::types may use murmur3, so that key placement is defined in one place",
    ),
    (
        &["tokio", "time"],
        &[
            "platform/env/",
            "sim/",
            "client/",
            "server/http/",
            "cli/commands/",
            "cli/daemon/",
            "cli/support/",
            "main.rs",
        ],
        "use env::Clock instead, so that the simulator controls time",
    ),
    (&["crate", "platform", "storage", "rocks"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "platform", "storage", "memory"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "platform", "transport", "tcp"], ADAPTER_PICKERS, ADAPTER_RULE),
    (&["crate", "platform", "transport", "faults"], ADAPTER_PICKERS, ADAPTER_RULE),
];
const ADAPTER_PICKERS: &[&str] = &[
    "main.rs",
    "sim/",
    "cli/lab/platform",
    "node/lifecycle/builder",
    "node/admin/faults",
    "platform/storage/",
    "platform/transport/",
];
const ADAPTER_RULE: &str = "only main, sim, lab and the node builder may choose a storage or transport implementation";

/// The RocksDB crate and the only module that may import it, tests included.
const ROCKS: (&str, &str) = ("rocksdb", "platform/storage/rocks");

/// Path prefixes forbidden in the non-test code of pure modules.
const IMPURE: &[&[&str]] = &[
    &["tokio"],
    &["tokio_util"],
    &["axum"],
    &["hyper"],
    &["hyper_util"],
    &["reqwest"],
    &["rocksdb"],
    &["rand"],
    &["std", "net"],
    &["std", "fs"],
    &["std", "thread"],
    &["std", "process"],
    &["std", "env"],
];
/// Path prefixes forbidden even in the tests of pure modules.
const IMPURE_IN_TESTS: &[&[&str]] = &[&["tokio"], &["axum"], &["hyper"], &["reqwest"], &["std", "net"]];
/// Clock types, forbidden in pure modules at any position in a path.
const CLOCKS: &[&str] = &["Instant", "SystemTime"];

/// A module's place in [`FOLDERS`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Layer {
    folder: usize,
    module: usize,
}

/// Returns the layer of a path below `crate`, unless the path names no module in [`FOLDERS`].
fn layer_of(path: &[String]) -> Option<Layer> {
    let folder = FOLDERS.iter().position(|(name, _)| has_prefix(path, &[name]))?;
    let module = FOLDERS[folder].1.iter().position(|name| *name == "*" || has_prefix(&path[1..], &[name]))?;
    Some(Layer { folder, module })
}

/// Returns the reason that `module` may not import `imported`, if there is one. Both are paths below `crate`.
fn import_problem(module: &[String], imported: &[String]) -> Option<&'static str> {
    let Some(imported_layer) = layer_of(imported) else {
        return Some("not a module of a folder; import it from the module that defines it");
    };
    // `main` and the files that only list a folder's modules have no layer.
    let layer = layer_of(module)?;
    if imported_layer >= layer {
        return (imported_layer > layer).then_some("not in a lower layer");
    }
    let is_within = |path: &[String], prefix: &str| has_prefix(path, &prefix.split("::").collect::<Vec<_>>());
    if imported[0] == "protocol"
        && let Some((_, allowed)) = PROTOCOL_IMPORTS.iter().find(|(importer, _)| is_within(module, importer))
        && !allowed.contains(&imported[1].as_str())
    {
        return Some("not among this module's PROTOCOL_IMPORTS");
    }
    FORBIDDEN
        .iter()
        .find(|(importer, modules, _)| is_within(module, importer) && modules.iter().any(|m| is_within(imported, m)))
        .map(|(_, _, reason)| *reason)
}

/// Returns one message, with location and reason, per layering violation in a file.
fn violations(file: &str, source: &str, whole_file_is_test: bool) -> Vec<String> {
    let module = module_of(file);
    let pure = PURE.iter().any(|folder| has_prefix(&module, &[folder]));
    let mut problems = Vec::new();
    for PathUse { path, line, test } in Scan::of(file, source, whole_file_is_test).paths {
        let mut report = |reason: String| problems.push(format!("src/{file}:{line}: {}: {reason}", path.join("::")));
        if path[0] == ROCKS.0 && path.len() > 1 && !file.starts_with(ROCKS.1) {
            report(format!("only {} may use rocksdb", ROCKS.1));
        }
        if pure && path.iter().any(|name| CLOCKS.contains(&name.as_str())) {
            report("a pure module must not read the clock; take `now` as an argument".to_owned());
        }
        let impure = if test { IMPURE_IN_TESTS } else { IMPURE };
        if pure && path.len() > 1 && impure.iter().any(|prefix| has_prefix(&path, prefix)) {
            report(format!("{} is pure: no runtime, socket, disk or randomness", module[0]));
        }
        // `lib.rs` only re-exports, from any layer.
        if test || file == "lib.rs" {
            continue;
        }
        for (prefix, owners, reason) in RESERVED {
            if has_prefix(&path, prefix) && path.len() > 1 && !owners.iter().any(|owners| file.starts_with(owners)) {
                report((*reason).to_owned());
            }
        }
        if path[0] == "crate"
            && path.len() > 1
            && !(path[1] == "server" && ABOVE_SERVER.contains(&file))
            && let Some(reason) = import_problem(&module, &path[1..])
        {
            report(reason.to_owned());
        }
    }
    problems
}

#[test]
fn modules_import_only_lower_layers() {
    let sources = sources();
    let tests = test_files(&sources);
    let problems: Vec<String> =
        sources.iter().flat_map(|(file, text)| violations(file, text, tests.contains(file))).collect();
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// These folders have too many modules to list in order, so any order will do. A module may still use its parent's items.
#[test]
fn commands_and_backups_have_no_import_circles() {
    let sources = sources();
    let tests = test_files(&sources);
    let is_checked = |file: &str| file.starts_with("cli/commands/") || file.starts_with("cli/backup/");
    let mut imports = BTreeSet::new();
    let mut reexports = BTreeMap::new();
    for (file, text) in sources.iter().filter(|(file, _)| is_checked(file)) {
        let module = module_of(file);
        for PathUse { path, .. } in Scan::of(file, text, tests.contains(file)).paths.iter().filter(|used| !used.test) {
            if path[0] == "crate" {
                let shared = module.iter().zip(&path[1..]).take_while(|(own, other)| own == other).count();
                imports.extend(
                    module.get(..=shared).zip(path.get(1..=shared + 1)).map(|(a, b)| (a.join("/"), b.join("/"))),
                );
            } else if let [child, item] = &path[..] {
                let folder = module.join("/");
                reexports.insert(format!("{folder}/{item}"), format!("{folder}/{child}"));
            }
        }
    }

    // An import of a module that imports nothing is in no circle. Removing those again and again leaves the circles.
    let mut left: Vec<_> = imports.iter().map(|(from, to)| (from, reexports.get(to).unwrap_or(to))).collect();
    while let Some(leaf) = left.iter().position(|(from, to)| from == to || left.iter().all(|(other, _)| other != to)) {
        left.swap_remove(leaf);
    }
    assert!(left.is_empty(), "these imports lead into a circle: {left:#?}");
}

#[test]
fn the_table_lists_every_folder_and_module() {
    let sources = sources();
    let mut unused: BTreeSet<_> =
        FOLDERS.iter().flat_map(|(folder, modules)| modules.iter().map(move |module| (*folder, *module))).collect();
    for (file, source) in &sources {
        let module = module_of(file);
        match layer_of(&module) {
            Some(layer) => {
                let (folder, modules) = FOLDERS[layer.folder];
                unused.remove(&(folder, modules[layer.module]));
            }
            None if ["lib.rs", "main.rs"].contains(&file.as_str()) => {}
            None => {
                let is_folder = FOLDERS.iter().any(|(folder, _)| *file == format!("{folder}/mod.rs"));
                assert!(is_folder, "add src/{file} to a folder in FOLDERS");
                let is_list = |line: &str| line.is_empty() || line.starts_with(['/', '#']) || line.contains("mod ");
                assert!(source.lines().all(is_list), "src/{file} has no layer, so it may only declare modules");
            }
        }
    }
    assert!(unused.is_empty(), "{unused:?} do not exist");
}
