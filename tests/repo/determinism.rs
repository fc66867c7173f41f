//! Source rules that keep the lab's simulations reproducible.

use crate::{files, read};

/// Modules that never run in a lab simulation.
const EXEMPT: [&str; 6] = [
    "src/cli/commands/",
    "src/cli/daemon/",
    "src/cli/support/",
    "src/client/",
    "src/server/http/",
    "src/platform/transport/tcp/",
];

/// An unbiased `select!` uses tokio's random generator, which only `--cfg tokio_unstable` can seed.
#[test]
fn every_select_in_node_code_is_biased() {
    for path in files("src", ".rs").iter().filter(|path| !EXEMPT.iter().any(|module| path.starts_with(module))) {
        let code: String = read(path).lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        let biased = code.split("tokio::select! {").skip(1).all(|body| body.trim_start().starts_with("biased;"));
        assert!(biased, "{path} has a select! that does not start with `biased;`");
    }
}
