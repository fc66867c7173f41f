use std::time::Duration;

use super::*;

fn env(pairs: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
    pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect()
}

fn from_env(pairs: &[(&str, &str)]) -> Result<Settings, String> {
    Settings::load(None, env(pairs), &[]).map_err(|error| error.to_string())
}

fn from_file(text: &str) -> Result<Settings, String> {
    let mut settings = Settings::default();
    settings.apply_file(text, "q.toml").map(|()| settings).map_err(|error| error.to_string())
}

const DOCUMENTED: &str = include_str!("../../../config/quorate.toml");

#[test]
fn reference_file_matches_defaults() {
    assert_eq!(from_file(DOCUMENTED), Ok(Settings::default()));
}

#[test]
fn reference_file_lists_exactly_the_known_keys() {
    let mut section = String::new();
    let mut documented = Vec::new();
    for line in DOCUMENTED.lines() {
        let line = line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line);
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name.to_owned();
        } else if let Some((key, _)) = line.split_once(" = ").filter(|(key, _)| !key.contains([' ', '#'])) {
            documented.push(format!("{section}.{key}"));
        }
    }
    let mut known: Vec<&str> = KEYS.iter().map(|(key, ..)| *key).filter(|key| *key != SECRET).collect();
    documented.sort();
    known.sort_unstable();
    assert_eq!(documented, known);
}

/// A non-default value for every reloadable setting, and for one that needs a restart.
const CHANGES: [(&str, &str); 33] = [
    ("cluster.auto_create_buckets", "false"),
    ("node.origins.allow", "127.0.0.1:8080"),
    ("node.origins.headers_file", "HEADERS"),
    ("cluster.secret_file", "FILE"),
    ("node.disk_reserve", "1GiB"),
    ("node.timeout", "2s"),
    ("node.shutdown_timeout", "2s"),
    ("node.admin_token_file", "FILE"),
    ("node.limits.max_value", "2MiB"),
    ("node.limits.max_siblings", "8"),
    ("node.limits.max_object", "5MiB"),
    ("node.limits.connections", "8"),
    ("node.limits.requests", "8"),
    ("node.limits.bodies", "2MiB"),
    ("node.limits.responses", "2MiB"),
    ("node.limits.transfer_rate", "2MiB"),
    ("node.limits.header_timeout", "2s"),
    ("node.limits.body_timeout", "2s"),
    ("node.hints.max_bytes", "2MiB"),
    ("node.hints.window", "2h"),
    ("node.hints.rate", "2MiB"),
    ("node.changes.retention", "2h"),
    ("node.changes.max_bytes", "2MiB"),
    ("node.repair.interval", "2h"),
    ("node.repair.rate", "2MiB"),
    ("node.scrub.interval", "2h"),
    ("node.scrub.rate", "2MiB"),
    ("node.membership.auto_join", "false"),
    ("node.log.filter", "debug"),
    ("node.log.slow", "2s"),
    ("node.log.keys", "true"),
    ("node.staleness.sample", "10%"),
    ("node.zone", "elsewhere"),
];

#[test]
fn reload_applies_only_reloadable_settings() {
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, format!("what the file {name} holds")).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let with_flags = |given: &[(&str, String)]| {
        let flags: Vec<_> = given.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
        Settings::load(None, [], &flags).unwrap().resolve().unwrap().settings
    };
    let files = |name| [("cluster.secret_file", file(name)), ("node.admin_token_file", file(name))];
    let old = with_flags(&files("old"));
    let headers = dir.path().join("headers");
    std::fs::write(&headers, "[http://127.0.0.1]\nX-Key: 1").unwrap();
    for (key, value) in CHANGES {
        let value = match value {
            "FILE" => file("new"),
            "HEADERS" => headers.to_str().unwrap().to_owned(),
            _ => value.to_owned(),
        };
        let wanted = with_flags(&[&files("old")[..], &[(key, value)]].concat());
        let next = old.with_reloadable_from(&wanted).unwrap().settings;
        let reloads =
            KEYS.iter().any(|(candidate, applies_on, _)| *candidate == key && *applies_on == AppliesOn::Reload);
        assert_eq!((next == wanted, next == old), (reloads, !reloads), "{key}");
        // The node must agree on which settings are reloadable.
        let mut node = old.config.clone();
        node.apply_reloadable(&wanted.config);
        assert_eq!(node, next.config, "{key}");
    }
    // These need real certificates and tokens; tests/cli/security reloads them.
    let is_security = |key: &str| key.starts_with("node.tls.") || key.starts_with("node.access.");
    let tried = |key: &str| is_security(key) || CHANGES.iter().any(|(candidate, _)| *candidate == key);
    let untried: Vec<_> =
        KEYS.iter().filter(|(key, applies_on, _)| *applies_on == AppliesOn::Reload && !tried(key)).collect();
    assert!(untried.is_empty(), "{:?}", untried.iter().map(|(key, ..)| key).collect::<Vec<_>>());

    // A reload cannot add or remove a secret, because peers would no longer authenticate each other.
    let open = with_flags(&[]);
    assert_eq!(open.with_reloadable_from(&old).unwrap().settings, open);
    assert_eq!(old.with_reloadable_from(&open).unwrap().settings, old);
}

#[test]
fn reference_file_marks_reloadable_settings() {
    let mut section = "";
    let mut comment = String::new();
    for line in DOCUMENTED.lines() {
        if let Some(text) = line.strip_prefix("# ") {
            comment.push_str(text);
        } else if let Some(name) = line.strip_prefix('[') {
            section = name.trim_end_matches(']');
            comment = String::new();
        } else if let Some((name, _)) = line.trim_start_matches('#').split_once(" = ") {
            let key = format!("{section}.{name}");
            let (_, applies_on, _) = KEYS.iter().find(|(candidate, ..)| *candidate == key).unwrap();
            assert_eq!(comment.contains("[SIGHUP]"), *applies_on == AppliesOn::Reload, "{key}: {comment}");
        } else {
            comment.clear();
        }
    }
}

#[test]
fn compose_config_files_parse() {
    let files = [
        ("alpha", "a", include_str!("../../../config/node1.toml")),
        ("beta", "b", include_str!("../../../config/node2.toml")),
        ("gamma", "c", include_str!("../../../config/node3.toml")),
    ];
    for (name, zone, text) in files {
        let settings = from_file(text).unwrap();
        assert_eq!((settings.name.as_deref(), settings.config.node.zone.as_str()), (Some(name), zone));
        assert_eq!(settings.config.node.seeds, ["alpha:7402", "beta:7402", "gamma:7402"]);
        assert_eq!(settings.advertise, Some(format!("{name}:7402")));
        assert_eq!(settings.log.format, LogFormat::Json);
    }
}

#[test]
fn later_sources_win() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("q.toml");
    std::fs::write(&path, "[node]\nzone = 'file'\nregion = 'file'\nname = 'file'\n").unwrap();
    let vars = env(&[("QUORATE_NODE__ZONE", "env"), ("QUORATE_NODE__REGION", "env"), ("QUORATE_ENDPOINTS", "x")]);
    let settings = Settings::load(Some(&path), vars, &[("node.zone".into(), "flag".into())]).unwrap();
    assert_eq!(settings.config.node.zone, "flag");
    assert_eq!(settings.config.node.region, "env");
    assert_eq!(settings.name.as_deref(), Some("file"));
    let missing = Settings::load(Some(&dir.path().join("none.toml")), [], &[]).unwrap_err().to_string();
    assert!(missing.contains("none.toml cannot be read"), "{missing}");
}

#[test]
fn environment_supports_all_value_types() {
    let settings = from_env(&[
        ("QUORATE_NODE__LIMITS__MAX_VALUE", "2MiB"),
        ("QUORATE_NODE__SEEDS", "a:7402, b:7402"),
        ("QUORATE_CLUSTER__IDEMPOTENCY__WINDOW", "1h"),
        ("QUORATE_CLUSTER__R", "1"),
        ("QUORATE_NODE__INSECURE", "true"),
        ("QUORATE_NODE__WEIGHT", "3"),
    ])
    .unwrap();
    assert_eq!(settings.config.node.max_value, 2 << 20);
    assert_eq!(settings.config.node.seeds, ["a:7402", "b:7402"]);
    assert_eq!(settings.config.cluster.idempotency_window, Duration::from_secs(3600));
    assert_eq!(settings.config.cluster.r, crate::protocol::quorum::Level::Count(1));
    assert!(settings.insecure);
    assert_eq!(settings.config.node.weight, 3);
}

#[test]
fn parse_errors_name_their_source() {
    let cases = [
        (from_file("[node]\nwieght = 1"), "q.toml:2: unknown setting node.wieght: did you mean node.weight?"),
        (from_file("[cluster]\nmin_format_version = 5"), "q.toml:2: cluster.min_format_version was removed in 0.9.0"),
        (from_file("[node.limits]\nmax_values = '1MiB'"), "did you mean node.limits.max_value?"),
        (from_file("[node]\nweight = '1.5'"), "q.toml:2: node.weight: must be a whole number, got \"1.5\""),
        (from_file("[node]\nweight = -1"), "q.toml:2: node.weight: must be a whole number, got -1"),
        (from_file("[node]\ntimeout = 1"), "q.toml:2: node.timeout: must be a duration with a unit"),
        (from_file("[node]\ntimeout = 'x'"), "must be a duration such as 250ms, 2s, 10m or 3h, got \"x\""),
        (from_file("[node]\ndurability = 'fsync'"), "must be one of flush, os, got \"fsync\""),
        (from_file("[node]\nseeds = ['a']"), "must be host:port"),
        (from_file("[cluster]\nsecret = 'x'"), "secrets are not allowed in the configuration file"),
        (from_file("[cluster\n"), "q.toml is not TOML"),
        (from_env(&[("QUORATE_NODE__DATADIR", "x")]), "QUORATE_NODE__DATADIR: unknown setting node.datadir"),
        (from_env(&[("QUORATE_CLUSTER__W", "most")]), "QUORATE_CLUSTER__W: cluster.w: must be a consistency level"),
    ];
    for (result, wanted) in cases {
        let error = result.unwrap_err();
        assert!(error.contains(wanted), "{error}\nwanted: {wanted}");
    }
}

#[test]
fn misspelled_variable_is_an_error() {
    let error = from_env(&[("QUORATE_NODE_ZONE", "a")]).unwrap_err();
    assert!(error.starts_with("QUORATE_NODE_ZONE: ") && error.contains("did you mean QUORATE_NODE__ZONE?"), "{error}");
    let settings = from_env(&[("QUORATE_SERVICE_HOST", "10.0.0.1"), ("QUORATE_ENDPOINTS", "http://a:1")]).unwrap();
    assert!(matches!(&settings.ignored[..], [one] if one.starts_with("QUORATE_SERVICE_HOST is not a setting")));
    assert_eq!(settings, Settings { ignored: settings.ignored.clone(), ..Settings::default() });
}

#[test]
fn range_errors_name_key_value_source_and_valid_range() {
    let cases = [
        ("NODE__TIMEOUT", "0ms", "node.timeout: must be 1ms to 30s, got 0ns"),
        ("NODE__TIMEOUT", "31s", "node.timeout: must be 1ms to 30s, got 31s"),
        ("NODE__SHUTDOWN_TIMEOUT", "2h", "node.shutdown_timeout: must be 1ms to 3600s, got 7200s"),
        ("NODE__LIMITS__HEADER_TIMEOUT", "0s", "node.limits.header_timeout: must be 1ms to 600s, got 0ns"),
        ("NODE__LIMITS__BODY_TIMEOUT", "11m", "node.limits.body_timeout: must be 1ms to 600s, got 660s"),
        ("NODE__LIMITS__CONNECTIONS", "0", "node.limits.connections: must be 1 to 1000000, got 0"),
        ("NODE__LIMITS__REQUESTS", "0", "node.limits.requests: must be 1 to 1000000, got 0"),
        ("NODE__LIMITS__MAX_VALUE", "0B", "node.limits.max_value: must be at least 1B, got 0B"),
        ("NODE__LIMITS__MAX_OBJECT", "1GiB", "node.limits.max_object: must be at most 16777216B"),
        // The error names the key left at its default, but the source of the key that conflicts with it.
        (
            "NODE__LIMITS__MAX_VALUE",
            "5MiB",
            "node.limits.max_object: must be at least node.limits.max_value (5242880B)",
        ),
        ("NODE__LIMITS__MAX_SIBLINGS", "0", "node.limits.max_siblings: must be at least 1, got 0"),
        ("CLUSTER__W", "any", "cluster.w: got any, which can be set only per request or per bucket"),
        ("CLUSTER__R", "4", "cluster.r: must be 1 to cluster.n (3), or quorum or all, got 4"),
        ("CLUSTER__N", "2", ""),
        ("CLUSTER__N", "6", "cluster.n: must be 1 to cluster.replicas_max (5), got 6"),
        ("CLUSTER__REPLICAS_MAX", "2", "cluster.n: must be 1 to cluster.replicas_max (2), got 3"),
        ("CLUSTER__MAX_CLOCK_DRIFT", "2m", "cluster.max_clock_drift: must be 2ms to 60s, got 120s"),
        ("CLUSTER__IDEMPOTENCY__WINDOW", "0s", "cluster.idempotency.window: must be 1s to 86400s, got 0ns"),
        (
            "CLUSTER__SECRET",
            "short",
            "cluster.secret_file: each line must be a secret of at least 16 bytes, got one of 5",
        ),
        (
            "NODE__DISK_RESERVE",
            "5",
            "node.disk_reserve: must be a percentage such as 5% or a size such as 10GiB, got \"5\"",
        ),
        ("NODE__DISK_RESERVE", "60%", "node.disk_reserve: must be a size, or at most 50%, got 60%"),
        ("NODE__SEEDS", "a:1,a:1", "node.seeds: must not contain duplicates, got a:1 twice"),
        ("NODE__BOOTSTRAP_EXPECT", "2", "node.bootstrap_expect: must be 1 to the number of node.seeds (0), got 2"),
        ("NODE__ADMIN_LISTEN", "127.0.0.1:7400", "node.admin_listen: must differ from node.client_listen"),
        ("NODE__REDIS_LISTEN", "127.0.0.1:7400", "node.redis_listen: must differ from node.client_listen"),
        ("NODE__REDIS_LISTEN", "0.0.0.0:6379", "node.access.tokens_file: is required"),
        ("NODE__REDIS__DATABASES", "sessions", "node.redis.databases: must be N=BUCKET"),
        ("NODE__REDIS__DATABASES", "1=a,1=b", "node.redis.databases: names database 1 twice"),
        ("NODE__PEER_LISTEN", "127.0.0.1:7401", "node.peer_listen: must differ from node.admin_listen"),
    ];
    for (name, value, wanted) in cases {
        let name = format!("QUORATE_{name}");
        match resolve(&[(&name, value)]) {
            Ok(_) => assert_eq!(wanted, "", "{name}={value} was accepted"),
            Err(error) => assert!(!wanted.is_empty() && error.starts_with(&format!("{name}: {wanted}")), "{error}"),
        }
    }
    let file = "[cluster]\nr = 3\n";
    let mut settings = Settings::default();
    settings.apply_file(file, "q.toml").unwrap();
    settings.set("cluster.n", &RawValue::Text("2".into()), "the command line").unwrap();
    let error = settings.resolve().unwrap_err().to_string();
    assert_eq!(error, "q.toml:2: cluster.r: must be 1 to cluster.n (2), or quorum or all, got 3");
}

fn resolve(pairs: &[(&str, &str)]) -> Result<ResolvedSettings, String> {
    from_env(pairs)?.resolve().map_err(|error| error.to_string())
}

const SECRET_VARIABLE: (&str, &str) = ("QUORATE_CLUSTER__SECRET", "sixteen bytes at least");

#[test]
fn non_loopback_listener_requires_credentials() {
    assert!(resolve(&[]).is_ok());
    assert!(resolve(&[("QUORATE_NODE__CLIENT_LISTEN", "[::1]:7400")]).is_ok());
    for (key, missing) in [
        ("QUORATE_NODE__CLIENT_LISTEN", "node.access.tokens_file"),
        ("QUORATE_NODE__ADMIN_LISTEN", "node.admin_token_file"),
        ("QUORATE_NODE__PEER_LISTEN", "cluster.secret_file"),
    ] {
        let outside = (key, "10.0.0.1:7402");
        let error = resolve(&[outside]).unwrap_err();
        assert!(error.starts_with(&format!("{key}: {missing}: is required")), "{error}");
        assert!(resolve(&[outside, ("QUORATE_NODE__INSECURE", "true")]).is_ok());
        assert_eq!(resolve(&[outside, SECRET_VARIABLE]).is_ok(), missing == "cluster.secret_file");
    }
    let short = resolve(&[("QUORATE_CLUSTER__SECRET", "short")]).unwrap_err();
    assert!(short.contains("at least 16 bytes"), "{short}");
}

#[test]
fn secrets_and_tokens_come_from_files() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    let token = dir.path().join("token");
    let secret_file = ("QUORATE_CLUSTER__SECRET_FILE", secret.to_str().unwrap());
    let token_file = ("QUORATE_NODE__ADMIN_TOKEN_FILE", token.to_str().unwrap());
    assert!(resolve(&[secret_file]).unwrap_err().contains("cannot be read"));
    std::fs::write(&secret, "\n").unwrap();
    assert!(resolve(&[secret_file]).unwrap_err().contains("holds no secret"));
    std::fs::write(&secret, "the first of two secrets\nthe second of two secrets\n\n").unwrap();
    std::fs::write(&token, "token\n").unwrap();
    let both = [secret_file, token_file, ("QUORATE_NODE__ADMIN_LISTEN", "10.0.0.1:7401")];
    let resolved = resolve(&both).unwrap();
    assert_eq!(resolved.settings.config.cluster.secrets.len(), 2);
    assert!(resolved.admin_token.is_some());
    for (invalid, cause) in [
        ("old token\nnew token\n", "a token is one line"),
        ("old token\r\nnew token", "a token is one line"),
        ("old token\x01", "a token is one line"),
        ("old token\0", "NUL bytes"),
    ] {
        std::fs::write(&token, invalid).unwrap();
        let refused = resolve(&[token_file]).unwrap_err();
        assert!(refused.contains(token.to_str().unwrap()) && refused.contains(cause), "{refused}");
        assert!(!refused.contains("new token") && !refused.contains("old token"), "{refused}");
    }
}

#[test]
fn advertised_addresses_derive_from_listeners() {
    let addresses = |resolved: ResolvedSettings| {
        let node = resolved.settings.config.node;
        (node.peer_address, node.client_address)
    };
    let actual = addresses(resolve(&[]).unwrap());
    assert_eq!(actual, ("127.0.0.1:7402".into(), "127.0.0.1:7400".into()));
    let wildcard = [("QUORATE_NODE__INSECURE", "true"), ("QUORATE_NODE__PEER_LISTEN", "0.0.0.0:7402")];
    assert!(resolve(&wildcard).unwrap_err().contains("node.advertise: must be given"));
    let mut advertised = wildcard.to_vec();
    advertised.push(("QUORATE_NODE__ADVERTISE", "alpha.example.net:7402"));
    advertised.push(("QUORATE_NODE__CLIENT_LISTEN", "0.0.0.0:7400"));
    let actual = addresses(resolve(&advertised).unwrap());
    assert_eq!(actual, ("alpha.example.net:7402".into(), "alpha.example.net:7400".into()));
    assert!(resolve(&[]).unwrap().settings.config.node.name.ends_with("-7402"));
}
