//! Turns a request into the two halves of a bucket's settings, and checks the settings that depend on each other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::table::{jitter, load_time};
use super::{BucketPolicy, BucketRules, BucketSpec, Class, LARGEST_OBJECT, Setting, cache_ttl_required};
use crate::kv::{Error, Lifetime};
use crate::protocol::index::OrderBy;
use crate::protocol::quorum::Level;
use crate::protocol::ring::grouping::Delimiter;
use crate::protocol::ring::{BucketKind, BucketSettings, Mode, Role};
use crate::protocol::types::parse;

/// A consistency level in JSON: `"quorum"`, `"2"` or `2`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged, expecting = "expected a consistency level, as a name or a number")]
#[schemars(rename = "Word")]
pub enum LevelValue {
    /// A replica count.
    Number(u64),
    /// A level name, or a replica count as a string.
    Text(String),
}

impl std::fmt::Display for LevelValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Text(text) => f.write_str(text),
        }
    }
}

/// Parses the JSON form of a bucket's settings.
pub(crate) fn parse_spec(settings: serde_json::Value) -> Result<BucketSpec, Error> {
    serde_path_to_error::deserialize(settings)
        .map_err(|error| Error::bad_parameter(format!("invalid bucket settings: {error}")))
}

pub(super) fn one_of<T: Copy>(name: &str, text: &str, words: &[(&str, T)]) -> Result<T, Error> {
    parse::one_of(text, words).map_err(|error| Error::bad_parameter(format!("{name} {error}")))
}

impl BucketSpec {
    /// Returns the bucket's current settings `now` with the requested replica counts, kind and feed. `default` is the
    /// cluster's. Pass the result to [`Self::check_role`] before a layout gets it.
    pub(crate) fn layout_settings(
        &self,
        now: &BucketSettings,
        default: &BucketSettings,
    ) -> Result<BucketSettings, Error> {
        let role = self.role.as_deref().map_or(Ok(now.role), |text| one_of("role", text, &Role::NAMES))?;

        let replicas = |name: &str, n: u32| {
            u8::try_from(n)
                .map_err(|_| Error::bad_parameter(format!("{name} is too large for a replica count, got {n}")))
        };
        let only_listed = self.only_listed_regions.unwrap_or(now.has_only_listed_regions());
        let n = match self.n {
            _ if only_listed && self.regions.is_empty() => {
                return Err(Error::bad_parameter(
                    "a bucket with only_listed_regions=true needs `regions`, such as regions.eu=3",
                ));
            }
            _ if only_listed => 0,
            None => default.n,
            Some(0) if now.has_only_listed_regions() => default.n,
            Some(0) if !self.regions.is_empty() => {
                return Err(Error::bad_parameter(
                    "n must be at least 1; to exclude the other regions, set only_listed_regions=true",
                ));
            }
            Some(n) => replicas("n", n)?,
        };
        let n_in_region = self.regions.iter().map(|(region, n)| Ok((region.clone(), replicas("a region's n", *n)?)));
        let n_in_region = n_in_region.collect::<Result<_, Error>>()?;

        let kind = one_of("mode", self.mode.as_deref().unwrap_or(now.mode_name()), &BucketKind::MODES)?;
        let mode = if kind == BucketKind::LastWriteWins { Mode::Lww } else { Mode::Siblings };
        let order_by = self.order_by.as_deref().map(OrderBy::parse).transpose();
        let order_by = order_by.map_err(|error| Error::bad_parameter(error.to_string()))?;
        if order_by.is_some() && (mode, role) != (Mode::Lww, Role::Store) {
            return Err(Error::bad_parameter(
                "order_by needs a store bucket with mode=lww; for a cache, set it on the backing bucket",
            ));
        }

        let order_by = order_by.or_else(|| now.order_by.clone());
        let mut wanted = BucketSettings { n, n_in_region, mode, role, order_by, ..*now };
        wanted.set_kind_code(kind);
        wanted.set_changes(self.changes.unwrap_or(now.feed().is_some()));
        Ok(wanted)
    }

    /// Refuses a cache with settings that only a store can have.
    pub(crate) fn check_role(&self, wanted: &BucketSettings) -> Result<(), Error> {
        match wanted.kind().special_mode() {
            _ if wanted.role == Role::Store => Ok(()),
            _ if self.changes == Some(true) => Err(Error::bad_parameter(
                "a cache cannot have changes=true; set it on the store bucket behind the cache",
            )),
            _ if self.max_bytes > Some(0) => Err(Error::bad_parameter(
                "a cache cannot have max_bytes, because it evicts entries instead; set it on a store bucket",
            )),
            Some(mode) => Err(Error::bad_parameter(format!(
                "a cache cannot have mode={mode}; set either role=cache or that mode"
            ))),
            None => Ok(()),
        }
    }

    /// Returns the requested delimiter, given the bucket's current settings and its requested role.
    pub(crate) fn delimiter(&self, now: &BucketSettings, role: Role) -> Result<Option<Delimiter>, Error> {
        let invalid = |text| {
            Error::bad_parameter(format!("group_by must be one printable ASCII character, such as /, got {text:?}"))
        };
        let named = self.group_by.as_deref().map(|text| Delimiter::parse(text).ok_or_else(|| invalid(text)));
        let delimiter = named.transpose()?.or(now.delimiter());

        if delimiter.is_some() && role == Role::Cache {
            return Err(Error::bad_parameter(
                "a cache cannot have group_by; set it on the store bucket behind the cache",
            ));
        }
        if delimiter != now.delimiter() && now.is_configured() {
            return Err(Error::bad_parameter(
                "group_by is fixed when a bucket is created; create another bucket, or delete this one first",
            ));
        }
        Ok(delimiter)
    }

    /// Returns a policy that has only the cache settings, with defaults filled in. It is empty for a store.
    pub(crate) fn cache_policy(&self, role: Role) -> Result<BucketPolicy, Error> {
        let mut policy = BucketPolicy::default();
        if role == Role::Store {
            let mut cache_only = Setting::ALL.iter().filter(|setting| setting.class == Class::CacheOnly);
            let Some(misplaced) = cache_only.find(|setting| (setting.is_named_in)(self)) else { return Ok(policy) };
            let detail = format!("{} applies only to cache buckets; create one with role=cache", misplaced.name);
            return Err(Error::bad_parameter(detail));
        }

        if self.origin.is_some() && self.backing.is_some() {
            return Err(Error::bad_parameter("a cache bucket has one source; set origin or backing, not both"));
        }
        if self.ttl.as_deref().is_some_and(|text| text.parse() == Ok(Lifetime::Forever)) {
            return Err(cache_ttl_required());
        }
        if let Some((region, _)) = self.regions.iter().find(|(_, n)| **n == 0) {
            return Err(Error::bad_parameter(format!(
                "regions: {region:?} must be at least 1, because each region has its own cache"
            )));
        }

        // Of several invalid values, these are reported first.
        jitter("ttl_jitter", &self.ttl_jitter)?;
        load_time("origin_timeout", &self.origin_timeout)?;
        policy.parse_cache(self)?;
        Ok(policy)
    }

    /// Adds the rules to the result of [`Self::cache_policy`], for a bucket with `replicas` replicas in total.
    pub(crate) fn policy(
        &self,
        mut policy: BucketPolicy,
        defaults: BucketRules,
        replicas: usize,
    ) -> Result<BucketPolicy, Error> {
        policy.parse_rules(self)?;
        policy.over(defaults).check(&policy, replicas)?;
        Ok(policy)
    }
}

impl BucketPolicy {
    /// Returns the default levels (`r`, `w`) that need more than `replicas` replicas. Requests relying on them would be
    /// rejected.
    #[must_use]
    pub(crate) fn unsatisfiable_levels(&self, replicas: usize) -> Vec<(&'static str, Level)> {
        let own = [("r", self.r), ("w", self.w)].into_iter().filter_map(|(name, level)| Some((name, level?)));
        own.filter(|(_, level)| level.number().is_some_and(|count| count > replicas)).collect()
    }
}

impl BucketRules {
    /// Validates the rules for a bucket with `replicas` replicas in total.
    fn check(&self, own: &BucketPolicy, replicas: usize) -> Result<(), Error> {
        let source_suffix = |set: bool| if set { "" } else { ", the cluster's default" };
        for (name, level, set) in [("r", self.r, own.r.is_some()), ("w", self.w, own.w.is_some())] {
            if level.number().is_some_and(|count| count > replicas) {
                let suffix = source_suffix(set);
                return Err(Error::bad_parameter(format!(
                    "{name} must be 1 to n ({replicas}), quorum or all, got {level}{suffix}"
                )));
            }
        }

        let value = self.max_value;
        let object = self.max_object;
        if !(1..=LARGEST_OBJECT).contains(&value) {
            return Err(Error::bad_parameter(format!("max_value must be 1 to {LARGEST_OBJECT} bytes, got {value}")));
        }
        if object > LARGEST_OBJECT {
            return Err(Error::bad_parameter(format!(
                "max_object must be at most {LARGEST_OBJECT} bytes to fit in a peer message, got {object}"
            )));
        }
        if object < value {
            let suffix = source_suffix(own.max_object.is_some());
            return Err(Error::bad_parameter(format!(
                "max_object must be at least max_value ({value} bytes), got {object}{suffix}"
            )));
        }
        if self.max_siblings == 0 {
            return Err(Error::bad_parameter("max_siblings must be at least 1, got 0"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::ErrorCode;
    use crate::kv::admin::BucketDetails;
    use crate::protocol::quorum::LevelError;
    use crate::protocol::types::Bucket;

    const DEFAULTS: BucketRules = BucketRules { max_object: 4 << 20, ..BucketRules::BUILT_IN };

    fn parse_spec(json: &str) -> serde_json::Result<BucketSpec> {
        serde_json::from_str(json)
    }

    fn values(json: &str, n: usize) -> Result<BucketPolicy, Error> {
        parse_spec(json).unwrap().policy(BucketPolicy::default(), DEFAULTS, n)
    }

    #[test]
    fn validation_errors_state_the_allowed_values() {
        let assert_error = |json: &str, n: usize, reason: &str| {
            let error = values(json, n).expect_err(reason).to_string();
            assert!(error.contains(reason), "{error:?} does not say {reason:?}");
        };
        assert_error(r#"{"w":4}"#, 3, "w must be 1 to n (3), quorum or all, got 4");
        assert_error(r#"{"r":"qourum"}"#, 3, &format!("r: {}", "qourum".parse::<Level>().unwrap_err()));
        assert_error(r#"{"w":"0"}"#, 3, &format!("w: {}", "0".parse::<Level>().unwrap_err()));
        assert_error(
            r#"{"blind_writes":"maybe"}"#,
            3,
            "blind_writes must be one of sibling, reject, overwrite, got \"maybe\"",
        );
        assert_error(r#"{"ttl":"a while"}"#, 3, "ttl: a time to live must be 1ms to 3650d");
        assert_error(r#"{"max_value":0}"#, 3, "max_value must be 1 to 16777216 bytes, got 0");
        assert_error(
            r#"{"max_value":5000000}"#,
            3,
            "max_object must be at least max_value (5000000 bytes), got 4194304, the cluster's",
        );
        assert_error(r#"{"max_object":16777217}"#, 3, "to fit in a peer message, got 16777217");
        assert_error(r#"{"max_siblings":0}"#, 3, "max_siblings must be at least 1");
        let three = BucketRules { w: Level::Three, ..DEFAULTS };
        let error = parse_spec("{}").unwrap().policy(BucketPolicy::default(), three, 2).unwrap_err().to_string();
        assert_eq!(error, "w must be 1 to n (2), quorum or all, got three, the cluster's default");
        assert_error(r#"{"r":"any"}"#, 3, &LevelError::AnyReads.to_string());
        assert!(
            parse_spec(r#"{"max_sibling":3}"#).unwrap_err().to_string().contains("max_siblings"),
            "lists valid fields"
        );
    }

    #[test]
    fn omitted_settings_revert_to_defaults_except_mode_and_role() {
        let now = BucketSettings { id: 4, n: 5, mode: Mode::Lww, ..BucketSettings::default() };
        let wanted = parse_spec("{}").unwrap().layout_settings(&now, &BucketSettings::default()).unwrap();
        assert_eq!((wanted.n, wanted.mode, wanted.role), (3, Mode::Lww, Role::Store));
        let all = parse_spec(r#"{"n":2,"regions":{"eu":1},"mode":"siblings","role":"store"}"#).unwrap();
        let wanted = all.layout_settings(&now, &BucketSettings::default()).unwrap();
        assert_eq!((wanted.n, wanted.n_in_region, wanted.mode), (2, vec![("eu".into(), 1)], Mode::Siblings));
        let code = |json: &str| parse_spec(json).unwrap().layout_settings(&now, &now).unwrap_err().code;
        assert_eq!(code(r#"{"role":"queue"}"#), ErrorCode::BadParameter);
        assert_eq!(code(r#"{"mode":"cas"}"#), ErrorCode::BadParameter);
        assert_eq!(code(r#"{"n":300}"#), ErrorCode::BadParameter);
        assert_eq!(values("{}", 3).unwrap(), BucketPolicy::default());
        let own = values(r#"{"r":1,"w":"all","blind_writes":"reject","max_value":10}"#, 3).unwrap();
        assert_eq!((own.r, own.w, own.max_value), (Some(Level::Count(1)), Some(Level::All), Some(10)));
        let sloppy = values(r#"{"w":"any","sloppy":true}"#, 3).unwrap();
        assert_eq!((sloppy.w, sloppy.sloppy, sloppy.over(DEFAULTS).sloppy), (Some(Level::Any), Some(true), true));
        assert_eq!(values(r#"{"sloppy":false}"#, 3).unwrap(), BucketPolicy::default(), "off is the default");
    }

    #[test]
    fn bucket_view_is_accepted_as_a_spec() {
        let bucket = Bucket::new("b").unwrap();
        let chained = BucketSettings { id: 2, n: 2, mode: Mode::Lww, ..BucketSettings::default() };
        let own =
            BucketPolicy { w: Some(Level::All), max_siblings: Some(9), sloppy: Some(true), ..BucketPolicy::default() };
        let view = BucketDetails::new(&bucket, &chained, &own, DEFAULTS).view;
        assert_eq!(view.defaults, ["r", "blind_writes", "max_value", "max_object"]);
        let mut json = serde_json::to_value(&view).unwrap();
        let decoded: BucketSpec = serde_json::from_value(json.clone()).unwrap();
        assert_eq!(decoded.layout_settings(&chained, &BucketSettings::default()).unwrap().n, 2);
        let members = json.as_object_mut().unwrap();
        members.retain(|name, _| Setting::named(name).is_some());
        view.defaults.iter().for_each(|name| assert!(members.remove(name).is_some(), "{name}"));
        let decoded: BucketSpec = serde_json::from_value(json).unwrap();
        assert_eq!(decoded.policy(BucketPolicy::default(), DEFAULTS, 2).unwrap(), own, "only explicit settings remain");
    }
}
