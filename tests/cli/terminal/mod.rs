//! Snapshot tests of every command at 80 and 200 columns, with and without colour, and an interactive test of `top`.
//!
//! Commands run on pseudo-terminals (`pty`). Their output is rendered (`screen`), stripped of values that vary between
//! runs (`normalize`) and compared with the files in `snapshots`. To regenerate those files (review the diff
//! afterwards):
//!
//!     QUORATE_WRITE_REFERENCE=1 scripts/test cli terminal

mod commands;
mod normalize;
pub(crate) mod pty;
mod screen;
mod snapshot;
mod top;
mod views;
