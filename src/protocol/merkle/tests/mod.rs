//! Test harness that runs Merkle rounds between two in-memory replicas.

mod bandwidth;
mod bounds;
mod laws;
mod refusals;
mod slices;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::*;
use crate::protocol::types::{Digest, PartitionId};

pub(super) const A: usize = 0;
pub(super) const B: usize = 1;

/// Pair of replicas. Side A initiates the comparison.
pub(super) trait Sides {
    /// Passes each of a side's entries in a partition to `offer`.
    fn each(&self, side: usize, partition: PartitionId, offer: &mut dyn FnMut(&MerkleEntry));

    /// Hook that can modify the replicas before each read.
    fn before_read(&mut self) {}

    /// Whether the next reply is lost.
    fn drops_reply(&mut self) -> bool {
        false
    }

    /// Whether a side can read a partition.
    fn reads(&self, _side: usize, _partition: PartitionId) -> bool {
        true
    }

    /// Returns a side's current earliest compared expiry hour.
    fn first(&self, _side: usize) -> u32 {
        0
    }

    fn tree(&self, side: usize, partition: PartitionId, params: &CompareParams) -> Tree {
        let mut tree = Tree::new();
        self.each(side, partition, &mut |entry| {
            let element = leaf_element(&entry.stored, &entry.digest);
            tree.add(params, entry.class, entry.hour, entry.leaf, element);
        });
        tree
    }

    fn read(&self, side: usize, params: &CompareParams, wanted: &MerkleReadPlan) -> Option<MerkleReadResult> {
        let mut read = MerkleReadResult::default();
        if wanted.tree {
            read.tree = Some(self.tree(side, wanted.partition, params));
        }
        if !wanted.nodes.is_empty() {
            let mut survey = wanted.start_scan(params);
            self.each(side, wanted.partition, &mut |entry| survey.offer(entry));
            read.survey = Some(survey);
        }
        self.reads(side, wanted.partition).then_some(read)
    }
}

/// Results and traffic of one round.
#[derive(Default, Debug)]
pub(super) struct RoundReport {
    pub(super) found: BTreeMap<Bytes, Exchange>,
    pub(super) differ: usize,
    pub(super) unfinished: BTreeSet<PartitionId>,
    pub(super) roots_bytes: usize,
    pub(super) walk_bytes: usize,
    pub(super) requests: usize,
    pub(super) largest: (usize, usize),
    pub(super) max_open: usize,
}

pub(super) fn round(sides: &mut dyn Sides, partitions: u32, params: &CompareParams) -> RoundReport {
    let mut report = RoundReport::default();
    let partitions = (0..partitions).map(PartitionId);
    let mut params = params.clone();
    let mut differ = Vec::new();
    loop {
        differ.clear();
        sides.before_read();
        let roots: Vec<_> = partitions.clone().map(|p| (p, sides.tree(A, p, &params).root())).collect();
        sides.before_read();
        let mut later = None;
        for roots in Roots::of(&params, &roots) {
            let local = |p| sides.reads(B, p).then(|| sides.tree(B, p, &roots.terms).root());
            let reply = answer_roots(&roots, sides.first(B), local);
            report.roots_bytes += roots.size() + reply.size();
            match reply {
                RootsReply::Later(first) => later = Some(first),
                RootsReply::Malformed => panic!("malformed: {roots:?}"),
                RootsReply::Compared { differ: some, cannot } => {
                    differ.extend(some);
                    report.unfinished.extend(cannot);
                }
            }
        }
        match later {
            Some(first) => params.first = first,
            None => break,
        }
    }
    report.differ = differ.len();
    let mut walk = Walk::new(params, differ);
    for step in 0.. {
        assert!(step < 100_000, "the walk does not terminate");
        let wanted = walk.next_reads(sides.first(A));
        if wanted.is_empty() {
            break;
        }
        sides.before_read();
        let read = wanted.iter().filter_map(|w| Some((w.partition, sides.read(A, walk.params(), w)?))).collect();
        let Some(request) = walk.build_request(&read) else { continue };
        sides.before_read();
        let reply = reply_of(sides, &request);
        report.requests += 1;
        report.max_open = report.max_open.max(walk.open());
        report.walk_bytes += request.size() + reply.size();
        report.largest = (report.largest.0.max(request.size()), report.largest.1.max(reply.size()));
        if sides.drops_reply() {
            walk.requeue();
            continue;
        }
        for Difference { partition, stored, exchange } in
            walk.handle_reply(reply).expect("the responder's reply must be valid")
        {
            assert!(stored.starts_with(&partition.0.to_be_bytes()));
            assert_eq!(report.found.insert(stored, exchange), None, "a walk must report each key once");
        }
    }
    report.unfinished.extend(walk.unfinished());
    report
}

pub(super) fn reply_of(sides: &dyn Sides, request: &MerkleRequest) -> MerkleReply {
    let mut answering = match MerkleResponder::new(request, sides.first(B)) {
        Ok(answering) => answering,
        Err(reply) => return reply,
    };
    while let Some(wanted) = answering.next_read() {
        let read = sides.read(B, &request.terms, &wanted);
        answering.read(read.as_ref());
    }
    answering.reply()
}

/// Replica pair backed by in-memory maps.
#[derive(Clone, Default, Debug)]
pub(super) struct Maps {
    pub(super) sides: [BTreeMap<Bytes, MerkleEntry>; 2],
    pub(super) first_hours: [u32; 2],
}

impl Maps {
    /// Puts version `version` of a key on a side.
    pub(super) fn put(&mut self, side: usize, partition: u32, leaf: u8, name: &[u8], version: u8) -> &mut MerkleEntry {
        let stored = Bytes::from([&partition.to_be_bytes()[..], name].concat());
        let entry = MerkleEntry {
            stored: stored.clone(),
            digest: Digest([version; 16]),
            leaf,
            class: 0,
            hour: NO_EXPIRY_HOUR,
            is_fresh: false,
        };
        let local = self.sides[side].entry(stored).or_insert_with(|| entry.clone());
        *local = entry;
        local
    }

    /// Repairs the differences by copying the higher version to both sides.
    pub(super) fn repair(&mut self, found: &BTreeMap<Bytes, Exchange>) {
        for stored in found.keys() {
            let greatest =
                self.sides.iter().filter_map(|side| side.get(stored)).max_by_key(|entry| (entry.digest, entry.hour));
            let Some(greatest) = greatest.cloned() else { continue };
            self.sides.iter_mut().for_each(|side| drop(side.insert(stored.clone(), greatest.clone())));
        }
    }
}

impl Sides for Maps {
    fn each(&self, side: usize, partition: PartitionId, offer: &mut dyn FnMut(&MerkleEntry)) {
        let from = Bytes::copy_from_slice(&partition.0.to_be_bytes());
        let to = Bytes::copy_from_slice(&(partition.0 + 1).to_be_bytes());
        self.sides[side].range(from..to).for_each(|(_, entry)| offer(entry));
    }

    fn first(&self, side: usize) -> u32 {
        self.first_hours[side]
    }
}

pub(super) fn terms(salt: u64, width: FingerprintWidth) -> CompareParams {
    CompareParams { salt, width, first: 0, classes: vec![0] }
}
