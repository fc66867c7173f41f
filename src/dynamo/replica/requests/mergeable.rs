//! The storage step of an update to a counter, set or map.

use crate::dynamo::replica::shard::Shard;
use crate::dynamo::replica::{ClientWriteRequest, ReplicaError, VersionedWrite};
use crate::protocol::causality::mergeable::{Applied, Command, Rejection, Writer};
use crate::protocol::causality::{Object, digest_of_record, encode_object};
use crate::protocol::gc::GcState;
use crate::protocol::types::Stamp;

/// The reason why a client's write got no version. [`ReplicaError`] is a released type that cannot gain a variant.
#[derive(Clone, Debug)]
pub(crate) enum WriteFailure {
    Replica(ReplicaError),
    Rejected(Rejection),
}

impl From<ReplicaError> for WriteFailure {
    fn from(error: ReplicaError) -> Self {
        Self::Replica(error)
    }
}

impl From<WriteFailure> for ReplicaError {
    fn from(failure: WriteFailure) -> Self {
        match failure {
            WriteFailure::Replica(error) => error,
            WriteFailure::Rejected(rejection) => Self::Malformed(rejection.to_string()),
        }
    }
}

impl Shard {
    pub(super) fn apply_update(
        &self,
        local: &Object,
        request: &ClientWriteRequest,
        command: &Command,
        writer: Writer,
    ) -> Result<VersionedWrite, WriteFailure> {
        let (object, dot, replayed) = match command.apply(local, &request.write, writer) {
            Err(rejection) => return Err(WriteFailure::Rejected(rejection)),
            Ok(Applied::Replayed(dot)) => (local.clone(), dot, true),
            Ok(Applied::Written(minted)) if minted.dot.stamp == Stamp(u64::MAX) => {
                return Err(ReplicaError::EndOfTime.into());
            }
            Ok(Applied::Written(minted)) => {
                let (object, _) =
                    self.gc_states.strip_collected(&request.place, minted.object, GcState::strip_outgoing);
                (object, minted.dot, false)
            }
        };
        let record = encode_object(&object);
        if !replayed {
            if record.len() > request.max_object && object.siblings().len() > local.siblings().len() {
                return Err(ReplicaError::ObjectTooLarge { bytes: record.len(), most: request.max_object }.into());
            }
            self.metrics.replica.minted.inc();
        }
        let digest = digest_of_record(&record);
        let epoch = self.epoch(request.place.partition);
        Ok(VersionedWrite { object, record, digest, dot, replayed, epoch })
    }
}
