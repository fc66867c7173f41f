//! Generates the reference pages for settings, metrics, commands, HTTP and Redis, and compares them with the files in
//! `docs`. To regenerate the files:
//!
//!     QUORATE_WRITE_REFERENCE=1 scripts/test repo reference

use std::collections::BTreeMap;
use std::process::Command;

use quorate::platform::metrics::Metrics;
use quorate::server::http::openapi;
use serde_json::Value;

use crate::{read, root, settings};

const REGENERATE: &str = "QUORATE_WRITE_REFERENCE=1 scripts/test repo reference";

/// Asserts that a page equals `text`, after overwriting it if `QUORATE_WRITE_REFERENCE` is set.
pub(crate) fn assert_page_is_current(page: &str, text: &str) {
    let path = format!("docs/{page}");
    if std::env::var_os("QUORATE_WRITE_REFERENCE").is_some() {
        std::fs::write(root().join(&path), text).unwrap();
    }
    let actual = read(&path);
    let differ = actual.lines().zip(text.lines()).find(|(actual, wanted)| actual != wanted);
    assert!(actual == text, "{path} is out of date: {differ:?}; regenerate it:\n  {REGENERATE}");
}

fn note(what: &str) -> String {
    format!("<!-- Generated from {what}. To regenerate: {REGENERATE} -->\n\n")
}

// -- Settings --------------------------------------------------------------------------------------------------------

/// A documented setting: its description, key and default value, if any.
struct Setting {
    description: String,
    key: String,
    default: Option<String>,
}

fn documented_settings() -> Vec<(String, String, Vec<Setting>)> {
    let mut sections = Vec::<(String, String, Vec<Setting>)>::new();
    let mut description = Vec::new();
    let mut shared = String::new();
    for line in read("config/quorate.toml").lines() {
        if let Some(name) = line.strip_prefix('[') {
            sections.push((name.trim_end_matches(']').to_owned(), description.join(" "), Vec::new()));
            description.clear();
        } else if let Some(text) = line.strip_prefix("# ") {
            description.push(text.trim_end_matches('-').trim().trim_start_matches("-- ").to_owned());
        } else if !settings(&format!("[s]\n{line}")).is_empty() {
            let (key, value) = line.trim_start_matches('#').split_once(" = ").unwrap();
            if !description.is_empty() {
                shared = description.join(" ");
                description.clear();
            }
            let default = (!line.starts_with('#')).then(|| value.to_owned());
            let (section, _, settings) = sections.last_mut().unwrap();
            settings.push(Setting { description: shared.clone(), key: format!("{section}.{key}"), default });
        } else if line == "#" || (line.is_empty() && sections.is_empty()) {
            description.clear();
        }
    }
    sections
}

#[test]
fn settings_reference_is_up_to_date() {
    let mut text = note("config/quorate.toml");
    text += "# Configuration\n\n\
        Settings come from these sources, each overriding the ones before it: defaults, the `--config` file, environment\n\
        variables and flags. `--set KEY=VALUE` works for every setting. A setting's variable is `QUORATE_` and its name in\n\
        capitals, with two underscores for each dot, as in `QUORATE_NODE__DATA_DIR`. An unknown key or an invalid value is an error.\n\n\
        Values include their unit: durations `\"250ms\"`, `\"2s\"`, `\"10m\"`, `\"3h\"`; sizes `\"4KiB\"`, `\"1MiB\"`, `\"1GiB\"` (powers\n\
        of 1,024). Addresses are `\"host:port\"`. In `--set` and environment variables, a list is comma-separated or a TOML\n\
        array, as in `--set 'node.seeds=[\"a:7402\", \"b:7402\"]'`.\n\n\
        A running node reloads the settings marked `[SIGHUP]` when it receives that signal, and rereads the cluster secret\n\
        and admin token files. Other settings need a restart; on SIGHUP the node logs those that have changed.\n";
    let mut count = 0;
    for (section, description, settings) in documented_settings() {
        text += &format!("\n## [{section}]\n");
        if !description.is_empty() {
            text += &format!("\n{description}\n");
        }
        let mut previous = String::new();
        for Setting { description, key, default } in settings {
            let shown = if description == previous { "As above." } else { description.as_str() };
            let default = default.map(|default| format!(" Default: `{default}`.")).unwrap_or_default();
            text += &format!("\n### {key}\n\n{shown}{default}\n");
            previous = description;
            count += 1;
        }
    }
    text += "\n## Cluster secret in the environment\n\n\
        `QUORATE_CLUSTER__SECRET` sets the cluster secret without a secret file. The secret is rejected in the configuration\n\
        file, because anyone who can read the configuration would see it.\n";
    assert_eq!(count, settings(&read("config/quorate.toml")).len());
    assert_page_is_current("reference/config.md", &text);
}

// -- Metrics ---------------------------------------------------------------------------------------------------------

#[test]
fn metrics_reference_is_up_to_date() {
    let mut text = note("src/platform/metrics/mod.rs");
    text += "# Metrics\n\n\
        The admin listener serves `GET /metrics` in the OpenMetrics text format. Labels have low cardinality and never\n\
        contain keys. Counters reset to zero when the process starts.\n\n\
        A series is a counter if its name ends in `_total`, and otherwise a gauge, unless it is marked. Its labels are in\n\
        braces. A histogram has `_bucket` (label `le`), `_count` and `_sum`. Levels are `one`, `two`, `three`, `quorum`, `all`,\n\
        `local_one`, `local_quorum`, `each_quorum`, `any`, and `count` for a number; outcomes `ok`, `not_found`,\n\
        `not_applied`, `unknown`.\n\n";
    let exported = Metrics::new().text();
    let mut help: BTreeMap<&str, &str> = BTreeMap::new();
    let mut rows = Vec::new();
    for line in exported.lines() {
        if let Some((name, what)) = line.strip_prefix("# HELP ").and_then(|line| line.split_once(' ')) {
            help.insert(name, what);
        } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|line| line.split_once(' ')) {
            rows.push((name, kind));
        }
    }
    rows.sort_unstable();
    for (name, kind) in &rows {
        let ending = match *kind {
            "counter" => "_total",
            "info" => "_info",
            _ => "",
        };
        let labels = exported.lines().find_map(|line| {
            let rest = line.strip_prefix(name)?;
            let inside =
                rest.trim_start_matches(|c: char| c != '{' && c != ' ').strip_prefix('{')?.split('}').next()?;
            // Another metric's name may begin with this one's.
            let own = ["_total", "_info", "_bucket", "_count", "_sum", ""]
                .iter()
                .any(|end| rest.strip_prefix(end).is_some_and(|rest| rest.starts_with('{')));
            let names = inside.split("\",").filter_map(|pair| pair.split('=').next());
            own.then(|| names.filter(|name| *name != "le").collect::<Vec<_>>().join(","))
        });
        // prometheus-client appends a full stop to the help text.
        let what = help[name].trim_end_matches('.');
        let labels = labels.filter(|names| !names.is_empty()).map(|names| format!("{{{names}}}")).unwrap_or_default();
        let is_evident = *kind == "counter" || (*kind == "gauge" && !name.ends_with("_total"));
        let mark = if is_evident { String::new() } else { format!(" ({kind})") };
        text += &format!("- `{name}{ending}{labels}`{mark}: {what}\n");
    }
    assert!(rows.len() > 100, "{}", rows.len());
    assert_page_is_current("reference/metrics.md", &text);
}

// -- Commands --------------------------------------------------------------------------------------------------------

/// Returns the output of `quorate WORDS --help`.
pub(crate) fn help(words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    // Help output includes the values of environment variables, so clear them.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(name);
    }
    let output = command.args(words).arg("--help").env("COLUMNS", "100").env("NO_COLOR", "1").output().unwrap();
    assert!(output.status.success(), "quorate {} --help: {}", words.join(" "), crate::tools::output_text(&output));
    let text = String::from_utf8(output.stdout).unwrap();
    let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
    lines.join("\n") + "\n"
}

/// Returns the subcommands listed in a help text.
pub(crate) fn subcommands(help: &str) -> Vec<String> {
    let is_list = |section: &&str| section.lines().next().is_some_and(|heading| heading.ends_with("ommands:"));
    let list = help.split("\n\n").filter(is_list).flat_map(str::lines);
    // Continuation lines are indented further.
    let names = list.filter(|line| line.starts_with("  ") && !line.starts_with("   "));
    names.map(|line| line.split_whitespace().next().unwrap().to_owned()).filter(|name| name != "help").collect()
}

/// The number of commands from which the page lists an option under "Shared options".
const SHARED_FROM: usize = 20;

/// An option in a help text.
struct Flag {
    /// Its flag and description, without blank lines.
    lines: String,
}

impl Flag {
    fn name(&self) -> &str {
        self.lines.split_whitespace().find(|word| !word.ends_with(',')).unwrap()
    }

    /// Returns the text without its layout, which differs between commands.
    fn words(&self) -> String {
        self.lines.split_whitespace().collect::<Vec<_>>().join(" ")
    }
}

/// A paragraph of a help text, with the indented lines that follow it.
enum Section {
    Text(String),
    Options { heading: String, flags: Vec<Flag> },
}

/// Splits a help text into sections. It leaves out the examples, `--help` itself, and the subcommands, which get headings.
fn sections(help: &str) -> Vec<Section> {
    let mut blocks = Vec::<Vec<&str>>::new();
    for paragraph in help.split("\n\n") {
        if !paragraph.starts_with(' ') {
            blocks.push(Vec::new());
        }
        blocks.last_mut().unwrap().extend(paragraph.lines());
    }
    blocks.retain(|block| !matches!(block.first(), None | Some(&("Examples:" | "Commands:"))));

    // A description is indented by at least ten spaces.
    let begins_flag = |line: &str| line.trim_start().starts_with('-') && !line.starts_with("          ");
    let section = |block: Vec<&str>| {
        if !block[0].ends_with(':') || !block.get(1).is_some_and(|line| begins_flag(line)) {
            return Section::Text(block.join("\n"));
        }
        let flags = block[1..].chunk_by(|_, next| !begins_flag(next)).map(|lines| Flag { lines: lines.join("\n") });
        Section::Options { heading: block[0].to_owned(), flags: flags.filter(|flag| flag.name() != "--help").collect() }
    };
    blocks.into_iter().map(section).collect()
}

/// Prints the help of commands, and describes each option only once.
struct CommandPrinter {
    uses: BTreeMap<String, usize>,
    /// The command under which each option was described.
    described: BTreeMap<String, String>,
    shared: Vec<String>,
}

impl CommandPrinter {
    fn new(commands: &[(String, Vec<Section>)]) -> Self {
        let mut uses = BTreeMap::new();
        for section in commands.iter().flat_map(|(_, sections)| sections) {
            if let Section::Options { flags, .. } = section {
                for flag in flags {
                    *uses.entry(flag.words()).or_default() += 1;
                }
            }
        }
        Self { uses, described: BTreeMap::new(), shared: Vec::new() }
    }

    fn command(&mut self, command: &str, sections: &[Section]) -> String {
        let printed = sections.iter().filter_map(|section| match section {
            Section::Text(text) => Some(text.clone()),
            Section::Options { heading, flags } => {
                let lines = self.options(command, flags);
                (!lines.is_empty()).then(|| format!("{heading}\n{}", lines.join("\n")))
            }
        });
        let level = if command.contains(' ') { "###" } else { "##" };
        format!("\n{level} quorate {command}\n\n```text\n{}\n```\n", printed.collect::<Vec<_>>().join("\n\n"))
    }

    fn options(&mut self, command: &str, flags: &[Flag]) -> Vec<String> {
        let mut lines = Vec::new();
        let mut repeated = BTreeMap::<String, Vec<&str>>::new();
        for flag in flags {
            let words = flag.words();
            let is_shared = self.uses[&words] >= SHARED_FROM;
            match self.described.get(&words) {
                Some(_) if is_shared => {}
                Some(first) => repeated.entry(first.clone()).or_default().push(flag.name()),
                None => {
                    let list = if is_shared { &mut self.shared } else { &mut lines };
                    list.push(flag.lines.clone());
                    self.described.insert(words, command.to_owned());
                }
            }
        }

        for (first, names) in repeated {
            lines.extend(names.chunks(6).map(|names| format!("      {}", names.join(", "))));
            lines.push(format!("          As for `{first}`"));
        }
        lines
    }
}

#[test]
fn cli_reference_is_up_to_date() {
    let top = help(&[]);
    let mut commands = Vec::new();
    for command in subcommands(&top) {
        let description = help(&[&command]);
        commands.push((command.clone(), sections(&description)));
        for inner in subcommands(&description) {
            commands.push((format!("{command} {inner}"), sections(&help(&[&command, &inner]))));
        }
    }
    assert!(commands.len() >= 100, "{}", commands.len());

    let mut printer = CommandPrinter::new(&commands);
    let described: String = commands.iter().map(|(command, sections)| printer.command(command, sections)).collect();
    let (overview, _) = top.split_once("\nExamples:").unwrap();

    let mut text = note("the output of `--help`");
    text += "# Command line\n\n\
        `quorate` prints data to stdout and diagnostics to stderr, and honours `NO_COLOR`. This page describes each option once.\n\
        `quorate COMMAND --help` lists all that a command takes, and adds examples.\n";
    text += &format!("\n```text\n{overview}```\n");
    text += "\n## Shared options\n\nMost commands that contact a cluster take these. Only those that use the admin API take `--admin`\n\
        and `--admin-token-file`.\n";
    text += &format!("\n```text\n{}\n```\n{described}", printer.shared.join("\n"));
    assert_page_is_current("reference/cli.md", &text);
}

// -- HTTP ------------------------------------------------------------------------------------------------------------

/// Generates the text between `<!-- KIND NAMES... -->` and `<!-- end -->` from the OpenAPI documents. The rest of the
/// page is not generated.
fn generate_table(what: &str, names: &[&str], documents: &[Value], earlier: &str) -> String {
    let operations = || {
        let paths = documents.iter().flat_map(|document| document["paths"].as_object().unwrap());
        paths.flat_map(|(path, item)| item.as_object().unwrap().iter().map(move |(method, one)| (path, method, one)))
    };
    let named = |id: &str| {
        operations().find(|(.., one)| one["operationId"] == *id).unwrap_or_else(|| panic!("{id} is no operation")).2
    };
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    match what {
        // Operations whose path starts with one of `names`.
        "requests" => {
            let mut table = "| request | description | success status |\n|---|---|---|\n".to_owned();
            for (path, method, one) in operations().filter(|(_, method, _)| *method != "head") {
                if names.iter().any(|name| path.starts_with(name)) {
                    let good = one["responses"].as_object().unwrap().keys().filter(|status| status.as_str() < "4");
                    let method = method.to_uppercase();
                    let description = text(&one["summary"]);
                    table += &format!(
                        "| `{method} {path}` | {description} | {} |\n",
                        good.cloned().collect::<Vec<_>>().join(", ")
                    );
                }
            }
            table
        }
        // Distinct query parameters of the named operations. Without names, those that `earlier` does not list.
        "query" => {
            let mut table = "| parameter | values | meaning |\n|---|---|---|\n".to_owned();
            let others = operations().map(|(.., one)| one).filter(|_| names.is_empty());
            let all =
                names.iter().map(|id| named(id)).chain(others).flat_map(|one| one["parameters"].as_array().unwrap());
            for one in all.filter(|one| one["in"] == what) {
                let [name, values, description] = ["name", "x-values", "description"].map(|field| text(&one[field]));
                let row = format!("| `{name}=` | {values} | {description} |\n");
                if !(table.contains(&row) || names.is_empty() && earlier.contains(&row)) {
                    table += &row;
                }
            }
            table
        }
        // Distinct request headers of the named operations.
        "header" => {
            let mut table = "| request header | meaning |\n|---|---|\n".to_owned();
            let all = names.iter().flat_map(|id| named(id)["parameters"].as_array().unwrap());
            for one in all.filter(|one| one["in"] == what) {
                let name = text(&one["name"]).replace("Meta-Note", "Meta-*");
                let row = format!("| `{name}` | {} |\n", text(&one["description"]));
                if !table.contains(&row) {
                    table += &row;
                }
            }
            table
        }
        // Response headers of the named operation.
        "answers" => {
            let mut table = "| response header | meaning |\n|---|---|\n".to_owned();
            for (name, header) in named(names[0])["responses"]["200"]["headers"].as_object().unwrap() {
                table += &format!("| `{name}` | {} |\n", text(&header["description"]));
            }
            table
        }
        "codes" => {
            let mut table = "| code | status | meaning |\n|---|---|---|\n".to_owned();
            for code in documents[0]["components"]["schemas"]["Code"]["oneOf"].as_array().unwrap() {
                let name = text(&code["const"]);
                let description = text(&code["description"]);
                table += &format!("| `{name}` | {} | {description} |\n", code["x-status"]);
            }
            table
        }
        other => panic!("docs/reference/http.md has an unknown table marker: {other}"),
    }
}

#[test]
fn http_reference_is_up_to_date() {
    let documents = [openapi::client(), openapi::admin()].map(|text| serde_json::from_slice::<Value>(&text).unwrap());
    let page = read("docs/reference/http.md");
    let mut text = String::new();
    let mut made = 0;
    let mut parts = page.split("<!-- ");
    text += parts.next().unwrap();
    for part in parts {
        let (note, rest) = part.split_once(" -->").unwrap();
        text += &format!("<!-- {note} -->");
        if note == "end" {
            text += rest;
            continue;
        }
        let mut words = note.split(' ');
        let table = generate_table(words.next().unwrap(), &words.collect::<Vec<_>>(), &documents, &text);
        text += &format!("\n\n{table}\n");
        made += 1;
    }
    assert!(made >= 7, "the tables of docs/reference/http.md are gone");
    assert_page_is_current("reference/http.md", &text);
    assert!(page.contains("<!-- query -->"), "docs/reference/http.md needs a last table for the remaining parameters");
    // Every route must appear in a table.
    for path in documents.iter().flat_map(|document| document["paths"].as_object().unwrap().keys()) {
        let named = [format!(" {path}`"), format!("`{path}?")].iter().any(|spelled| text.contains(spelled));
        assert!(named, "{path} is not in docs/reference/http.md: give it a table of requests");
    }
}

// -- Redis -----------------------------------------------------------------------------------------------------------

/// Generates the command tables. The text before them is not generated.
#[test]
fn redis_reference_is_up_to_date() {
    let page = read("docs/reference/redis.md");
    let (introduction, _) = page.split_once("<!-- Generated").expect("the page marks the start of its tables");
    let text = format!("{introduction}{}{}", note("the command table"), quorate::datatypes::redis::reference_tables());
    assert_page_is_current("reference/redis.md", &text);
}
