//! `XGROUP`, which creates and removes consumer groups and their consumers.

use bytes::Bytes;

use super::{name, parse_bound, parse_id};
use crate::datatypes::redis::collection::stream::{Group, Stream};
use crate::datatypes::redis::commands::args::{Keyword, integer};
use crate::datatypes::redis::error::{CommandError, Outcome};
use crate::datatypes::redis::reply::Reply;
use crate::datatypes::redis::slot::Slot;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subcommand {
    Create,
    SetId,
    Destroy,
    CreateConsumer,
    DeleteConsumer,
}

impl Subcommand {
    fn parse(args: &[Bytes]) -> Outcome<Self> {
        let (subcommand, name, fits) = match &*Keyword::of(&args[0]) {
            b"create" => (Self::Create, "xgroup|create", args.len() >= 4),
            b"setid" => (Self::SetId, "xgroup|setid", args.len() >= 4),
            b"destroy" => (Self::Destroy, "xgroup|destroy", args.len() == 3),
            b"createconsumer" => (Self::CreateConsumer, "xgroup|createconsumer", args.len() == 4),
            b"delconsumer" => (Self::DeleteConsumer, "xgroup|delconsumer", args.len() == 4),
            _ => {
                return Err(CommandError::Subcommand(
                    "xgroup",
                    "CREATE, SETID, DESTROY, CREATECONSUMER and DELCONSUMER",
                ));
            }
        };
        if fits { Ok(subcommand) } else { Err(CommandError::Arity(name)) }
    }
}

pub(in crate::datatypes::redis::commands) fn xgroup(slot: &mut Slot<'_>, args: &[Bytes]) -> Outcome {
    let subcommand = Subcommand::parse(args)?;
    let now = slot.now.0;
    let mut options = args.get(4..).unwrap_or_default();
    let mut makes_stream = false;
    let mut entries_read = None;
    while let [option, rest @ ..] = options {
        options = match (&*Keyword::of(option), rest) {
            (b"mkstream", _) if subcommand == Subcommand::Create => {
                makes_stream = true;
                rest
            }
            (b"entriesread", [count, rest @ ..]) => {
                let count = Some(integer(count)?).filter(|count| *count >= -1);
                let count = count.ok_or(CommandError::Invalid("value for ENTRIESREAD must be positive or -1"))?;
                entries_read = u64::try_from(count).ok();
                rest
            }
            _ => return Err(CommandError::Syntax),
        };
    }
    let key = &args[1];
    let group = &args[2];
    let stream = slot.select(key)?.edit::<Stream>()?;
    if stream.is_empty() && !makes_stream {
        return Err(CommandError::Invalid(
            "The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
             option to create an empty stream automatically.",
        ));
    }
    let exists = stream.group(group).is_some();
    let state = stream.state();
    match subcommand {
        Subcommand::Destroy => {
            if exists {
                stream.set_state(state);
                stream.delete_group(group);
            }
            Ok(Reply::flag(exists))
        }
        _ if !exists && subcommand != Subcommand::Create => {
            Err(CommandError::NoGroup { key: name(key), group: name(group) })
        }
        Subcommand::Create | Subcommand::SetId => {
            let last_delivered_id = match (&args[3][..], subcommand) {
                (b"$", _) => state.last_id,
                (id, Subcommand::Create) => parse_id(id)?,
                (id, _) => parse_bound(id, 0)?,
            };
            if exists && subcommand == Subcommand::Create {
                return Err(CommandError::BusyGroup);
            }
            stream.set_state(state);
            stream.set_group(group, Group { last_delivered_id, entries_read });
            Ok(Reply::OK)
        }
        Subcommand::CreateConsumer => {
            let is_new = stream.consumer(group, &args[3]).is_none();
            if is_new {
                stream.update_consumer(group, &args[3], |consumer| consumer.seen_at = now);
            }
            Ok(Reply::flag(is_new))
        }
        Subcommand::DeleteConsumer => Ok(Reply::count(stream.delete_consumer(group, &args[3]))),
    }
}
