use super::*;
use crate::protocol::ring::change::abort;
use crate::protocol::ring::{BucketSettings, Chain, Grid, Tracker, Trackers, planner};
use crate::protocol::types::NodeId;

fn member(number: u128) -> Member {
    Member {
        node: NodeId::from_bits(number),
        store: StoreId::from_bits(100 + number),
        name: format!("n{number}"),
        region: String::new(),
        zone: String::new(),
        weight: 1,
        peer_address: format!("n{number}:1"),
        client_address: format!("n{number}:2"),
    }
}

fn initial_history(numbers: std::ops::Range<u128>) -> Chain {
    let grid = Grid::new(4).unwrap();
    let settings = BucketSettings::default();
    Chain::bootstrapped(planner::initial_layout("test", grid, 5, settings, numbers.map(member).collect()).unwrap())
}

#[test]
fn tracks_layout_outcomes_and_wait_start_times() {
    let mut layout_admin = LayoutAdminState::default();
    let mut trackers = Trackers::default();
    let mut chain = initial_history(1..4);
    let me = StoreId::from_bits(101);
    let observe = |layout_admin: &mut LayoutAdminState, chain: &Chain, trackers: &Trackers, at: u64| {
        layout_admin.observe(ChainView { chain, trackers, me }, Mono(at), Wall(at));
    };
    observe(&mut layout_admin, &chain, &trackers, 5);
    assert_eq!((layout_admin.history.len(), layout_admin.known_since(1)), (1, None), "layout 1 predates startup");
    chain.push(planner::plan(chain.newest(), (1..5).map(member).collect()).unwrap()).unwrap();
    let joiner = StoreId::from_bits(104);
    observe(&mut layout_admin, &chain, &trackers, 1000);
    observe(&mut layout_admin, &chain, &trackers, 2000);
    assert_eq!(layout_admin.blocking_since(joiner), Some(Wall(1000)));
    assert_eq!(layout_admin.known_since(2).as_deref(), Some("1970-01-01T00:00:01.000Z"));
    assert_eq!(layout_admin.history[1].summary.changes, ["n4 joins"]);
    chain.push(abort(&chain, &[joiner].into()).unwrap()).unwrap();
    let mut at_once = LayoutAdminState::default();
    let until_then = Chain::new(chain.layouts()[..2].to_vec(), 1, [].into()).unwrap();
    observe(&mut at_once, &until_then, &trackers, 2000);
    observe(&mut layout_admin, &chain, &trackers, 3000);
    observe(&mut layout_admin, &until_then, &trackers, 3001); // An outdated snapshot changes nothing.
    assert_eq!(
        (layout_admin.history[1].final_stage, layout_admin.blocking_since(joiner)),
        (Some(LayoutChangeStage::Superseded(3)), None)
    );
    let done = Tracker { ack: 3, synced: [3].into(), sync_ack: 3 };
    (1..4).for_each(|number| trackers.set_own(StoreId::from_bits(100 + number), &done));
    chain.drop_before(3);
    observe(&mut layout_admin, &chain, &trackers, 4000);
    assert_eq!(
        layout_admin.history[1].final_stage,
        Some(LayoutChangeStage::Superseded(3)),
        "an aborted layout stays superseded after its successor completes"
    );
    assert_eq!((layout_admin.history[2].final_stage, layout_admin.waiting.len()), (Some(LayoutChangeStage::Done), 0));
    observe(&mut at_once, &chain, &trackers, 4000);
    assert_eq!(
        at_once.history[1].final_stage,
        Some(LayoutChangeStage::Superseded(3)),
        "the abort and its completion were observed together"
    );

    let mut restarted = LayoutAdminState::default();
    observe(&mut restarted, &chain, &trackers, 5000);
    observe(&mut restarted, &chain, &trackers, 6000);
    let aborted = operation_id(chain.get(2).unwrap());
    assert_eq!(
        restarted.stage_of(&aborted, LayoutChangeStage::Done).0,
        LayoutChangeStage::Forgotten,
        "a restarted node does not know the outcome"
    );
    assert_eq!(
        layout_admin.stage_of(&aborted, LayoutChangeStage::Forgotten),
        (LayoutChangeStage::Superseded(3), Some(Mono(1000)))
    );
    let other = "layout-2-0123456789abcdef";
    assert_eq!(
        layout_admin.stage_of(other, LayoutChangeStage::Forgotten),
        (LayoutChangeStage::Lost, None),
        "a different layout 2 was observed"
    );
    assert_eq!(
        layout_admin.stage_of("layout-9-0123456789abcdef", LayoutChangeStage::Unheard),
        (LayoutChangeStage::Unheard, None)
    );
}
