//! Loopback port allocation that is safe across threads and concurrent test processes.
//!
//! Ports come in blocks below the kernel's ephemeral range, so outgoing connections never take them. A process reserves
//! a block by listening on its last port until it exits, which also protects the ports of a node that is restarting.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

const FIRST_PORT: u16 = 11_000;
const BLOCKS: u16 = 400;
const BLOCK_SIZE: u16 = 50;

/// Reserves a block and returns its first port. A block fits five `quorate dev` nodes.
pub(crate) fn free_base() -> u16 {
    let offset = u16::try_from(std::process::id() % u32::from(BLOCKS)).unwrap();
    for block in 0..BLOCKS {
        let base = FIRST_PORT + (offset + block) % BLOCKS * BLOCK_SIZE;
        let last = base + BLOCK_SIZE - 1;
        if let Ok(reservation) = TcpListener::bind((Ipv4Addr::LOCALHOST, last))
            && (base..last).all(is_free)
        {
            std::mem::forget(reservation);
            return base;
        }
    }
    panic!("all {BLOCKS} port blocks from {FIRST_PORT} are in use");
}

/// Tests a port by binding without listening. A listener would briefly block the port if another thread forked.
fn is_free(port: u16) -> bool {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}

/// Reserves `count` consecutive ports. Calls share blocks, because a test binary would otherwise use up all of them.
pub(crate) fn reserve(count: usize) -> Vec<u16> {
    assert!(count < usize::from(BLOCK_SIZE), "{count} ports do not fit in one block");
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock().unwrap();
    if unused.len() < count {
        let base = free_base();
        *unused = base..base + BLOCK_SIZE - 1;
    }
    unused.by_ref().take(count).collect()
}

/// Reserves `count` ports and returns them as `host:port` addresses.
pub(crate) fn free_addresses(count: usize) -> Vec<String> {
    reserve(count).iter().map(|port| format!("127.0.0.1:{port}")).collect()
}
