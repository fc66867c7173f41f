//! Reads the versions that a write is to replace.
//!
//! A write replaces every earlier write that a read at `r` or at `w` is certain to see. With `r=all w=one`, a read at
//! `w` alone could miss the value, and a delete would succeed without effect. With `r=one w=quorum`, a read at `r` alone
//! could miss the client's own write.
//!
//! One read is enough if either level implies the other. Otherwise the second read carries the floor of the first, so
//! that its context covers both. Where it can, an overwrite takes the place of the read at `w`. The Python and TypeScript clients follow the same rule.

use super::near_cache::is_single_replica;
use super::{Error, ErrorCode, Kv, Outcome, ReadAnswer, ReadOptions, RepairMode, WriteOptions};
use crate::platform::request::RequestContext;
use crate::protocol::quorum::Level;
use crate::protocol::types::ObjectId;

/// The levels at which to read a key before writing it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ContextRead {
    /// The read level, unless the write level implies it.
    pub(crate) r: Option<Level>,
    /// The write level, as a level for reads.
    pub(crate) w: Level,
    /// Whether the write goes ahead if too few replicas respond at `r`.
    may_miss: bool,
}

impl ContextRead {
    /// Plans the reads for a write that fails if the read level is unavailable.
    pub(crate) fn new(r: Level, w: Level) -> Self {
        let w = readable(w);
        Self { r: if implies(w, r) { None } else { Some(r) }, w, may_miss: false }
    }

    /// Lets the write go ahead with only the versions that a read at `w` finds. The others survive it.
    pub(crate) fn may_miss_if(self, may_miss: bool) -> Self {
        Self { may_miss, ..self }
    }

    /// Returns whether a read at `r` makes one at `w` unnecessary.
    pub(crate) fn r_is_enough(self) -> bool {
        self.r.is_some_and(|r| implies(r, self.w))
    }

    /// Returns a read whose context covers what both levels see.
    pub(crate) async fn read(self, kv: &dyn Kv, id: &ObjectId, options: ReadOptions) -> Result<ReadAnswer, Error> {
        let floor = match self.read_at_r(kv, id, options.clone()).await? {
            Some(found) if self.r_is_enough() => return Ok(found),
            found => found.map(|found| found.floor),
        };

        kv.get(id.clone(), ReadOptions { floor, ..uncached(self.w, options) }).await
    }

    /// Reads at `r`, unless `w` implies it. That is enough for a write without a context, which replaces what the replicas
    /// of `w` have, and what its floor covers.
    pub(crate) async fn read_at_r(
        self,
        kv: &dyn Kv,
        id: &ObjectId,
        options: ReadOptions,
    ) -> Result<Option<ReadAnswer>, Error> {
        let Some(r) = self.r else { return Ok(None) };
        let context = RequestContext { is_optional: self.may_miss, ..RequestContext::current() };

        match context.scope(async { kv.get(id.clone(), without_waiting_for_repair(r, options)).await }).await {
            Ok(found) => Ok(Some(found)),
            Err(error) if self.may_miss && lacks_replicas(error.code) => Ok(None),
            Err(error) if lacks_replicas(error.code) => {
                let detail = format!("cannot read at r={r} what to replace, so nothing was written: {}", error.detail);
                Err(Error { outcome: Outcome::NotApplied, detail, ..error })
            }
            Err(error) => Err(error),
        }
    }
}

impl WriteOptions {
    /// Returns whether an overwrite with these options is as good as a write with the context of a read. It replaces nothing
    /// on fallbacks. And only replicas that overlap those of another attempt can keep a late copy from replacing more.
    pub(crate) const fn can_overwrite(&self) -> bool {
        self.w.overlaps_itself() && !self.sloppy
    }
}

/// Returns whether a read failed because too few replicas responded.
pub(crate) fn lacks_replicas(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::QuorumUnavailable | ErrorCode::ReadTimeout | ErrorCode::ReplicasFailed | ErrorCode::Unreachable
    )
}

/// Returns the read level closest to `level`, which may be valid only for writes.
pub(crate) fn readable(level: Level) -> Level {
    if level == Level::Any { Level::One } else { level }
}

/// Returns options for a read at `level` that a near cache passes on to the replicas.
pub(crate) fn uncached(level: Level, read: ReadOptions) -> ReadOptions {
    let r = readable(level);
    ReadOptions { r, repair: is_single_replica(r).then_some(RepairMode::Async), ..read }
}

/// Returns options for the read at `r`. Read repair could make it wait for a disk that the write does not need.
pub(crate) fn without_waiting_for_repair(r: Level, read: ReadOptions) -> ReadOptions {
    ReadOptions { r, repair: Some(RepairMode::Async), ..read }
}

/// Returns whether a read at `strong` sees whatever one at `weak` is certain to see, for any number of replicas.
pub(crate) fn implies(strong: Level, weak: Level) -> bool {
    match (strong, weak) {
        _ if strong == weak || strong == Level::All => true,
        (Level::EachQuorum, Level::Quorum | Level::LocalQuorum) => true,
        (Level::Quorum | Level::EachQuorum, _) if weak.number() == Some(2) => true,
        (_, Level::LocalOne) => strong.number() != Some(1),
        _ => weak.number().is_some_and(|weak| weak <= strong.number().unwrap_or(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_is_enough_if_either_level_implies_the_other() {
        for (r, w, expected) in [
            ("quorum", "quorum", "quorum"),
            ("all", "one", "all"),
            ("one", "quorum", "quorum"),
            ("local_one", "quorum", "quorum"),
            ("local_one", "one", "local_one"),
            ("one", "any", "one"),
            ("quorum", "any", "quorum"),
            ("quorum", "2", "quorum"),
            ("2", "two", "two"),
            ("three", "2", "three"),
            ("quorum", "all", "all"),
            ("each_quorum", "local_quorum", "each_quorum"),
            ("local_quorum", "each_quorum", "each_quorum"),
            ("quorum", "local_quorum", "quorum local_quorum"),
            ("local_quorum", "quorum", "local_quorum quorum"),
            ("three", "quorum", "three quorum"),
            ("local_quorum", "two", "local_quorum two"),
        ] {
            let plan = ContextRead::new(r.parse().unwrap(), w.parse().unwrap());
            let mut levels: Vec<String> = plan.r.iter().map(Level::to_string).collect();
            if !plan.r_is_enough() {
                levels.push(plan.w.to_string());
            }
            assert_eq!(levels.join(" "), expected, "r={r} w={w}");
        }
    }
}
