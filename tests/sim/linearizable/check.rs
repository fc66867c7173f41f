//! Checks one key's history. Versions claim an order for the changes, so no search is needed: the checker tests that
//! real time, values and conditions agree with that order.

use quorate::{Condition, Version};

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Request {
    Read,
    /// A put of a value that no other request uses.
    Put {
        value: String,
        expires: bool,
    },
    Delete,
    /// An increment by one, on a key that has no other writes.
    Increment,
}

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Response {
    /// The key had or got this version. The value is `None` after a delete.
    State(Version, Option<String>),
    /// A read or a failed condition found no value.
    Absent,
    /// A failed condition found this version.
    Differs(Version),
    NotApplied,
    Unknown,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) condition: Option<Condition>,
    pub(super) response: Response,
    pub(super) began: u64,
    pub(super) ended: u64,
}

impl Call {
    fn version(&self) -> Option<Version> {
        match self.response {
            Response::State(version, _) | Response::Differs(version) => Some(version),
            _ => None,
        }
    }

    fn is_change(&self) -> bool {
        self.request != Request::Read && matches!(self.response, Response::State(..))
    }

    fn may_apply(&self) -> bool {
        self.is_change() || self.request != Request::Read && self.response == Response::Unknown
    }

    fn may_remove(&self) -> bool {
        self.may_apply() && matches!(self.request, Request::Delete | Request::Put { expires: true, .. })
    }
}

/// Returns the first violation in the history of one key.
pub(super) fn violation(calls: &[Call]) -> Option<String> {
    calls.iter().find_map(|call| {
        let rule = broken_order(call, calls).or_else(|| broken_value(call, calls));
        Some(format!("{}: {call:?}", rule.or_else(|| broken_condition(call, calls))?))
    })
}

/// Returns whether the value with `version` may have been deleted or have expired by the time `by`.
fn may_be_gone(version: Version, by: u64, calls: &[Call]) -> bool {
    calls.iter().any(|call| call.may_remove() && call.began <= by && call.version().is_none_or(|own| own >= version))
}

fn broken_order(call: &Call, calls: &[Call]) -> Option<&'static str> {
    let seen = calls.iter().filter(|earlier| earlier.ended < call.began).filter_map(Call::version).max()?;
    match call.version() {
        Some(version) if version < seen || version == seen && call.is_change() => Some("the version went back"),
        None if call.response == Response::Absent => {
            let mut later = calls.iter().filter(|later| later.began > call.ended);
            if !may_be_gone(seen, call.ended, calls) {
                return Some("a value vanished");
            }
            later.any(|later| later.version().is_some_and(|version| version <= seen)).then_some("a value came back")
        }
        _ => None,
    }
}

fn broken_value(call: &Call, calls: &[Call]) -> Option<&'static str> {
    let Response::State(version, value) = &call.response else { return None };
    for other in calls.iter().filter(|other| !std::ptr::eq(*other, call)) {
        let Response::State(other_version, other_value) = &other.response else { continue };
        if other_version == version && (other_value != value || call.is_change() && other.is_change()) {
            return Some("two states share a version");
        }
        if other_version < version && value.is_some() && other_value == value {
            return Some("a write was applied twice, or an increment was lost");
        }
    }
    let value = value.as_ref()?;
    let mut writes = calls.iter().filter(|write| write.may_apply() && write.began <= call.ended);
    let Ok(sum) = value.parse::<usize>() else {
        let is_source = |write: &Call| matches!(&write.request, Request::Put { value: put, .. } if put == value);
        return (!writes.any(is_source)).then_some("the value of a rejected write was read");
    };
    let certain = calls.iter().filter(|write| write.is_change() && write.version() <= Some(*version)).count();
    let unknown = writes.filter(|write| write.response == Response::Unknown).count();
    (!(certain..=certain + unknown).contains(&sum)).then_some("the counter differs from its increments")
}

fn broken_condition(call: &Call, calls: &[Call]) -> Option<&'static str> {
    let holds = match (call.condition?, &call.response) {
        (Condition::Version(expected), Response::Differs(found)) => expected != *found,
        (Condition::Absent, Response::Absent) => false,
        (condition, Response::State(version, _)) => {
            let previous = calls.iter().filter_map(Call::version).filter(|other| other < version).max();
            match condition {
                Condition::Version(expected) => previous == Some(expected),
                _ => previous.is_none_or(|previous| {
                    let others: Vec<_> = calls.iter().filter(|other| !std::ptr::eq(*other, call)).cloned().collect();
                    let between = |other: &&Call| other.version().is_none_or(|own| own < *version);
                    may_be_gone(previous, call.ended, &others.iter().filter(between).cloned().collect::<Vec<_>>())
                }),
            }
        }
        _ => true,
    };
    (!holds).then_some("a condition had the wrong result")
}
