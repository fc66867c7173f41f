//! Merges the settings that a request names with those of a bucket, and compares the two. `node::buckets::ensure` has the
//! requests.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use tracing::warn;

use super::Error;
use super::admin::{Setting, SettingForm};
use crate::protocol::types::{Bucket, json, parse};

/// Longest time for which a node waits for a majority to confirm its settings. It delays an application's start.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The field of a request that lists the settings to reset.
const RESET: &str = "reset";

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
    pub(crate) const fn of(is_confirmed: bool) -> Self {
        if is_confirmed { Self::Confirmed } else { Self::Unconfirmed }
    }

    /// Logs an unconfirmed result, for the methods that cannot return it.
    pub(crate) fn log(self, bucket: &Bucket) {
        if self == Self::Unconfirmed {
            warn!("the settings of bucket {bucket} are unconfirmed and may be outdated: the node reaches no majority");
        }
    }
}

/// Applies a request to a bucket's `own` settings: first its list `reset`, and then the `named` ones. A null also resets a
/// setting or a region's count.
pub(crate) fn merge(mut own: Settings, named: &Value) -> Result<Settings, Error> {
    let invalid = |expected| Error::bad_parameter(format!("invalid bucket settings: expected {expected}"));
    let named = named.as_object().ok_or_else(|| invalid("a JSON object"))?;

    let listed = named.get(RESET).map(Vec::<String>::deserialize).transpose();
    for name in listed.map_err(|_| invalid("a list of setting names in reset"))?.unwrap_or_default() {
        match name.strip_prefix("regions.") {
            Some(region) => set_region(&mut own, region, &Value::Null),
            None => reset(&mut own, &name),
        }
    }

    for (name, value) in named {
        match (name.as_str(), value) {
            (RESET, _) => {}
            ("regions", Value::Object(counts)) => counts.iter().for_each(|(region, n)| set_region(&mut own, region, n)),
            (_, Value::Null) => reset(&mut own, name),
            _ => drop(own.insert(name.clone(), value.clone())),
        }
    }
    Ok(own)
}

fn reset(own: &mut Settings, name: &str) {
    match Setting::named(name).map(Setting::off) {
        // The parser reports the misspelt name.
        None => own.insert(name.to_owned(), Value::Null),
        Some(Some(off)) if own.contains_key(name) => own.insert(name.to_owned(), off),
        Some(_) if name == "regions" && own.contains_key(name) => own.insert(name.to_owned(), Map::new().into()),
        Some(_) => own.remove(name),
    };
}

fn set_region(own: &mut Settings, region: &str, count: &Value) {
    let mut regions = own.get("regions").and_then(Value::as_object).cloned().unwrap_or_default();
    if count.is_null() {
        regions.remove(region);
    } else {
        regions.insert(region.to_owned(), count.clone());
    }
    own.insert("regions".to_owned(), regions.into());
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kv::ErrorCode;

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
    fn reset_applies_before_the_named_settings() {
        let own = json!({"r": "one", "w": "all", "protected": true, "regions": {"eu": 3, "us": 1}});
        let merged = |named| merge(own.as_object().unwrap().clone(), &named).map(Value::from);
        assert_eq!(
            merged(json!({"reset": ["regions", "r", "w", "protected"], "r": "all", "regions": {"ap": 2}})).unwrap(),
            json!({"r": "all", "protected": false, "regions": {"ap": 2}})
        );
        assert_eq!(merged(json!({"reset": ["regions.us"]})).unwrap()["regions"], json!({"eu": 3}));
        assert_eq!(merged(json!({"reset": "r"})).unwrap_err().code, ErrorCode::BadParameter);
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
