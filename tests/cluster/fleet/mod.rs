//! Fleets, whose members come and go without an operator, and the parts of them that every cluster has.

mod clean_stops;
mod crashes;
#[cfg(feature = "rocksdb")]
mod leave;
mod members;
mod region_cut;
mod seed_names;
#[cfg(all(feature = "cli", feature = "rocksdb"))]
mod servers;
#[cfg(feature = "cli")]
mod service;
