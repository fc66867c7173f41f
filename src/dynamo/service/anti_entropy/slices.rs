//! Answers comparisons below the Merkle leaves from slices, which are kept between the requests about them.
//!
//! Each request names its range, so a slice that was dropped is simply scanned again. The layout is not checked: the
//! comparison of the leaves did that, and so does each repair.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::dynamo::peers::Caller;
use crate::dynamo::replica::{Replica, ReplicaError};
use crate::dynamo::service::DataService;
use crate::platform::env::Env;
use crate::platform::transport::messages::merkle::Descended;
use crate::platform::transport::messages::merkle_slices::{DescendSlice, DescendSliceReply, SliceOutcome};
use crate::protocol::merkle::{CompareParams, MerkleReply, MerkleResponder, Slice, SliceBudget, SliceRange};
use crate::protocol::types::StoreId;
use crate::protocol::types::sync::Mutex;

/// Memory for the slices of all peers.
const MAX_KEPT_BYTES: usize = 4 * SliceBudget::RESPONDER.bytes;
/// Time for which a slice is kept. A peer does not say when it has finished with one.
const KEEP_FOR: Duration = Duration::from_secs(15);

impl DataService {
    /// Registers the handler for comparisons of slices.
    pub(in crate::dynamo::service) fn serve_merkle_slices(&self) {
        let server =
            SliceServer { env: self.node().env.clone(), replica: self.node().replica.clone(), kept: Arc::default() };
        self.node().peers.register(server, |server, caller: Caller, request: DescendSlice| async move {
            DescendSliceReply { outcome: server.answer(caller.hello.store, &request).await.ok() }
        });
    }
}

/// The latest slice of each peer, oldest first.
type KeptSlices = VecDeque<(StoreId, Arc<Slice>)>;

#[derive(Clone)]
struct SliceServer {
    env: Env,
    replica: Replica,
    kept: Arc<Mutex<KeptSlices>>,
}

impl SliceServer {
    async fn answer(&self, peer: StoreId, request: &DescendSlice) -> Result<SliceOutcome, ReplicaError> {
        let compared = |reply: &MerkleReply| Ok(SliceOutcome::Compared(Descended::from(reply)));
        let Some((range, request)) = request.range().zip(request.descend.read()) else {
            return compared(&MerkleReply::Malformed);
        };
        let mut responder = match MerkleResponder::new(&request, self.replica.recovery().first_hour()) {
            Ok(responder) => responder,
            Err(reply) => return compared(&reply),
        };

        let slice = self.slice(peer, &range, &request.terms).await?;
        if *slice.range() != range
            && let Some(last) = &slice.range().through
        {
            return Ok(SliceOutcome::EndAt(last.clone()));
        }

        while let Some(plan) = responder.next_read() {
            responder.read(slice.read(&plan).as_ref());
        }
        compared(&responder.reply())
    }

    /// Returns the kept slice of `range`, or else scans and keeps as much of it as fits.
    async fn slice(
        &self,
        peer: StoreId,
        range: &SliceRange,
        params: &CompareParams,
    ) -> Result<Arc<Slice>, ReplicaError> {
        let latest = self.kept.lock().iter().find(|(owner, _)| *owner == peer).map(|(_, slice)| Arc::clone(slice));
        if let Some(slice) = latest.filter(|slice| slice.params() == params && slice.range() == range) {
            return Ok(slice);
        }

        let slice = Arc::new(self.replica.recovery().read_slice(range, params, SliceBudget::RESPONDER).await?);
        self.keep(peer, &slice);
        Ok(slice)
    }

    fn keep(&self, peer: StoreId, slice: &Arc<Slice>) {
        {
            let mut kept = self.kept.lock();
            kept.retain(|(owner, _)| *owner != peer);
            kept.push_back((peer, Arc::clone(slice)));
            while kept.iter().map(|(_, slice)| slice.bytes()).sum::<usize>() > MAX_KEPT_BYTES {
                kept.pop_front();
            }
        }

        let expiry = self.env.clock.sleep(KEEP_FOR);
        let kept = Arc::clone(&self.kept);
        let expired: Weak<Slice> = Arc::downgrade(slice);
        self.env.tasks.spawn(async move {
            expiry.await;
            kept.lock().retain(|(_, slice)| !std::ptr::eq(Arc::as_ptr(slice), expired.as_ptr()));
        });
    }
}
