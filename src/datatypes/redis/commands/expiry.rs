//! Commands for a key's expiry.

use std::time::Duration;

use bytes::Bytes;

use super::args::{Keyword, integer};
use crate::datatypes::redis::error::{CommandError, Outcome, excerpt};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;
use crate::protocol::causality::mergeable::LONG_AGO;
use crate::protocol::types::Wall;

/// The longest time to live of any value. HTTP and `quorate import` would refuse to write a later expiry back.
const LONGEST_TTL: Duration = Duration::from_secs(3650 * 86_400);

/// The meaning of a number that gives an expiry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeFormat {
    const fn unit_ms(self) -> i64 {
        if matches!(self, Self::Seconds | Self::UnixSeconds) { 1000 } else { 1 }
    }

    const fn origin_ms(self, now: Wall) -> i64 {
        if matches!(self, Self::Seconds | Self::Millis) { now.0 as i64 } else { 0 }
    }

    /// Converts a number to milliseconds since the Unix epoch, unless that overflows.
    fn to_unix_ms(self, number: i64, now: Wall) -> Option<i64> {
        number.checked_mul(self.unit_ms())?.checked_add(self.origin_ms(now))
    }

    /// Parses the expiry option of a string command, which must be positive.
    pub(super) fn parse_positive(self, arg: &[u8], now: Wall, command: &'static str) -> Outcome<Wall> {
        let at = Some(integer(arg)?).filter(|number| *number > 0).and_then(|number| self.to_unix_ms(number, now));
        check_range(Wall(at.ok_or(CommandError::InvalidExpiry(command))?.unsigned_abs()), now)
    }
}

/// Refuses an expiry that is too far ahead. If the time is unknown, the caller discards any change that has an expiry.
fn check_range(at: Wall, now: Wall) -> Outcome<Wall> {
    if at > now + LONGEST_TTL && now != LONG_AGO { Err(CommandError::ExpiryTooLate) } else { Ok(at) }
}

pub(super) fn expire(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    set_expiry(slot, args, TimeFormat::Seconds, "expire")
}

pub(super) fn pexpire(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    set_expiry(slot, args, TimeFormat::Millis, "pexpire")
}

pub(super) fn expireat(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    set_expiry(slot, args, TimeFormat::UnixSeconds, "expireat")
}

pub(super) fn pexpireat(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    set_expiry(slot, args, TimeFormat::UnixMillis, "pexpireat")
}

fn set_expiry(slot: &mut Slot<'_>, args: &[Bytes], format: TimeFormat, command: &'static str) -> Outcome {
    let mut nx = false;
    let mut xx = false;
    let mut gt = false;
    let mut lt = false;
    for option in &args[1..] {
        match &*Keyword::of(option) {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => return Err(CommandError::UnknownOption(excerpt(option, 128))),
        }
    }
    if nx && (xx || gt || lt) {
        return Err(CommandError::Invalid("NX and XX, GT or LT options at the same time are not compatible"));
    }
    if gt && lt {
        return Err(CommandError::Invalid("GT and LT options at the same time are not compatible"));
    }
    let at = format.to_unix_ms(integer(&args[0])?, slot.now).ok_or(CommandError::InvalidExpiry(command))?;
    let at = check_range(Wall(at.try_into().unwrap_or(0)), slot.now)?;
    let is_excluded = match slot.expires_at() {
        Some(current) => nx || (gt && at <= current) || (lt && at >= current),
        None => xx || gt,
    };
    let applies = slot.exists() && !is_excluded;
    if applies {
        slot.set_expiry(Some(at));
    }
    Ok(Reply::flag(applies))
}

pub(super) fn persist(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    let had_expiry = slot.expires_at().is_some();
    slot.set_expiry(None);
    Ok(Reply::flag(had_expiry))
}

pub(super) fn ttl(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(report(slot, TimeFormat::Seconds))
}

pub(super) fn pttl(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(report(slot, TimeFormat::Millis))
}

pub(super) fn expiretime(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(report(slot, TimeFormat::UnixSeconds))
}

pub(super) fn pexpiretime(slot: &mut Slot<'_>, _: &[Bytes]) -> Outcome {
    Ok(report(slot, TimeFormat::UnixMillis))
}

fn report(slot: &Slot<'_>, format: TimeFormat) -> Reply {
    let Some(Wall(at)) = slot.expires_at() else { return Reply::Integer(if slot.exists() { -1 } else { -2 }) };
    let millis = i64::try_from(at).unwrap_or(i64::MAX).saturating_sub(format.origin_ms(slot.now)).max(0);
    Reply::Integer(millis.saturating_add(format.unit_ms() / 2) / format.unit_ms())
}
