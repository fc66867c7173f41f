//! The errors of commands. Where Redis 7 has the same error, the text is the same.

use bytes::Bytes;

use super::limits::{MAX_CHANNEL_BYTES, MAX_MESSAGE_BYTES, MAX_OUTPUT_BYTES, MAX_SCRIPT_TIME, MAX_STEPS};
use super::reply::Reply;
use super::value_type::ValueType;

pub(super) type Outcome<T = Reply> = Result<T, CommandError>;

/// The reason that a command failed. It displays as the error reply, with its prefix.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("ERR unknown command '{name}', with args beginning with: {arguments}")]
    Unknown { name: String, arguments: String },
    #[error("ERR unsupported command '{name}': {reason}")]
    Unsupported { name: &'static str, reason: &'static str },
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    #[error("ERR syntax error")]
    Syntax,
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    #[error("ERR hash value is not an integer")]
    HashNotAnInteger,
    #[error("ERR members, fields and values must be UTF-8 in a bucket with mode=set or map; encode them as text")]
    NotText,
    #[error("ERR value is not a valid float")]
    NotAFloat,
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpiry(&'static str),
    #[error("ERR invalid expire time: it can be at most 3650 days ahead; to keep a key longer, give it no expiry")]
    ExpiryTooLate,
    #[error("ERR Unsupported option {0}")]
    UnknownOption(String),
    #[error("ERR Unrecognized XCLAIM option '{0}'")]
    UnknownClaimOption(String),
    #[error("ERR unsupported subcommand of '{0}', or wrong number of arguments; Quorate has {1}")]
    Subcommand(&'static str, &'static str),
    #[error("NOGROUP No such consumer group '{group}' for key name '{key}'")]
    NoGroup { key: String, group: String },
    #[error("NOGROUP No such key '{key}' or consumer group '{group}'{context}")]
    NoKeyOrGroup { key: String, group: String, context: &'static str },
    #[error("BUSYGROUP Consumer Group name already exists")]
    BusyGroup,
    #[error("ERR a channel or pattern can have at most {MAX_CHANNEL_BYTES} bytes, and a message {} MiB", MAX_MESSAGE_BYTES >> 20)]
    MessageTooLarge,
    /// Any other invalid argument, with its description.
    #[error("ERR {0}")]
    Invalid(&'static str),
    #[error("ERR the value has the content type of a {} but is not a valid one; replace or delete it", .0.name())]
    Malformed(ValueType),
    #[error("ERR string exceeds maximum allowed size (the bucket's max_value)")]
    StringTooLong,
    #[error("OOM the bucket has reached its max_bytes; delete keys or raise the limit")]
    BucketFull,
    #[error("OOM the bucket has twice its max_bytes, so nothing was changed; delete keys or raise the limit")]
    BucketOverfull,
    /// A program that runs on one key has used another, and must run again as a transaction.
    #[error("ERR the request uses another key, so nothing was changed")]
    OtherKey,
    #[error("ERR at least 1 input key is needed for '{0}' command")]
    NoInputKey(&'static str),
    #[error("ERR the reply would exceed {} MiB, so nothing was changed; request less", MAX_OUTPUT_BYTES >> 20)]
    ReplyTooLarge,
    #[error("ERR COPY can copy a collection of at most the bucket's max_value; copy it in parts")]
    CopyTooLarge,
    #[error("ERR the request exceeded its limit of {MAX_STEPS} steps, so nothing was changed")]
    TooManySteps,
    #[error("ERR the script exceeded its memory limit, so nothing was changed")]
    ScriptMemory,
    #[error("ERR the script exceeded its limit of {} s of CPU time, so nothing was changed", MAX_SCRIPT_TIME.as_secs())]
    ScriptTime,
}

impl CommandError {
    /// Creates the error for a command that is not in the table, quoting at most 128 bytes of the arguments.
    pub(super) fn unknown(args: &[Bytes]) -> Self {
        const QUOTED: usize = 128;
        let mut arguments = String::new();
        for arg in args.iter().skip(1) {
            let Some(room @ 1..) = QUOTED.checked_sub(arguments.len()) else { break };
            arguments += &format!("'{}' ", excerpt(arg, room));
        }
        Self::Unknown { name: args.first().map_or_else(String::new, |name| excerpt(name, QUOTED)), arguments }
    }

    /// Checks the size of a channel or pattern, and of a message to it.
    pub(crate) const fn check_message(channel: &[u8], message: &[u8]) -> Result<(), Self> {
        if channel.len() > MAX_CHANNEL_BYTES || message.len() > MAX_MESSAGE_BYTES {
            Err(Self::MessageTooLarge)
        } else {
            Ok(())
        }
    }

    /// Returns whether the error cancels the whole program, including its earlier commands.
    pub(super) const fn aborts_program(&self) -> bool {
        matches!(
            self,
            Self::OtherKey
                | Self::BucketOverfull
                | Self::ReplyTooLarge
                | Self::TooManySteps
                | Self::ScriptMemory
                | Self::ScriptTime
        )
    }
}

/// Returns the start of an argument, for an error message.
pub(super) fn excerpt(arg: &[u8], max_len: usize) -> String {
    String::from_utf8_lossy(&arg[..arg.len().min(max_len)]).into_owned()
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        Self::Error(error.to_string())
    }
}
