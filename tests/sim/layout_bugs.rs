//! A join in which writes reach only some replicas. Each injected bug makes a quorum read miss one.

use quorate::kv::WriteOptions;
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::{Page, ReplyBody, RequestBody};
use quorate::sim::cluster::{NodeWrappers, Setup};

use crate::down_members::{admit, complete, keys, start};
use crate::gc::id;
use crate::harness::{SECOND, sim};
use crate::reply_rewriting::rewrite_replies;
use crate::world::World;

const JOINER: usize = 3;

/// The two nodes that get the writes, and the two that answer the reads.
#[derive(Clone, Copy)]
struct Split {
    writers: [usize; 2],
    readers: [usize; 2],
}

/// Keeps the sides apart. If `stall`, the joiner cannot copy from node 2, so the change stays unfinished.
fn separate(world: &World, split: Split, stall: bool) {
    world.lose(move |_, to, request| match request {
        RequestBody::Write(_) | RequestBody::Writes(_) => !split.writers.contains(&to),
        RequestBody::Read(_) | RequestBody::HandedRead(_) => !split.readers.contains(&to),
        RequestBody::HandedWrite(_) => true,
        RequestBody::Fetch(_) => stall && to == 2,
        _ => false,
    });
}

async fn acknowledged_writes(world: &World, split: Split) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for key in keys() {
        let options = WriteOptions { timeout: SECOND / 5, ..WriteOptions::default() };
        let written = world.cluster.kv(split.writers[0]).unwrap().put(id(&key), "new".into(), options).await;
        acknowledged.extend(written.is_ok().then_some(key));
    }
    acknowledged
}

async fn misses_a_write(world: &World, split: Split, keys: &[String]) -> bool {
    for key in keys {
        if world.read(split.readers[0], id(key)).await.is_ok_and(|values| !values.contains("new")) {
            return true;
        }
    }
    false
}

/// Writes to nodes 1 and 2, before or during the join, and reads from the others after it.
fn misses_after_the_join(wraps: NodeWrappers, writes_first: bool) -> bool {
    sim(1, |time| async move {
        let world = start(time, Setup { wraps, ..Setup::new(1, 3) }).await;
        let split = Split { writers: [2, 1], readers: [0, JOINER] };
        separate(&world, split, true);
        let mut written = if writes_first { acknowledged_writes(&world, split).await } else { Vec::new() };
        admit(&world).await;
        time.sleep(5 * SECOND).await;
        if !writes_first {
            written = acknowledged_writes(&world, split).await;
        }
        separate(&world, split, false);
        complete(&world, 4).await;
        misses_a_write(&world, split, &written).await
    })
}

/// Writes to node 0 and the joiner, and reads from the others during the join.
fn misses_during_the_join(wraps: NodeWrappers) -> bool {
    sim(1, |time| async move {
        let world = start(time, Setup { wraps, ..Setup::new(1, 3) }).await;
        let split = Split { writers: [0, JOINER], readers: [1, 2] };
        separate(&world, split, true);
        admit(&world).await;
        time.sleep(5 * SECOND).await;
        let written = acknowledged_writes(&world, split).await;
        misses_a_write(&world, split, &written).await
    })
}

/// Writes to nodes 0 and 1 while two nodes join, and reads from the joiners afterwards.
fn misses_after_two_joins(wraps: NodeWrappers) -> bool {
    sim(1, |time| async move {
        let world = start(time, Setup { wraps, ..Setup::new(1, 3) }).await;
        let split = Split { writers: [0, 1], readers: [JOINER, JOINER + 1] };
        separate(&world, split, true);
        tokio::join!(admit(&world), admit(&world));
        time.sleep(5 * SECOND).await;
        let written = acknowledged_writes(&world, split).await;
        separate(&world, split, false);
        complete(&world, 5).await;
        misses_a_write(&world, split, &written).await
    })
}

fn inject(bug: Bug) -> NodeWrappers {
    NodeWrappers { broken: Some(bug), ..NodeWrappers::default() }
}

#[test]
fn a_write_needs_a_quorum_in_the_newest_layout() {
    assert!(!misses_after_the_join(NodeWrappers::default(), false));
    assert!(misses_after_the_join(inject(Bug::WriteIgnoresNewestLayout), false));
}

#[test]
fn a_write_needs_a_quorum_in_the_older_layout() {
    assert!(!misses_during_the_join(NodeWrappers::default()));
    assert!(misses_during_the_join(inject(Bug::WriteIgnoresOlderLayouts)));
}

#[test]
fn a_write_quorum_includes_owners_that_are_still_syncing() {
    assert!(!misses_after_two_joins(NodeWrappers::default()));
    assert!(misses_after_two_joins(inject(Bug::WriteSkipsUnsyncedOwners)));
}

#[test]
fn a_gainer_needs_the_copy_of_its_departer() {
    let empty_pages = rewrite_replies(|_, reply| {
        if let Some(ReplyBody::Page(page)) = &mut reply.tell {
            *page = Page { acked: page.acked, lesson: page.lesson.take(), ..Page::default() };
        }
    });
    assert!(!misses_after_the_join(NodeWrappers::default(), true));
    assert!(misses_after_the_join(empty_pages, true));
}
