use std::time::Duration;

use super::rules::{Absence, RemovalInputs, Report, Reports, has_majority, next_removal};
use super::*;
use crate::protocol::ring::Trackers;
use crate::protocol::ring::changes::chain::tests::{founded, store};

const REMOVE_AFTER: Duration = Duration::from_secs(20);
const SILENT: Absence = Absence { duration: REMOVE_AFTER, is_gone: false };
const GONE: Absence = Absence { duration: REMOVE_AFTER, is_gone: true };

fn fleet(numbers: &[u128]) -> Chain {
    Chain::bootstrapped(founded(numbers).newest().clone().into_fleet(Wall(7)).unwrap())
}

/// Returns the removal that the lowest of the `survivors` finds due, if all of them see the others as `absence`.
fn removal(chain: &Chain, survivors: &[u128], absence: Absence) -> Option<Removal> {
    let survivors: BTreeSet<StoreId> = survivors.iter().copied().map(store).collect();
    let missing =
        chain.newest().stores().filter(|store| !survivors.contains(store)).map(|store| (store, absence)).collect();
    let report = Report { history: chain.newest().fleet_history(), missing, ..Report::default() };
    let mut reports: Reports = survivors.iter().map(|store| (*store, report.clone())).collect();
    let me = *survivors.first().unwrap();
    let is_majority = has_majority(chain, me, &reports);
    reports.values_mut().for_each(|report| report.has_majority = is_majority);
    let seen =
        RemovalInputs { reports: &reports, remove_after: REMOVE_AFTER, unsynced: &BTreeSet::new(), is_urgent: false };
    next_removal(ChainView { chain, trackers: &Trackers::default(), me }, &seen)
}

fn apply(chain: &Chain, removal: &Removal) -> Chain {
    let mut next = chain.clone();
    next.push(removal.layout(ChainView { chain, trackers: &Trackers::default(), me: store(1) }).unwrap()).unwrap();
    next
}

#[test]
fn silence_removes_members_only_if_no_write_can_be_lost() {
    let kind = |members: &[u128], survivors: &[u128], absence| Some(removal(&fleet(members), survivors, absence)?.kind);
    let early = Absence { duration: REMOVE_AFTER / 2, is_gone: true };
    assert_eq!(kind(&[1, 2, 3], &[1, 2], early), None);
    assert_eq!(kind(&[1, 2, 3], &[1, 2], SILENT), Some(RemovalKind::Safe));
    assert_eq!(kind(&[1, 2, 3], &[1], SILENT), None);
    assert_eq!(kind(&[1, 2, 3], &[1], early), None);
    assert_eq!(kind(&[1, 2, 3], &[1], GONE), Some(RemovalKind::Forced));
    assert_eq!(kind(&[1, 2], &[1], GONE), Some(RemovalKind::Forced));
    let chain = fleet(&[1, 2, 3, 4, 5]);
    let sharing = &chain.newest().spec().regions[0].owners[..2];
    let shares = |number: &u128| sharing.iter().any(|owner| chain.newest().member(*owner).store == store(*number));
    let survivors: Vec<u128> = (1..=5).filter(|number| !shares(number)).collect();
    assert_eq!(removal(&chain, &survivors, SILENT), None);
    assert_eq!(removal(&chain, &survivors, GONE).unwrap().kind, RemovalKind::Lossy);
}

#[test]
fn forced_layout_starts_a_closed_branch_that_survives_encoding() {
    let before = fleet(&[1, 2, 3]);
    let mut forced = apply(&before, &removal(&before, &[1], GONE).unwrap());
    assert_eq!(Chain::decode(&forced.encode()).unwrap().newest().fleet(), forced.newest().fleet());
    let history = |chain: &Chain| chain.newest().fleet_history().unwrap();
    assert_eq!((history(&forced).state.mark, history(&forced).state.losses), (LossMark::Forced, 1));
    assert!(is_foreign_removal(ChainView { chain: &before, trackers: &Trackers::default(), me: store(2) }, &forced));
    let report = |chain: &Chain| Report { history: Some(history(chain)), has_majority: true, ..Report::default() };
    assert!(report(&before).wins_over(&history(&forced), false));
    assert!(!report(&forced).wins_over(&history(&before), true));

    forced.push(accept_loss(&forced).unwrap()).unwrap();
    assert!(!history(&forced).state.is_lost() && history(&forced).may_lack_writes_of(&history(&before)));
    assert!(report(&forced).wins_over(&history(&before), true));
}

#[test]
fn loss_closes_exactly_the_partitions_that_have_lost_a_majority_and_a_second_loss_adds_to_them() {
    let bucket = crate::protocol::types::Bucket::new("any").unwrap();
    let closed = |chain: &Chain| -> BTreeSet<_> {
        chain.newest().grid().partitions().filter(|partition| chain.newest().is_closed(&bucket, *partition)).collect()
    };
    let all = [1, 2, 3, 4, 5, 6, 7];
    let before = fleet(&all);
    let mut partial_losses = 0;
    for count in 1..all.len() {
        let survivors = &all[..count];
        let is_lost = |partition: &_| {
            let owners = before.newest().owner_stores(&bucket, *partition);
            owners.filter(|owner| survivors.iter().any(|number| store(*number) == *owner)).count() < 2
        };
        let mut after = Chain::decode(&apply(&before, &removal(&before, survivors, GONE).unwrap()).encode()).unwrap();
        assert_eq!(closed(&after), before.newest().grid().partitions().filter(is_lost).collect());
        if after.newest().loss_scope().is_none() {
            continue;
        }
        partial_losses += 1;
        after.drop_before(after.newest().version());
        for fewer in 1..count {
            assert!(
                closed(&apply(&after, &removal(&after, &all[..fewer], GONE).unwrap())).is_superset(&closed(&after))
            );
        }
        assert!(mark_loss(&after).unwrap().closes_all_stores());
        assert_eq!(accept_loss(&after).unwrap().closed_partitions(None), 0);
    }
    assert!(partial_losses > 0);
}
