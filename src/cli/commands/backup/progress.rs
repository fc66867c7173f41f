//! Shows the progress of a transfer on stderr: a bar on a terminal, and otherwise a line now and then.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

use crate::cli::backup::Meter;
use crate::cli::support::output::{note, size};
use crate::platform::env::Env;

const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) async fn with_progress<T>(label: &'static str, meter: &Meter, work: impl Future<Output = T>) -> T {
    let bar = ProgressBar::no_length().with_prefix(label).with_finish(ProgressFinish::AndClear);
    let clock = Env::real().clock;
    if let Ok(style) = ProgressStyle::with_template("{prefix} [{wide_bar}] {bytes}/{total_bytes} {bytes_per_sec} {eta}")
    {
        bar.set_style(style.progress_chars("=> "));
    }
    let mut work = Box::pin(work);
    loop {
        tokio::select! {
            biased;
            result = &mut work => return result,
            () = clock.sleep(if bar.is_hidden() { LOG_INTERVAL } else { TERMINAL_INTERVAL }) => {}
        }
        bar.set_length(meter.total());
        bar.set_position(meter.done());
        if bar.is_hidden() {
            note(&format!("{label}: {} of {}", size(meter.done()), size(meter.total())));
        }
    }
}
