//! The `Transport` contract suite, run on TCP and on the simulated network.

mod encryption;
mod release_gate;
#[cfg(feature = "sim")]
mod simulated;
mod suite;
mod tcp;
