//! An in-memory [`Kv`] for testing applications and API layers.
//!
//! It uses the real [`crate::protocol::causality`] code and acts as three replicas that always agree, so contexts, siblings,
//! entity tags and idempotent retries behave as on a cluster. Its clock is a counter and its tokens are deterministic.
//! Use [`MockKv::fail_next`] to script failures and [`MockKv::lag`] to simulate a stale replica.
//!
//! The mock signs tokens with its own key, so it rejects tokens from a real cluster.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::datatypes::atomic::Register;
use crate::kv::cache::{CacheOutcome, CacheStatus, Lease, LeaseUpdate};
use crate::kv::expiry::{StoredExpiry, mark_request};
use crate::kv::transaction::{TransactionAnswer, TransactionRequest};
use crate::kv::{
    BucketChange, BucketDefaults, BucketHandle, ChangeOptions, ChangePage, Confirmation, ContextToken, Counted, Error,
    ErrorCode, FloorToken, HandleError, IndexKv, KeyGap, KeyPage, Kv, ListOptions, Outcome, ReadAnswer, ReadOptions,
    WatchKv, WriteAnswer, WriteOptions, WriteRequest, check_write, etag_of, open_context, open_floor, payload_of,
    request_of, requested_lifetime, views,
};
use crate::platform::env::BoxFuture;
use crate::protocol::causality::{
    Dot, ExpiryChange, NodeClock, Object, Supersedes, TokenKeys, TokenKind, VersionVector, Write, touch, write,
};
use crate::protocol::quorum::{Level, LevelError};
use crate::protocol::ring::BucketKind;
use crate::protocol::types::sync::Mutex;
use crate::protocol::types::{ActorId, Bucket, ObjectId, Stamp, Wall};

mod atomic;
mod buckets;
mod changes;
mod indexes;
mod list;
mod mergeable;
mod transaction;

/// Simulated replication factor.
const N: u8 = 3;
/// Actor ID used for all writes.
const ACTOR: ActorId = ActorId(0xACCE_55ED);
/// Initial clock value: 2026-01-01T00:00:00Z.
const START: Wall = Wall(1_767_225_600_000);

/// Write limits and blind-write policy of a [`MockKv`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MockRules {
    /// Maximum value size in bytes.
    pub max_value: usize,
    /// Maximum number of siblings per object.
    pub max_siblings: usize,
    /// Whether blind writes are refused.
    pub reject_blind: bool,
}

impl Default for MockRules {
    fn default() -> Self {
        Self { max_value: 1 << 20, max_siblings: 64, reject_blind: false }
    }
}

#[derive(Debug)]
struct State {
    objects: BTreeMap<ObjectId, Object>,
    /// Stale copies returned to reads with R = 1.
    lagging: BTreeMap<ObjectId, Object>,
    /// The keys of linearizable buckets, and their stale copies.
    registers: BTreeMap<ObjectId, Register>,
    lagging_registers: BTreeMap<ObjectId, Register>,
    clock: NodeClock,
    wall: Wall,
    failures: VecDeque<(Error, bool)>,
    gaps: Vec<KeyGap>,
    calls: u64,
    buckets: buckets::MockBuckets,
    log: changes::MockLog,
}

impl State {
    /// Keeps only the latest of the siblings that were written before the bucket became `lww`.
    fn resolve_siblings(&mut self, bucket: &Bucket) {
        let rules = self.buckets.merge_rules(bucket);
        for (_, object) in self.objects.iter_mut().chain(&mut self.lagging).filter(|(id, _)| id.bucket == *bucket) {
            if let Some(resolved) = object.resolved_by_lww(&rules) {
                *object = resolved;
            }
        }
    }
}

/// An in-memory [`Kv`] for tests.
#[derive(Debug)]
pub struct MockKv {
    rules: MockRules,
    keys: TokenKeys,
    state: Mutex<State>,
}

impl Default for MockKv {
    fn default() -> Self {
        Self::new(MockRules::default())
    }
}

impl MockKv {
    /// Creates an empty store with these rules.
    #[must_use]
    pub fn new(rules: MockRules) -> Self {
        let clock = NodeClock::starting_after(Stamp::at(START));
        let state = State {
            objects: BTreeMap::new(),
            lagging: BTreeMap::new(),
            registers: BTreeMap::new(),
            lagging_registers: BTreeMap::new(),
            clock,
            wall: START,
            failures: VecDeque::new(),
            gaps: Vec::new(),
            calls: 0,
            buckets: buckets::MockBuckets::default(),
            log: changes::MockLog::default(),
        };
        Self { rules, keys: TokenKeys::new(&[b"the secret of the mock"]), state: Mutex::new(state) }
    }

    /// Returns a handle to a bucket. Of the settings given to [`BucketHandle::configure`], the mock applies the levels,
    /// the TTL, `backing`, `changes` and `mode`.
    pub fn open_bucket(self: &Arc<Self>, name: &str) -> Result<BucketHandle, HandleError> {
        BucketHandle::new(Arc::clone(self), name)
    }

    /// Queues an error. The call that receives it has no effect.
    pub fn fail_next(&self, error: Error) {
        self.state().failures.push_back((error, false));
    }

    /// Queues an error that is returned after the write is applied, simulating a lost acknowledgement.
    pub fn fail_next_after_applying(&self, error: Error) {
        self.state().failures.push_back((error, true));
    }

    /// Advances the clock, which may expire values.
    pub fn advance(&self, time: Duration) {
        let mut state = self.state();
        state.wall = state.wall + time;
    }

    /// Returns the number of calls so far, including failed ones.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.state().calls
    }

    /// Returns the stored object, or an empty one if the key is absent.
    #[must_use]
    #[doc(hidden)]
    pub fn object(&self, id: &ObjectId) -> Object {
        self.state().objects.get(id).cloned().unwrap_or_default()
    }

    /// Returns the number of stored objects, including tombstones.
    #[must_use]
    pub fn len(&self) -> usize {
        let state = self.state();
        state.objects.len() + state.registers.keys().filter(|id| id.bucket.parent().is_none()).count()
    }

    /// Returns whether the store is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Simulates a stale replica: reads with R = 1 keep returning the object's current state, unless their session
    /// floor requires a newer one.
    pub fn lag(&self, id: &ObjectId) {
        let mut state = self.state();
        let now = state.objects.get(id).cloned().unwrap_or_default();
        state.lagging.insert(id.clone(), now);
        let register = state.registers.get(id).cloned().unwrap_or_default();
        state.lagging_registers.insert(id.clone(), register);
    }

    /// Merges a state into an object, as repair would.
    #[doc(hidden)]
    pub fn merge(&self, id: ObjectId, other: &Object) {
        let mut state = self.state();
        let rules = state.buckets.merge_rules(&id.bucket);
        state.objects.entry(id.clone()).or_default().merge(other, &rules);
        state.log.record(id);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Counts a call, and fails it if an error is queued.
    fn begin_call(&self) -> Result<MutexGuard<'_, State>, Error> {
        let mut state = self.state();
        state.calls += 1;
        state.failures.pop_front().map_or(Ok(state), |(error, _)| Err(error))
    }

    fn read(&self, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        self.read_from(&mut *self.begin_call()?, id, options)
    }

    fn read_from(&self, state: &mut State, id: &ObjectId, options: &ReadOptions) -> Result<ReadAnswer, Error> {
        let kind = state.buckets.kind(&id.bucket);
        if kind == BucketKind::Linearizable {
            return state.read_register(id, options);
        }

        let id = &state.buckets.stored_id(id);
        let counted = read_quorum(options.r)?;
        let floor = self.floor(id, options.floor.as_ref())?;
        let whole = state.objects.get(id);
        let lags = |object: &&Object| counted.needed == 1 && object.context().covers_all(&floor);
        let object = state.lagging.get(id).filter(lags).or(whole).cloned().unwrap_or_default();

        let (context, floor) = super::mergeable::tokens_of(&self.keys, id, 0, &object);
        let siblings = views(&object, state.wall);
        let outcome = if siblings.is_empty() { CacheOutcome::Miss } else { CacheOutcome::Hit };
        Ok(ReadAnswer {
            siblings,
            cache: (kind == BucketKind::Cache).then_some(CacheStatus::new(outcome)),
            context,
            floor,
            etag: (!object.is_empty()).then(|| etag_of(&object, state.wall)),
            counted,
            explain: options.explain.then(Default::default),
        })
    }

    /// Decodes a session floor. The mock never loses data, so a valid floor can always be met.
    fn floor(&self, id: &ObjectId, token: Option<&FloorToken>) -> Result<VersionVector, Error> {
        let opened = token.map(|token| open_floor(&self.keys, id, token)).transpose()?;
        Ok(opened.map(|(_, seen)| seen).unwrap_or_default())
    }

    /// Makes every subsequent list page report these gaps, and every query fail.
    pub fn leave_gaps(&self, gaps: Vec<KeyGap>) {
        self.state().gaps = gaps;
    }

    fn write(&self, request: WriteRequest) -> Result<WriteAnswer, Error> {
        let mut state = self.state();
        state.calls += 1;
        let failure = state.failures.pop_front();
        if let Some((error, false)) = failure {
            return Err(error);
        }

        request.check(|| state.wall)?;
        let stored_id = state.buckets.stored_id(&request.id);
        let has_backing = stored_id != request.id;
        if let Some(value) = request.value.as_ref().filter(|_| !request.ignores_limits) {
            super::index::check_elements(state.buckets.indexes_of(&stored_id.bucket), value)?;
        }

        let result = match state.buckets.kind(&request.id.bucket) {
            BucketKind::Mergeable(data_type) => self.write_mergeable(&mut state, data_type, &request),
            _ if request.is_update() => Err(super::mergeable::not_mergeable_error(&request.id)),
            BucketKind::Linearizable => self.write_register(&mut state, request),
            _ if !request.is_atomic() => self.write_object(&mut state, request),
            BucketKind::Cache if !has_backing => self.write_cache_entry(&mut state, request),
            _ => Err(super::atomic::not_atomic_error(&request.id)),
        };

        if result.as_ref().is_ok_and(|answer| !answer.replayed && !answer.superseded) {
            state.log.record(stored_id);
        }
        result.and_then(|answer| failure.map_or(Ok(answer), |(error, _)| Err(error)))
    }

    /// Validates the tokens of a write, and returns its context.
    fn open_tokens(&self, id: &ObjectId, options: &WriteOptions) -> Result<Option<VersionVector>, Error> {
        // Writes always build on the latest state, so the floor only needs validating.
        self.floor(id, options.floor.as_ref())?;
        let context = options.context.as_ref().map(|token| open_context(&self.keys, id, token)).transpose()?;
        // Mock buckets are never purged, so the generation is ignored.
        Ok(context.map(|(_, context)| context))
    }

    fn write_object(&self, state: &mut State, request: WriteRequest) -> Result<WriteAnswer, Error> {
        let default_ttl = state.buckets.ttl(&state.buckets.stored_id(&request.id).bucket);
        request.check_touch_has_expiry(default_ttl)?;
        let StoredExpiry { change: expiry, ttl, at } = request.expiry_in_store(default_ttl, state.wall);
        let value = if request.is_touch() { Some(super::Value::default()) } else { request.value };
        let WriteRequest { id, ref options, expires_at, overwrites, .. } = request;
        let id = &state.buckets.stored_id(&id);

        let counted = quorum_counts(options.w)?;
        let context = self.open_tokens(id, options)?;
        check_write(value.as_ref(), options, self.rules.max_value as u64)?;
        let request = options.idempotency_key.as_ref().map(|key| {
            let lifetime = requested_lifetime(options.ttl, expires_at);
            mark_request(request_of(key, id, value.as_ref(), lifetime, context.as_ref()), expiry)
        });

        let supersedes = match context {
            Some(context) => Supersedes::Covered(context),
            None if self.rules.reject_blind && expiry != ExpiryChange::Touch => {
                let detail = "this bucket requires a context on writes; read the key and send its Quorate-Context";
                return Err(Error::refused(ErrorCode::ContextRequired, detail));
            }
            None if value.is_none() || overwrites => Supersedes::Seen,
            None => Supersedes::Tombstones,
        };

        let local = state.objects.get(id).cloned().unwrap_or_default();
        let rules = state.buckets.merge_rules(&id.bucket);
        let find = |id| local.recent().find(id, state.wall, rules.idempotency_window).copied();
        if let Some((found, fingerprint)) = request.and_then(|(id, fingerprint)| Some((find(id)?, fingerprint))) {
            if found.fingerprint != fingerprint {
                let detail = "this Idempotency-Key was used for another request; use a new key";
                return Err(Error::refused(ErrorCode::IdempotencyReused, detail));
            }
            return Ok(self.answer(id, &local, found.dot, true, counted, options, state.wall));
        }

        state.wall = Wall(state.wall.0 + 1);
        let wall = state.wall;
        let reading = state.clock.next(wall);
        let mut payload = payload_of(value, wall);
        payload.expires_at = at.or(ttl.map(|time| wall + time));
        if let Some(order_by) = state.buckets.order_by(&id.bucket).filter(|_| expiry != ExpiryChange::Touch) {
            order_by.rank(&mut payload, None).map_err(|error| Error::bad_parameter(error.to_string()))?;
        }
        if let Some(winner) = local.outranking(&payload) {
            let answer = self.answer(id, &local, winner.dot, false, counted, options, wall);
            let context = answer.context.clone().filter(|_| options.return_body);
            return Ok(WriteAnswer { superseded: true, context, expires_at: None, ..answer });
        }
        let mut change = Write { payload, supersedes, request };

        match (expiry, local.is_live(wall)) {
            (ExpiryChange::Touch, false) => return Err(Error::no_value()),
            (ExpiryChange::Touch, true) => {
                let touched = touch(&local, &change, ACTOR, reading, wall, &rules);
                let answer = self.answer(id, &touched.object, touched.dot, false, counted, options, wall);
                state.objects.insert(id.clone(), touched.object);
                return Ok(WriteAnswer { expires_at: change.payload.expires_at, ..answer });
            }
            _ => change.payload.expires_at = expiry.resolve(&local, &change, wall),
        }

        let minted = write(&local, change, ACTOR, reading, Stamp::default(), &rules);
        if minted.object.siblings().len() > self.rules.max_siblings {
            let detail =
                format!("the object has {} siblings: read them, then write with their context", local.siblings().len());
            return Err(Error::refused(ErrorCode::TooManySiblings, detail));
        }

        let answer = self.answer(id, &minted.object, minted.dot, false, counted, options, wall);
        state.objects.insert(id.clone(), minted.object);
        Ok(answer)
    }

    #[allow(clippy::too_many_arguments, reason = "each argument is part of the response")]
    fn answer(
        &self,
        id: &ObjectId,
        object: &Object,
        dot: Dot,
        replayed: bool,
        counted: Counted,
        options: &WriteOptions,
        now: Wall,
    ) -> WriteAnswer {
        let shown = object.is_only_sibling(dot) || options.return_body;
        WriteAnswer {
            context: shown.then(|| ContextToken(self.keys.sign(TokenKind::Context, id, object.context()))),
            floor: FloorToken(self.keys.sign(TokenKind::Floor, id, object.context())),
            etag: etag_of(object, now),
            sibling_count: u32::try_from(object.siblings().len()).unwrap_or(u32::MAX),
            siblings: options.return_body.then(|| views(object, now)),
            expires_at: object
                .siblings()
                .iter()
                .find(|sibling| sibling.dot == dot)
                .and_then(|s| s.payloads[0].expires_at),
            replayed,
            superseded: false,
            counted,
            explain: options.explain.then(Default::default),
        }
    }
}

impl Kv for MockKv {
    fn get(&self, id: ObjectId, options: ReadOptions) -> BoxFuture<'_, Result<ReadAnswer, Error>> {
        Box::pin(async move { self.read(&id, &options) })
    }

    fn submit(&self, request: WriteRequest) -> BoxFuture<'_, Result<WriteAnswer, Error>> {
        Box::pin(async move { self.write(request) })
    }

    fn list(&self, bucket: Bucket, options: ListOptions) -> BoxFuture<'_, Result<KeyPage, Error>> {
        Box::pin(async move { list::page(self, &bucket, &options) })
    }

    fn as_watch(&self) -> Option<&dyn WatchKv> {
        None
    }

    fn as_indexes(&self) -> Option<&dyn IndexKv> {
        Some(self)
    }

    fn changes(&self, bucket: Bucket, options: ChangeOptions) -> BoxFuture<'_, Result<ChangePage, Error>> {
        Box::pin(async move { self.read_changes(&bucket, options).await })
    }

    fn transact(&self, request: TransactionRequest) -> BoxFuture<'_, Result<TransactionAnswer, Error>> {
        Box::pin(async move { transaction::run(self, &request) })
    }

    fn bucket_defaults(&self, bucket: Bucket, _timeout: Duration) -> BoxFuture<'_, Result<BucketDefaults, Error>> {
        Box::pin(async move { self.state().buckets.defaults(&bucket, self.rules.reject_blind) })
    }

    fn change_bucket(&self, bucket: Bucket, change: BucketChange) -> BoxFuture<'_, Result<Confirmation, Error>> {
        Box::pin(async move {
            let mut state = self.state();
            let settings = match change {
                BucketChange::Ensure(named) => super::ensure::merge(state.buckets.document(&bucket), &named)?.into(),
                BucketChange::Replace(settings) => settings,
            };

            let has_data = state.objects.keys().any(|id| id.bucket == bucket);
            state.buckets.configure(bucket.clone(), settings, has_data)?;
            state.resolve_siblings(&bucket);
            Ok(Confirmation::Confirmed)
        })
    }

    /// The mock grants no leases, so every caller that misses runs its own loader.
    fn update_lease(&self, _: ObjectId, _: Lease, _: LeaseUpdate) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}

/// Returns the quorum counts for a read at `level`.
fn read_quorum(level: Level) -> Result<Counted, Error> {
    if level == Level::Any {
        return Err(Error::bad_parameter(LevelError::AnyReads.to_string()));
    }
    quorum_counts(level)
}

/// Returns the quorum counts for `level`, or an error if it cannot be satisfied.
fn quorum_counts(level: Level) -> Result<Counted, Error> {
    let needed = match level {
        Level::Count(n) => n,
        Level::One | Level::LocalOne | Level::Any => 1,
        Level::Two | Level::Quorum | Level::LocalQuorum | Level::EachQuorum => 2,
        Level::Three | Level::All => N,
    };
    if !(1..=N).contains(&needed) {
        return Err(Error::bad_parameter(format!("consistency level must be 1 to {N}, got {needed}")));
    }
    Ok(Counted { answered: needed.into(), needed: needed.into(), n: N.into(), layout: 1, sloppy: 0 })
}

/// Returns a write timeout error for use with [`MockKv::fail_next`].
#[must_use]
pub fn write_timeout() -> Error {
    Error {
        required: Some(2),
        answered: Some(1),
        n: Some(N.into()),
        ..Error::new(ErrorCode::WriteTimeout, Outcome::Unknown, "1 of 2 replicas answered in 1s")
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Lifetime, Value};
    use super::*;
    use crate::protocol::types::Key;

    fn id(key: &str) -> ObjectId {
        ObjectId::new(Bucket::new("b").unwrap(), Key::new(key.as_bytes().to_vec()).unwrap())
    }

    fn write_key(kv: &MockKv, value: Option<Value>, options: &WriteOptions) -> Result<WriteAnswer, Error> {
        kv.write(WriteRequest::new(id("k"), value).with_options(options.clone()))
    }

    fn put(kv: &MockKv, value: &str, context: Option<ContextToken>) -> Result<WriteAnswer, Error> {
        write_key(kv, Some(Value::from(value.to_owned())), &WriteOptions { context, ..WriteOptions::default() })
    }

    #[test]
    fn blind_writes_create_siblings_and_a_context_resolves_them() {
        let kv = MockKv::default();
        assert!(put(&kv, "1", None).unwrap().context.is_some());
        let second = put(&kv, "2", None).unwrap();
        assert_eq!((second.sibling_count, second.context), (2, None), "no context is issued for unseen siblings");
        let read = kv.read(&id("k"), &ReadOptions::default()).unwrap();
        assert_eq!(read.siblings.len(), 2);
        assert!(read.siblings[0].dot.stamp > read.siblings[1].dot.stamp);
        assert_eq!(put(&kv, "3", Some(read.context)).unwrap().sibling_count, 1);
    }

    #[tokio::test]
    async fn lww_bucket_keeps_only_the_latest_write() {
        let kv = Arc::new(MockKv::default());
        let bucket = kv.open_bucket("b").unwrap().json::<u32>();
        let stale = put(&kv, "1", None).unwrap().context;
        put(&kv, "2", None).unwrap();
        bucket.ensure(serde_json::json!({"mode": "lww"})).await.unwrap();
        assert_eq!(bucket.siblings("k").await.unwrap(), [2]);
        assert_eq!(put(&kv, "3", None).unwrap().sibling_count, 1);
        assert_eq!(put(&kv, "4", stale).unwrap().sibling_count, 1);

        let payload = payload_of(Some(Value::from("0".to_owned())), START);
        let older = Write { payload, supersedes: Supersedes::Seen, request: None };
        let older = write(&Object::new(), older, ActorId(1), Stamp::at(START), Stamp::default(), &Default::default());
        kv.merge(id("k"), &older.object);
        assert_eq!(bucket.siblings("k").await.unwrap(), [4]);

        let calls = kv.calls();
        bucket.put("k", &5).await.unwrap();
        assert_eq!(kv.calls(), calls + 1, "a put needs no read");
        assert!(bucket.ensure(serde_json::json!({"mode": "siblings"})).await.is_err());
    }

    #[test]
    fn a_floor_or_a_foreign_context_is_refused() {
        let kv = MockKv::default();
        let written = put(&kv, "1", None).unwrap();
        let code = |token: String| put(&kv, "2", Some(ContextToken(token))).unwrap_err().code;
        assert_eq!(code(written.floor.0), ErrorCode::BadContext);
        assert_eq!(
            code(kv.keys.sign(TokenKind::Context, &id("other"), kv.object(&id("k")).context())),
            ErrorCode::BadContext
        );
        assert_eq!(code("a".repeat(crate::protocol::causality::MAX_BATCH_CONTEXT_LEN + 1)), ErrorCode::ContextTooLarge);
        assert_eq!(kv.object(&id("k")).siblings().len(), 1);
    }

    #[test]
    fn session_floor_bypasses_a_stale_replica() {
        let kv = MockKv::default();
        put(&kv, "1", None).unwrap();
        kv.lag(&id("k"));
        let written = put(&kv, "2", None).unwrap();
        let read = |r, floor| kv.read(&id("k"), &ReadOptions { r, floor, ..ReadOptions::default() });
        assert_eq!(read(Level::One, None).unwrap().siblings.len(), 1, "the replica is stale");
        assert_eq!(read(Level::Quorum, None).unwrap().siblings.len(), 2, "a quorum includes a fresh replica");
        assert_eq!(read(Level::One, Some(written.floor.clone())).unwrap().siblings.len(), 2);
        let code = |floor: String| read(Level::One, Some(FloorToken(floor))).unwrap_err().code;
        assert_eq!(code(written.context.map_or_else(String::new, |context| context.0)), ErrorCode::BadFloor);
        let other = kv.keys.sign(TokenKind::Floor, &id("other"), kv.object(&id("k")).context());
        assert_eq!(code(other.clone()), ErrorCode::BadFloor);
        let options = WriteOptions { floor: Some(FloorToken(other)), ..WriteOptions::default() };
        assert_eq!(write_key(&kv, None, &options).unwrap_err().code, ErrorCode::BadFloor);
        assert_eq!(kv.object(&id("k")).siblings().len(), 2, "the rejected delete had no effect");
    }

    #[test]
    fn combined_floor_requires_all_its_parts() {
        let kv = MockKv::default();
        let first = put(&kv, "1", None).unwrap().floor;
        kv.lag(&id("k"));
        let second = put(&kv, "2", None).unwrap().floor;
        let read =
            |floor| kv.read(&id("k"), &ReadOptions { r: Level::One, floor: Some(floor), ..ReadOptions::default() });
        assert_eq!(read(first.clone()).unwrap().siblings.len(), 1);
        for both in [first.and(&second), second.and(&first)] {
            assert_eq!(read(both).unwrap().siblings.len(), 2);
        }
        assert_eq!(first.and(&first), first);
        let error = read(first.and(&FloorToken("nonsense".into()))).unwrap_err();
        assert_eq!(error.code, ErrorCode::BadFloor);
        let many = (0..9).fold(second.clone(), |many, _| FloorToken(format!("{},{}", many.0, first.0)));
        assert_eq!(read(many).unwrap_err().code, ErrorCode::BadFloor, "the number of combined floors is limited");
    }

    #[test]
    fn mock_validates_requests_like_a_real_node() {
        let kv = MockKv::default();
        put(&kv, "1", None).unwrap();
        let any = kv.read(&id("k"), &ReadOptions { r: Level::Any, ..ReadOptions::default() });
        assert_eq!(any.unwrap_err().code, ErrorCode::BadParameter);
        let any = list::page(&kv, &id("k").bucket, &ListOptions { r: Level::Any, ..ListOptions::default() });
        assert_eq!(any.unwrap_err().code, ErrorCode::BadParameter);
        let refused = |value: Value, key: usize| {
            let options = WriteOptions { idempotency_key: Some(vec![1; key].into()), ..WriteOptions::default() };
            write_key(&kv, Some(value), &options).map(|_| ()).map_err(|error| error.code)
        };
        assert_eq!(refused("2".into(), 0), Err(ErrorCode::BadParameter));
        assert_eq!(refused("2".into(), 256), Err(ErrorCode::BadParameter));
        let mut described = Value::from("2");
        described.meta.insert("m".to_owned(), "x".repeat(2048));
        assert_eq!(refused(described.clone(), 1), Err(ErrorCode::BadParameter));
        described.meta.insert("m".to_owned(), "x".repeat(2047));
        assert_eq!(refused(described, 1), Ok(()));
    }

    #[test]
    fn advancing_the_clock_expires_values() {
        let kv = MockKv::default();
        let options = WriteOptions { ttl: Lifetime::For(Duration::from_secs(60)), ..WriteOptions::default() };
        write_key(&kv, Some("1".into()), &options).unwrap();
        let seen = || kv.read(&id("k"), &ReadOptions::default()).unwrap().siblings.len();
        kv.advance(Duration::from_secs(59));
        assert_eq!(seen(), 1);
        kv.advance(Duration::from_secs(1));
        assert_eq!(seen(), 0);
    }

    #[test]
    fn a_blind_delete_supersedes_what_is_seen() {
        let kv = MockKv::default();
        put(&kv, "1", None).unwrap();
        put(&kv, "2", None).unwrap();
        assert_eq!(write_key(&kv, None, &WriteOptions::default()).unwrap().sibling_count, 1);
        let read = kv.read(&id("k"), &ReadOptions::default()).unwrap();
        assert!(read.siblings.is_empty() && read.etag.is_some());
        assert_eq!(put(&kv, "3", None).unwrap().sibling_count, 1, "a blind write supersedes tombstones");
    }

    #[test]
    fn scripted_failures_are_returned_in_order() {
        let kv = MockKv::default();
        kv.fail_next(write_timeout());
        kv.fail_next_after_applying(write_timeout());
        assert!(put(&kv, "1", None).is_err() && kv.is_empty());
        assert!(put(&kv, "2", None).is_err());
        assert_eq!(kv.object(&id("k")).siblings().len(), 1);
        assert!(put(&kv, "3", None).is_ok());
        assert_eq!(kv.calls(), 3);
        // A scripted failure also applies to a deduplicated retry.
        let again = WriteOptions { idempotency_key: Some("again".into()), ..WriteOptions::default() };
        assert!(write_key(&kv, Some("4".into()), &again).is_ok());
        kv.fail_next_after_applying(write_timeout());
        assert!(write_key(&kv, Some("4".into()), &again).is_err());
        assert!(write_key(&kv, Some("4".into()), &again).unwrap().replayed);
        kv.advance(Duration::from_secs(601));
        assert!(!write_key(&kv, Some("4".into()), &again).unwrap().replayed, "the idempotency key has expired");
    }
}
