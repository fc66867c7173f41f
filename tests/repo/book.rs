//! Checks that every docs page is in the table of contents and that its links and commands exist.

use std::collections::{BTreeMap, BTreeSet};

use crate::reference::{assert_page_is_current, help, subcommands};
use crate::{files, read, root};

/// Returns the path of every page, relative to `docs`.
fn pages() -> Vec<String> {
    let all = files("docs", ".md").into_iter().map(|path| path.trim_start_matches("docs/").to_owned());
    all.filter(|page| page != "SUMMARY.md").collect()
}

fn page(name: &str) -> String {
    read(&format!("docs/{name}"))
}

/// Removes fenced code blocks from a page.
fn prose(text: &str) -> String {
    let mut fenced = false;
    let lines = text.lines().filter(|line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the targets of `[text](target)` links.
fn links(text: &str) -> Vec<String> {
    let text = prose(text);
    text.split("](").skip(1).filter_map(|rest| rest.split_once(')')).map(|(target, _)| target.to_owned()).collect()
}

/// Returns the anchor that mdBook and GitHub generate for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
}

fn anchors(text: &str) -> BTreeSet<String> {
    let text = prose(text);
    let headings = text.lines().filter(|line| line.starts_with('#')).map(|line| line.trim_start_matches('#'));
    headings.map(|heading| anchor(&heading.replace(['`', '*'], ""))).collect()
}

#[test]
fn every_page_is_in_the_table_of_contents_once() {
    let summary = page("SUMMARY.md");
    let listed = links(&summary);
    let once: BTreeSet<_> = listed.iter().cloned().collect();
    assert_eq!(once.len(), listed.len(), "a page is listed twice");
    assert_eq!(once, pages().into_iter().collect(), "SUMMARY.md must list exactly the pages in docs/");
    // The parts follow the order in which a newcomer needs them.
    let parts: Vec<&str> = summary.lines().filter_map(|line| line.strip_prefix("# ")).skip(1).collect();
    assert_eq!(parts, ["Start", "Concepts", "Application guides", "Operator guides", "Reference", "Internals"]);
    let book: toml::Table = toml::from_str(&page("book.toml")).unwrap();
    assert_eq!(book["book"]["src"].as_str(), Some("."));
}

/// Decision records are added often, so their part of the table of contents is generated like the reference pages.
#[test]
fn reference_list_of_decisions_is_up_to_date() {
    let summary = page("SUMMARY.md");
    let above = "- [Decisions](decisions/README.md)\n";
    let mut wanted = summary.split_inclusive(above).next().unwrap().to_owned();
    assert!(wanted.ends_with(above), "SUMMARY.md has no Decisions entry");
    for record in pages().iter().filter(|name| name.starts_with("decisions/") && !name.ends_with("README.md")) {
        let text = page(record);
        let title = text.lines().next().unwrap().trim_start_matches("# ");
        wanted += &format!("  - [{title}]({record})\n");
    }
    assert_page_is_current("SUMMARY.md", &wanted);
}

#[test]
fn every_page_begins_with_its_title() {
    for name in pages() {
        let text = page(&name);
        let first = text.lines().find(|line| !line.is_empty() && !line.starts_with("<!--")).unwrap();
        assert!(first.starts_with("# "), "{name}: {first}");
    }
}

#[test]
fn docs_links_resolve_to_pages_and_anchors() {
    let anchors: BTreeMap<String, BTreeSet<String>> = pages()
        .into_iter()
        .map(|name| {
            let page_anchors = anchors(&page(&name));
            (name, page_anchors)
        })
        .collect();
    let mut followed = 0;
    for name in pages() {
        let dir = root().join("docs").join(&name).parent().unwrap().to_owned();
        for link in links(&page(&name)).iter().filter(|link| !link.contains("://")) {
            let (file, place) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { root().join("docs").join(&name) } else { dir.join(file) };
            let target = target.canonicalize().unwrap_or_else(|error| panic!("{name}: {link}: {error}"));
            let inside = target.strip_prefix(root().join("docs").canonicalize().unwrap());
            let inside = inside.unwrap_or_else(|_| panic!("{name}: {link} is not part of the book"));
            let inside = if target.is_dir() { inside.join("README.md") } else { inside.to_owned() };
            if !place.is_empty() {
                let known = &anchors[inside.to_str().unwrap()];
                assert!(known.contains(place), "{name}: {link}: there are {known:?}");
            }
            followed += 1;
        }
    }
    assert!(followed > 80, "{followed}");
}

#[test]
fn links_outside_the_book_resolve_to_files_and_anchors() {
    for name in ["README.md", "CHANGELOG.md", "data/README.md"] {
        let path = root().join(name);
        for link in links(&read(name)).iter().filter(|link| !link.contains("://")) {
            let (file, place) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            assert!(target.exists(), "{name}: {link}");
            assert!(place.is_empty() || anchors(&read(target.to_str().unwrap())).contains(place), "{name}: {link}");
        }
    }
}

/// Extracts the `quorate` commands from a page's code blocks and inline code.
fn commands_in(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut fenced = false;
    for line in text.lines() {
        if line.starts_with("```") {
            fenced = !fenced;
            continue;
        }
        let shown = if fenced { line } else { line.strip_prefix("    ").unwrap_or("") };
        let shown = shown.trim_start().trim_start_matches("$ ");
        if shown.starts_with("quorate ") {
            // A command ends at two spaces or at a shell operator or comment.
            let command = shown.split("  ").next().unwrap();
            found.push(command.split(['|', '>', ';', '#']).next().unwrap().trim().to_owned());
        }
    }
    // Add commands in inline code.
    let inline = prose(text);
    let spans = inline.split('`').skip(1).step_by(2).filter(|span| span.starts_with("quorate "));
    found.extend(spans.map(|span| span.replace('\n', " ")));
    found
}

#[test]
fn every_command_in_the_book_exists_with_its_flags() {
    let top = help(&[]);
    let commands = subcommands(&top);
    let mut known: BTreeMap<String, String> = BTreeMap::new();
    let mut checked = 0;
    let written = ["reference/cli.md"];
    for name in pages().into_iter().filter(|name| !name.starts_with("decisions/") && !written.contains(&name.as_str()))
    {
        for line in commands_in(&page(&name)) {
            // `a|b` and `a ... b` abbreviate several commands; check the first.
            let words: Vec<&str> = line.split_whitespace().skip(1).collect();
            let Some(first) = words.first().map(|word| word.split(['|', '.', ',']).next().unwrap()) else { continue };
            if first.starts_with('-') || first.chars().all(char::is_uppercase) {
                continue;
            }
            assert!(commands.contains(&first.to_owned()), "{name}: there is no command {first}: {line}");
            let mut help_text = known.entry(first.to_owned()).or_insert_with(|| help(&[first])).clone();
            let inner = subcommands(&help_text);
            if let Some(second) = words.get(1).map(|word| word.split('|').next().unwrap())
                && !inner.is_empty()
                && second.chars().all(|c| c.is_ascii_lowercase())
            {
                assert!(inner.contains(&second.to_owned()), "{name}: there is no command {first} {second}: {line}");
                let both = format!("{first} {second}");
                help_text = known.entry(both).or_insert_with(|| help(&[first, second])).clone();
            }
            for flag in words.iter().filter(|word| word.starts_with('-') && word.len() > 1) {
                let flag = flag.split('=').next().unwrap().trim_end_matches([')', '.', ',', ']']);
                let is_present = help_text.split(|c: char| c.is_whitespace() || c == ',').any(|word| word == flag);
                assert!(is_present, "{name}: {first} has no flag {flag}: {line}");
            }
            checked += 1;
        }
    }
    assert!(checked > 80, "{checked}");
}

#[test]
fn markdown_helpers_parse_anchors_links_and_commands() {
    assert_eq!(anchor("Recover a lost majority"), "recover-a-lost-majority");
    assert_eq!(anchor("Read, change, write back"), "read-change-write-back");
    assert_eq!(links("a [b](c.md)\n```\n[d](e.md)\n```\n[f](#g)"), ["c.md", "#g"]);
    assert_eq!(
        commands_in("    quorate a -x   remark\n```\n$ quorate b | c\n```\n`quorate d`"),
        ["quorate a -x", "quorate b", "quorate d"]
    );
}
