//! One scenario for each rule of I-REST, and the reasons that a waiting node gives.

use std::time::Duration;

use quorate::kv::admin::layouts::{AbortRequest, ForceRequest, SkipRequest};
use quorate::platform::env::Bug;
use quorate::platform::transport::messages::RequestBody;
use serde_json::json;

use super::{Fault, Onset, Plan, Run};
use crate::harness::{SECOND, machine, sim};
use crate::world::newest_layouts;

/// Returns the plan of a scenario that injects its own fault.
fn plan(founders: usize, joiners: usize, first_remote: usize) -> Plan {
    Plan { founders, joiners, first_remote, fault: Fault::JoinersCutOff, onset: Onset::DuringCopy }
}

impl Run {
    fn is_owner(&self, number: usize) -> bool {
        let layouts = newest_layouts(&self.world.cluster);
        let member = layouts.newest().members().iter().find(|member| machine(&member.name) == number);
        member.is_some_and(|member| !layouts.newest().partitions_of(member.store).is_empty())
    }

    /// Admits the joiners, which can copy nothing until the network is healed.
    async fn admit_joiners(&self) {
        self.world.lose(|_, _, request| matches!(request, RequestBody::Fetch(_)));
        self.start_nodes(self.plan.joining_machines()).await;
        let are_owners = || self.plan.joining_machines().all(|joiner| self.is_owner(joiner));
        assert!(self.world.cluster.until(30 * SECOND, are_owners).await);
        self.world.time.sleep(2 * SECOND).await;
    }

    fn warnings(&self, machine: usize, code: &str) -> Vec<String> {
        let warnings = self.world.cluster.node(machine).unwrap().status().attention.into_iter();
        warnings.filter(|warning| warning.code == code).map(|warning| warning.text).collect()
    }

    fn obstacle(&self, machine: usize) -> String {
        self.world.cluster.node(machine).unwrap().ready().err().unwrap_or_default()
    }
}

/// Returns the number of layouts that are chosen while one member of three cannot reach the joiner.
fn layouts_beside_a_cut_link(length: Duration, bug: Option<Bug>) -> u64 {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 1, 4), bug)).await;
        run.admit_joiners().await;
        let before = run.version();
        run.world.cut(0, 3);
        time.sleep(length).await;
        let chosen = run.version() - before;
        if !run.is_owner(3) && bug.is_none() {
            assert!(run.obstacle(3).contains("join was aborted"), "{}", run.obstacle(3));
            let warning = run.warnings(1, "not_taken_in").concat();
            assert!(["n0 can reach n3", "n3 can reach n0"].iter().any(|link| warning.contains(link)), "{warning}");
        }
        run.world.heal();
        assert_eq!(run.await_rest().await, Ok(()));
        chosen
    })
}

#[test]
fn one_member_cannot_abort_a_join() {
    assert_eq!(layouts_beside_a_cut_link(70 * SECOND, None), 0);
    assert!(layouts_beside_a_cut_link(70 * SECOND, Some(Bug::DecideOnOwnView)) > 0);
}

#[test]
fn stalled_join_is_not_repeated_while_a_link_is_broken() {
    assert_eq!(layouts_beside_a_cut_link(150 * SECOND, None), 1);
    assert!(layouts_beside_a_cut_link(150 * SECOND, Some(Bug::GiveDespiteBrokenLink)) > 1);
}

#[test]
fn joiners_of_a_region_that_is_cut_off_stay_members() {
    let members_after_the_cut = |bug| {
        sim(1, |time| async move {
            let mut run = Box::pin(Run::start(time, 1, plan(3, 3, 3), bug)).await;
            run.admit_joiners().await;
            run.world.isolate(&[3, 4, 5]).await;
            time.sleep(80 * SECOND).await;
            assert!(run.write(0..3).await);
            assert!(!run.obstacle(3).contains("force"), "{}", run.obstacle(3));
            if bug.is_none() {
                assert!(run.obstacle(3).contains("check the network"), "{}", run.obstacle(3));
                run.world.configure("settings", json!({"regions": {"us": 0}})).await;
            }
            let members = newest_layouts(&run.world.cluster).newest().members().len();
            if bug.is_none() {
                run.world.heal();
                assert_eq!(run.await_rest().await, Ok(()));
                assert_eq!(run.read_everywhere().await, Ok(()));
            }
            members
        })
    };
    assert_eq!(members_after_the_cut(None), 6);
    assert_eq!(members_after_the_cut(Some(Bug::JoinersVote)), 3);
}

#[test]
fn wait_doubles_with_each_join_that_is_undone() {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 3, 3), None)).await;
        let cluster = &run.world.cluster;
        run.admit_joiners().await;
        for wait in [5, 10, 20] {
            run.world.isolate(&[3, 4, 5]).await;
            assert!(cluster.until(20 * SECOND, || !run.is_owner(3)).await);
            cluster.net().heal();
            assert!(!cluster.until(wait * SECOND, || run.is_owner(3)).await, "admitted within {wait} s");
            assert!(cluster.until(15 * SECOND, || (3..6).all(|joiner| run.is_owner(joiner))).await);
        }
    });
}

#[test]
fn aborted_joiner_does_not_count_and_does_not_admit_itself() {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 1, 4), None)).await;
        let cluster = &run.world.cluster;
        run.admit_joiners().await;
        for machine in 0..3 {
            cluster.configure(machine, |config| {
                config.node.region = "eu".into();
                config.node.auto_join = false;
            });
            run.world.kill(machine);
            run.world.revive(machine).await;
            time.sleep(3 * SECOND).await;
        }
        let node = cluster.node(0).unwrap();
        node.abort(AbortRequest::default()).await.unwrap();
        run.world.heal();
        time.sleep(20 * SECOND).await;
        assert!(!run.is_owner(3));
        assert_eq!(run.warnings(0, "owns_nothing").len(), 1);

        (2..4).for_each(|machine| run.world.kill(machine));
        time.sleep(3 * SECOND).await;
        assert!(run.warnings(0, "not_taken_in").concat().contains("it is down"));
        node.skip(SkipRequest { members: vec!["n2".into()], ..SkipRequest::default() }).await.unwrap();
        assert_eq!(run.warnings(0, "fewer_than_n").len(), 1);
    });
}

#[test]
fn join_ends_beside_a_member_that_has_been_down_since_all_restarted() {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 1, 4), None)).await;
        (0..3).for_each(|machine| run.world.kill(machine));
        run.world.revive(0).await;
        run.start_nodes([1, 3].into_iter()).await;
        let is_ready_owner = |machine| run.check_node(machine, run.version()).is_ok();
        let has_ended = || [0, 1, 3].into_iter().all(is_ready_owner);
        assert!(run.world.cluster.until(60 * SECOND, has_ended).await, "{:?}", run.check_node(3, run.version()));
    });
}

#[test]
fn member_that_cannot_fetch_the_layout_is_reported_by_itself_and_the_others() {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 0, 3), None)).await;
        run.world.lose(|from, _, _| from == 2);
        run.world.configure("settings", json!({"mode": "lww"})).await;
        time.sleep(6 * SECOND).await;
        assert!(run.obstacle(2).contains("newer layout"), "{}", run.obstacle(2));
        assert!(run.warnings(0, "lacks_layout").concat().contains("n2"));
        run.world.heal();
        assert_eq!(run.await_rest().await, Ok(()));
        assert_eq!(run.warnings(0, "lacks_layout"), [""; 0]);
    });
}

#[test]
fn wiped_nodes_without_a_majority_name_a_remedy_that_works() {
    sim(1, |time| async move {
        let run = Box::pin(Run::start(time, 1, plan(3, 0, 3), None)).await;
        let cluster = &run.world.cluster;
        for machine in [1, 2] {
            run.world.kill(machine);
            cluster.disk(machine, |disk| disk.wipe());
        }
        run.start_nodes(1..3).await;
        let names_both = |text: String| ["layout force", "--gone n1", "--gone n2"].iter().all(|it| text.contains(it));
        assert!(cluster.until(20 * SECOND, || names_both(run.obstacle(1))).await, "{}", run.obstacle(1));
        assert!(!run.obstacle(1).contains("automatic"));
        let request = ForceRequest { gone: vec!["n1".into(), "n2".into()], accept_data_loss: true };
        cluster.node(0).unwrap().force(request).await.unwrap();
        assert_eq!(run.await_rest().await, Ok(()));
    });
}
