//! Sends rounds of concurrent calls to a few keys of a cache, and checks their histories (I-CACHE-ORDER, I-CACHE-FRESH).

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::platform::env::Entropy;
use quorate::{BucketHandle, Bytes, HandleError};

const KEYS: [&str; 3] = ["a", "b", "c"];
const CALLS_PER_ROUND: u64 = 8;
/// The amount that an update adds. A round's increments add less, and its new values differ by more.
const UPDATE_STEP: u64 = 10;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Request {
    Put(u64),
    Delete,
    PutIfAbsent(u64),
    Increment,
    Touch,
    Update,
    Load(u64),
    Get,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Reply {
    Done,
    Refused,
    Value(Option<u64>),
}

#[derive(Clone, Copy, Debug)]
struct Call {
    request: Request,
    reply: Reply,
    began: u64,
    ended: u64,
}

fn bytes(number: u64) -> Bytes {
    number.to_string().into()
}

fn number(bytes: &Bytes) -> u64 {
    std::str::from_utf8(bytes).unwrap().parse().unwrap()
}

impl Request {
    async fn send(self, cache: &BucketHandle, key: &str) -> Result<Reply, HandleError> {
        let value = |found: Option<Bytes>| Reply::Value(found.as_ref().map(number));
        let sent = match self {
            Self::Put(new) => cache.put(key, bytes(new)).await.map(|()| Reply::Done),
            Self::Delete => cache.delete(key).await.map(|()| Reply::Done),
            Self::PutIfAbsent(new) => cache.put_if_absent(key, bytes(new)).await.map(|_| Reply::Done),
            Self::Increment => cache.increment(key, 1).await.map(|sum| Reply::Value(sum.try_into().ok())),
            Self::Touch => cache.touch(key).await.map(|found| if found { Reply::Done } else { Reply::Refused }),
            Self::Update => {
                let add = |old: Vec<Bytes>| bytes(old.first().map_or(0, number) + UPDATE_STEP);
                cache.update(key, add).await.map(Some).map(value)
            }
            Self::Load(new) => {
                Ok(value(cache.get_or_load(key, async { Ok::<_, std::io::Error>(Some(bytes(new))) }).await.unwrap()))
            }
            Self::Get => cache.get(key).await.map(value),
        };
        match sent {
            Err(HandleError::ConditionFailed { .. }) => Ok(Reply::Refused),
            sent => sent,
        }
    }
}

impl Call {
    fn is_read(&self) -> bool {
        match self.request {
            Request::Load(own) => self.reply != Reply::Value(Some(own)),
            request => request == Request::Get,
        }
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.began < other.ended && other.began < self.ended
    }

    /// Returns the next value of a single copy of the key, if that copy would give the write's reply.
    fn apply(&self, value: Option<u64>) -> Option<Option<u64>> {
        let add = |step| Some(value.unwrap_or(0) + step);
        let (reply, next) = match (self.request, value) {
            (Request::Put(new), _) | (Request::PutIfAbsent(new), None) => (Reply::Done, Some(new)),
            (Request::Delete, _) => (Reply::Done, None),
            (Request::PutIfAbsent(_), Some(_)) | (Request::Touch, None) => (Reply::Refused, value),
            (Request::Touch, Some(_)) => (Reply::Done, value),
            (Request::Increment, _) => (Reply::Value(add(1)), add(1)),
            (Request::Update, _) => (Reply::Value(add(UPDATE_STEP)), add(UPDATE_STEP)),
            (Request::Load(new), None) => (Reply::Value(Some(new)), Some(new)),
            (Request::Load(_) | Request::Get, _) => return None,
        };
        (reply == self.reply).then_some(next)
    }
}

/// The calls of one round for one key, and its values before and after.
#[derive(Debug)]
struct History {
    first: Option<u64>,
    calls: Vec<Call>,
    last: Option<u64>,
}

impl History {
    /// Returns whether the `remaining` writes can follow those in `order`, each of which has the value that it left.
    fn can_complete(&self, order: &mut Vec<(Call, Option<u64>)>, remaining: &[Call]) -> bool {
        let value = order.last().map_or(self.first, |(_, value)| *value);
        if remaining.is_empty() {
            let mut reads = self.calls.iter().filter(|call| call.is_read());
            return value == self.last && reads.all(|read| self.is_fresh(read, order));
        }

        remaining.iter().enumerate().any(|(at, call)| {
            let others = [&remaining[..at], &remaining[at + 1..]].concat();
            if self.may_be_revoked(call) && self.can_complete(order, &others) {
                return true;
            }

            let Some(next) = call.apply(value).filter(|_| others.iter().all(|other| other.ended > call.began)) else {
                return false;
            };
            order.push((*call, next));
            let is_complete = self.can_complete(order, &others);
            order.pop();
            is_complete
        })
    }

    /// A concurrent write keeps a load from storing its value.
    fn may_be_revoked(&self, load: &Call) -> bool {
        let is_rival = |other: &Call| other.began != load.began && !other.is_read() && other.overlaps(load);
        matches!(load.request, Request::Load(_)) && self.calls.iter().any(is_rival)
    }

    /// Returns whether a read shows the last write that was acknowledged before it, a later one, or a load that it shared.
    fn is_fresh(&self, read: &Call, order: &[(Call, Option<u64>)]) -> bool {
        // A load is itself a read. It can follow a delete that the first owner has, and that is still on its way to the others.
        let is_write = |call: &Call| call.reply != Reply::Refused && !matches!(call.request, Request::Load(_));
        let acknowledged = order.iter().rposition(|(call, _)| call.ended < read.began && is_write(call));
        let later = order[acknowledged.unwrap_or(0)..].iter().filter(|(write, _)| write.began < read.ended);
        let mut allowed = later.map(|(_, value)| *value).chain(acknowledged.is_none().then_some(self.first));

        let is_shared =
            |load: &Call| matches!(load.request, Request::Load(_)) && !load.is_read() && load.overlaps(read);
        allowed.any(|value| read.reply == Reply::Value(value))
            || self.calls.iter().any(|load| is_shared(load) && load.reply == read.reply)
    }
}

/// Runs the rounds through `caches`, which has a handle on each node. Each call first sleeps for up to three milliseconds.
pub(crate) async fn check_rounds(caches: &[BucketHandle], seed: u64, rounds: u64, sleep: impl AsyncFn(Duration)) {
    let (random, events) = (Entropy::seeded(seed), AtomicU64::new(0));
    let now = || events.fetch_add(1, Ordering::SeqCst);

    let call = async |key: &str, new: u64| {
        use Request::{Delete, Get, Increment, Load, Put, PutIfAbsent, Touch, Update};
        let requests = [Put(new), Delete, Delete, PutIfAbsent(new), Increment, Touch, Update, Load(new), Get];
        let request = requests[random.below(requests.len() as u64) as usize];
        let cache = &caches[random.below(caches.len() as u64) as usize];
        sleep(Duration::from_micros(random.below(3000))).await;

        let began = now();
        let reply = request.send(cache, key).await.unwrap_or_else(|error| panic!("{request:?}: {error}"));
        Call { request, reply, began, ended: now() }
    };

    let check_key = async |key: &str| {
        let mut first = None;
        for round in 0..rounds {
            let new_value = |client| (round * CALLS_PER_ROUND + client + 1) * 1_000_000;
            let calls = join_all((0..CALLS_PER_ROUND).map(|client| call(key, new_value(client)))).await;
            let reads =
                join_all(caches.iter().map(async |cache| cache.get(key).await.unwrap().as_ref().map(number))).await;

            let history = History { first, calls, last: reads[0] };
            let writes: Vec<_> = history.calls.iter().copied().filter(|call| !call.is_read()).collect();
            assert!(reads.iter().all(|read| *read == history.last), "seed {seed}: {reads:?} after {history:?}");
            assert!(history.can_complete(&mut Vec::new(), &writes), "seed {seed}: no order explains {history:?}");
            first = history.last;
        }
    };
    join_all(KEYS.map(check_key)).await;
}
