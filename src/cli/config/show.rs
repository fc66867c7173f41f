//! The effective value and source of every setting, for `quorate config show`.
//!
//! Explicit values are shown as given. Other values come from `config/quorate.toml`, which a test keeps equal to the
//! defaults, so no per-setting formatting code is needed.

use std::collections::BTreeMap;

use serde::Serialize;
use toml::{Table, Value};

use super::keys::{AppliesOn, KEYS, SECRET};
use super::settings::Settings;
use super::toml_keys::{flatten, key_line_numbers};
use super::value::RawValue;
use crate::protocol::types::collect::CollectMap as _;

/// The reference configuration file, which documents every key and its default.
pub(in crate::cli) const DOCUMENTED: &str = include_str!("../../../config/quorate.toml");

/// The effective value and source of one setting.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(in crate::cli) struct EffectiveSetting {
    /// The dotted key, such as `node.limits.max_value`.
    pub(in crate::cli) key: &'static str,
    /// The TOML value, or `None` if it is unset or secret.
    pub(in crate::cli) value: Option<Value>,
    /// The source: `default`, `file:line`, a variable name, the command line, or the setting it is derived from.
    pub(in crate::cli) origin: String,
    /// Whether SIGHUP reloads the setting.
    pub(in crate::cli) reload: bool,
}

/// A value from the reference file: the default, or a commented-out example for a key without one.
struct Documented {
    value: Value,
    example: bool,
}

fn documented() -> BTreeMap<String, Documented> {
    let uncommented: Vec<&str> = DOCUMENTED
        .lines()
        .map(|line| {
            line.strip_prefix('#').filter(|rest| !rest.starts_with(' ') && rest.contains(" = ")).unwrap_or(line)
        })
        .collect();
    let uncommented = uncommented.join("\n");
    let table: Table = toml::from_str(&uncommented).unwrap_or_default();
    let defaults = key_line_numbers(DOCUMENTED);
    let mut all = Vec::new();
    flatten(&table, "", &mut all);
    let entry = |(key, value): (String, &Value)| {
        let example = !defaults.contains_key(&key);
        (key, Documented { value: value.clone(), example })
    };
    all.into_iter().map(entry).collect_map()
}

/// Converts a raw value to the TOML type of `like`, because variables and flags supply every value as a string.
fn to_toml_value(given: &RawValue, like: Option<&Value>) -> Value {
    match (given, like) {
        (RawValue::Text(text), Some(Value::Integer(_))) => {
            text.parse().map_or_else(|_| Value::String(text.clone()), Value::Integer)
        }
        (RawValue::Text(text), Some(Value::Boolean(_))) => Value::Boolean(text == "true"),
        (RawValue::Text(_), Some(Value::Array(_))) => list(given.list().unwrap_or_default().iter().map(String::as_str)),
        (RawValue::Text(text), _) => Value::String(text.clone()),
        (RawValue::Number(number), _) => Value::Integer(*number),
        (RawValue::Switch(on), _) => Value::Boolean(*on),
        (RawValue::List(items), _) => list(items.iter().map(String::as_str)),
        (RawValue::Other(kind), _) => Value::String((*kind).to_owned()),
    }
}

fn list<'a>(items: impl Iterator<Item = &'a str>) -> Value {
    Value::Array(items.map(|item| Value::String(item.to_owned())).collect())
}

/// Lists every setting of a resolved configuration, in the order of the reference file.
pub(in crate::cli) fn effective_settings(settings: &Settings) -> Vec<EffectiveSetting> {
    let documented = documented();
    let node = &settings.config.node;
    let required = "required".to_owned();
    let follows = |key: &str| match key {
        "node.tls.mode" if settings.options.tls.is_enabled() => Some((&required, "node.tls.cert_file")),
        "node.name" => Some((&node.name, "host name and peer port")),
        "node.advertise" => Some((&node.peer_address, "node.peer_listen")),
        "node.advertise_client" => Some((&node.client_address, "node.client_listen")),
        _ => None,
    };
    let shown = |key: &'static str, reload: bool| {
        let known = documented.get(key);
        if let Some((given, origin)) = settings.origins.given(key) {
            let value = (key != SECRET).then(|| to_toml_value(given, known.map(|known| &known.value)));
            return EffectiveSetting { key, value, origin: origin.to_owned(), reload };
        }
        match (follows(key), known) {
            (Some((value, from)), _) => {
                let value = Some(Value::String(value.clone()));
                let origin = format!("follows from {from}");
                EffectiveSetting { key, value, origin, reload }
            }
            (None, Some(known)) if !known.example => {
                EffectiveSetting { key, value: Some(known.value.clone()), origin: "default".into(), reload }
            }
            _ => EffectiveSetting { key, value: None, origin: "default".into(), reload },
        }
    };
    KEYS.iter().map(|(key, applies_on, _)| shown(key, *applies_on == AppliesOn::Reload)).collect()
}

/// Renders the settings as a TOML file. With `origins`, comments give each value's source and whether SIGHUP reloads
/// it.
pub(in crate::cli) fn render_toml(all: &[EffectiveSetting], origins: bool) -> String {
    let mut sections: Vec<(&str, Vec<(String, String)>)> = Vec::new();
    for EffectiveSetting { key, value, origin, reload } in all {
        // The reference file uses dotted keys for small groups. A separate section is equivalent.
        let (section, name) = key.rsplit_once('.').unwrap_or(("", key));
        let line = match value {
            Some(value) => format!("{name} = {value}"),
            None if *key == SECRET && origin == "default" => continue,
            None if *key == SECRET => format!("# {name}: is set, and never shown"),
            None => format!("# {name}: none"),
        };
        let origin = if *reload { format!("{origin} [SIGHUP]") } else { origin.clone() };
        match sections.iter_mut().find(|(candidate, _)| *candidate == section) {
            Some((_, lines)) => lines.push((line, origin)),
            None => sections.push((section, vec![(line, origin)])),
        }
    }
    let longest = sections.iter().flat_map(|(_, lines)| lines).map(|(line, _)| line.chars().count());
    let width = longest.filter(|width| *width <= 44).max().unwrap_or_default();
    let text = |(section, lines): (&str, Vec<(String, String)>)| {
        let line = |(line, origin): (String, String)| {
            if origins { format!("{line:width$}  # {origin}\n") } else { line + "\n" }
        };
        format!("[{section}]\n{}", lines.into_iter().map(line).collect::<String>())
    };
    sections.into_iter().map(text).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(file: &str, environment: &[(&str, &str)], flags: &[(&str, &str)]) -> Vec<EffectiveSetting> {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("q.toml");
        std::fs::write(&path, file).unwrap();
        let environment = environment.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let flags: Vec<_> = flags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        effective_settings(&Settings::load(Some(&path), environment, &flags).unwrap().resolve().unwrap().settings)
    }

    fn value_and_source(all: &[EffectiveSetting], key: &str) -> (String, String) {
        let found = all.iter().find(|shown| shown.key == key).unwrap();
        let origin = found.origin.rsplit('/').next().unwrap_or_default().to_owned();
        (found.value.as_ref().map_or_else(|| "none".into(), ToString::to_string), origin)
    }

    #[test]
    fn each_setting_reports_its_source() {
        let file = "[node]\nzone = 'a'\nweight = 7\n\n[node.limits]\nmax_value = '2MiB'\n";
        let environment = [("QUORATE_NODE__SEEDS", "a:7402, b:7402"), ("QUORATE_NODE__WEIGHT", "9")];
        let all = shown(file, &environment, &[("node.region", "eu")]);
        let describe = |key| {
            let (value, origin) = value_and_source(&all, key);
            format!("{value} {origin}")
        };
        assert_eq!(describe("node.zone"), "\"a\" q.toml:2");
        assert_eq!(describe("node.limits.max_value"), "\"2MiB\" q.toml:6");
        assert_eq!(describe("node.weight"), "9 QUORATE_NODE__WEIGHT");
        assert_eq!(describe("node.seeds"), "[\"a:7402\", \"b:7402\"] QUORATE_NODE__SEEDS");
        assert_eq!(describe("node.region"), "\"eu\" the command line");
        assert_eq!(describe("node.timeout"), "\"1s\" default");
        assert_eq!(describe("node.advertise"), "\"127.0.0.1:7402\" follows from node.peer_listen");
        assert_eq!(describe("node.admin_token_file"), "none default");
        assert_eq!(all.len(), KEYS.len());
    }

    #[test]
    fn rendered_settings_load_back() {
        let all = shown("[node]\nzone = 'a'\n[cluster]\nn = 1\nr = 1\nw = 1\n", &[], &[("node.insecure", "true")]);
        for origins in [false, true] {
            let text = render_toml(&all, origins);
            let mut again = Settings::default();
            again.apply_file(&text, "again").unwrap();
            assert_eq!((again.config.node.zone.as_str(), again.config.cluster.n, again.insecure), ("a", 1, true));
            assert_eq!(effective_settings(&again.resolve().unwrap().settings).len(), all.len());
        }
    }

    #[test]
    fn a_secret_is_never_shown() {
        let secret = "sixteen bytes at least";
        let all = shown("", &[("QUORATE_CLUSTER__SECRET", secret)], &[]);
        assert_eq!(value_and_source(&all, "cluster.secret"), ("none".into(), "QUORATE_CLUSTER__SECRET".into()));
        let text = render_toml(&all, true) + &serde_json::to_string(&all).unwrap();
        assert!(!text.contains(secret) && text.contains("secret: is set, and never shown"), "{text}");
    }
}
