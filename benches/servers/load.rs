//! The closed-loop load generator: each connection sends its next request when the previous one has succeeded.

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use futures_util::stream::{FuturesUnordered, TryStreamExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rand_distr::Zipf;
use tokio::time::{sleep, timeout};

use crate::Result;
use crate::client::{Client, Protocol, RequestError};
use crate::measurement::Measurement;

pub(crate) const CONNECTIONS: u64 = 64;
const YCSB_SKEW: f64 = 0.99;
const RETRY_DELAY: Duration = Duration::from_millis(50);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// Values are random slices of these random bytes, so a block of several values does not compress either.
static RANDOM_BYTES: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; 16 << 20];
    StdRng::seed_from_u64(0).fill(&mut bytes[..]);
    bytes
});

#[derive(Clone, Copy)]
pub(crate) enum Mix {
    /// Writes of new keys.
    Insert,
    /// Reads spread evenly over all keys.
    UniformRead,
    /// Reads and updates of existing keys, with Zipfian popularity.
    Ycsb { update_share: f64 },
}

/// A period of load, which ends at whichever limit it reaches first.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) mix: Mix,
    pub(crate) max_time: Duration,
    pub(crate) max_writes: u64,
}

impl Load {
    pub(crate) fn insert(keys: u64) -> Self {
        Self { mix: Mix::Insert, max_time: Duration::MAX, max_writes: keys }
    }

    pub(crate) fn read(max_time: Duration) -> Self {
        Self { mix: Mix::UniformRead, max_time, max_writes: u64::MAX }
    }
}

/// Returns the key with a number. An odd multiplier scatters the keys without collisions.
pub(crate) fn key(index: u64) -> String {
    format!("user{:016x}", index.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Returns the value with a number.
pub(crate) fn value(index: u64, size: usize) -> &'static [u8] {
    &RANDOM_BYTES[index as usize % (RANDOM_BYTES.len() / size) * size..][..size]
}

/// The source of one cluster's requests. All generators start from the same seed.
pub(crate) struct Generator {
    value_size: usize,
    keys: Cell<u64>,
    random: RefCell<StdRng>,
}

struct Request {
    key: String,
    /// The value to write, or `None` for a read.
    value: Option<&'static [u8]>,
}

impl Generator {
    pub(crate) fn new(value_size: usize) -> Self {
        LazyLock::force(&RANDOM_BYTES);
        Self { value_size, keys: Cell::new(0), random: RefCell::new(StdRng::seed_from_u64(1)) }
    }

    /// Applies a load and returns the client's part of the measurement.
    pub(crate) async fn run(&self, protocol: Protocol, port: u16, load: Load) -> Result<Measurement> {
        let mut clients = Vec::new();
        for _ in 0..CONNECTIONS {
            clients.push(Client::connect(protocol, port).await?);
        }
        let popularity = Zipf::new(self.keys.get().max(1) as f64, YCSB_SKEW)?;
        let (measurement, started) = (RefCell::new(Measurement::default()), Instant::now());
        let drive = async |mut client: Client| -> Result<()> {
            while started.elapsed() < load.max_time && measurement.borrow().writes < load.max_writes {
                let (request, sent) = (self.next_request(load.mix, popularity), Instant::now());
                measurement.borrow_mut().writes += u64::from(request.value.is_some());
                timeout(REQUEST_DEADLINE, self.send(&mut client, &request, &measurement))
                    .await
                    .map_err(|_| format!("a request did not succeed within {REQUEST_DEADLINE:?}"))??;
                measurement.borrow_mut().latencies.push(sent.elapsed());
            }
            Ok(())
        };
        clients.into_iter().map(&drive).collect::<FuturesUnordered<_>>().try_collect::<()>().await?;
        Ok(Measurement { elapsed: started.elapsed(), ..measurement.take() })
    }

    fn next_request(&self, mix: Mix, popularity: Zipf<f64>) -> Request {
        let mut random = self.random.borrow_mut();
        let (index, is_write) = match mix {
            Mix::Insert => (self.keys.replace(self.keys.get() + 1), true),
            Mix::UniformRead => (random.random_range(0..self.keys.get()), false),
            Mix::Ycsb { update_share } => (random.sample(popularity) as u64 - 1, random.random_bool(update_share)),
        };
        let offset = random.random_range(0..RANDOM_BYTES.len() - self.value_size);
        Request { key: key(index), value: is_write.then(|| &RANDOM_BYTES[offset..][..self.value_size]) }
    }

    /// Sends a request, retrying and counting timeouts and rejections.
    async fn send(&self, client: &mut Client, request: &Request, measurement: &RefCell<Measurement>) -> Result<()> {
        loop {
            let result = match request.value {
                Some(value) => client.put(&request.key, value).await,
                None => client.get(&request.key, self.value_size).await,
            };
            let Err(RequestError::Unavailable(reason)) = result else { return Ok(result?) };
            if measurement.borrow().errors == 0 {
                eprintln!("retrying after an error: {reason}");
            }
            measurement.borrow_mut().errors += 1;
            sleep(RETRY_DELAY).await;
        }
    }
}
