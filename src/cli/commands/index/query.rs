//! The options with which `quorate keys` queries an index.

use clap::Args;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::cli::support::output::{Exit, Failure};
use crate::kv::{Error, ErrorCode, IndexQuery};
use crate::protocol::index::parse_operand;

#[derive(Args, Debug)]
pub(crate) struct QueryArgs {
    /// List the rows of this index, in its order.
    #[arg(long, value_name = "NAME", requires = "bucket", conflicts_with_all = ["start", "end"])]
    index: Option<String>,
    /// The value of the index's first field. Repeat it for the next ones.
    #[arg(long, value_name = "VALUE", requires = "index", conflicts_with_all = ["start", "end"])]
    #[arg(allow_hyphen_values = true)]
    eq: Vec<String>,
    /// The lowest value of the first field without --eq, also with --reverse.
    #[arg(long, value_name = "VALUE", requires = "index", conflicts_with_all = ["start", "end"])]
    #[arg(allow_hyphen_values = true)]
    from: Option<String>,
    /// The exclusive upper bound of the first field without --eq, also with --reverse.
    #[arg(long, value_name = "VALUE", requires = "index", conflicts_with_all = ["start", "end"])]
    #[arg(allow_hyphen_values = true)]
    below: Option<String>,
}

impl QueryArgs {
    /// Returns `None` without `--index`.
    pub(crate) fn parse(&self) -> Result<Option<IndexQuery>, Failure> {
        let Some(name) = self.index.clone() else { return Ok(None) };
        Ok(Some(IndexQuery {
            name,
            eq: self.eq.iter().map(|text| operand("--eq", text)).collect::<Result<_, _>>()?,
            from: self.from.as_deref().map(|text| operand("--from", text)).transpose()?,
            below: self.below.as_deref().map(|text| operand("--below", text)).transpose()?,
        }))
    }

    /// Converts the error of a page.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        let failure = Failure::from_read_error(error);
        let next = match error.code {
            _ if self.index.is_none() => return failure,
            ErrorCode::NotKnown => "`quorate index create --help` shows how to create it",
            ErrorCode::QuorumUnavailable => "`quorate index show BUCKET NAME` shows which members are building or down",
            _ => return failure,
        };
        Failure { next: next.into(), ..failure }
    }
}

/// Reads JSON as JSON, and any other text as a string.
fn operand(flag: &'static str, text: &str) -> Result<Value, Failure> {
    let usage = |text: String| Failure::new(Exit::Usage, text, format!("to match a string, write {flag} '\"TEXT\"'"));
    // clap takes any word as the value, because it would not recognise a number such as -1e-3.
    if text.starts_with("--") {
        return Err(usage(format!("{flag} needs a value, got the option {text:?}")));
    }
    if serde_json::from_str::<IgnoredAny>(text).is_err() {
        return Ok(text.into());
    }
    parse_operand(flag, text).map_err(|error| usage(error.to_string()))
}
