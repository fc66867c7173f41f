//! Consistency checks for the data set, links, examples, settings, decision records, dependencies and licences.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use crate::{files, read, root, settings};

fn names_in(dir: &str) -> Vec<String> {
    let entries = fs::read_dir(root().join(dir)).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

// -- Data ------------------------------------------------------------------------------------------------------------

#[test]
fn sample_data_matches_its_readme() {
    let text = read("data/cities.tsv");
    let mut lines = text.lines();
    let columns: Vec<_> = lines.next().unwrap().split('\t').collect();
    assert_eq!(columns, ["key", "name", "country", "admin1", "latitude", "longitude", "population", "timezone"]);
    let mut last = "";
    let mut count = 0;
    for line in lines {
        let fields: Vec<_> = line.split('\t').collect();
        assert_eq!(fields.len(), columns.len(), "{line}");
        assert!(last < fields[0], "unsorted or duplicate key: {} after {last}", fields[0]);
        assert!(fields[0].starts_with(&format!("{}/", fields[2])) && fields[0].len() <= 1024, "{line}");
        assert!(!fields[1].is_empty(), "{line}");
        assert!(fields[4].parse::<f64>().unwrap().abs() <= 90.0, "{line}");
        assert!(fields[5].parse::<f64>().unwrap().abs() <= 180.0, "{line}");
        fields[6].parse::<u64>().unwrap();
        (last, count) = (fields[0], count + 1);
    }
    assert_eq!(count, 34_006);
    let readme = read("data/README.md");
    assert!(readme.contains("34,006"));
    let hash = blake3::hash(text.as_bytes()).to_string();
    assert!(readme.contains(&hash), "these are not the bytes that extract.py made: BLAKE3 {hash}");
    assert!(read("data/LICENSE").starts_with("Attribution 4.0 International"));
}

// -- Documents -------------------------------------------------------------------------------------------------------

#[test]
fn every_decision_is_listed_under_its_number() {
    let index = read("docs/decisions/README.md");
    let records: Vec<_> = names_in("docs/decisions").into_iter().filter(|name| name != "README.md").collect();
    let mut numbers = BTreeSet::new();
    for record in &records {
        let (number, _) = record.split_once('-').unwrap();
        assert!(numbers.insert(number), "two records have the number {number}");
        assert!(index.contains(&format!("[{number}]({record})")), "{record} is not in the index");
        let text = read(&format!("docs/decisions/{record}"));
        assert!(text.starts_with(&format!("# {number}: ")), "{record}");
        for part in ["**Context.**", "**Choice.**", "**Cost.**", "**Reversed by.**"] {
            assert!(text.contains(part), "{record} has no {part}");
        }
    }
}

#[test]
fn readme_examples_are_valid_shell_with_expected_output() {
    let readme = read("README.md");
    let blocks: Vec<_> = readme.split("```sh run\n").skip(1).map(|rest| rest.split_once("\n```").unwrap().0).collect();
    assert!(!blocks.is_empty(), "the README has no tested example");
    assert_eq!(
        blocks.len(),
        readme.matches("```sh").count(),
        "every sh block must be marked `sh run`, so that it is tested"
    );
    for block in blocks {
        assert!(block.contains("\n#=> "), "example has no `#=>` line:\n{block}");
        let checked = Command::new("bash").args(["-n", "-c", block]).output().unwrap();
        assert!(checked.status.success(), "{block}\n{}", String::from_utf8_lossy(&checked.stderr));
    }
}

/// The README's excerpts are not compiled, but the guide's dependency lines and program are.
#[test]
fn readme_embedding_example_is_an_excerpt_of_the_guide() {
    let readme = read("README.md");
    let guide = read("docs/guides/embedding.md");
    let unindented = guide.lines().map(str::trim_start).collect::<Vec<_>>().join("\n");
    for fence in ["```toml\n", "```rust\n"] {
        let (_, rest) = readme.split_once(fence).unwrap();
        let (excerpt, _) = rest.split_once("```").unwrap();
        assert!(unindented.contains(excerpt), "the embedding guide lacks:\n{excerpt}");
    }
}

// -- Settings --------------------------------------------------------------------------------------------------------

#[test]
fn every_setting_is_explained() {
    let file = read("config/quorate.toml");
    let lines: Vec<_> = file.lines().collect();
    let mut explained = false;
    for line in lines {
        let key = !settings(&format!("[s]\n{line}")).is_empty();
        assert!(!key || explained, "no comment above: {line}");
        // Adjacent keys share a comment.
        explained = key || line.starts_with("# ");
    }
    assert!(settings(&file).len() > 30, "{:?}", settings(&file));
}

#[test]
fn node_configurations_use_documented_settings() {
    let documented = settings(&read("config/quorate.toml"));
    let mut names = BTreeSet::new();
    for name in names_in("config").into_iter().filter(|name| name.starts_with("node") && name.ends_with(".toml")) {
        let text = read(&format!("config/{name}"));
        for key in settings(&text) {
            assert!(documented.contains(&key), "{name}: {key} is not in quorate.toml");
        }
        assert!(names.insert(
            text.lines().find(|line| line.starts_with("name = ") && !line.contains("compose")).unwrap().to_owned()
        ));
        assert!(read("config/compose.yaml").contains(&format!("./{name}:/etc/quorate/quorate.toml:ro")), "{name}");
    }
    assert_eq!(names.len(), 3);
}

/// Returns the name of the field that a line declares, if the field is a single counter, gauge or histogram.
fn metric_field(line: &str) -> Option<&str> {
    let (name, rest) = line.split_once(": ")?;
    let kind = rest.split([' ', ',']).next()?;
    name.rsplit(' ').next().filter(|_| ["Counter", "Gauge", "FloatGauge", "Histogram"].contains(&kind))
}

/// A metric that is never updated always reads zero, which misleads operators. Fields are matched by name.
#[test]
fn every_metric_is_set_somewhere() {
    let declarations: String = files("src/platform/metrics", ".rs").iter().map(|path| read(path)).collect();
    let fields: Vec<&str> = declarations.lines().filter_map(metric_field).collect();
    assert!(fields.len() > 169, "{fields:?}");
    let mut code = String::new();
    for path in files("src", ".rs").iter().filter(|path| !path.ends_with("tests.rs") && !path.contains("/tests/")) {
        code.extend(
            read(path).replace("metrics()", "metrics").split("\nmod tests {").next().unwrap().split_whitespace(),
        );
    }
    let mut updated = BTreeSet::new();
    for expression in code.split(|c: char| !c.is_alphanumeric() && !"_.&".contains(c)) {
        match expression.rsplit('.').collect::<Vec<_>>()[..] {
            ["inc" | "inc_by" | "set" | "observe", field, ..] => updated.insert(field),
            // The metric is passed to the code that updates it.
            ["clone", field, ..] | [field, _, ..]
                if expression.contains("metrics") || expression.starts_with("&sessions.") =>
            {
                updated.insert(field)
            }
            _ => continue,
        };
    }
    let dead: Vec<_> = fields.into_iter().filter(|field| !updated.contains(field)).collect();
    assert!(dead.is_empty(), "no code updates {dead:?}");
}

#[test]
fn configuration_files_are_toml() {
    for name in names_in("config").into_iter().filter(|name| name.ends_with(".toml")) {
        let parsed: Result<toml::Table, _> = toml::from_str(&read(&format!("config/{name}")));
        assert!(parsed.is_ok(), "{name}: {}", parsed.unwrap_err());
    }
}

#[test]
fn dockerfile_copies_existing_files() {
    let dockerfile = read("Dockerfile");
    let sent = read(".dockerignore");
    for line in dockerfile.lines().filter(|line| line.starts_with("COPY ") && !line.contains("--from")) {
        let words: Vec<_> = line.split_whitespace().skip(1).collect();
        for source in &words[..words.len() - 1] {
            assert!(root().join(source).exists(), "{line}");
            assert!(sent.lines().any(|line| line == format!("!{source}")), ".dockerignore keeps {source} out");
        }
    }
}

// -- Dependencies ----------------------------------------------------------------------------------------------------

/// Returns the names of the dependencies in `Cargo.toml`.
fn dependencies() -> BTreeSet<String> {
    let manifest: toml::Table = toml::from_str(&read("Cargo.toml")).unwrap();
    let targets = manifest.get("target").and_then(toml::Value::as_table).into_iter().flat_map(toml::Table::values);
    let sections = targets.filter_map(toml::Value::as_table).chain([&manifest]).flatten();
    let lists = sections.filter(|(name, _)| name.ends_with("dependencies"));
    lists.flat_map(|(_, list)| list.as_table().unwrap().keys().cloned()).collect()
}

#[test]
fn every_dependency_is_justified_in_the_decision_record() {
    let record = read("docs/decisions/0002-dependencies.md");
    let rows = record.lines().filter_map(|line| line.strip_prefix("| `"));
    let reasoned: BTreeSet<_> = rows.map(|row| row.split('`').next().unwrap().to_owned()).collect();
    let named = dependencies();
    assert!(named.contains("tokio") && named.contains("proptest"), "{named:?}");
    assert_eq!(
        named.difference(&reasoned).collect::<Vec<_>>(),
        Vec::<&String>::new(),
        "without a reason in the record"
    );
    assert_eq!(reasoned.difference(&named).collect::<Vec<_>>(), Vec::<&String>::new(), "in the record, but not used");
}

/// Crates that must not be duplicated, because their versions are incompatible or expensive to build.
const ONE_VERSION: &[&str] =
    &["tokio", "bytes", "http", "hyper", "prost", "rustls", "librocksdb-sys", "prometheus-client"];

#[test]
fn lock_file_has_only_registry_crates_and_no_harmful_duplicates() {
    let lock: toml::Table = toml::from_str(&read("Cargo.lock")).unwrap();
    let mut versions: BTreeMap<&str, usize> = BTreeMap::new();
    for package in lock["package"].as_array().unwrap() {
        let field = |name: &str| package.get(name).and_then(toml::Value::as_str);
        let name = field("name").unwrap();
        *versions.entry(name).or_default() += 1;
        // Git and path dependencies are forbidden. Only this package has no source.
        assert!(field("source").map_or(name == "quorate", |source| source.starts_with("registry+")), "{name}");
        assert!(name == "quorate" || field("checksum").is_some_and(|sum| sum.len() == 64), "{name}");
    }
    for name in ONE_VERSION {
        assert!(versions.get(name).copied().unwrap_or(0) <= 1, "{name} is there in several versions");
    }
    // Allow a single TLS stack, and none that depends on a system library.
    assert!(!versions.contains_key("openssl-sys") && !versions.contains_key("native-tls"));
}

/// rustls panics in an application that has chosen one provider, if a dependency adds the other.
#[test]
fn each_tls_feature_compiles_one_provider() {
    for (feature, wanted, other) in [("tls", "aws-lc-rs", "ring"), ("tls-ring", "ring", "aws-lc-rs")] {
        let mut tree = std::process::Command::new(env!("CARGO"));
        tree.args(["tree", "--locked", "--edges=normal", "--prefix=none", "--no-default-features", "--features"]);
        let output =
            tree.arg(format!("client,http,{feature}")).current_dir(env!("CARGO_MANIFEST_DIR")).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

        let crates = String::from_utf8(output.stdout).unwrap();
        let has = |name| crates.lines().any(|line| line.split(' ').next() == Some(name));
        assert!(has(wanted) && !has(other), "{feature}:\n{crates}");
    }
}

/// Allowed licences. A crate needs one allowed alternative (OR), with every part (AND) on this list.
const LICENCES: &[&str] = &[
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "MIT",
    "MIT-0",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "ISC",
    "Zlib",
    "0BSD",
    "Unlicense",
    "CC0-1.0",
    "Unicode-3.0",
    "CDLA-Permissive-2.0",
    "BSL-1.0",
];

/// Returns whether an SPDX expression can be satisfied with [`LICENCES`] alone.
fn acceptable(expression: &str) -> bool {
    fn joined(text: &str) -> bool {
        // AND binds tighter than OR; parentheses have been taken out by then.
        text.split(" OR ").any(|option| option.split(" AND ").all(|one| LICENCES.contains(&one.trim())))
    }
    let mut text = expression.replace('/', " OR ");
    while let Some(close) = text.find(')') {
        let Some(open) = text[..close].rfind('(') else { return false };
        let verdict = if joined(&text[open + 1..close]) { "MIT" } else { "no" };
        text.replace_range(open..=close, verdict);
    }
    joined(&text)
}

#[test]
fn licence_parser_follows_spdx_precedence() {
    for good in
        ["MIT", "MIT/Apache-2.0", "GPL-3.0 OR MIT", "(MIT OR GPL-2.0) AND ISC", "Apache-2.0 WITH LLVM-exception OR X"]
    {
        assert!(acceptable(good), "{good}");
    }
    for bad in ["GPL-3.0", "MIT AND GPL-2.0", "(GPL-2.0 OR X) AND MIT", "", "MPL-2.0"] {
        assert!(!acceptable(bad), "{bad}");
    }
}

#[test]
fn every_dependency_has_an_allowed_licence() {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--offline", "--filter-platform", "x86_64-unknown-linux-gnu"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let packages = metadata["packages"].as_array().unwrap();
    assert!(packages.len() > 50, "{}", packages.len());
    let problems: Vec<_> = packages
        .iter()
        .filter(|package| !acceptable(package["license"].as_str().unwrap_or("")))
        .map(|package| format!("{} {}: {}", package["name"], package["version"], package["license"]))
        .collect();
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}
