use proptest::prelude::*;

use super::*;
use crate::protocol::ring::changes::chain::tests::{changed, founded, members};
use crate::protocol::ring::changes::change::{SuccessorKind, abort, classify_successor};
use crate::protocol::ring::changes::operations::{BucketChange, bucket_changes, owners_change};
use crate::protocol::ring::layout::tests::member;
use crate::protocol::ring::planning::planner;
use crate::protocol::ring::{Chain, Grid, Mode, Role};

fn name(text: &str) -> Bucket {
    Bucket::new(text).unwrap()
}

fn wanted(n: u8) -> BucketSettings {
    BucketSettings { n, ..BucketSettings::default() }
}

fn created(chain: &Chain, bucket: &str, n: u8) -> Layout {
    set(chain.newest(), &name(bucket), &wanted(n)).unwrap().unwrap()
}

#[test]
fn bucket_can_be_created_changed_purged_deleted_and_recreated() {
    let mut chain = founded(&[1, 2, 3]);
    let b = name("b");
    assert!(!chain.newest().settings(&b).is_configured());
    chain.push(created(&chain, "b", 2)).unwrap();
    let first = chain.newest().settings(&b).clone();
    assert_eq!((first.id, first.generation, first.n), (2, 0, 2), "existing data keeps its generation");
    assert!(first.is_configured() && !first.is_placeholder());
    assert_eq!(set(chain.newest(), &b, &wanted(2)), Ok(None), "nothing changes");

    chain.push(created(&chain, "b", 5)).unwrap();
    assert_eq!(chain.newest().settings(&b), &BucketSettings { n: 5, ..first.clone() });
    chain.push(purge(chain.newest(), &b).unwrap()).unwrap();
    assert_eq!(chain.newest().settings(&b), &BucketSettings { n: 5, generation: 1, ..first });
    chain.push(delete(chain.newest(), &b).unwrap()).unwrap();
    let gone = chain.newest().settings(&b).clone();
    assert_eq!((gone.generation, gone.n), (2, 3), "default settings with the preserved generation");
    assert!(gone.is_placeholder() && !gone.is_configured());
    assert_eq!(delete(chain.newest(), &b), Err(BucketError::NotConfigured(b.clone())));

    let lww = BucketSettings { mode: Mode::Lww, ..wanted(3) };
    chain.push(set(chain.newest(), &b, &lww).unwrap().unwrap()).unwrap();
    let recreated = chain.newest().settings(&b);
    assert_eq!(
        (recreated.id, recreated.generation, recreated.mode),
        (6, 2, Mode::Lww),
        "the recreated bucket has a new id"
    );
}

#[test]
fn bucket_changes_are_reported_by_name() {
    let mut chain = founded(&[1, 2, 3]);
    let mut classify = |next: Layout| {
        let before = chain.newest().clone();
        assert!(!owners_change(&before, &next), "a bucket moves no partition");
        chain.push(next.clone()).unwrap();
        let changes = bucket_changes(&before, &next).into_iter();
        (changes.map(|(bucket, change)| (bucket.to_string(), change)).collect::<Vec<_>>(), next)
    };
    let first = founded(&[1, 2, 3]);
    let b = |change| ("b".to_owned(), change);
    let n = |from: &str, to: &str| b(BucketChange::Replicas { from: from.into(), to: to.into() });
    let (changes, layout) = classify(created(&first, "b", 5));
    assert_eq!(changes, [b(BucketChange::Configured), n("3", "5")]);
    let by_region = BucketSettings { n_in_region: vec![(layout.regions().next().unwrap().to_owned(), 1)], ..wanted(2) };
    let (changes, layout) = classify(set(&layout, &name("b"), &by_region).unwrap().unwrap());
    let region = layout.regions().next().unwrap();
    assert_eq!(changes, [n("5", &format!("2 ({region} 1)"))]);
    let (changes, layout) = classify(purge(&layout, &name("b")).unwrap());
    assert_eq!(changes, [b(BucketChange::Emptied)]);
    let (changes, layout) = classify(delete(&layout, &name("b")).unwrap());
    assert_eq!(changes[0], b(BucketChange::Deleted));
    let (changes, layout) = classify(purge(&layout, &name("c")).unwrap());
    assert_eq!(changes, [("c".to_owned(), BucketChange::Emptied)]);
    let wider = planner::plan(&layout, members(&[1, 2, 3, 4])).unwrap();
    assert!(owners_change(&layout, &wider));
    assert_eq!(bucket_changes(&layout, &wider), []);
}

#[test]
fn unconfigured_bucket_can_be_purged() {
    let mut chain = founded(&[1, 2, 3]);
    let b = name("b");
    chain.push(purge(chain.newest(), &b).unwrap()).unwrap();
    let settings = chain.newest().settings(&b);
    assert!(settings.is_placeholder());
    assert_eq!((settings.generation, settings.n), (1, 3));
    chain.push(purge(chain.newest(), &b).unwrap()).unwrap();
    assert_eq!(chain.newest().settings(&b).generation, 2);
}

#[test]
fn invalid_bucket_settings_give_actionable_errors() {
    let region = |number, region| member(number, region, "", 1);
    let members = vec![region(1, "eu"), region(2, "eu"), region(3, "us")];
    let layout = planner::initial_layout("test", Grid::new(4).unwrap(), 5, BucketSettings::default(), members).unwrap();
    let assert_error = |wanted: BucketSettings, reason: &str| {
        let error = set(&layout, &name("b"), &wanted).expect_err(reason).to_string();
        assert!(error.contains(reason), "{error:?} does not say {reason:?}");
    };
    let regions = |counts: &[(&str, u8)]| BucketSettings {
        n_in_region: counts.iter().map(|(region, n)| ((*region).to_owned(), *n)).collect(),
        ..wanted(3)
    };
    assert_error(wanted(0), "n must be 1 to 5 (this cluster's replicas_max), got 0");
    assert_error(wanted(6), "n must be 1 to 5");
    assert_error(regions(&[("eu", 6)]), "regions: eu must be 0 to 5");
    assert_error(regions(&[("mars", 1)]), "\"mars\" has no members; the cluster's regions are eu, us");
    assert_error(regions(&[("eu", 1), ("eu", 2)]), "\"eu\" is named twice");
    assert_error(regions(&[("eu", 0), ("us", 0)]), "no region holds a replica");
    let right = set(&layout, &name("b"), &regions(&[("us", 1), ("eu", 0)])).unwrap().unwrap();
    assert_eq!(right.settings(&name("b")).n_in_region, [("eu".to_owned(), 0), ("us".to_owned(), 1)]);
    assert_eq!(right.settings(&name("b")).replicas_in(&right), 1);

    let other =
        |mode, role| set(&right, &name("b"), &BucketSettings { mode, role, ..wanted(3) }).unwrap_err().to_string();
    assert!(other(Mode::Lww, Role::Store).contains("mode is fixed when a bucket is created, and b is siblings"));
    assert!(other(Mode::Siblings, Role::Cache).contains("role is fixed when a bucket is created, and b is a store"));
}

#[test]
fn bucket_limit_blocks_new_names_but_not_updates() {
    let mut spec = founded(&[1, 2, 3]).newest().spec().clone();
    for index in 1..=BUCKETS_MAX as u64 {
        spec.buckets.insert(name(&format!("b{index}")), BucketSettings { id: index + 10, ..BucketSettings::default() });
    }
    let full = Layout::new(spec).unwrap();
    assert_eq!(set(&full, &name("one-more"), &wanted(3)), Err(BucketError::TooMany));
    assert!(set(&full, &name("b7"), &wanted(2)).unwrap().is_some());
    let purged = purge(&full, &name("one-more")).unwrap();
    assert_eq!(set(&purged, &name("one-more"), &wanted(3)), Err(BucketError::TooMany));
    let freed = delete(&full, &name("b7")).unwrap();
    assert!(set(&freed, &name("one-more"), &wanted(3)).unwrap().is_some());
}

#[test]
fn deleted_names_are_limited_by_their_size() {
    let empty = founded(&[1, 2, 3]).newest().clone();
    let long_name = |index: usize| name(&format!("{index:0107}"));
    let placeholder = purge(&empty, &long_name(0)).unwrap().settings(&long_name(0)).clone();
    let mut spec = empty.spec().clone();
    for index in 1..ENTRIES_MAX_BYTES / 128 {
        let id = placeholder.id + index as u64;
        spec.buckets.insert(long_name(index), BucketSettings { id, ..placeholder.clone() });
    }
    let full = purge(&Layout::new(spec).unwrap(), &long_name(0)).unwrap();
    assert!(full.encode().len().abs_diff(empty.encode().len() + ENTRIES_MAX_BYTES) < 64);
    assert_eq!(set(&full, &name("new"), &wanted(3)), Err(BucketError::TooMany));
    assert!(set(&full, &long_name(7), &wanted(3)).unwrap().is_some());
}

#[test]
fn changing_n_adds_or_removes_replicas_without_moving_others() {
    let mut chain = founded(&[1, 2, 3, 4, 5]);
    let b = name("b");
    for n in [3, 5, 2, 4, 1] {
        let before = chain.newest().clone();
        chain.push(created(&chain, "b", n)).unwrap();
        let after = chain.newest();
        assert_eq!(after.spec().regions, before.spec().regions, "the lists stay");
        for partition in after.grid().partitions() {
            let owners = |layout: &Layout| layout.preference_list("home", partition, layout.settings(&b));
            let old = owners(&before);
            let new = owners(after);
            assert_eq!(new.len(), usize::from(n));
            assert!(new.starts_with(&old) || old.starts_with(&new), "{old:?} {new:?}");
            assert_eq!(after.settings(&name("other")), before.settings(&name("other")));
        }
    }
}

#[test]
fn bucket_changes_overlap_and_abort_restores_n_but_not_generation() {
    let mut chain = founded(&[1, 2, 3]);
    let b = name("b");
    chain.push(created(&chain, "b", 2)).unwrap();
    chain.drop_before(2);
    assert_eq!(classify_successor(&chain, true, &created(&chain, "b", 3)), Ok(SuccessorKind::Change));
    let mut next = purge(chain.newest(), &b).unwrap().spec().clone();
    next.buckets.get_mut(&b).unwrap().n = 3;
    chain.push(Layout::new(next).unwrap()).unwrap();
    let another = created(&chain, "c", 3);
    assert_eq!(classify_successor(&chain, false, &another), Ok(SuccessorKind::Change));
    let reverted = abort(&chain, &[].into()).unwrap();
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Abort));
    let settings = reverted.settings(&b);
    assert_eq!((settings.n, settings.generation), (2, 1), "what was emptied stays empty");
}

/// Creating or deleting a bucket can change its replica count, so both must be abortable.
#[test]
fn abort_restores_n_of_a_created_or_deleted_bucket() {
    let mut chain = founded(&[1, 2, 3, 4, 5]);
    let b = name("b");
    chain.push(created(&chain, "b", 5)).unwrap();
    let reverted = abort(&chain, &[].into()).unwrap();
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Abort));
    assert!(reverted.settings(&b).is_configured());
    assert_eq!(reverted.settings(&b).n, 3, "n is the previous default");
    chain.drop_before(2);
    chain.push(delete(chain.newest(), &b).unwrap()).unwrap();
    let reverted = abort(&chain, &[].into()).unwrap();
    assert_eq!(classify_successor(&chain, false, &reverted), Ok(SuccessorKind::Abort));
    let settings = reverted.settings(&b);
    assert_eq!((settings.n, settings.generation, settings.is_placeholder()), (5, 1, true), "and it stays deleted");
}

#[test]
fn successor_cannot_lower_a_bucket_generation() {
    let mut chain = founded(&[1, 2, 3]);
    let b = name("b");
    chain.push(created(&chain, "b", 3)).unwrap();
    let gone = changed(&chain, |spec| drop(spec.buckets.remove(&b)));
    assert_eq!(chain.check_successor(&gone), Ok(()), "an entry at generation 0 may be dropped");
    chain.push(purge(chain.newest(), &b).unwrap()).unwrap();
    let refused = |chain: &Chain, next: Layout| {
        let error = chain.check_successor(&next).expect_err("a generation fell").to_string();
        assert!(error.contains("the generation cannot decrease"), "{error}");
    };
    refused(&chain, changed(&chain, |spec| drop(spec.buckets.remove(&b))));
    refused(&chain, changed(&chain, |spec| spec.buckets.get_mut(&b).unwrap().generation = 0));
    let raised = changed(&chain, |spec| spec.default_bucket.generation = 7);
    assert_eq!(chain.check_successor(&raised), Ok(()));
    chain.push(raised).unwrap();
    let lower = BucketSettings { id: 99, ..BucketSettings::default() };
    refused(&chain, changed(&chain, |spec| drop(spec.buckets.insert(name("new"), lower))));
}

/// A bucket or membership operation in the property test.
#[derive(Clone, Copy, Debug)]
enum Step {
    Set(u8, bool),
    Purge,
    Delete,
    Members(bool),
    Abort,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        (1u8..6, any::<bool>()).prop_map(|(n, lww)| Step::Set(n, lww)),
        Just(Step::Purge),
        Just(Step::Delete),
        any::<bool>().prop_map(Step::Members),
        Just(Step::Abort),
    ]
}

proptest! {
    /// Stored keys include the generation, so reusing one after a purge or delete would resurrect data.
    #[test]
    fn purged_generation_is_never_reused(
        steps in proptest::collection::vec((0usize..2, step()), 1..24),
    ) {
        let names = [name("a"), name("b")];
        let mut chain = founded(&[1, 2, 3]);
        let mut ended: [std::collections::BTreeSet<u64>; 2] = Default::default();
        for (at, step) in steps {
            let newest = chain.newest().clone();
            let bucket = &names[at];
            let before = newest.settings(bucket).generation;
            let next = match step {
                Step::Set(n, lww) => {
                    let mode = if lww { Mode::Lww } else { Mode::Siblings };
                    set(&newest, bucket, &BucketSettings { mode, ..wanted(n) }).ok().flatten()
                }
                Step::Purge => Some(purge(&newest, bucket).unwrap()),
                Step::Delete => delete(&newest, bucket).ok(),
                Step::Members(four) => {
                    let numbers: &[u128] = if four { &[1, 2, 3, 4] } else { &[1, 2, 3] };
                    // A removed store cannot rejoin.
                    planner::plan(&newest, members(numbers)).ok().filter(|next| chain.check_successor(next).is_ok())
                }
                Step::Abort => abort(&chain, &[].into()).ok(),
            };
            let Some(next) = next else { continue };
            chain.push(next).unwrap();
            if matches!(step, Step::Purge | Step::Delete) {
                ended[at].insert(before);
            }
            // Occasionally complete the change and drop older layouts.
            if matches!(step, Step::Set(..)) {
                chain.drop_before(chain.newest().version());
            }
            for (bucket, ended) in names.iter().zip(&ended) {
                let settings = chain.newest().settings(bucket);
                prop_assert!(!ended.contains(&settings.generation), "{bucket}: {settings:?} after {ended:?}");
                prop_assert!(ended.iter().all(|old| *old < settings.generation));
            }
            let ids: std::collections::BTreeSet<u64> =
                chain.newest().spec().buckets.values().map(|settings| settings.id).collect();
            prop_assert_eq!(ids.len(), chain.newest().spec().buckets.len(), "an id names one bucket");
        }
    }
}

#[test]
fn only_a_bucket_with_transactions_needs_format_3_and_it_keeps_its_feed() {
    let b = name("b");
    let mut with_feed = wanted(2);
    with_feed.set_kind_code(BucketKind::Linearizable);
    with_feed.set_changes(true);
    let before = set(founded(&[1, 2, 3]).newest(), &b, &with_feed).unwrap().unwrap();
    let after = crate::protocol::ring::settings::transactions::enable(&before, &b).unwrap().unwrap();
    assert_eq!((before.encode()[0], after.encode()[0]), (2, 3));
    assert_eq!(Layout::decode(&after.encode()).as_ref(), Ok(&after));
    let identity = |settings: &BucketSettings| (settings.kind(), settings.feed(), settings.gossip_id());
    assert_eq!(identity(before.settings(&b)), identity(after.settings(&b.hidden())));
    assert!(purge(&after, &b).unwrap().settings(&b).has_transactions());
}
