//! Closes a connection without losing its last replies.
//!
//! The kernel resets a connection that is closed with unread input, or that receives more afterwards. That discards the
//! replies that are still on their way, and a client may then repeat commands that have run.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio_util::io::poll_read_buf;

use crate::platform::env::Env;
use crate::server::listener::accept::Stream;

/// Time without input after which a client is taken to have stopped sending. A pool does not watch its idle connections.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// Time limit for a client that keeps sending.
const MAX_LINGER: Duration = Duration::from_secs(5);
const DISCARD_BYTES: usize = 16 << 10;

/// Ends the output, and discards input until the client closes its side or stops sending.
pub(super) async fn close(mut io: impl Stream, env: &Env) {
    let linger = async {
        if io.shutdown().await.is_ok() {
            let mut buffer = Vec::new();
            loop {
                let read = std::future::poll_fn(|cx| poll_discard(&mut io, &mut buffer, cx));
                if !matches!(env.timeout(QUIET_TIME, read).await, Ok(Ok(1..))) {
                    break;
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = env.clock.sleep(MAX_LINGER) => {}
        () = linger => {}
    }
}

/// Reads input into `buffer` and drops it. Returns the number of bytes, which is 0 at the end of the input.
pub(super) fn poll_discard(
    io: &mut impl Stream,
    buffer: &mut Vec<u8>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    buffer.clear();
    buffer.reserve(DISCARD_BYTES);
    let read = ready!(poll_read_buf(Pin::new(io), cx, buffer));
    buffer.clear();
    Poll::Ready(read)
}
