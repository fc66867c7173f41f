//! `MGET`, `MSET`, `DEL` and `EXISTS`. They run in parts only where a `MULTI` would.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};

use super::database::Database;
use super::failure::Failure;
use super::pipeline::{MAX_IN_FLIGHT, Parts};
use super::session::Call;
use crate::datatypes::redis::{Reply, ValueType};

impl Database<'_> {
    /// Returns whether a request that cannot be atomic runs anyway. By default it does only if the bucket's kind makes no
    /// request across keys atomic. Libraries wrap pipelines in `MULTI`, and could not use such a bucket otherwise.
    pub(super) fn may_run_in_parts(&self) -> bool {
        !self.server.refuse_cross_key && (self.server.split_transactions || !self.kind.is_atomic())
    }

    pub(super) async fn run_on_keys(&self, call: Call) -> Result<Reply, Failure> {
        let args = &call.args[1..];
        let mut is_too_large = false;
        if self.kind.is_atomic() {
            let may_split = self.may_run_in_parts();
            match self.run_atomically(vec![call.clone()], None).await {
                Err(Failure::NoTransaction(_)) if may_split => is_too_large = true,
                Err(Failure::DiskFull(_)) if may_split && call.command.name != "mset" => {}
                Err(Failure::NoTransaction(limit)) => {
                    return Err(Failure::NoTransaction(format!("{limit}; send fewer keys in each command")));
                }
                Err(Failure::DiskFull(detail)) if call.command.name != "mset" => {
                    return Err(Failure::DiskFull(format!("{detail}; a DEL of one key still works")));
                }
                result => return result?.pop().ok_or(Failure::SYNTAX),
            }
        }

        match call.command.name {
            "mget" => self.mget(args).await,
            "mset" if self.server.refuse_cross_key => {
                Err(Failure::invalid("this MSET would not be atomic, and node.redis.refuse_cross_key is set"))
            }
            "mset" => self.mset(args).await,
            "del" | "unlink" if is_too_large => {
                let deletes = args.iter().map(|key| Call::new(vec!["del".into(), key.clone()]));
                let replies = self.write_in_parts(&deletes.collect::<Result<Vec<_>, _>>()?).await?;
                Ok(Reply::count(replies.iter().filter(|reply| is_one(reply)).count()))
            }
            "del" | "unlink" => self.delete_all(args).await.map(Reply::count),
            _ => self.count_existing(args).await,
        }
    }

    /// Runs writes of one key each in order, and stops at the first failure.
    async fn write_in_parts(&self, calls: &[Call]) -> Result<Vec<Reply>, Failure> {
        let mut parts = Parts::new(self);
        let mut replies = Vec::with_capacity(calls.len());
        while replies.len() < calls.len() {
            for result in parts.run_next(&calls[replies.len()..]).await {
                replies.push(result.map_err(|failure| match replies.len() {
                    0 => failure,
                    done => failure.after_changes(format_args!("the first {done} keys were written")),
                })?);
            }
        }
        Ok(replies)
    }

    /// Returns the type of each key that has a value.
    pub(super) async fn types_of(&self, keys: &[Bytes]) -> Result<Vec<Option<ValueType>>, Failure> {
        let type_of = async |key: &Bytes| {
            Ok(self.read(key, false).await?.entry.map(|entry| ValueType::of(entry.content_type.as_deref())))
        };
        try_join_all(keys.iter().map(type_of)).await
    }

    async fn mget(&self, keys: &[Bytes]) -> Result<Reply, Failure> {
        let mut values = Vec::new();
        for keys in keys.chunks(MAX_IN_FLIGHT) {
            let get =
                async |key: &Bytes| self.read_together(key, vec![Call::new(vec!["get".into(), key.clone()])?]).await;
            let replies = try_join_all(keys.iter().map(get)).await?.into_iter().flatten();
            // The only error of `GET` is that of another type.
            values.extend(replies.map(|reply| if reply.is_error() { Reply::Null } else { reply }));
        }
        Ok(Reply::Array(values))
    }

    async fn count_existing(&self, keys: &[Bytes]) -> Result<Reply, Failure> {
        let mut count = 0;
        let metrics = &self.server.metrics.redis;
        for keys in keys.chunks(MAX_IN_FLIGHT) {
            count += self.types_of(keys).await?.iter().flatten().count();
        }
        metrics.hits.inc_by(count as u64);
        metrics.misses.inc_by((keys.len() - count) as u64);
        Ok(Reply::count(count))
    }

    async fn mset(&self, pairs: &[Bytes]) -> Result<Reply, Failure> {
        let (pairs, _) = pairs.as_chunks();
        if pairs.iter().any(|[_, value]| value.len() > self.limits.max_value) {
            return Err(Failure::ValueTooLarge(self.limits.max_value));
        }
        let sets = pairs.iter().map(|[key, value]| Call::new(vec!["set".into(), key.clone(), value.clone()]));
        self.write_in_parts(&sets.collect::<Result<Vec<_>, _>>()?).await.map(|_| Reply::OK)
    }

    /// Deletes keys, and returns how many had a value.
    pub(super) async fn delete_all(&self, keys: &[Bytes]) -> Result<usize, Failure> {
        let keys = Vec::from_iter(BTreeSet::from_iter(keys));
        let mut deleted = 0;
        let mut may_have_changed = false;
        for keys in keys.chunks(MAX_IN_FLIGHT) {
            let mut failed = None;
            for result in join_all(keys.iter().map(|key| self.delete(key))).await {
                may_have_changed |= matches!(result, Ok(_) | Err(Failure::Unknown(_)));
                deleted += usize::from(matches!(result, Ok(true)));
                failed = failed.or(result.err());
            }
            match failed {
                None => {}
                Some(failure) if may_have_changed => return Err(failure.after_changes("some deletes may have run")),
                Some(failure) => return Err(failure),
            }
        }
        Ok(deleted)
    }

    async fn delete(&self, key: &Bytes) -> Result<bool, Failure> {
        Ok(is_one(&self.run_one(Call::new(vec!["del".into(), key.clone()])?).await?))
    }
}

fn is_one(reply: &Reply) -> bool {
    *reply == Reply::flag(true) || *reply == Reply::Encoded(":1\r\n".into())
}
