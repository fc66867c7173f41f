//! Tests of gossip and failure detection, and their shared helpers.

mod choosing;
mod convergence;
mod detector;
mod laws;
mod views;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::protocol::types::{Mono, NodeId};

fn node(n: usize) -> NodeId {
    NodeId::from_bits(1 + n as u128)
}

fn life(generation: u64, boot: u64) -> ProcessRun {
    ProcessRun { generation, boot }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn value(text: impl Into<String>) -> Bytes {
    Bytes::from(text.into())
}

fn view(n: usize) -> GossipView {
    GossipView::new(node(n), life(1, n as u64), Mono(0))
}

/// Runs a lossless exchange started by `a`. Returns the events of `a` and of `b`.
fn exchange(a: &mut GossipView, b: &mut GossipView, random: u64, now: Mono) -> (Vec<GossipEvent>, Vec<GossipEvent>) {
    let Some(digest) = b.answer_hash(a.hash(), random, now) else { return (Vec::new(), Vec::new()) };
    let (push, mut outcome_a) = a.answer_digest(&digest, random, now);
    let (delta, outcome_b) = b.answer_push(&push, random, now);
    outcome_a.extend(a.apply(&delta, now));
    (outcome_a, outcome_b)
}
