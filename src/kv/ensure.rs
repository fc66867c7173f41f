//! Changes some of a bucket's settings and keeps the others, by a read and a write with its ETag. Of concurrent
//! writes with one ETag at most one succeeds, and the others start again.
//!
//! A node that is cut off may have outdated settings. The node therefore first fetches them from a majority. If it cannot,
//! its own decide, so that an application can start, and the result is unconfirmed.

use std::time::Duration;

use serde_json::{Map, Value};
use tracing::warn;

use super::admin::{BucketDetails, Precondition, Setting, SettingForm};
use super::defaults::CONFIGURE_TIMEOUT;
use super::{Error, ErrorCode};
use crate::platform::env::Env;
use crate::protocol::pacing::Backoff;
use crate::protocol::types::{Bucket, json, parse};

/// Pause before the next attempt, after another client's write has come first.
const CONFLICT_BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_millis(500) };
/// Longest time for which a node waits for a majority to confirm its settings. It delays an application's start.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) type Settings = Map<String, Value>;

/// Whether a bucket is known to have the settings that a caller has ensured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use = "unconfirmed settings may not be in force"]
#[non_exhaustive]
pub enum Confirmation {
    /// A majority of the members had the settings during the call.
    Confirmed,
    /// The node has the settings, but the majority may have changed them. The node is cut off.
    Unconfirmed,
}

impl Confirmation {
    /// Logs an unconfirmed result, for the methods that cannot return it.
    pub(crate) fn log(self, bucket: &Bucket) {
        if self == Self::Unconfirmed {
            warn!("the settings of bucket {bucket} are unconfirmed and may be outdated: the node reaches no majority");
        }
    }
}

/// Adds the `named` settings to a bucket's `own`. A null resets a setting or a region's count.
pub(crate) fn merge(mut own: Settings, named: &Value) -> Result<Settings, Error> {
    let invalid = || Error::bad_parameter("invalid bucket settings: expected a JSON object");
    for (name, value) in named.as_object().ok_or_else(invalid)? {
        match (name.as_str(), value) {
            ("regions", Value::Object(_)) => {
                let regions = own.get(name).and_then(Value::as_object).cloned().unwrap_or_default();
                own.insert(name.clone(), merge(regions, value)?.into())
            }
            (_, Value::Null) => match Setting::named(name).and_then(Setting::off) {
                Some(off) if own.contains_key(name) => own.insert(name.clone(), off),
                _ => own.remove(name),
            },
            _ => own.insert(name.clone(), value.clone()),
        };
    }
    Ok(own)
}

/// Compares a setting as a node reports it with one as a client wrote it.
fn is_same(name: &str, reported: Option<&Value>, wanted: Option<&Value>) -> bool {
    let text = |value: Option<&Value>| match value {
        None | Some(Value::Null | Value::Bool(false)) => "never".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    };
    let size = |value: Option<&Value>| json::size(value?).ok()?;
    let time = |value| parse::duration_or_seconds(&text(value)).ok();

    match Setting::named(name) {
        _ if text(reported) == text(wanted) => true,
        Some(setting) if !setting.is_stored() => true,
        // A node omits a limit that is off.
        Some(setting) if setting.off() == Some(0.into()) => size(wanted) == Some(size(reported).unwrap_or(0)),
        Some(setting) if setting.form == SettingForm::Size => size(wanted).is_some() && size(reported) == size(wanted),
        _ => time(wanted).is_some() && time(reported) == time(wanted),
    }
}

/// Returns whether a bucket's `own` settings are the `wanted` ones.
pub(crate) fn holds(own: &Settings, wanted: &Settings) -> bool {
    own.keys().chain(wanted.keys()).all(|name| is_same(name, own.get(name), wanted.get(name)))
}

/// Writes until the bucket is configured with the `named` settings. If it already is, one read is enough.
///
/// `read_confirmed` reads what a majority has, and `read` what one node has.
pub(crate) async fn ensure<ConfirmedRead, Read, Write>(
    env: &Env,
    named: &Value,
    read_confirmed: impl Fn() -> ConfirmedRead,
    read: impl Fn() -> Read,
    write: impl Fn(Value, Precondition) -> Write,
) -> Result<Confirmation, Error>
where
    ConfirmedRead: Future<Output = Result<BucketDetails, Error>>,
    Read: Future<Output = Result<BucketDetails, Error>>,
    Write: Future<Output = Result<(), Error>>,
{
    let deadline = env.clock.now() + CONFIGURE_TIMEOUT;
    let mut conflicts = 0;
    loop {
        let (before, confirmation) = match read_confirmed().await {
            Ok(before) => (before, Confirmation::Confirmed),
            Err(_) => (read().await?, Confirmation::Unconfirmed),
        };

        let own = before.own_settings();
        let mut wanted = merge(own.clone(), named)?;
        if before.only_listed_regions && wanted.get("only_listed_regions") == Some(&Value::Bool(true)) {
            // The node would ignore any other.
            wanted.insert("n".to_owned(), 0.into());
        }
        if before.view.configured && holds(&own, &wanted) {
            return Ok(confirmation);
        }

        let guard = Precondition { absent: before.view.etag.is_none(), matches: before.view.etag };
        match write(wanted.into(), guard).await {
            // A write succeeds only once a majority has stored it.
            Ok(()) => return Ok(Confirmation::Confirmed),
            Err(error) if env.clock.now() >= deadline => return Err(error),
            Err(error) if matches!(error.code, ErrorCode::PreconditionFailed | ErrorCode::Undecided) => {}
            Err(error) => return Err(error),
        }
        env.clock.sleep(env.backoff(CONFLICT_BACKOFF, conflicts)).await;
        conflicts += 1;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merge_changes_only_what_is_named() {
        let own = json!({"w": "all", "r": "one", "changes": true, "regions": {"eu": 3, "us": 0, "ap": 1}});
        let named = json!({"r": null, "changes": null, "ttl": "5s", "regions": {"eu": 2, "ap": null}});
        let merged = merge(own.as_object().unwrap().clone(), &named).unwrap();
        assert_eq!(
            Value::from(merged),
            json!({"w": "all", "changes": false, "ttl": "5s", "regions": {"eu": 2, "us": 0}})
        );
        assert_eq!(merge(Settings::new(), &json!("w")).unwrap_err().code, ErrorCode::BadParameter);
    }

    #[test]
    fn spellings_of_one_value_are_the_same() {
        let cases = [
            ("ttl", json!("1m"), json!(60), json!("61s")),
            ("ttl", json!(null), json!("never"), json!("1s")),
            ("w", json!("2"), json!(2), json!(3)),
            ("max_value", json!(65_536), json!("64KiB"), json!("65KiB")),
            ("max_bytes", json!(1024), json!("1KiB"), json!(0)),
            ("max_rate", json!(null), json!(0), json!(5)),
            ("regions", json!({"eu": 1}), json!({"eu": 1}), json!({"eu": 2})),
        ];
        for (name, reported, same, other) in cases {
            assert!(is_same(name, Some(&reported), Some(&same)), "{name} {same}");
            assert!(!is_same(name, Some(&reported), Some(&other)), "{name} {other}");
        }
    }
}
