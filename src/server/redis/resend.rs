//! Decides whether a command that the cluster could not serve gets an error, or has its connection closed.
//!
//! Job queue workers exit on an error reply, and all survive a lost connection. But clients then resend the command, and some
//! its whole pipeline, without telling their caller. So the node closes the connection only if it knows of no write that
//! such a resend could apply twice.

use super::failure::Failure;
use super::output::Output;
use super::session::{Call, Session};
use crate::datatypes::redis::{Reply, Scope};

/// The commands that a client may have sent as one pipeline. The protocol does not mark its end.
#[derive(Default)]
pub(super) struct Burst {
    /// Whether one of them may have had an effect.
    has_written: bool,
    /// Whether one of them got an error for an outage, so that no later one may overtake it.
    is_interrupted: bool,
    /// Number of results since the node last read input. A `MULTI` block has one.
    answered: usize,
}

impl Burst {
    /// Records the result of a command that changes keys or publishes.
    pub(super) fn add_write<T>(&mut self, result: &Result<T, Failure>) {
        self.has_written |= matches!(result, Ok(_) | Err(Failure::Unknown(_)));
    }

    pub(super) const fn is_interrupted(&self) -> bool {
        self.is_interrupted
    }

    /// Fails if the command would overtake one that has failed. `MULTI` must still run, or its commands could run alone.
    pub(super) fn check_order(&self, call: &Call) -> Result<(), Failure> {
        if self.is_interrupted && (call.command.scope != Scope::Connection || call.command.publishes()) {
            return Err(Failure::Interrupted("an earlier command of the pipeline failed".into()));
        }
        Ok(())
    }

    /// Records that the node has run the input that it has read. `has_more` says whether more was sent with it.
    pub(super) fn end_input(&mut self, has_more: bool) {
        // The next part of a pipeline can still be on its way.
        self.has_written &= has_more || std::mem::take(&mut self.answered) > 1;
        self.is_interrupted &= has_more;
    }
}

impl Session<'_> {
    /// Queues the replies of commands that have run, or ends the connection at the first that is safe to resend.
    pub(super) fn answer(&mut self, results: Vec<Result<Reply, Failure>>, output: &mut Output<'_>) {
        self.has_served |= results.iter().any(|result| !matches!(result, Err(Failure::TryAgain(_))));
        self.burst.has_written |= results.iter().any(|result| matches!(result, Err(Failure::Unknown(_))));
        self.burst.answered += results.len();

        for result in results {
            let reply = self.reply_or_cut_off(result);
            if !self.is_cut_off {
                output.push(&reply, self.protocol);
            }
        }
    }

    fn reply_or_cut_off(&mut self, result: Result<Reply, Failure>) -> Reply {
        // A draining node refuses the later commands anyway, and tells a client that has only read to try again.
        let is_interrupted_by_drain = || self.has_served && self.server.node.is_draining() && !self.burst.has_written;
        let always_replies = || self.server.error_replies || is_interrupted_by_drain();
        let failure = match result {
            Err(failure) if failure.is_outage() && !self.is_cut_off && !always_replies() => failure,
            result => return self.server.reply(result),
        };

        if self.burst.has_written {
            self.burst.is_interrupted = true;
            return self.server.reply(Err(match failure {
                Failure::TryAgain(cause) => Failure::Interrupted(cause),
                unknown => unknown,
            }));
        }

        let remote = self.client.connection.remote.map(tracing::field::display);
        tracing::warn!(remote, cause = failure.to_string(), "closing a Redis connection whose command failed");
        self.is_cut_off = true;
        self.server.reply(Err(failure))
    }
}
