//! Request headers that set a consistency level or TTL. Misspelled headers are rejected, like misspelled parameters.
//!
//! Clients often send one set of headers on every request, or echo those of a response. A header that has no meaning
//! for a request, such as `Quorate-W` on a read, is therefore ignored.

use http::HeaderMap;

use super::fields;
use super::problem::Problem;
use crate::kv::admin::MEMBER_HEADER;
use crate::kv::{Lifetime, wire};
use crate::protocol::quorum::Level;
use crate::protocol::types::closest;
use crate::protocol::types::parse::excerpt;

/// Each option header with its equivalent query parameter.
const OPTIONS: [(&str, &str); 5] = [
    (fields::CONSISTENCY.name, "consistency"),
    (fields::X_CONSISTENCY.name, "consistency"),
    (fields::R.name, "r"),
    (fields::W.name, "w"),
    (fields::TTL.name, "ttl"),
];

/// An option set by a header.
pub(super) struct OptionHeader<'a> {
    header: &'static str,
    pub(super) parameter: &'static str,
    pub(super) value: &'a str,
}

/// Returns the option headers of a request that accepts the parameters in `allowed`.
pub(super) fn collect<'a>(headers: &'a HeaderMap, allowed: &[&str]) -> Result<Vec<OptionHeader<'a>>, Problem> {
    let mut found: Vec<OptionHeader<'a>> = Vec::new();
    for (name, value) in headers.iter().filter(|(name, _)| is_reserved(name.as_str())) {
        let option = OPTIONS.into_iter().find(|(header, _)| header.eq_ignore_ascii_case(name.as_str()));
        let Some((header, parameter)) = option else {
            if !is_known(name.as_str(), value.as_bytes()) {
                check_spelling(name.as_str(), allowed)?;
            }
            continue;
        };
        let invalid = |reason: &str| Problem::bad_parameter(format!("the header {header} {reason}"));
        let option = OptionHeader { header, parameter, value: value.to_str().map_err(|_| invalid("is not ASCII"))? };
        option.meaning(option.value)?;
        if let Some(earlier) = found.iter().find(|earlier| earlier.parameter == parameter) {
            option.check_agrees(earlier.header, earlier.value)?;
        }
        found.push(option);
    }
    Ok(found)
}

/// Rejects headers that request another R, W or TTL than the query does.
pub(super) fn check_against_query<'q>(
    options: &[OptionHeader<'_>],
    allowed: &[&str],
    query: impl Fn(&str) -> Option<&'q str>,
) -> Result<(), Problem> {
    let by_precedence: [&[&str]; 3] = [&["r", "consistency"], &["w", "consistency"], &["ttl"]];
    for names in by_precedence {
        if let Some(option) = names.iter().find_map(|name| options.iter().find(|option| option.parameter == *name))
            && let Some((name, value)) = names.iter().find_map(|name| Some((name, query(name)?)))
            && allowed.contains(&names[0])
        {
            option.check_agrees(name, value)?;
        }
    }
    Ok(())
}

/// A parsed option value, in which different spellings such as `two` and `2` are equal.
#[derive(PartialEq)]
enum Meaning {
    Replicas(usize),
    Level(Level),
    Ttl(Lifetime),
}

impl OptionHeader<'_> {
    fn meaning(&self, text: &str) -> Result<Meaning, Problem> {
        let invalid = |reason: &dyn std::error::Error| Problem::bad_parameter(format!("{}: {reason}", self.header));
        if self.parameter == "ttl" {
            return text.parse::<Lifetime>().map(Meaning::Ttl).map_err(|error| invalid(&error));
        }
        let level = text.parse::<Level>().map_err(|error| invalid(&error))?;
        Ok(match level.number() {
            Some(count) if level != Level::Any => Meaning::Replicas(count),
            _ => Meaning::Level(level),
        })
    }

    fn check_agrees(&self, other: &str, value: &str) -> Result<(), Problem> {
        if self.meaning(value).ok() == Some(self.meaning(self.value)?) {
            return Ok(());
        }
        let header = self.header;
        let own = excerpt(self.value);
        let value = excerpt(value);
        Err(Problem::bad_parameter(format!("{header}: {own} conflicts with {other}={value}; send only one of them")))
    }
}

/// Returns whether a lower-case header name may be meant for Quorate.
fn is_reserved(name: &str) -> bool {
    let name = name.strip_prefix("x-").unwrap_or(name);
    name.starts_with("quorate") || name.starts_with("consist")
}

fn request_headers() -> impl Iterator<Item = &'static str> {
    let lists = [fields::PUT_REQUEST_HEADERS, fields::READ_REQUEST_HEADERS, fields::LIST_REQUEST_HEADERS];
    lists.into_iter().flatten().map(|field| field.name)
}

/// Returns whether a header is valid in a request, or is copied from a response.
fn is_known(name: &str, value: &[u8]) -> bool {
    // A response has a count here. Anything else is an attempt to set the option.
    if name == wire::SLOPPY {
        return value.iter().all(u8::is_ascii_digit);
    }
    let echoed = fields::OBJECT_RESPONSE_HEADERS.iter().chain(fields::COMMON_RESPONSE_HEADERS).map(|field| field.name);
    name == MEMBER_HEADER
        || name.starts_with(wire::META_PREFIX)
        || request_headers().chain(echoed).any(|candidate| candidate.eq_ignore_ascii_case(name))
}

/// Rejects an unknown header that resembles an option. Others, such as `Quorate-Tenant`, belong to the application.
fn check_spelling(name: &str, allowed: &[&str]) -> Result<(), Problem> {
    let word = without_prefix(name);
    let applies =
        |known: &&str| OPTIONS.iter().all(|(header, parameter)| header != known || allowed.contains(parameter));
    let names_level = name.contains("quorate") && (word.contains("consisten") || word.contains("quorum"));
    let header = request_headers()
        .filter(applies)
        .find(|known| closest(word, [without_prefix(&known.to_ascii_lowercase())]).is_some())
        .or(names_level.then_some(fields::CONSISTENCY.name));
    let advice = match (fields::advice_for_foreign_name(word, allowed), header, closest(word, allowed.iter().copied()))
    {
        (Some(advice), ..) => advice,
        (None, Some(header), _) => format!("did you mean {header}?"),
        (None, None, Some(parameter)) => format!("use the query parameter {parameter}"),
        (None, None, None) => return Ok(()),
    };
    Err(Problem::bad_parameter(format!("unknown header {:?}: {advice}", excerpt(name))))
}

fn without_prefix(name: &str) -> &str {
    name.trim_start_matches("x-").trim_start_matches("quorate").trim_start_matches(['-', '_'])
}
