//! Counters and maps stay exact and small while the members that incremented them are replaced.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate::options::BucketOptions;
use quorate::sim::net::CrashKind;
use quorate::{HandleError, Level, Update};

use super::harness::{Fleet, Instance, Setup};
use super::{Checked, assert_holds};
use crate::harness::SECOND;

const WINDOW: Duration = Duration::from_secs(12);
const FIELDS: usize = 20;

/// The numbers of increments that were acknowledged, and of those that may have been applied.
#[derive(Default)]
struct Count {
    acknowledged: Cell<i64>,
    attempted: Cell<i64>,
}

impl Count {
    async fn add<T>(&self, increment: impl Future<Output = Result<T, HandleError>>) {
        self.attempted.update(|count| count + 1);
        if increment.await.is_ok() {
            self.acknowledged.update(|count| count + 1);
        }
    }

    fn allows(&self, value: Option<i64>) -> bool {
        (self.acknowledged.get()..=self.attempted.get()).contains(&value.unwrap_or(0))
    }
}

#[derive(Default)]
struct Counts {
    counter: Count,
    fields: [Count; FIELDS],
}

impl Counts {
    async fn increment_through(&self, instance: &Instance) {
        let open = |name| instance.node.open_bucket(name).unwrap();
        self.counter.add(open("counters").counters().increment("key", 1)).await;

        let maps = open("maps").maps::<BTreeMap<String, i64>>();
        for (field, count) in self.fields.iter().enumerate() {
            count.add(maps.increment_field("key", &field.to_string(), 1)).await;
        }
    }

    async fn check(&self, instance: &Instance) -> Checked {
        let open = |name| instance.node.open_bucket(name).unwrap().level(Level::Quorum);
        let counter = open("counters").counters().get("key").await.map_err(|error| error.to_string())?;
        ensure!(self.counter.allows(counter), "the counter is {counter:?}, not {:?}", self.counter.acknowledged);

        let map = open("maps").maps::<BTreeMap<String, i64>>().get("key").await.map_err(|error| error.to_string())?;
        for (field, count) in self.fields.iter().enumerate() {
            let value = map.as_ref().and_then(|map| map.get(&field.to_string())).copied();
            ensure!(count.allows(value), "field {field} is {value:?}, not {:?}", count.acknowledged);
        }
        Ok(())
    }
}

/// Replaces the oldest instance `count` times, with a fault in two of three. Returns the bytes that one then stores.
async fn replace_instances(fleet: &Fleet, counts: &Counts, count: usize) -> Checked<usize> {
    for round in 0..count {
        let instances = fleet.instances();
        let replace = async {
            match round % 3 {
                0 => return fleet.replace(&instances[0]).await.map(drop),
                1 => fleet.crash(&instances[..1], CrashKind::Killed).await,
                _ => {
                    fleet.isolate(&instances[1..2]);
                    fleet.time.sleep(3 * SECOND).await;
                    fleet.heal();
                    fleet.stop(&instances[0]).await?;
                }
            }
            fleet.start(1).await;
            fleet.settle().await
        };
        let (replaced, ()) = tokio::join!(Box::pin(replace), Box::pin(counts.increment_through(&instances[2])));
        replaced?;

        for instance in fleet.instances() {
            Box::pin(counts.increment_through(&instance)).await;
            counts.check(&instance).await?;
            fleet.time.sleep(SECOND).await;
        }
    }

    for _ in 0..5 {
        fleet.time.sleep(WINDOW).await;
        Box::pin(counts.increment_through(&fleet.instances()[0])).await;
        counts.check(&fleet.instances()[1]).await?;
    }
    Ok(fleet.instances()[0].stored_bytes())
}

#[test]
fn shares_of_former_members_are_folded_away() {
    assert_holds(Setup { linger: Some(WINDOW), ..Setup::default() }, async |fleet| {
        let first = fleet.found(3).await?.remove(0);
        for (name, options) in [("counters", BucketOptions::counter()), ("maps", BucketOptions::map())] {
            first.node.open_bucket(name).unwrap().ensure(options.into()).await.map_err(|error| error.to_string())?;
        }
        fleet.settle().await?;

        let counts = Counts::default();
        let early = Box::pin(replace_instances(fleet, &counts, 3)).await?;
        let late = Box::pin(replace_instances(fleet, &counts, 12)).await?;
        ensure!(4 * late <= 5 * early, "{early} bytes have grown to {late}");
        Ok(())
    });
}

/// The limit is a tenth of the default, and so is the number of fields.
#[test]
fn shares_that_await_their_fold_do_not_count_toward_max_object() {
    assert_holds(Setup::default(), async |fleet| {
        let first = fleet.found(3).await?.remove(0);
        let options = BucketOptions::map().max_value(100 << 10).max_object(400 << 10);
        first.node.open_bucket("maps").unwrap().ensure(options.into()).await.map_err(|error| error.to_string())?;
        fleet.settle().await?;

        let urls: Vec<String> = (0..160).map(|number| format!("{number:0300}")).collect();
        for deploy in 1..=3 {
            let instances = fleet.instances();
            for (done, instance) in instances.iter().enumerate() {
                let maps =
                    instance.node.open_bucket("maps").unwrap().level(Level::All).maps::<BTreeMap<String, usize>>();
                for some in urls.chunks(64) {
                    let update = some.iter().fold(Update::new(), |update, url| update.increment_field(url, 1));
                    let map = maps.patch("key", update).await.map_err(|error| error.to_string())?;
                    ensure!(map[&some[0]] == 3 * (deploy - 1) + done + 1, "a count is {}", map[&some[0]]);
                }
            }
            if deploy < 3 {
                for instance in &instances {
                    fleet.replace(instance).await?;
                }
                fleet.settle().await?;
            }
        }
        let bytes = fleet.instances()[0].stored_bytes();
        ensure!(bytes > 400 << 10, "the shares take only {bytes} bytes");
        Ok(())
    });
}
