//! Tells a waiting node what its admission waits for, and what an operator can do about it.

use std::fmt;

use super::LayoutSnapshot;
use crate::dynamo::peers::UpSet;
use crate::kv::admin::plans::quoted;
use crate::protocol::ring::auto::JoinDeclined;

/// The reason that a reachable node is not a member yet.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinWait {
    #[error("{0}")]
    NoMajority(MissingMajority),
    #[error("node.membership.auto_join is off on it or on a member, so run `quorate layout plan {0}`")]
    NeedsPlan(String),
    #[error("{0}")]
    Declined(JoinDeclined),
    #[error("layout {0} must complete first; `quorate layout show` on a member names what it waits for")]
    ChangeInProgress(u64),
    #[error("that needs {0}, which is down or cannot store data; start or repair it")]
    NeedsMembers(String),
    #[error("the members admit it automatically; if this lasts, run `quorate status` on one of them")]
    Nothing,
}

impl JoinWait {
    pub(super) fn needs_plan(snapshot: &LayoutSnapshot, name: &str) -> Self {
        let is_taken = snapshot.newest().members().iter().any(|member| member.name == name);
        let name = quoted(name);
        Self::NeedsPlan(if is_taken { format!("--replace {name}={name}") } else { format!("--add {name}") })
    }
}

/// The reason that this node cannot change the layout: it reaches too few voters.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct MissingMajority {
    unreachable: Vec<String>,
    /// Whether this node votes. A joiner that is cut off must not be told to force out the cluster that it joins.
    is_voter: bool,
    is_fleet: bool,
}

impl MissingMajority {
    pub(crate) fn find(snapshot: &LayoutSnapshot, up: &UpSet) -> Option<Self> {
        if snapshot.reaches_majority(up) {
            return None;
        }

        let down = snapshot.other_members().filter(|member| !up.is_up(member.store));
        Some(Self {
            unreachable: down.map(|member| member.name.clone()).collect(),
            is_voter: snapshot.is_voter(),
            is_fleet: snapshot.newest().fleet().is_some(),
        })
    }
}

impl fmt::Display for MissingMajority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_fleet {
            return write!(
                f,
                "the layout cannot change while no majority of the voting members is reachable; check the network to {}. \
                 If they have stopped, the fleet recovers once the seeds no longer list them",
                self.unreachable.join(", ")
            );
        }
        write!(
            f,
            "the layout cannot change while no majority of the voting members is reachable; check the network, or start \
             {} with the old data",
            self.unreachable.join(", ")
        )?;
        if !self.is_voter {
            return Ok(());
        }
        let gone: Vec<String> = self.unreachable.iter().map(|name| format!("--gone {}", quoted(name))).collect();
        write!(
            f,
            "; only if that is permanently lost, run `quorate layout force {} --accept-data-loss` on a surviving member",
            gone.join(" ")
        )
    }
}
