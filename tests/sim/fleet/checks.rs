//! Checks of a fleet's stores and caches, through the API that an application uses.

use quorate::errors::ErrorReason;
use quorate::{ErrorCode, HandleError, Level};

use super::Checked;
use super::harness::{Fleet, Instance};
use crate::harness::SECOND;

pub(super) fn is_data_lost<T>(result: &Result<T, HandleError>) -> bool {
    is_unavailable(result)
        && matches!(result, Err(HandleError::Kv(error)) if error.reason() == Some(ErrorReason::DataLost))
}

pub(super) fn is_unavailable<T>(result: &Result<T, HandleError>) -> bool {
    matches!(result, Err(HandleError::Kv(error)) if error.code == ErrorCode::QuorumUnavailable)
}

/// Writes enough keys to reach most partitions, each with its own name as value, and returns them.
pub(super) async fn write_keys(instance: &Instance, prefix: &str, level: Level) -> Checked<Vec<String>> {
    let keys: Vec<String> = (0..32).map(|number| format!("{prefix}-{number}")).collect();
    for key in &keys {
        let written = instance.store.level(level).put(key, key.clone()).await;
        written.map_err(|error| format!("a write through {} failed: {error}", instance.address))?;
    }
    Ok(keys)
}

/// Checks that each key has its own name as value.
pub(super) async fn check_keys(instance: &Instance, keys: &[String], level: Level) -> Checked {
    for key in keys {
        let read = instance.store.level(level).get(key).await;
        let value = read.map_err(|error| format!("a read through {} failed: {error}", instance.address))?;
        ensure!(value.is_some_and(|value| value == key), "hidden loss: {} lacks {key}", instance.address);
    }
    Ok(())
}

/// Checks that what one instance puts in the cache, the next reads. The instances must share a region.
pub(super) async fn check_caches(fleet: &Fleet, instances: &[Instance]) -> Checked {
    let value = fleet.time.now().to_string();
    for number in 0..16 {
        let key = format!("{value}-{number}");
        let writer = &instances[number % instances.len()];
        let reader = &instances[(number + 1) % instances.len()];
        let written = writer.cache.put(&key, value.clone()).await;
        written.map_err(|error| format!("a cache put through {} failed: {error}", writer.address))?;
        let read = reader.cache.get(&key).await;
        ensure!(matches!(&read, Ok(Some(found)) if *found == value), "the cache of {} gave {read:?}", reader.address);
    }
    Ok(())
}

/// Checks that no instance reports a loss.
pub(super) fn check_unmarked(fleet: &Fleet) -> Checked {
    for instance in fleet.instances() {
        ensure!(!instance.has_warning("data_lost"), "{} reports a loss", instance.address);
    }
    Ok(())
}

/// Checks that the instances are ready, but refuse store requests at every level because data is lost.
pub(super) async fn check_stores_closed(instances: &[Instance]) -> Checked {
    for instance in instances {
        let address = &instance.address;
        for level in [Level::One, Level::LocalQuorum, Level::Quorum] {
            let read = instance.store.level(level).get("closed").await;
            ensure!(is_data_lost(&read), "the store is not closed: a read at {level} through {address} gave {read:?}");
            let write = instance.store.level(level).put("closed", "value").await;
            ensure!(is_data_lost(&write), "the store is not closed: a put at {level} through {address} gave {write:?}");
        }
        ensure!(instance.is_ready(), "{address} is not ready");
        ensure!(instance.has_warning("data_lost"), "the status of {address} omits the loss");
    }
    Ok(())
}

/// Accepts the loss through one instance, and waits until the fleet has reopened its stores.
pub(super) async fn accept_loss(fleet: &Fleet, instance: &Instance) -> Checked {
    let accepted = Box::pin(instance.node.accept_data_loss()).await;
    accepted.map_err(|error| format!("the loss was not accepted: {error}"))?;
    fleet.until("the stores reopen", || check_unmarked(fleet).is_ok()).await?;
    fleet.time.sleep(SECOND).await;
    fleet.settle().await
}
