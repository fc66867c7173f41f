//! The signals that `quorate lock` passes on to its command.

use std::future::poll_fn;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::cli::support::output::Failure;
use crate::cli::support::signals::{is_ignored, listen_for};

const RELAYED: [Signal; 6] = [Signal::HUP, Signal::INT, Signal::QUIT, Signal::TERM, Signal::USR1, Signal::USR2];

pub(super) struct Relay(Vec<(Signal, unix::Signal)>);

impl Relay {
    /// Catches the signals, except those that this process was started to ignore. The command then ignores them too.
    pub(super) fn listen() -> Result<Self, Failure> {
        let kinds = RELAYED.into_iter().map(|signal| (signal, SignalKind::from_raw(signal.as_raw())));
        let caught = kinds.filter(|(_, kind)| !is_ignored(*kind));
        caught.map(|(signal, kind)| Ok((signal, listen_for(kind)?))).collect::<Result<_, _>>().map(Self)
    }

    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|cx| {
            let received =
                self.0.iter_mut().find_map(|(signal, stream)| stream.poll_recv(cx).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
