//! Forces a layout without consensus, after a majority of voters is permanently lost.
//!
//! Paxos then cannot change membership. The operator lists all lost members, and one survivor appends a layout without
//! them, which spreads like any other.
//!
//! **Safety depends on the operator's claim** that those members have stopped forever and have not chosen another
//! successor. Four rules limit the risk:
//!
//! 1. The remaining voters must be fewer than a majority. A rolled-back voter does not count, since its recovery needs
//!    replies from the lost members.
//! 2. Every listed member must be down. Every other member must be up and have no newer layout than this node.
//! 3. The layout depends only on the newest layout and the listed members, so the same command gives the same layout on
//!    any node. Different commands cause a `ChainError::Fork`.
//! 4. The listed stores are rejected permanently if they return.
//!
//! Acknowledged writes may be lost, so [`Consent::accept_data_loss`](super::Consent) is always required.

use std::collections::BTreeMap;

use super::{Plan, PlanError, PlanInputs, build_plan, is_up, resolve_dead_members};
use crate::protocol::ring::ChainView;
use crate::protocol::ring::changes::change;
use crate::protocol::ring::changes::fleet::LossMark;

/// Plans the successor without the members in `gone`, for a cluster that has lost a majority of its voters.
pub fn force(view: ChainView<'_>, facts: &PlanInputs<'_>, gone: &[String]) -> Result<Plan, PlanError> {
    let newest = view.chain.newest();
    let gone = resolve_dead_members(view, facts, gone)?;
    let deciders = view.chain.voters();
    let left = deciders.iter().map(|(_, store)| *store).filter(|store| !gone.contains(store));
    let left = left.filter(|store| is_up(view, facts, *store) && !facts.silent.contains(store)).count();
    if left > deciders.len() / 2 {
        return Err(PlanError::MajorityLives { left, deciders: deciders.len() });
    }

    for member in newest.members().iter().filter(|member| !gone.contains(&member.store)) {
        if !is_up(view, facts, member.store) {
            return Err(PlanError::Unheard { name: member.name.clone() });
        }
        let version = (facts.knows)(member.store);
        if version > newest.version() {
            return Err(PlanError::Ahead { name: member.name.clone(), version, newest: newest.version() });
        }
    }

    // In a fleet, the operator's consent already accepts the loss.
    let next = change::skip(view.chain, &gone)?.into_forced(LossMark::Open)?;
    build_plan(view, facts, next, BTreeMap::new())
}
