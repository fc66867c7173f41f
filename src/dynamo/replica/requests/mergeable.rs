//! The storage step of an update to a counter, set or map.

use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{LocalWrite, ReplicaError, VersionedWrite};
use crate::protocol::causality::Object;
use crate::protocol::causality::mergeable::{Applied, Command, Writer};
use crate::protocol::gc::GcState;
use crate::protocol::types::Stamp;

impl Shard {
    pub(super) fn apply_update(
        &self,
        local: &Object,
        write: &LocalWrite,
        command: &Command,
        writer: Writer,
    ) -> Result<VersionedWrite, ReplicaError> {
        let epoch = self.epoch(write.place.partition);
        let minted = match command.apply(local, &write.change, writer).map_err(ReplicaError::Rejected)? {
            Applied::Replayed(dot) => return Ok(VersionedWrite::encode(local.clone(), dot, true, epoch)),
            Applied::Written(minted) => minted,
        };
        if minted.dot.stamp == Stamp(u64::MAX) {
            return Err(ReplicaError::EndOfTime);
        }

        let (object, _) = self.gc_states.strip_collected(&write.place, minted.object, GcState::strip_outgoing);
        let versioned = VersionedWrite::encode(object, minted.dot, false, epoch);
        if versioned.record.len() > write.max_object
            && versioned.object.siblings().len() > local.siblings().len()
            && let bytes = versioned.object.entry_bytes()
            && bytes > write.max_object
        {
            return Err(ReplicaError::ObjectTooLarge { bytes, most: write.max_object });
        }

        self.metrics.replica.minted.inc();
        Ok(versioned)
    }
}
