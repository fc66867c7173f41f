//! Regression tests for cases 1 (lost local state) and 5 (cloned node) of riak_kv#679, both of which lost acknowledged
//! writes (I-MINT).
//!
//! The clock is frozen, so timestamps act as counters and only the actor ID distinguishes dots.

use super::*;

/// Overwrites a key `count` times and returns every intermediate state.
fn overwrite_history(name: &str, count: usize, actor: u64) -> Vec<Object> {
    let mut states = vec![Object::new()];
    for n in 1..=count {
        let shown = states[n - 1].context().clone();
        states.push(put(&states[n - 1], &format!("{name} {n}"), Supersedes::Covered(shown), actor).object);
    }
    states
}

/// Returns the surviving values when a coordinator replicates `before` writes, rolls back to the first `kept`, writes
/// again as `actor` and merges with the peer.
fn after_a_loss(before: usize, kept: usize, actor: u64) -> Vec<String> {
    let states = overwrite_history("old", before, 1);
    let minted = put(&states[kept], "new", Supersedes::Tombstones, actor);
    values(&merged(&minted.object, &states[before], &MergeRules::default()))
}

/// Returns the surviving values when two nodes write independently as `actors` and then merge.
fn after_a_clone(ours: usize, theirs: usize, actors: [u64; 2]) -> Vec<String> {
    let a = overwrite_history("ours", ours, actors[0]);
    let b = overwrite_history("theirs", theirs, actors[1]);
    values(&merged(&a[ours], &b[theirs], &MergeRules::default()))
}

proptest! {
    #[test]
    fn new_actor_after_rollback_loses_nothing(before in 1..6_usize, lost in 1..6_usize) {
        let left = after_a_loss(before, before.saturating_sub(lost), 2);
        prop_assert_eq!(left, ["new".to_owned(), format!("old {before}")]);
    }

    #[test]
    fn reusing_actor_after_rollback_loses_the_write(before in 2..6_usize, lost in 2..6_usize) {
        let kept = before.saturating_sub(lost);
        prop_assert_eq!(after_a_loss(before, kept, 1), [format!("old {before}")], "the new write is gone");
        // The peer's state proves the rollback, which would have forced a new actor.
        let states = overwrite_history("old", before, 1);
        let incoming = states[before].context();
        prop_assert!(rollback_proof(&states[kept], Stamp::default(), ActorId(1), incoming).is_some());
        prop_assert!(rollback_proof(&states[before], Stamp::default(), ActorId(1), incoming).is_none());
    }

    #[test]
    fn clones_with_distinct_actors_lose_nothing(ours in 1..5_usize, theirs in 1..5_usize) {
        prop_assert_eq!(after_a_clone(ours, theirs, [1, 2]), [format!("ours {ours}"), format!("theirs {theirs}")]);
    }

    #[test]
    fn clones_sharing_an_actor_lose_a_write(ours in 1..5_usize, more in 1..5_usize) {
        let theirs = ours + more;
        prop_assert_eq!(after_a_clone(ours, theirs, [1, 1]), [format!("theirs {theirs}")], "ours is gone");
    }
}

#[test]
fn dot_clash_keeps_both_values_and_is_reported() {
    let a = put(&Object::new(), "a", Supersedes::Seen, 1).object;
    let b = put(&Object::new(), "b", Supersedes::Seen, 1).object;
    let mut both = a.clone();
    assert_eq!(both.merge(&b, &MergeRules::default()), Merged { changed: true, clashes: 1 });
    assert_eq!(values(&both), ["a", "b"]);
    assert!(!both.is_only_sibling(both.siblings()[0].dot), "clashing values must not count as a single sibling");
    assert!(!both.is_only_sibling(both.siblings()[0].dot));
}
