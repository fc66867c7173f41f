//! Keeps log filters working that name a module by its path in an earlier release.

/// The paths of each renamed module that logs, before and after the rename; [`MOVED_MODULES`] then adds the folder. A
/// module that was only split into submodules needs no entry, because a directive also matches submodules.
const RENAMED_MODULES: [(&str, &str); 32] = [
    ("quorate::cli::log_queue", "quorate::cli::daemon::log_queue"),
    ("quorate::cli::logs", "quorate::cli::daemon::logs"),
    ("quorate::cli::notify", "quorate::cli::daemon::notify"),
    ("quorate::cli::reload", "quorate::cli::daemon::reload"),
    ("quorate::cli::server", "quorate::cli::commands::server"),
    ("quorate::cluster::decide", "quorate::cluster::consensus"),
    ("quorate::cluster::founding", "quorate::cluster::bootstrap"),
    ("quorate::cluster::keeper", "quorate::cluster::layout_manager"),
    ("quorate::cluster::steward", "quorate::cluster::auto_layout"),
    ("quorate::cluster::voice", "quorate::cluster::acceptor_recovery"),
    ("quorate::coordinator::compare", "quorate::coordinator::anti_entropy"),
    ("quorate::coordinator::turns", "quorate::coordinator::admission"),
    ("quorate::http::files", "quorate::listener::open_files"),
    ("quorate::http::open_files", "quorate::listener::open_files"),
    ("quorate::node::changes", "quorate::feed"),
    ("quorate::node::changes::retention", "quorate::feed::retention"),
    ("quorate::node::faults", "quorate::node::admin::faults"),
    ("quorate::node::layout", "quorate::node::admin::layout"),
    ("quorate::node::options", "quorate::node::lifecycle::reconfigure"),
    ("quorate::node::readiness", "quorate::node::lifecycle::readiness"),
    ("quorate::node::relocation", "quorate::node::lifecycle::relocation"),
    ("quorate::node::slow", "quorate::node::slow_log"),
    ("quorate::node::workers", "quorate::node::admin::workers"),
    ("quorate::peers::recall", "quorate::peers::identity_check"),
    ("quorate::repair::entropy", "quorate::repair::anti_entropy"),
    ("quorate::repair::leftover", "quorate::repair::cleanup"),
    ("quorate::repair::mend", "quorate::repair::recovery"),
    ("quorate::repair::mend::behind", "quorate::repair::recovery::rollback"),
    ("quorate::repair::reaper", "quorate::repair::gc"),
    ("quorate::repair::snapshot::part", "quorate::repair::snapshot::participant"),
    ("quorate::replica::hints::book", "quorate::replica::hints::stats"),
    ("quorate::replica::room", "quorate::replica::disk_space"),
];

/// Released modules, each with the modules outside it to which some of its log lines have moved.
const SPLIT_MODULES: [(&str, &[&str]); 5] = [
    ("quorate::coordinator", &["quorate::dynamo::service"]),
    ("quorate::dynamo::coordinator", &["quorate::dynamo::service"]),
    ("quorate::http", &["quorate::listener"]),
    ("quorate::http::serve", &["quorate::listener::accept", "quorate::listener::socket"]),
    ("quorate::node", &["quorate::feed"]),
];

/// The top-level modules of release 0.4.0 that have moved into a folder, and their current paths.
const MOVED_MODULES: [(&str, &str); 36] = [
    ("atomic", "datatypes::atomic"),
    ("backup", "cli::backup"),
    ("cache", "features::cache"),
    ("causality", "protocol::causality"),
    ("cluster", "dynamo::cluster"),
    ("collections", "features::collections"),
    ("coordinator", "dynamo::coordinator"),
    ("env", "platform::env"),
    ("feed", "features::feed"),
    ("gc", "protocol::gc"),
    ("http", "server::http"),
    ("inspect", "node::inspect"),
    ("lab", "cli::lab"),
    ("listener", "server::listener"),
    ("membership", "protocol::membership"),
    ("merkle", "protocol::merkle"),
    ("metrics", "platform::metrics"),
    ("pacing", "protocol::pacing"),
    ("paxos", "protocol::paxos"),
    ("peers", "dynamo::peers"),
    ("pubsub", "features::pubsub"),
    ("quorum", "protocol::quorum"),
    ("redis", "server::redis"),
    ("redis_core", "datatypes::redis"),
    ("repair", "dynamo::repair"),
    ("replica", "dynamo::replica"),
    ("ring", "protocol::ring"),
    ("security", "platform::security"),
    ("snapshot", "protocol::snapshot"),
    ("storage", "platform::storage"),
    ("transaction", "datatypes::transactions"),
    ("transactor", "features::transactions"),
    ("transport", "platform::transport"),
    ("tree", "datatypes::btree"),
    ("types", "protocol::types"),
    ("watch", "features::watch"),
];

/// The modules below `quorate::dynamo` in release 0.6.0 that log and have moved since, and their current parents.
const REGROUPED_MODULES: [(&str, &str); 8] = [
    ("coordinator::anti_entropy", "service"),
    ("replica::census", "replica::upkeep"),
    ("replica::compare", "replica::recovery"),
    ("replica::ingest", "replica::recovery"),
    ("replica::leaves", "replica::upkeep"),
    ("replica::maintenance", "replica::upkeep"),
    ("replica::scrub", "replica::upkeep"),
    ("replica::stranded", "replica::recovery"),
];

/// Replaces the released module paths in a log filter with the current ones.
pub(crate) fn resolve(filter: &str) -> String {
    filter.split(',').map(resolve_directive).collect::<Vec<_>>().join(",")
}

fn resolve_directive(directive: &str) -> String {
    let (module, rest) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
    let renamed = RENAMED_MODULES.iter().find(|(released, _)| *released == module).map_or(module, |(_, path)| path);
    let parts = SPLIT_MODULES.iter().filter(|(released, _)| *released == module).flat_map(|(_, parts)| *parts);
    let directives: Vec<_> = [&renamed].into_iter().chain(parts).map(|path| current_path(path) + rest).collect();
    directives.join(",")
}

/// Returns the current path of a module of release 0.4.0 or later.
fn current_path(module: &str) -> String {
    let Some(below_crate) = module.strip_prefix("quorate::") else { return module.to_owned() };
    let (top, rest) = below_crate.split_at(below_crate.find("::").unwrap_or(below_crate.len()));
    let moved = MOVED_MODULES.iter().find(|(released, _)| *released == top).map_or(top, |(_, path)| path);
    let path = format!("quorate::{moved}{rest}");
    let regrouped =
        REGROUPED_MODULES.iter().find(|(released, _)| path.strip_prefix("quorate::dynamo::") == Some(released));
    match regrouped.zip(path.rsplit_once("::")) {
        Some(((_, parent), (_, name))) => format!("quorate::dynamo::{parent}::{name}"),
        None => path,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::kv::usage::SLOW_LOG;

    fn module_exists(module: &str) -> bool {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(module.replace("quorate::", "src/").replace("::", "/"));
        path.with_extension("rs").is_file() || path.join("mod.rs").is_file()
    }

    #[test]
    fn each_alias_maps_an_unused_path_to_an_existing_module() {
        for (released, current) in RENAMED_MODULES {
            assert!(current == SLOW_LOG || module_exists(&current_path(current)), "{current} does not exist");
            assert!(!module_exists(&current_path(released)), "an alias hides {released}");
        }
        for (released, _) in REGROUPED_MODULES {
            let released = format!("quorate::dynamo::{released}");
            assert!(module_exists(&resolve(&released)) && !module_exists(&released), "{released}");
        }
        for (released, current) in MOVED_MODULES {
            assert!(module_exists(&format!("quorate::{current}")), "{current} does not exist");
            assert!(!module_exists(&format!("quorate::{released}")), "an alias hides {released}");
        }
    }

    #[test]
    fn a_directive_for_a_split_module_also_selects_its_parts() {
        for (released, parts) in SPLIT_MODULES {
            assert!(parts.iter().chain([&released]).all(|path| module_exists(&current_path(path))), "{released}");
        }
        assert_eq!(
            resolve("warn,quorate::http=debug"),
            "warn,quorate::server::http=debug,quorate::server::listener=debug"
        );
    }

    #[test]
    fn a_directive_follows_its_module_into_a_folder() {
        assert_eq!(resolve("quorate::peers"), "quorate::dynamo::peers");
        assert_eq!(resolve("quorate::transactor::recovery=debug"), "quorate::features::transactions::recovery=debug");
    }

    #[test]
    fn only_whole_module_paths_are_replaced() {
        for rest in ["", "=debug", "[{partition=3}]=off"] {
            assert_eq!(
                resolve(&format!("warn,quorate::repair::reaper{rest}")),
                format!("warn,quorate::dynamo::repair::gc{rest}")
            );
        }
        for unchanged in [
            "",
            "info,quorate::dynamo::repair=debug",
            "quorate::audit=info",
            "quorate::trace=trace",
            "quorate::node::slow_log=off",
            "other::repair::reaper",
        ] {
            assert_eq!(resolve(unchanged), unchanged);
        }
    }
}
