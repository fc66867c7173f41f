//! The clients of a bucket. They send each request to a random node, and record it.

use std::ops::Range;

use futures_util::future::{join, join_all};
use quorate::kv::ErrorReason;
use quorate::listing::{ListOptions, ListRange};
use quorate::options::{Lifetime, ReadOptions, WriteOptions, WriteRequest};
use quorate::sim::Batcher;
use quorate::{ContextToken, Kv};
use quorate::{Error, ErrorCode, Level, Outcome, ReadAnswer, SiblingView};

use super::coverage::Event;
use super::history::{Call, Reach, Read, Source, Write};
use super::items::{MAX_ITEMS, adding, document, document_at, items_in};
use super::multi_key;
use super::plan::{Feature, Kind, MS, Start};
use super::run::BucketRun;
use crate::harness::SECOND;
use crate::sweep::pick;

/// In order. The first three are one group.
pub(super) const KEYS: [&str; 5] = ["a/0", "a/1", "a/2", "b/0", "b/1"];
const GROUP: Range<usize> = 0..3;
const WRITERS: usize = 3;

/// The node that gets a request, and the batch that carries it, if any.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    pub(super) machine: usize,
    pub(super) batcher: Option<&'a Batcher>,
}

impl<'a> Route<'a> {
    pub(super) fn to(machine: usize) -> Self {
        Self { machine, batcher: None }
    }

    fn client(self, direct: &'a dyn Kv) -> &'a dyn Kv {
        self.batcher.map_or(direct, |batcher| batcher)
    }
}

/// A request's level, and the replicas that it therefore reaches.
#[derive(Clone, Copy)]
pub(super) struct Consistency {
    pub(super) level: Level,
    is_sloppy: bool,
    pub(super) reach: Reach,
}

impl Consistency {
    pub(super) const AT_REST: Self = Self::strict(Level::All, Reach::AllAtRest);
    pub(super) const QUORUM: Self = Self::strict(Level::Quorum, Reach::Majority);
    const ALL: Self = Self::strict(Level::All, Reach::All);

    const fn strict(level: Level, reach: Reach) -> Self {
        Self { level, is_sloppy: false, reach }
    }

    pub(super) fn for_read(bucket: &BucketRun<'_>, machine: usize) -> Self {
        let BucketRun { run, plan, .. } = bucket;
        if plan.has(Feature::LocalLevels) && run.plan.has_regions && run.entropy.chance(0.7) {
            return Self::strict(Level::LocalQuorum, Reach::Region { is_remote: run.plan.is_remote(machine) });
        }
        if run.entropy.chance(0.15) { Self::ALL } else { Self::QUORUM }
    }

    fn for_write(bucket: &BucketRun<'_>, machine: usize) -> Self {
        let BucketRun { run, plan, .. } = bucket;
        let sometimes = |feature| plan.has(feature) && run.entropy.chance(0.4);
        if sometimes(Feature::Sloppy) {
            Self { level: pick(run.entropy, &[Level::Quorum, Level::Any]), is_sloppy: true, reach: Reach::Few }
        } else if sometimes(Feature::WeakWrites) {
            Self::strict(Level::One, Reach::Few)
        } else if plan.kind == Kind::Cache && run.entropy.chance(0.7) {
            Self::ALL
        } else {
            Self::for_read(bucket, machine)
        }
    }
}

pub(super) async fn run(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    let longest_wait_ms = match bucket.plan.start {
        Start::Racing => run.entropy.below(20 + 6 * run.plan.distance.as_millis() as u64),
        Start::OnceVisible => 8_000,
    };
    for _ in (0..longest_wait_ms / 10).take_while(|_| !bucket.is_visible()) {
        run.cluster.time().sleep(10 * MS).await;
    }
    let writers = async {
        join(join_all((0..WRITERS).map(|_| write_repeatedly(bucket))), Box::pin(multi_key::run(bucket))).await;
        bucket.has_writers.set(false);
    };
    tokio::join!(writers, Box::pin(read_repeatedly(bucket)));
}

async fn write_repeatedly(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    // Overlapping faults take longer to begin and be noticed.
    let rounds = if run.plan.has_overlaps { 2 } else { 1 };
    let until = run.cluster.time().now() + 5_000_000 * rounds as u64;
    let mut key = pick(run.entropy, &KEYS);
    for _ in (0..rounds * MAX_ITEMS / WRITERS).take_while(|_| run.cluster.time().now() < until) {
        run.pause().await;
        if run.plan.has_overlaps {
            run.cluster.time().sleep(SECOND / 3).await;
        }
        // The next write of the same key may reach a replica that lacks this one.
        if run.entropy.chance(0.5) {
            key = pick(run.entropy, &KEYS);
        }
        let mut context = None;
        if run.entropy.chance(0.3) {
            let machine = run.any_machine();
            let read = get(bucket, Route::to(machine), key, Consistency::for_read(bucket, machine)).await;
            context = read.ok().map(|(read, answer)| (read, answer.context));
        }
        write(bucket, Route::to(run.any_machine()), key, context).await;
    }
}

pub(super) async fn write(
    bucket: &BucketRun<'_>,
    route: Route<'_>,
    key: &'static str,
    context: Option<(Read, ContextToken)>,
) {
    let BucketRun { run, plan, history, .. } = bucket;
    let mut call = bucket.begin(route.machine);
    let Consistency { level, is_sloppy, reach } = Consistency::for_write(bucket, call.machine);
    let item = history.borrow_mut().key(key).writes.len();
    if item == MAX_ITEMS {
        return;
    }
    let has_steps = plan.has(Feature::Steps);
    let is_delete = item > 0 && run.entropy.chance(if run.plan.has_overlaps || has_steps { 0.1 } else { 0.25 });
    // Steps mostly rise.
    let step = has_steps.then(|| if is_delete { u64::MAX } else { item as u64 / 2 + run.entropy.below(4) });
    // An update that removes nothing has no use for a context.
    let (context, token) = context.filter(|_| is_delete || !plan.kind.is_mergeable()).unzip();
    let ttl = (!is_delete && plan.has(Feature::Ttl) && run.entropy.chance(0.2)).then_some(2 * SECOND);
    let ttl = ttl.or((!is_delete && plan.has(Feature::LongTtl) && run.entropy.chance(0.7)).then_some(3600 * SECOND));
    let options = WriteOptions {
        w: level,
        sloppy: is_sloppy,
        context: token,
        ttl: ttl.map_or(Lifetime::Unsaid, Lifetime::For),
        ..WriteOptions::default()
    };
    let request = if is_delete {
        WriteRequest::delete(bucket.id(key))
    } else if let Some(step) = step {
        WriteRequest::put(bucket.id(key), document_at(item, step))
    } else if plan.has(Feature::Indexes) {
        WriteRequest::put(bucket.id(key), document(item))
    } else {
        adding(call.kind, bucket.id(key), item)
    };
    history.borrow_mut().key(key).writes.push(Write {
        reach,
        is_delete,
        context,
        ttl,
        step,
        ..Write::quorum_put(call)
    });

    let result =
        bucket.send(&mut call, async |kv, _| route.client(&*kv).submit(request.with_options(options)).await).await;
    run.coverage.count(Event::WriteBegan(call.timing));
    let is_superseded = result.as_ref().is_ok_and(|answer| answer.superseded);
    run.coverage.add(Event::Superseded, is_superseded.into());
    match result {
        Ok(_) if route.batcher.is_some() => run.coverage.count(Event::AcknowledgedInBatch),
        Ok(_) => run.coverage.count(Event::Acknowledged(call.kind)),
        Err(error) if error.outcome == Outcome::Unknown => run.coverage.count(Event::UnknownOutcome),
        Err(error) if is_limit(&error) => run.coverage.count(Event::RefusedByLimit),
        Err(error) if error.code == ErrorCode::ClockDrift => run.coverage.count(Event::RefusedByClock),
        Err(_) => {}
    }
    let mut history = history.borrow_mut();
    let write = &mut history.key(key).writes[item];
    write.call = call;
    write.is_superseded = is_superseded;
    write.is_cached = plan.kind == Kind::Cache && bucket.view(call.machine).is_none_or(|view| view.configured);
}

fn is_limit(error: &Error) -> bool {
    error.code == ErrorCode::TooManySiblings
        || matches!(error.reason(), Some(ErrorReason::RateLimited | ErrorReason::BucketFull))
}

async fn read_repeatedly(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    while bucket.has_writers.get() {
        run.pause().await;
        let machine = run.any_machine();
        let consistency = Consistency::for_read(bucket, machine);
        // A read may fail during a fault.
        match run.entropy.below(4) {
            0 => drop(list(bucket, machine, 0..KEYS.len(), consistency).await),
            1 => drop(list(bucket, machine, GROUP, consistency).await),
            _ => drop(get(bucket, Route::to(machine), pick(run.entropy, &KEYS), consistency).await),
        }
    }
}

pub(super) fn record(
    bucket: &BucketRun<'_>,
    key: &'static str,
    call: Call,
    reach: Reach,
    source: Source,
    siblings: &[SiblingView],
) -> Read {
    let read = Read { call, reach, source, items: items_in(siblings), only_terms: None };
    bucket.history.borrow_mut().key(key).reads.push(read.clone());
    read
}

pub(super) async fn get(
    bucket: &BucketRun<'_>,
    route: Route<'_>,
    key: &'static str,
    consistency: Consistency,
) -> Result<(Read, ReadAnswer), Error> {
    let options = ReadOptions { r: consistency.level, ..ReadOptions::default() };
    let source = route.batcher.map_or(Source::Get, |_| Source::Batch);
    let mut call = bucket.begin(route.machine);
    let answer = bucket.send(&mut call, async |kv, _| route.client(&*kv).get(bucket.id(key), options).await).await?;
    Ok((record(bucket, key, call, consistency.reach, source, &answer.siblings), answer))
}

/// Lists the whole bucket, and then its first group. Returns the values of the keys in each.
pub(super) async fn list_all_and_group(bucket: &BucketRun<'_>, machine: usize) -> Result<[Listed; 2], Error> {
    let all = list(bucket, machine, 0..KEYS.len(), Consistency::AT_REST).await?;
    Ok([all, list(bucket, machine, GROUP, Consistency::AT_REST).await?])
}

/// The values of a leading part of [`KEYS`].
pub(super) type Listed = Vec<Vec<SiblingView>>;

/// Lists in a random direction and with a random page size. A gap is an error.
async fn list(
    bucket: &BucketRun<'_>,
    machine: usize,
    keys: Range<usize>,
    consistency: Consistency,
) -> Result<Listed, Error> {
    let BucketRun { run, plan, .. } = bucket;
    let is_group = keys == GROUP;
    let range = if run.entropy.chance(0.3) { ListRange::default().reversed() } else { ListRange::default() };
    let mut options = ListOptions {
        prefix: if is_group { "a/" } else { "" }.into(),
        limit: pick(run.entropy, &[2, 100]),
        values: true,
        r: consistency.level,
        timeout: SECOND,
        ..ListOptions::default()
    };
    let mut call = bucket.begin(machine);
    let pages = bucket.send(&mut call, async |kv, _| {
        let mut listed = Vec::new();
        loop {
            let page = kv.list(plan.name.clone(), ListOptions { range: range.clone(), ..options.clone() }).await?;
            if !page.gaps.is_empty() {
                return Err(Error::refused(ErrorCode::QuorumUnavailable, format!("gaps: {:?}", page.gaps)));
            }
            listed.extend(page.keys);
            options.cursor = page.cursor;
            if options.cursor.is_none() {
                return Ok(listed);
            }
        }
    });
    let mut listed = pages.await?;
    if range.reverse {
        listed.reverse();
    }
    let source = if is_group && plan.has(Feature::Groups) { Source::Range } else { Source::Listing };
    let mut remaining = listed.iter().peekable();
    let mut values = Listed::new();
    for &key in &KEYS[keys] {
        let view = remaining.next_if(|view| *view.key.as_bytes() == key);
        let siblings = view.and_then(|view| view.values.clone()).unwrap_or_default();
        record(bucket, key, call, consistency.reach, source, &siblings);
        values.push(siblings);
    }
    assert!(remaining.next().is_none(), "a key is repeated, out of order or out of range: {listed:?}");
    Ok(values)
}
