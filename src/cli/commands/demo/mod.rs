//! `quorate demo`: a self-checking walkthrough of a three-node cluster with real data.
//!
//! Each node is a separate process, so that one can be killed with SIGKILL. The nodes and their data are removed
//! however the demo ends, including errors, Ctrl-C and panics, except after a successful run with `--keep`.

mod cluster;
mod walkthrough;

use crate::cli::daemon::running::has_durable_storage;
use crate::cli::support::args::DemoArgs;
use crate::cli::support::output::{Failure, OutputStyle, print};
use crate::cli::support::signals::Signals;
use crate::platform::env::Env;
use cluster::DemoCluster;
use walkthrough::Walkthrough;

pub(super) async fn demo(args: DemoArgs) -> Result<(), Failure> {
    if !has_durable_storage() {
        let text = "the demo restarts a node and needs durable storage, which this build does not have";
        return Err(Failure::general(text, "cargo build --release (with the rocksdb feature)"));
    }
    let env = Env::real();
    let began = env.clock.now();
    let mut signals = Signals::for_terminal()?;
    let mut cluster = DemoCluster::plan(env.clone())?;
    let result = tokio::select! {
        biased;
        name = signals.next() => return Err(Failure::general(format!("{name}: the demo was stopped"), "")),
        result = Walkthrough::new(&mut cluster, env.clone())?.run() => result,
    };
    if let Err(failure) = result {
        let logs = cluster.log_tails();
        return Err(Failure { text: format!("{}{logs}", failure.text), ..failure });
    }
    let paint = OutputStyle::stdout();
    let seconds = env.clock.now().since(began).as_secs();
    let mut text = format!("\n{} All checks passed in {seconds} s.\n", paint.green("done"));
    if args.keep {
        text += &cluster.keep();
    } else {
        drop(cluster);
        text += "The nodes are stopped and their data removed.\n\nNext:\n  quorate dev      a cluster to talk to with \
                 curl; docs/tutorial.md has examples\n";
    }
    print(text)
}
