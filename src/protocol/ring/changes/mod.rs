//! Layout changes: how a cluster gets its first layout, and moves safely to the next.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`bootstrap`], [`restored`] | create the first layout of a new or restored cluster |
//! | `replacement` | whether a cluster has taken the place of an older one |
//! | [`operations`], [`auto`] | turn an operator's request into a layout, or need no operator |
//! | [`change`], [`risk`] | which layout may come next, and what it may lose |
//! | [`trackers`] | each member's progress through a change |
//! | `movers`, `hold` | which members a change waits for, and plans that spare those that are down |
//! | [`sync`] | which data a new owner must fetch |
//! | `confirmation` | the majority decision that reads may switch to a layout |
//! | [`live`], [`validation`] | which layouts reads and writes use, and which requests a replica serves |
//! | `holders` | which members may store a partition's data |
//! | `fleet` | the removals, loss marks and branches of an in-memory fleet |
//!
//! The model in `tests/models/chain` checks these rules, within its bounds.
//!
//! `dynamo::cluster::layout_manager` applies these rules, `dynamo::cluster::consensus` chooses each layout, and
//! `dynamo::repair::transfer` moves the data.

pub mod auto;
pub mod bootstrap;
pub(super) mod chain;
mod chain_codec;
pub mod change;
pub mod confirmation;
pub(crate) mod fleet;
pub(crate) mod hold;
pub(crate) mod holders;
pub mod live;
pub(super) mod majority;
pub(crate) mod movers;
pub mod operations;
pub mod replacement;
pub mod restored;
pub mod risk;
pub mod sync;
pub mod trackers;
pub mod validation;
