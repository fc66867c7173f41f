//! The options with which `quorate keys` queries an index.

use clap::Args;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::cli::support::output::Failure;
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
    /// The highest value of the first field without --eq, in place of --below.
    #[arg(long, value_name = "VALUE", requires = "index", conflicts_with_all = ["start", "end", "below"])]
    #[arg(allow_hyphen_values = true)]
    through: Option<String>,
    /// The start of the first field without --eq. It matches only strings.
    #[arg(long, value_name = "TEXT", requires = "index", conflicts_with_all = ["start", "end"])]
    begins_with: Option<String>,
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
            through: self.through.as_deref().map(|text| operand("--through", text)).transpose()?,
            begins_with: self.begins_with.clone().map(|text| serde_json::from_str(&text).unwrap_or(text)),
        }))
    }

    /// Returns advice for an empty result, if an operand that was read as JSON may have been meant as a string.
    pub(crate) fn hint_at_strings(&self) -> Option<String> {
        let bounds = [("--from", &self.from), ("--below", &self.below), ("--through", &self.through)];
        let bounds = bounds.into_iter().filter_map(|(flag, text)| Some((flag, text.as_ref()?)));
        let mut operands = self.eq.iter().map(|text| ("--eq", text)).chain(bounds);
        let (flag, text) = operands.find(|(flag, text)| operand(flag, text).is_ok_and(|value| !value.is_string()))?;
        let text = text.trim();
        Some(format!(
            "no rows match; {flag} {text} matches no string, so if the field holds strings, write {flag} '\"{text}\"'"
        ))
    }

    /// Converts the error of a page.
    pub(crate) fn failure(&self, error: &Error) -> Failure {
        let failure = Failure::from_read_error(error);
        let next = match error.code {
            _ if self.index.is_none() => return failure,
            ErrorCode::NotKnown => "`quorate index create --help` shows how to create it",
            ErrorCode::QuorumUnavailable => {
                "`quorate index show BUCKET NAME` shows which members are building or down, or have a TRUNCATED value"
            }
            _ => return failure,
        };
        failure.with_next(next)
    }
}

/// Reads JSON as JSON, and any other text as a string.
fn operand(flag: &'static str, text: &str) -> Result<Value, Failure> {
    let usage = |text: String| Failure::usage(text, format!("to match a string, write {flag} '\"TEXT\"'"));
    // clap takes any word as the value, because it would not recognise a number such as -1e-3.
    if text.starts_with("--") {
        return Err(usage(format!("{flag} needs a value, got the option {text:?}")));
    }
    if serde_json::from_str::<IgnoredAny>(text).is_err() {
        return Ok(text.into());
    }
    parse_operand(flag, text).map_err(|error| usage(error.to_string()))
}
