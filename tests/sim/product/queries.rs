//! Creates, drops and queries a bucket's indexes (I-QUERY).
//!
//! A row counts as a read of its key. The lack of a row counts as a read that can see only the items with that term. If
//! the result has one page, the lack of any row counts as a read that can see the items with any of the query's terms.

use std::ops::Range;

use quorate::indexes::{IndexKv as _, IndexQuery, IndexSpec};
use quorate::kv::admin::WorkerCommand;
use quorate::listing::{KeyView, ListOptions, ListRange};
use quorate::{Error, ErrorCode};
use serde_json::{Value, json};

use super::clients::{Consistency, KEYS, Listed};
use super::coverage::Event;
use super::history::{Call, Reach, Read, Source};
use super::items::{KIND, TERMS, items_in, name_of, terms_of};
use super::plan::{Feature, LENGTH};
use super::run::{BucketRun, Run};
use crate::harness::SECOND;
use crate::pages::pages;
use crate::sweep::{pick, up_to};

pub(super) const BUCKET_INDEX: &str = "whole";
const GROUP_INDEX: &str = "grouped";

#[derive(Debug)]
pub(super) struct Query {
    pub(super) index: &'static str,
    pub(super) terms: Range<usize>,
    /// Not empty for [`GROUP_INDEX`].
    pub(super) prefix: &'static str,
    pub(super) is_reversed: bool,
    pub(super) limit: usize,
}

impl Query {
    pub(super) const ALL: Self = Self { index: BUCKET_INDEX, terms: TERMS, prefix: "", is_reversed: false, limit: 100 };

    fn random(bucket: &BucketRun<'_>) -> Self {
        let entropy = bucket.run.entropy;
        let index = pick(entropy, indexes_of(bucket));
        let first = entropy.below(TERMS.end as u64) as usize;
        Self {
            index,
            terms: first..pick(entropy, &[first + 1, TERMS.end]),
            prefix: if index == GROUP_INDEX || entropy.chance(0.2) { pick(entropy, &["a/", "b/"]) } else { "" },
            is_reversed: entropy.chance(0.5),
            limit: pick(entropy, &[1, 2, 3, 100]),
        }
    }

    /// Returns the last field of a row at `term`.
    fn operand(&self, term: usize) -> Value {
        if self.index == GROUP_INDEX { json!(term) } else { json!(name_of(term)) }
    }

    /// Returns one of the equivalent ways to select the terms. The limit decides which.
    fn conditions(&self) -> IndexQuery {
        let Range { start, end } = self.terms;
        let mut query = IndexQuery::new(self.index);
        query.eq.extend((self.index == BUCKET_INDEX).then(|| json!(KIND)));
        match (self.terms.len(), self.limit % 2) {
            (1, 0) => query.equal_to(self.operand(start)),
            (1, _) if self.index == BUCKET_INDEX => query.begins_with(start.to_string()),
            (_, 0) => query.at_least(self.operand(start)).below(self.operand(end)),
            _ => query.at_least(self.operand(start)).at_most(self.operand(end - 1)),
        }
    }

    fn matches(&self, row: &KeyView, term: usize) -> bool {
        let items = items_in(row.values.iter().flatten());
        row.term.iter().flatten().last() == Some(&self.operand(term))
            && items.into_iter().any(|item| terms_of(item).contains(&term))
    }

    /// Sends the query and records its rows. Returns the values for each term and key that could have one.
    pub(super) async fn send(
        &self,
        bucket: &BucketRun<'_>,
        machine: usize,
        consistency: Consistency,
    ) -> Result<Listed, Error> {
        let mut range = ListRange::default().with_index(self.conditions());
        range.reverse = self.is_reversed;
        let options = ListOptions {
            prefix: self.prefix.into(),
            limit: self.limit,
            values: true,
            r: consistency.level,
            timeout: SECOND,
            ..ListOptions::default()
        };
        let name = bucket.plan.name.clone();
        let mut call = bucket.begin(machine);
        let pages = bucket.send(&mut call, async |kv, _| pages(&*kv, name, &range, options).await).await?;
        Ok(self.record(bucket, call, consistency.reach, &pages))
    }

    fn record(&self, bucket: &BucketRun<'_>, call: Call, reach: Reach, pages: &[Vec<KeyView>]) -> Listed {
        let mut rows = pages.concat();
        if self.is_reversed {
            rows.reverse();
        }
        let mut history = bucket.history.borrow_mut();
        let source = if self.index == GROUP_INDEX { Source::GroupQuery } else { Source::Query };
        let mut remaining = rows.iter().peekable();
        let mut listed = Listed::new();
        for term in self.terms.clone() {
            for key in KEYS.into_iter().filter(|key| key.starts_with(self.prefix)) {
                let row = remaining.next_if(|row| *row.key.as_bytes() == key && self.matches(row, term));
                let siblings = row.and_then(|row| row.values.clone()).unwrap_or_default();
                let is_absent = pages.len() == 1 && rows.iter().all(|row| *row.key.as_bytes() != key);
                let only_terms = row.is_none().then(|| if is_absent { self.terms.clone() } else { term..term + 1 });
                history.key(key).reads.push(Read { call, reach, source, items: items_in(&siblings), only_terms });
                listed.push(siblings);
            }
        }
        history.stray_rows.extend(remaining.next().map(|row| format!("{row:?} for {self:?} in {call:?}")));
        listed
    }
}

fn indexes_of(bucket: &BucketRun<'_>) -> &'static [&'static str] {
    if bucket.plan.has(Feature::Groups) { &[BUCKET_INDEX, GROUP_INDEX] } else { &[BUCKET_INDEX] }
}

/// Returns whether the index is new.
pub(super) async fn create(bucket: &BucketRun<'_>, machine: usize, index: &str) -> Result<bool, Error> {
    let spec = if index == GROUP_INDEX {
        IndexSpec::new(["/terms"]).within_group()
    } else {
        IndexSpec::new(["/kind", "/parts/*/name"])
    };
    let name = bucket.plan.name.clone();
    let mut call = bucket.begin(machine);
    bucket.send(&mut call, async |_, node| node.create_index(name, index.to_owned(), spec, 2 * SECOND).await).await
}

async fn remove(bucket: &BucketRun<'_>, machine: usize, index: &str) -> Result<(), Error> {
    let name = bucket.plan.name.clone();
    let mut call = bucket.begin(machine);
    bucket.send(&mut call, async |_, node| node.drop_index(name, index.to_owned(), 2 * SECOND).await).await
}

async fn manage(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    while bucket.has_writers.get() {
        for index in indexes_of(bucket) {
            run.pause().await;
            if run.entropy.chance(0.2) && remove(bucket, run.any_machine(), index).await.is_ok() {
                run.coverage.count(Event::IndexDropped);
                run.pause().await;
            }
            match create(bucket, run.any_machine(), index).await {
                Ok(is_new) => run.coverage.add(Event::IndexCreated, is_new.into()),
                Err(error) => assert_ne!(error.code, ErrorCode::Internal, "{error}"),
            }
        }
        run.cluster.time().sleep(SECOND / 2).await;
    }
}

async fn query_repeatedly(bucket: &BucketRun<'_>) {
    let run = bucket.run;
    while bucket.has_writers.get() {
        run.pause().await;
        let machine = run.any_machine();
        match Query::random(bucket).send(bucket, machine, Consistency::for_read(bucket, machine)).await {
            Ok(_) => {
                run.coverage.count(Event::QueryAnswered);
                run.coverage.add(Event::QueriedAfterPurge, is_purged(bucket).into());
                run.coverage.add(Event::QueriedWithNewMember, has_new_member(run, machine).into());
            }
            // The index does not exist, or the node is not a serving member.
            Err(error) if matches!(error.code, ErrorCode::NotKnown | ErrorCode::NotServing) => {}
            // The node lacks the index, and is cut off, so it cannot rule out a missed creation.
            Err(error) if error.detail.contains("knows no index") => {}
            Err(error) => {
                assert_ne!(error.code, ErrorCode::Internal, "{error}");
                run.coverage.count(Event::QueryFailed);
            }
        }
    }
}

fn is_purged(bucket: &BucketRun<'_>) -> bool {
    bucket.history.borrow().purges.iter().any(|purge| purge.generation.is_some())
}

fn has_new_member(run: &Run<'_>, machine: usize) -> bool {
    let layout = run.cluster.node(machine).and_then(|node| node.layouts().newest());
    layout.is_some_and(|layout| layout.members().len() > run.plan.nodes)
}

pub(super) async fn run(bucket: &BucketRun<'_>) {
    if bucket.plan.has(Feature::Indexes) {
        tokio::join!(manage(bucket), query_repeatedly(bucket), query_repeatedly(bucket));
    }
}

/// Holds up the builds on some nodes for a while. With so few keys, they would otherwise end before any query.
pub(super) async fn delay_builds(run: &Run<'_>) {
    if !run.plan.buckets.iter().any(|bucket| bucket.has(Feature::Indexes)) {
        return;
    }
    let time = run.cluster.time();
    time.sleep(up_to(run.entropy, LENGTH / 3)).await;
    let machines = (0..run.cluster.len()).filter(|_| run.entropy.chance(0.6));
    let mut nodes: Vec<_> = machines.filter_map(|machine| run.cluster.node(machine)).collect();
    // A node that is starting has no workers yet.
    nodes.retain(|node| node.steer("indexes", WorkerCommand::Pause).is_ok());
    time.sleep(LENGTH / 4).await;
    nodes.iter().for_each(|node| drop(node.steer("indexes", WorkerCommand::Resume)));
}
