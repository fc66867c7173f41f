//! Model of layout changes (I-ACK, I-OVERLAP, I-MONO; see `docs/internals/algorithm.md`). Owners are replaced, restored
//! or skipped while coordinators use outdated layouts. No acknowledged write may be lost or missed by a quorum read,
//! and every change must be able to finish, also beside a frozen bystander.
//!
//! All decisions come from the real `quorate::protocol::ring` and `quorate::protocol::quorum` code. The model supplies the ordering and the
//! faults: crashes that lose unflushed data, lost disks, delayed commits, and delayed or lost replies. `world` lists
//! the state space reductions.
//!
//! Bounds: one partition, N = 3, five nodes, three layouts, one write, one crash and two lost disks, with one kind of
//! fault at a time. Three-layout scenarios drop old layouts as early as allowed. `QUORATE_FULL=1` explores every
//! state of these scenarios but three, and the first 200,000 of each one with combined faults.

mod bug;
mod liveness;
mod rules;
mod state;
mod steps;
mod world;

use std::collections::BTreeSet;

use quorate::protocol::quorum::Level;
use quorate::protocol::ring::change::{abort, follow_up, skip};
use quorate::protocol::ring::{
    BucketSettings, Chain, Layout, LayoutHash, LayoutSpec, Member, MemberIndex, RegionOwners,
};
use quorate::protocol::types::{Bucket, NodeId, StoreId};

use super::explore::{assert_finds_bug, assert_safe, quick_or_full};
use bug::Bug;
use rules::{Rules, store};
use state::{Action, Set, set_bits};
use world::World;

fn member(node: usize) -> Member {
    Member {
        node: NodeId::from_bits(node as u128 + 1),
        store: store(node),
        name: format!("n{node}"),
        region: "home".into(),
        zone: String::new(),
        weight: 1,
        peer_address: format!("n{node}:1"),
        client_address: format!("n{node}:2"),
    }
}

/// Builds a single-partition layout.
fn layout(parent: Option<&Layout>, members: Set, owners: &[usize], n: u8) -> Layout {
    let members: Vec<Member> = set_bits(members).map(member).collect();
    let number = |owner: &usize| members.iter().position(|member| member.store == store(*owner)).unwrap();
    let owners: Vec<_> = owners.iter().map(|owner| MemberIndex(number(owner) as u16)).collect();
    Layout::new(LayoutSpec {
        version: parent.map_or(1, |parent| parent.version() + 1),
        parent: parent.map_or(LayoutHash::default(), Layout::hash),
        cluster: parent.map(Layout::cluster),
        cluster_name: "model".into(),
        q: 1,
        replicas_max: 3,
        regions: vec![RegionOwners { region: "home".into(), width: owners.len() as u8, owners }],
        members,
        default_bucket: BucketSettings { n, ..BucketSettings::default() },
        buckets: Default::default(),
    })
    .unwrap()
}

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;

/// {a, b, c}, then {a, b, d}; c stays a member.
fn one_replaced() -> Vec<Layout> {
    let first = layout(None, 0b00111, &[A, B, C], 3);
    let second = layout(Some(&first), 0b01111, &[A, B, D], 3);
    vec![first, second]
}

fn two_replaced() -> Vec<Layout> {
    let first = layout(None, 0b00111, &[A, B, C], 3);
    let second = layout(Some(&first), 0b11111, &[A, D, E], 3);
    vec![first, second]
}

/// {a, b, c}, then c leaves and d takes its place, then c is left out.
fn one_leaves() -> Vec<Layout> {
    let first = layout(None, 0b01111, &[A, B, C], 3);
    let mut spec = layout(Some(&first), 0b01111, &[A, B, D], 3).spec().clone();
    spec.members[C].weight = 0;
    let mut layouts = vec![first, Layout::new(spec).unwrap()];
    layouts.push(follow_up(&chain(&layouts)).unwrap().unwrap());
    layouts
}

/// Builds a layout history in which only the first layout is complete.
fn chain(layouts: &[Layout]) -> Chain {
    let mut chain = Chain::bootstrapped(layouts[0].clone());
    layouts[1..].iter().for_each(|next| chain.push(next.clone()).unwrap());
    chain
}

fn stores(nodes: &[usize]) -> BTreeSet<StoreId> {
    nodes.iter().copied().map(store).collect()
}

/// Appends a layout that aborts the change and omits the `skipped` nodes.
fn aborted(mut layouts: Vec<Layout>, skipped: &[usize]) -> Vec<Layout> {
    layouts.push(abort(&chain(&layouts), &stores(skipped)).unwrap());
    layouts
}

/// Appends a layout that continues the change without the `skipped` nodes.
fn skipped(mut layouts: Vec<Layout>, skipped: &[usize]) -> Vec<Layout> {
    layouts.push(skip(&chain(&layouts), &stores(skipped)).unwrap());
    layouts
}

/// {a, b, c}, then c, which is dead, is left out and d takes its place.
fn dead_replaced() -> Vec<Layout> {
    let first = layout(None, 0b01111, &[A, B, C], 3);
    let second = layout(Some(&first), 0b01011, &[A, B, D], 3);
    vec![first, second]
}

/// Builds a change of the replication factor.
fn n_changed(from: u8, to: u8) -> Vec<Layout> {
    let first = layout(None, 0b00111, &[A, B, C], from);
    let second = layout(Some(&first), 0b00111, &[A, B, C], to);
    vec![first, second]
}

fn levels(layouts: Vec<Layout>, write: Level, read: Level) -> World {
    World::of(Rules::new(layouts, write, read))
}

fn majority(layouts: Vec<Layout>) -> World {
    levels(layouts, Level::Quorum, Level::Quorum)
}

/// Lets only the given nodes die, and requires their death before layout change number `step`.
fn dies(names: &[usize], step: usize, mut world: World) -> World {
    let set = names.iter().fold(0, |set, node| set | 1 << node);
    world.steps[step].after_death_of = set;
    World { may_fail: set, deaths: names.len() as u8, ..world }
}

const A_AND_B: &[(usize, usize)] = &[(A, B)];
const B_AND_C_D_AND_E: &[(usize, usize)] = &[(B, C), (D, E)];

fn replace_one() -> World {
    World { symmetric: A_AND_B, ..majority(one_replaced()) }
}

fn replace_two() -> World {
    World { symmetric: B_AND_C_D_AND_E, ..majority(two_replaced()) }
}

/// Replaces one owner and then restores it: by an abort if the change is incomplete, otherwise by a second change.
fn replace_and_revert() -> World {
    World { symmetric: A_AND_B, drops_at_once: true, ..majority(aborted(one_replaced(), &[])) }
}

fn dead_joiner() -> World {
    let world = dies(&[D], 1, majority(aborted(one_replaced(), &[D])));
    World { symmetric: A_AND_B, drops_at_once: true, ..world }
}

fn dead_owner() -> World {
    World { drops_at_once: true, ..dies(&[B], 1, majority(skipped(one_replaced(), &[B]))) }
}

fn leaves() -> World {
    World { symmetric: A_AND_B, drops_at_once: true, ..majority(one_leaves()) }
}

/// d and e have taken the places of b and c, and are synced; then both die, and the abort skips them.
fn two_lost() -> World {
    let mut before = vec![Action::Decide { acceptors: 0b011 }];
    before.extend((0..5).map(|node| Action::Learn { node, version: 2 }));
    before.extend([D, E].into_iter().flat_map(|node| [B, C].map(|from| Action::Merge { node, from })));
    let world = dies(&[D, E], 1, majority(aborted(two_replaced(), &[D, E])));
    World { before, coordinators: 1 << A, symmetric: B_AND_C_D_AND_E, ..world }
}

/// The joiner d dies, and stays a member after the abort.
fn dead_joiner_kept() -> World {
    let world = dies(&[D], 1, majority(aborted(one_replaced(), &[])));
    World { bystanders: 1 << D, drops_at_once: true, coordinators: 1 << A, settle_one_in: 8, ..world }
}

/// The joiner d dies and is removed, and b stops.
fn dead_joiner_and_bystander() -> World {
    World { bystanders: 1 << B, symmetric: &[], coordinators: 1 << A, settle_one_in: 8, ..dead_joiner() }
}

/// The abort removes the joiner d, which is only cut off.
fn running_joiner_removed() -> World {
    World {
        symmetric: A_AND_B,
        drops_at_once: true,
        coordinators: 1 << A | 1 << B,
        ..majority(aborted(one_replaced(), &[D]))
    }
}

/// {a, b, c}, then {a, d, e}, which is planned again as {a, b, d}.
fn replanned() -> World {
    let mut layouts = two_replaced();
    layouts.push(layout(layouts.last(), 0b11111, &[A, B, D], 3));
    let mut before = vec![Action::Decide { acceptors: 0b011 }];
    before.extend((0..5).map(|node| Action::Learn { node, version: 2 }));
    before.extend([B, C].map(|from| Action::Merge { node: D, from }));
    World { before, coordinators: 1 << A, drops_at_once: true, ..majority(layouts) }
}

/// A bucket is created while one owner is replaced.
fn bucket_created_midway() -> World {
    let mut layouts = one_replaced();
    let mut spec = layout(layouts.last(), 0b01111, &[A, B, D], 3).spec().clone();
    spec.buckets.insert(Bucket::new("new").unwrap(), BucketSettings { id: 3, ..BucketSettings::default() });
    layouts.push(Layout::new(spec).unwrap());
    World { symmetric: A_AND_B, drops_at_once: true, coordinators: 1 << A | 1 << B, ..majority(layouts) }
}

fn beside_frozen(bystander: usize, world: World) -> World {
    World { bystanders: 1 << bystander, symmetric: &[], settle_one_in: 16, ..world }
}

fn scenarios() -> Vec<(&'static str, World)> {
    let (w_one, w_all) = ((Level::One, Level::All), (Level::All, Level::One));
    let at = |(write, read), layouts| World { symmetric: A_AND_B, ..levels(layouts, write, read) };
    vec![
        ("one of three replaced, a crash", World { crashes: 1, ..replace_one() }),
        ("one of three replaced, commits that lag", World { queues: true, ..replace_one() }),
        ("one of three replaced, reads that write back", World { writes_back: true, ..replace_one() }),
        ("one of three replaced, w=one r=all", at(w_one, one_replaced())),
        ("one of three replaced, w=all r=one", at(w_all, one_replaced())),
        ("two of three replaced", replace_two()),
        ("n from 1 to 3", majority(n_changed(1, 3))),
        ("n from 3 to 1", majority(n_changed(3, 1))),
        ("n from 3 to 2", majority(n_changed(3, 2))),
        ("n from 3 to 2, w=one r=all", levels(n_changed(3, 2), Level::One, Level::All)),
        (
            "one of three replaced, any node dies",
            World { may_fail: 0b1111, deaths: 1, settle_one_in: 8, ..replace_one() },
        ),
        ("a dead owner replaced", World { symmetric: A_AND_B, ..dies(&[C], 0, majority(dead_replaced())) }),
        (
            "replacement reverted, continuing owner coordinates",
            World { coordinators: 1 << A | 1 << B, ..replace_and_revert() },
        ),
        ("replacement reverted, outgoing owner coordinates", World { coordinators: 1 << C, ..replace_and_revert() }),
        ("replacement reverted, incoming owner coordinates", World { coordinators: 1 << D, ..replace_and_revert() }),
        ("a dead joiner skipped", World { coordinators: 1 << A | 1 << B, ..dead_joiner() }),
        ("a dead owner skipped midway", World { coordinators: 1 << A, ..dead_owner() }),
        ("two new owners lost and skipped", two_lost()),
        ("one of three replaced, a bystander frozen", beside_frozen(A, replace_one())),
        (
            "two of three replaced, a bystander frozen",
            beside_frozen(A, World { coordinators: 1 << B, ..replace_two() }),
        ),
        (
            "replacement reverted, a bystander frozen",
            beside_frozen(A, World { coordinators: 1 << B, ..replace_and_revert() }),
        ),
        ("a dead joiner kept", dead_joiner_kept()),
        ("a dead joiner skipped, a bystander frozen", dead_joiner_and_bystander()),
        ("a running joiner removed", running_joiner_removed()),
        ("a running owner removed", World { symmetric: A_AND_B, ..majority(dead_replaced()) }),
        ("a change planned again", first_million(replanned())),
        ("a bucket created midway", first_million(bucket_created_midway())),
        ("one leaves, continuing owner coordinates", World { coordinators: 1 << A | 1 << B, ..leaves() }),
        ("one leaves, and coordinates", World { coordinators: 1 << C, ..leaves() }),
    ]
}

/// Limits the search of one of the largest scenarios with one kind of fault.
fn first_million(world: World) -> World {
    World { max_states: 1_000_000, partial: true, ..world }
}

/// Limits the search of a scenario that is too large to explore completely.
fn bounded(world: World) -> World {
    let (max_states, settle_one_in) = quick_or_full((5_000, 64), (200_000, 256));
    World { max_states, settle_one_in, partial: true, ..world }
}

#[test]
fn layout_changes_complete_without_lost_writes_or_stale_reads() {
    for (name, world) in scenarios() {
        assert!(assert_safe(name, &world) > 500, "{name}: too few states were explored");
    }
}

/// I-MONO: a value returned by a read has been written back, so no later read misses it.
#[test]
fn reads_stay_monotonic_over_two_changes() {
    let world = World { coordinators: 0b1111, writes_back: true, ..replace_and_revert() };
    assert!(assert_safe("replacement reverted, reads that write back", &bounded(world)) > 500);
}

#[test]
fn layout_changes_are_safe_under_combined_faults() {
    let rough = |world| World {
        crashes: 1,
        queues: true,
        writes_back: true,
        drops_at_once: false,
        coordinators: 0b1_1111,
        ..bounded(world)
    };
    let w_one_r_all = World { symmetric: A_AND_B, ..levels(one_replaced(), Level::One, Level::All) };
    let w_all_r_one = World { symmetric: A_AND_B, ..levels(one_replaced(), Level::All, Level::One) };
    for (name, world) in [
        ("one of three replaced", replace_one()),
        ("one of three replaced, w=one r=all", w_one_r_all),
        ("one of three replaced, w=all r=one", w_all_r_one),
        ("n from 1 to 3", majority(n_changed(1, 3))),
        ("n from 3 to 2", majority(n_changed(3, 2))),
        ("n from 3 to 1", majority(n_changed(3, 1))),
        ("two of three replaced", replace_two()),
        ("one replacement reverted", replace_and_revert()),
        ("a dead joiner skipped", dead_joiner()),
        ("a dead owner skipped midway", dead_owner()),
        ("one leaves", leaves()),
        ("a change planned again", replanned()),
        ("a bucket created midway", bucket_created_midway()),
        ("two replacements reverted", World { symmetric: B_AND_C_D_AND_E, ..majority(aborted(two_replaced(), &[])) }),
    ] {
        assert!(assert_safe(&format!("{name}, combined faults"), &rough(world)) > 500);
    }
}

#[test]
fn every_rule_is_needed() {
    let stays = 1 << A | 1 << B;
    // Nodes c and d know of the change, and its abort is decided.
    let mut started = vec![Action::Decide { acceptors: 0b011 }];
    started.extend([C, D].map(|node| Action::Learn { node, version: 2 }));
    started.extend([Action::Merge { node: D, from: C }, Action::Decide { acceptors: 0b011 }]);
    // All nodes know of the change and have flushed, and d has merged.
    let mut synced = vec![Action::Decide { acceptors: 0b011 }];
    synced.extend([A, B, C, D].map(|node| Action::Learn { node, version: 2 }));
    synced.push(Action::Merge { node: D, from: C });
    synced.extend([A, B, C, D].map(|node| Action::Flush { node }));
    // Node b knows of the join too.
    let abort_decided = || {
        let before = [&started[..], &[Action::Learn { node: B, version: 2 }]].concat();
        World { before, symmetric: &[], coordinators: 1 << A, ..running_joiner_removed() }
    };
    // All voters have confirmed the change that d and e will not survive, and these nodes have switched their reads.
    let switched = |nodes: &[usize]| {
        let mut world = World { symmetric: &[], ..two_lost() };
        world.before.extend([A, B, C].map(|node| Action::Confirm { node }));
        world.before.extend(nodes.iter().map(|node| Action::SyncAck { node: *node }));
        world
    };
    // A majority has confirmed the join, and a knows of its abort.
    let mut confirmed = started.clone();
    confirmed.extend([Action::Learn { node: B, version: 2 }, Action::Confirm { node: B }, Action::Confirm { node: C }]);
    confirmed.push(Action::Learn { node: A, version: 3 });
    // A write has missed d after its transfers.
    let mut written = replanned();
    written.before.push(Action::Write { node: A });
    written.before.extend([A, C, E].map(|to| Action::Deliver { to }));
    let read_one = levels(one_replaced(), Level::All, Level::One);
    for (bug, mut world) in [
        (Bug::IgnoresLiveLayout, replace_one()),
        (Bug::ForgetsPendingOwner, replace_two()),
        (Bug::CountsExOwner, replace_one()),
        (Bug::WrongN, majority(n_changed(1, 3))),
        (
            Bug::CountsLaterLayout,
            World { coordinators: 1 << B, before: confirmed, symmetric: &[], ..replace_and_revert() },
        ),
        (Bug::StreamsBeforeAck, replace_one()),
        (Bug::AcksBeforeDrain, World { queues: true, ..replace_one() }),
        (Bug::OneSource, dies(&[C], 0, majority(dead_replaced()))),
        (Bug::OneSource, replace_two()),
        (Bug::CopiesFromBystander, replace_one()),
        (Bug::KeepsOutdatedTransfer, written),
        (Bug::ReadsUnconfirmed, abort_decided()),
        (Bug::ConfirmsAfterDeclining, abort_decided()),
        (Bug::ConfirmsEarly, dead_joiner_and_bystander()),
        (Bug::FencedByMinority, abort_decided()),
        (Bug::NeverFenced, dead_joiner_kept()),
        (Bug::DropsWithoutSources, majority(dead_replaced())),
        (Bug::WaitsForBystanders, beside_frozen(A, replace_one())),
        (Bug::TrustsBystanderPledge, switched(&[B, C, D, E])),
        (Bug::KeepsThoughFewer, majority(n_changed(3, 1))),
        (
            Bug::SyncedIsMaximum,
            World { coordinators: stays, before: vec![Action::Decide { acceptors: 0b011 }; 2], ..replace_and_revert() },
        ),
        (Bug::AdvertisesBeforeFlush, World { crashes: 1, coordinators: 1 << A, before: synced, ..read_one }),
        (Bug::ServesOlderReads, replace_one()),
        (Bug::DropsEarly, replace_one()),
        (Bug::ServesOutdatedSender, replace_one()),
        (Bug::DeletesThoughOwner, World { coordinators: stays, ..replace_and_revert() }),
        (Bug::DeletesWhileLive, replace_two()),
        (Bug::WipedVotes, World { may_fail: 0b111, deaths: 1, ..replace_one() }),
        (Bug::SkipsByOldOwners, switched(&[B, C, D, E])),
        (Bug::BreaksPledge, switched(&[C, D, E])),
        (Bug::SyncAcksInOrder, dead_joiner()),
        (Bug::NoWriteBack, World { writes_back: true, ..replace_one() }),
    ] {
        world.rules.bug = Some(bug);
        assert_finds_bug(&format!("injected: {bug:?}"), &world);
    }
}
