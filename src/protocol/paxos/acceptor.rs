//! The Paxos acceptor.

use bytes::Bytes;

use super::{Accept, Accepted, Decided, DecisionId, Electorate, Prepare, Record, Reply, Request};
use crate::protocol::types::StoreId;

/// One store's acceptor state for one Paxos instance.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Acceptor {
    decision: DecisionId,
    record: Record,
    decided: Option<Decided>,
}

/// Result of an acceptor handling a request.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[must_use]
pub enum AcceptorStep {
    /// The state is unchanged, and the reply can be sent immediately.
    Answer(Acceptor, Reply),
    /// The state must be flushed before replying.
    Flush(Unflushed),
}

/// An acceptor whose new state awaits a flush. It owns the acceptor and the reply, so no other request can be handled
/// and no reply sent until the state is on disk.
///
/// If the flush fails, drop this value and reload the acceptor from disk (`Record::decode`, [`Acceptor::new`]).
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
#[must_use]
pub struct Unflushed {
    acceptor: Acceptor,
    reply: Reply,
}

impl Unflushed {
    /// Returns the record to flush in place of the stored one.
    #[must_use]
    pub const fn record(&self) -> &Record {
        &self.acceptor.record
    }

    /// Releases the acceptor and its reply. Call only after the record is flushed.
    #[must_use]
    pub fn flushed(self) -> (Acceptor, Reply) {
        (self.acceptor, self.reply)
    }
}

impl Acceptor {
    /// Creates an acceptor from its stored record, or from a default record if there is none. Returns `None` if `me` is
    /// not in the electorate; a wiped or restored disk has a new store id and cannot vote for the old one.
    #[must_use]
    pub fn new(me: StoreId, decision: DecisionId, electorate: &Electorate, record: Record) -> Option<Self> {
        electorate.has(me).then_some(Self { decision, record, decided: None })
    }

    /// Returns the decision, if this acceptor has learned it.
    #[must_use]
    pub const fn decided(&self) -> Option<&Decided> {
        self.decided.as_ref()
    }

    /// Records the decision, which becomes the reply to all later requests.
    pub fn learn(&mut self, decided: Decided) {
        if decided.decision == self.decision {
            self.decided = Some(decided);
        }
    }

    /// Handles a prepare or accept request.
    ///
    /// `attest` supplies bytes that are flushed with the first accept and repeated in later ones. For layouts this is
    /// the store's `sync_ack` version, which must not advance in older layouts afterwards
    /// (`docs/internals/algorithm.md`). The caller must therefore keep its tracker unchanged until the flush.
    pub fn receive(self, request: &Request, attest: impl FnOnce() -> Bytes) -> AcceptorStep {
        if request.decision() != self.decision {
            return AcceptorStep::Answer(self, Reply::OtherDecision);
        }
        if let Some(decided) = self.decided.clone() {
            return AcceptorStep::Answer(self, Reply::Decided(decided));
        }

        let ballot = request.ballot();
        if let Some(highest) = self.record.promised.filter(|promised| *promised > ballot) {
            return AcceptorStep::Answer(self, Reply::Refused { ballot, highest });
        }
        match request {
            Request::Prepare(prepare) => self.promise(prepare),
            Request::Accept(accept) => self.accept(accept, attest),
        }
    }

    fn promise(mut self, prepare: &Prepare) -> AcceptorStep {
        let ballot = prepare.ballot;
        let reply = Reply::Promised { ballot, accepted: self.record.accepted.clone() };
        if self.record.promised == Some(ballot) {
            return AcceptorStep::Answer(self, reply);
        }
        self.record.promised = Some(ballot);
        AcceptorStep::Flush(Unflushed { acceptor: self, reply })
    }

    fn accept(mut self, accept: &Accept, attest: impl FnOnce() -> Bytes) -> AcceptorStep {
        let Accept { ballot, ref value, .. } = *accept;
        let before = self.record.accepted.as_ref().filter(|before| before.ballot == ballot);
        if before.is_some_and(|before| before.value != *value) {
            // A correct proposer never sends two values under one ballot. Keep the first.
            return AcceptorStep::Answer(self, Reply::Refused { ballot, highest: ballot });
        }

        let repeated = before.is_some();
        let attestation = self.record.attestation.get_or_insert_with(attest).clone();
        let reply = Reply::Accepted { ballot, value: value.hash(), attestation };
        if repeated {
            return AcceptorStep::Answer(self, reply);
        }

        self.record.promised = Some(ballot);
        self.record.accepted = Some(Accepted { ballot, value: value.clone() });
        AcceptorStep::Flush(Unflushed { acceptor: self, reply })
    }
}
