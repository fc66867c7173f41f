//! The events that an application receives from its fleet, and the memory of a node that rejoins.

use futures_util::StreamExt as _;
use quorate::diagnostics::NodeEvent;
use quorate::node::OnDataLoss;
use quorate::sim::net::CrashKind;

use super::assert_holds;
use super::harness::{REMOVE_AFTER, Setup};

#[test]
fn slow_consumer_gets_the_members_and_a_loss_that_was_accepted_meanwhile() {
    assert_holds(Setup { on_data_loss: OnDataLoss::Continue, ..Setup::default() }, async |fleet| {
        let instances = fleet.found(3).await?;
        let mut events =
            instances[0].node.events().filter(|event| std::future::ready(*event != NodeEvent::StartedEmpty));
        fleet.crash(&instances[1..], CrashKind::Killed).await;
        fleet.time.sleep(2 * REMOVE_AFTER).await;
        let seen: Vec<_> = events.by_ref().take(7).collect().await;
        let is_crashed =
            |event: &NodeEvent| matches!(event, NodeEvent::MemberRemoved { name, .. } if *name != instances[0].address);
        ensure!(seen[..3].iter().all(|event| matches!(event, NodeEvent::MemberJoined { .. })), "{seen:?}");
        ensure!(seen[3..5].iter().all(is_crashed), "{seen:?}");
        ensure!(seen[5..] == [NodeEvent::DataLost, NodeEvent::DataLossAccepted], "{seen:?}");
        fleet.stop(&instances[0]).await?;
        ensure!(events.next().await.is_none() && !instances[0].node.is_ready(), "the node still appears to run");
        Ok(())
    });
}

#[test]
fn only_the_first_members_report_an_empty_start() {
    assert_holds(Setup::default(), async |fleet| {
        fleet.found(3).await?;
        fleet.start(1).await;
        fleet.settle().await?;

        let mut starts = Vec::new();
        for instance in fleet.instances() {
            let events = instance.node.events().take_until(Box::pin(fleet.time.sleep(REMOVE_AFTER / 10)));
            starts.push(events.filter(|event| std::future::ready(*event == NodeEvent::StartedEmpty)).count().await);
        }
        ensure!(starts == [1, 1, 1, 0], "{starts:?}");
        Ok(())
    });
}

#[test]
fn rejoin_is_reported_and_frees_the_old_services() {
    assert_holds(Setup::default(), async |fleet| {
        fleet.found(3).await?;
        // Only the public API may touch this instance, because the hidden accessors keep its services alive.
        let instance = fleet.start(1).await.remove(0);
        let mut rejoins = instance.node.events().filter(|event| std::future::ready(*event == NodeEvent::Rejoined));
        let mut holders = Vec::new();
        for _ in 0..3 {
            fleet.time.sleep(REMOVE_AFTER).await;
            instance.store.put("key", "value").await.map_err(|error| error.to_string())?;
            fleet.time.sleep(REMOVE_AFTER / 2).await;
            // Every service has the node's source of randomness.
            holders.push(std::sync::Arc::strong_count(&instance.node.env().entropy));
            fleet.pause(&instance);
            fleet.time.sleep(2 * REMOVE_AFTER).await;
            fleet.heal();
            rejoins.next().await;
        }
        ensure!(holders.iter().all(|count| *count == holders[0]), "references after each rejoin: {holders:?}");
        Ok(())
    });
}
