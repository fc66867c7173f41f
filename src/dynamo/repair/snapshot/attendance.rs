//! Chooses the members that take part in each attempt at a snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::error::AttemptError;
use crate::protocol::ring::Layout;
use crate::protocol::types::StoreId;

/// Number of failed attempts after which a snapshot of a majority is given up.
const MAX_FAILURES: u32 = 6;
/// Number of attempts that a member may fail before it is left out.
const CHANCES: usize = 2;

/// The members that a snapshot needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Required {
    All,
    /// A majority of each partition's owners.
    #[cfg_attr(not(feature = "http"), allow(dead_code, reason = "only the admin API begins backups"))]
    Majority,
}

pub(super) struct Attendance {
    required: Required,
    failures: u32,
    /// The causes of each member's failures, by its name.
    causes: BTreeMap<String, Vec<String>>,
}

impl Attendance {
    pub(super) const fn new(required: Required) -> Self {
        Self { required, failures: 0, causes: BTreeMap::new() }
    }

    pub(super) fn needs_all(&self) -> bool {
        self.required == Required::All
    }

    /// Returns the members of `newest` that the next attempt leaves out. `recorded` is the snapshot's layout.
    pub(super) fn absent(
        &self,
        newest: &Layout,
        recorded: &Layout,
        is_up: impl Fn(StoreId) -> bool,
    ) -> Result<BTreeSet<StoreId>, AttemptError> {
        let mut absent = BTreeSet::new();
        let mut reasons = Vec::new();
        for member in newest.members() {
            let reason = match self.causes.get(&member.name).and_then(|causes| causes.get(CHANCES - 1)) {
                Some(cause) => cause.clone(),
                None if is_up(member.store) => continue,
                None if self.needs_all() => return Err(AttemptError::MemberDown(member.name.clone())),
                None => format!("{} is down", member.name),
            };
            absent.insert(member.store);
            reasons.push(reason);
        }

        let mut missing = absent.clone();
        for removed in recorded.members().iter().filter(|member| newest.member_by_store(member.store).is_none()) {
            missing.insert(removed.store);
            reasons.push(format!("the data of {} is being rebuilt", removed.name));
        }

        reasons.sort();
        recorded.check_majority_without(&missing).map_err(|lack| AttemptError::TooManyAbsent { reasons, lack })?;
        Ok(absent)
    }

    /// Records a failed attempt, and returns whether to make another.
    pub(super) fn retries_after(&mut self, error: &AttemptError) -> bool {
        match error {
            AttemptError::TooSlow { .. } if self.needs_all() => {}
            _ if self.needs_all() => return false,
            AttemptError::TooSlow { members } => {
                for member in members {
                    self.causes.entry(member.clone()).or_default().push(format!("{member} is too slow"));
                }
            }
            AttemptError::HungDisks(members) => {
                for member in members {
                    self.causes.insert(member.clone(), vec![format!("the disk of {member} is hung"); CHANCES]);
                }
            }
            AttemptError::StepFailed { member, .. } | AttemptError::Unreachable { member, .. } => {
                self.causes.entry(member.clone()).or_default().push(error.to_string());
            }
            AttemptError::AbsentMemberActive(_) | AttemptError::SlotsUnreadable => {}
            _ => return false,
        }

        self.failures += 1;
        self.failures < MAX_FAILURES
    }
}
