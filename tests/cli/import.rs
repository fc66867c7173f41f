//! `quorate import` and `quorate export`: file formats, bad rows, repeated imports and copies between clusters.

use std::io::Write;
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use quorate::client::{Client, ClientConfig};
use quorate::kv::{Kv, Lifetime, Value, WriteOptions};
use quorate::platform::env::Env;
use quorate::protocol::quorum::Level;
use quorate::protocol::types::{Bucket, Key, ObjectId};
use tempfile::NamedTempFile;

use crate::faults::{expect_exit, run, until, wait_for_n3};
use crate::support::data::{read, write};
use crate::support::dev::{dev_port, json};
use crate::support::is_full_run;
use crate::support::ports::free_base;
use crate::support::process::{Process, quorate, stderr, stdout};
use crate::support::server::{Server, start_all};
use crate::support::skip::skip;

pub(crate) fn single_node() -> (Process, u16) {
    let base = free_base();
    (Process::start(quorate(["dev", "--nodes", "1", "--base-port", &base.to_string()]), "quorate where"), base)
}

pub(crate) fn file(content: impl AsRef<[u8]>) -> NamedTempFile {
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(content.as_ref()).unwrap();
    file
}

/// Imports `content` from a file. `args` are the bucket and flags.
pub(crate) fn import(code: i32, base: u16, args: &str, content: impl AsRef<[u8]>) -> Output {
    let file = file(content);
    let args: Vec<&str> = ["import"].into_iter().chain(args.split(' ')).chain(file.path().to_str()).collect();
    expect_exit(code, base, &args)
}

/// Starts importing `content` from stdin.
fn start_import(base: u16, bucket: &str, content: &str) -> Process {
    let mut command = quorate([
        "import",
        bucket,
        "-",
        "--key",
        "id",
        "--retry-for",
        "2m",
        "--endpoint",
        &format!("127.0.0.1:{base}"),
    ]);
    Process(command.stdin(file(content).reopen().unwrap()).stderr(Stdio::piped()).spawn().unwrap())
}

pub(crate) fn export(base: u16, bucket: &str) -> String {
    stdout(&expect_exit(0, base, &["export", bucket, "--timeout", "30s"]))
}

/// Returns the value of each exported key, and checks that none has siblings.
pub(crate) fn values(export: &str) -> Vec<String> {
    let only_value = |line: &str| {
        let key: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(key["siblings"].as_array().unwrap().len(), 1, "{line}");
        key["siblings"][0]["value"].as_str().unwrap().to_owned()
    };
    export.lines().map(only_value).collect()
}

pub(crate) fn numbered_rows(count: usize) -> String {
    (0..count).fold("id,name\n".to_owned(), |rows, id| rows + &format!("{id},row {id}\n"))
}

pub(crate) fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn variants_of_a_file_store_the_same_rows() {
    let (_node, base) = single_node();
    let clean = "name,id\nZürich,007\n\"a \"\"b\"\"\nc\",8\n";
    let rows = [r#"{"name":"Zürich","id":"007"}"#, r#"{"name":"a \"b\"\nc","id":"8"}"#];
    let ending_in = |end: &str| clean.replace('\n', end).replace(&format!("{end}c"), "\nc");
    let windows = format!("\u{feff}{}", ending_in("\r\n"));
    let texts = [
        clean.trim_end().to_owned(),
        windows.clone(),
        ending_in("\r"),
        clean.replace(',', "\t"),
        clean.replace(',', ", "),
        format!("sep=;\n{}", clean.replace(',', ";")),
        format!("\"Towns, 2026\nid,\n\n{clean},\n \n"),
        clean.replace("id\n", "id,,\n\n").replace("007", "007,,"),
        rows.join("\r\n\r\n"),
        format!("[{}]", rows.join(",")),
        format!("\u{feff}[\n{}\n]\n", rows.join(",\n")).replace(':', ": "),
        rows.join("\n").replace('{', "{\n  "),
    ];
    let binary = [
        gzip(clean),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for (index, content) in texts.map(String::into_bytes).iter().chain(&binary).enumerate() {
        import(0, base, &format!("v{index} --key id"), content);
        assert_eq!(values(&export(base, &format!("v{index}"))), rows, "{}", content.escape_ascii());
    }
    import(0, base, "latin --key id --encoding windows-1252", b"name,id\nZ\xfcrich,007");
    assert_eq!(values(&export(base, "latin")), rows[..1]);
    import(0, base, "marked --key id --encoding windows-1252", &windows);
    assert_eq!(values(&export(base, "marked")), rows, "a BOM overrides --encoding");
    let numbers = r#"{"id":123456789012345678901234567890,"price":1.10}"#;
    import(0, base, "numbers --key id", numbers);
    assert_eq!(values(&export(base, "numbers")), [numbers]);
}

#[test]
fn bad_rows_are_reported_by_line_and_skipped() {
    let (_node, base) = single_node();
    let content =
        b"id,v\r\n1,\"a\r\nb\"\r\n\r\n2\r\n1,again\r\n,x\r\n3,\xff\r\n4,\"x\"y\r\n5,ok\r\n6,\"open\r\n7,x\r\n";
    let totals = json(&import(1, base, "b --key id --dry-run -o json", content));
    assert_eq!((totals["imported"].as_u64(), totals["rejected"].as_u64()), (Some(2), Some(6)));
    assert_eq!(export(base, "b"), "");
    let report = stderr(&import(1, base, "b --key id", content));
    for expected in [
        "line 5: the header has 2 columns, but this row has 1",
        "line 6: duplicate key \"1\"; keeping the row on line 2",
        "line 7: a key must be",
        "the imported rows remain",
        "line 8: the text is not valid UTF-8",
        "line 9: a quotation mark",
        "line 11: a quotation mark is misplaced or not closed by line 12",
    ] {
        assert!(report.contains(expected), "{expected}\n{report}");
    }
    assert_eq!(values(&export(base, "b")), [r#"{"id":"1","v":"a\r\nb"}"#, r#"{"id":"5","v":"ok"}"#]);
}

#[test]
fn errors_name_their_cause() {
    let (_node, base) = single_node();
    let long_row = |bytes| format!("id,v\n1,a\n2,{}\n", "x".repeat(bytes));
    for (code, args, content, expected) in [
        (2, "b --key di", "id;v\n1;a\n", r#"["id", "v"]"#),
        (2, "b", "id,v\n1,a\n", "--key is required"),
        (0, "b --key id", "id,v\n1,5\nTotal,5\n", "line 3 looks like a spreadsheet's total"),
        (2, "b --key id", "// towns\n[{\"id\":1}]", "line 1: invalid JSON"),
        (2, "b --key id", "", "no rows"),
        (2, "b --key id", "id,v,v\n1,a,b\n", "two columns named \"v\""),
        (2, "b --key id", "id,a;id\n1,2;3\n", "could be ',' or ';'"),
        (2, "b --key id", "PK\x03\x04", "Excel"),
        (2, "b --key id", "[{\"id\":1},\n{\"id\":2}", "line 2: expected ]"),
        (2, "b --key id -w 9", "id\n1\n", "9 replicas"),
        (1, "b --key id", "{\"id\":1}\n{\"id\":\n{\"id\":3}", "line 2: invalid JSON"),
        (1, "b --key id", "[{\"id\":1},\n{\"id\":null}]", "line 2: the key must be a string or a number"),
        (1, "b", r#"{"key":"k","siblings":[{"value":1}]}"#, "siblings[0].value"),
        (1, "b --key id", &long_row(1 << 20), "line 3: the value is"),
        (2, "b --key id", &long_row(13 << 20), "line 3: the row is longer than 12 MiB"),
    ] {
        let report = stderr(&import(code, base, &format!("{args} --overwrite"), content));
        assert!(report.contains(expected), "{expected}\n{report}");
    }
    let compressed = gzip(&numbered_rows(100));
    import(2, base, "b --key id", &compressed[..compressed.len() - 20]);
}

#[test]
fn towns_survive_a_copy_to_another_cluster() {
    let (first, (_node, second)) = (dev_port(), single_node());
    let towns = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/data/cities.tsv")).unwrap();
    let mut lines: Vec<&str> = towns.lines().step_by(if is_full_run() { 1 } else { 30 }).collect();
    import(0, first, "towns --key key", lines.join("\n"));
    let exported = export(first, "towns");
    import(0, second, "towns", &exported);
    assert!(export(second, "towns") == exported, "the copy differs");
    let header = lines.remove(0);
    let as_line = |value: &String| {
        let row: serde_json::Value = serde_json::from_str(value).unwrap();
        header.split('\t').map(|column| row[column].as_str().unwrap()).collect::<Vec<_>>().join("\t")
    };
    lines.sort_unstable();
    assert!(values(&exported).iter().map(as_line).eq(lines), "the export differs from the file");
}

#[tokio::test]
async fn binary_keys_siblings_and_expiry_survive_a_copy() {
    let ((_node, first), second, env) = (single_node(), dev_port(), Env::real());
    let [source, target] =
        [first, second].map(|base| Client::new(ClientConfig::new([format!("127.0.0.1:{base}")]), env.clone()).unwrap());
    let ids = [&b"\xff\0/"[..], b"delete first", b"large"]
        .map(|key| ObjectId::new(Bucket::new("b").unwrap(), Key::new(key).unwrap()));
    let binary = Value {
        bytes: (0..=255).collect(),
        content_type: Some("image/png".into()),
        meta: [("by".into(), "Zoë".into())].into(),
    };
    let (hour, never) = (Lifetime::For(Duration::from_secs(3600)), Lifetime::Unsaid);
    let siblings = [
        vec![(Some(binary), hour), (Some("".into()), never), (Some("".into()), never), (None, never)],
        vec![(None, never), (Some("tea".into()), hour)],
        vec![(Some(vec![7; 600_000].into()), hour)],
    ];
    for (id, siblings) in ids.iter().zip(siblings.clone()) {
        let context = source.put(id.clone(), "old".into(), write(Level::All)).await.unwrap().context;
        for (value, ttl) in siblings {
            let options = WriteOptions { context: context.clone(), ttl, ..write(Level::All) };
            match value {
                Some(value) => source.put(id.clone(), value, options).await.unwrap(),
                None => source.delete(id.clone(), options).await.unwrap(),
            };
        }
    }
    expect_exit(0, second, &["bucket", "set", "b", "ttl=7d", "blind_writes=reject", "--timeout", "30s"]);
    for _ in 0..2 {
        let exported = export(first, "b");
        import(0, second, "b", &exported);
        let settings = r#""ttl":"7d","blind_writes":"reject""#;
        let copy = export(second, "b").replace(&format!(r#","bucket":{{{settings}}}"#), "");
        assert!(copy.replace(&format!("{settings},"), "") == exported, "the second export differs");
        for (id, siblings) in ids.iter().zip(&siblings) {
            let originals = source.get(id.clone(), read(Level::All)).await.unwrap().siblings;
            let copies = target.get(id.clone(), read(Level::Quorum)).await.unwrap().siblings;
            assert_eq!([originals.len(), copies.len()], [siblings.len(); 2], "{id}");
            for (original, copy) in originals.iter().zip(copies) {
                assert_eq!(original.value, copy.value, "{id}");
                assert_eq!(original.expires_at, copy.expires_at, "{id}");
            }
        }
    }
    let expired = r#"{"key":"k","siblings":[{"value":"v","expires_at":"2001-01-01T00:00:00Z"}]}"#;
    assert_eq!(json(&import(0, second, "b -o json", expired))["expired"], 1);
}

#[tokio::test]
async fn expiry_is_exact_when_writes_are_forwarded_to_an_owner() {
    let root = tempfile::tempdir().unwrap();
    let mut servers = Server::cluster(2, root.path());
    servers.iter_mut().for_each(|server| server.set("cluster.n", "1"));
    start_all(&mut servers).await;
    let base = servers[0].ports.client;
    let at = quorate::kv::wire::date::rfc3339(Env::real().clock.wall() + Duration::from_secs(3600));
    let line = |key| format!(r#"{{"key":"{key}","siblings":[{{"value":"v","expires_at":"{at}"}}]}}"#) + "\n";
    let exported: String = (10..60).map(line).collect();
    import(0, base, "b --no-routing", &exported);
    assert_eq!(without_marks(&export(base, "b"), 50), exported);
}

/// Returns the export of a bucket without settings as release 0.5.0 writes it.
fn without_marks(export: &str, lines: usize) -> String {
    let last = r#","bucket":{"export":{"last":{"lines":N}}}"#.replace('N', &lines.to_string());
    export.replace(r#","bucket":{"export":"first"}"#, "").replace(&last, "")
}

#[test]
fn import_fails_only_if_an_export_lacks_lines() {
    let (_node, base) = single_node();
    import(0, base, "numbers --key id", numbered_rows(3));
    import(0, base, "letters --key id", "id,name\na,tea\nb,jam\n");
    let whole = export(base, "numbers");
    let other = export(base, "letters");
    let lines: Vec<_> = whole.split_inclusive('\n').collect();
    assert_eq!(values(&whole).len(), 3);
    for (content, is_incomplete) in [
        (whole.clone(), false),
        (without_marks(&whole, 3), false),
        (format!("{whole}{other}"), false),
        ([lines[2], lines[0], lines[1]].concat(), false),
        (lines[0].to_owned(), true),
        (lines[..2].concat(), true),
        (lines[1..].concat(), true),
        ([lines[0], lines[2]].concat(), true),
        (format!("{}{other}", lines[0]), true),
    ] {
        let plain = import(is_incomplete.into(), base, "copy -o json", &content);
        let compressed = import(is_incomplete.into(), base, "copy -o json --dry-run", gzip(&content));
        for output in [plain, compressed] {
            let report = stderr(&output);
            assert_eq!(report.contains("the file is incomplete"), is_incomplete, "{content}{report}");
            assert_eq!(json(&output).get("incomplete").is_some(), is_incomplete, "{content}");
            assert!(!report.contains("create"), "a mark is not a bucket setting: {report}");
        }
    }
}

#[test]
fn an_invalid_sibling_leaves_the_stored_value_unchanged() {
    let (_node, base) = single_node();
    // Only a bucket with lower limits than the exported one refuses siblings for their size.
    expect_exit(0, base, &["bucket", "set", "b", "max_object=3MiB", "--timeout", "30s"]);
    import(0, base, "b", r#"{"key":"k","siblings":[{"value":"old"}]}"#);
    for (newest, expected) in [
        (r#"{"value":"v","content_type":"a\nb"}"#.to_owned(), "line 1: content_type"),
        (r#"{"value":"v","expires_at":"9000-01-01T00:00:00Z"}"#.to_owned(), "line 1: expires_at"),
        (vec![format!(r#"{{"value":"{}"}}"#, "x".repeat(1 << 20)); 4].join(","), "line 1: the siblings total"),
    ] {
        let row = format!(r#"{{"key":"k","siblings":[{newest},{{"value":"new"}}]}}"#);
        let report = stderr(&import(1, base, "b --overwrite", row));
        assert!(report.contains(expected), "{report}");
        assert_eq!(values(&export(base, "b")), ["old"]);
    }
}

#[test]
fn interrupted_and_overlapping_imports_leave_no_siblings() {
    let (base, rows) = (dev_port(), numbered_rows(1000));
    let mut interrupted = start_import(base, "b", &rows);
    until("a stored row", || run(base, &["get", "b", "0"]).status.success().then_some(()).ok_or_else(String::new));
    interrupted.0.kill().unwrap();
    for mut again in [start_import(base, "b", &rows), start_import(base, "b", &rows)] {
        let report = std::io::read_to_string(again.0.stderr.take().unwrap()).unwrap();
        assert!(again.0.wait().unwrap().success(), "{report}");
    }
    assert_eq!(values(&export(base, "b")).len(), 1000);
}

#[test]
fn with_a_replica_down_export_fails_and_import_retries() {
    let (base, rows) = (dev_port(), numbered_rows(5));
    expect_exit(0, base, &["bucket", "set", "strict", "r=all", "--timeout", "30s"]);
    expect_exit(0, base, &["fault", "cut", "n3", "--timeout", "30s"]);
    wait_for_n3(base, "down");
    let mut patient = start_import(base, "strict", &rows);
    import(4, base, "strict --key id --retry-for 500ms", &rows);
    let partial = expect_exit(4, base, &["export", "strict"]);
    assert!(stderr(&import(1, base, "copy", partial.stdout)).contains("keys are missing"));
    assert!(patient.0.try_wait().unwrap().is_none());
    expect_exit(0, base, &["fault", "heal", "--timeout", "30s"]);
    assert!(patient.0.wait().unwrap().success());
    assert_eq!(values(&export(base, "strict")).len(), 5);
}

#[test]
fn a_million_rows_need_less_than_100_mib() {
    if !is_full_run() || !cfg!(target_os = "linux") {
        return skip("needs Linux and QUORATE_FULL=1");
    }
    let _cpu = crate::support::cpu::shared_blocking();
    for count in [100_000, 1_000_000] {
        let (_node, base) = single_node();
        let mut import = start_import(base, "b", &numbered_rows(count));
        let (start, mut peak_kib) = (Instant::now(), 0);
        while import.0.try_wait().unwrap().is_none() {
            let status = std::fs::read_to_string(format!("/proc/{}/status", import.0.id())).unwrap();
            let resident = status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1);
            peak_kib = peak_kib.max(resident.map_or(0, |kib| kib.parse().unwrap()));
            std::thread::sleep(Duration::from_millis(20));
        }
        println!("{count} rows: {:.1?}, {} MiB", start.elapsed(), peak_kib >> 10);
        assert!(import.0.wait().unwrap().success());
        assert!((1..100_u64 << 10).contains(&peak_kib));
    }
}

#[test]
fn import_stops_when_the_node_refuses_the_first_part_of_a_collection() {
    let (_node, base) = single_node();
    let part = |offset: u64, member: &str| {
        let set =
            serde_json::json!({"value": format!("[\"{member}\"]"), "content_type": "application/vnd.quorate.set+json"});
        serde_json::json!({"key": "tags", "offset": offset, "siblings": [set]}).to_string()
    };
    expect_exit(0, base, &["bucket", "set", "sets", "mode=linearizable"]);
    import(0, base, "sets", part(0, "old"));

    let mut command = quorate(["import", "sets", "-", "--overwrite", "--endpoint", &format!("127.0.0.1:{base}")]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let input = child.stdin.as_mut().unwrap();
    // This exceeds a pipe's buffer, so the import has fetched the limits when the write returns.
    input.write_all(part(0, &"x".repeat(900_000)).as_bytes()).unwrap();
    expect_exit(0, base, &["bucket", "set", "sets", "max_value=1KiB"]);
    input.write_all(format!("\n{}\n", part(1, "new")).as_bytes()).unwrap();

    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success() && stderr(&output).contains("line 1"), "{}", stderr(&output));
    assert_eq!(values(&export(base, "sets")), [r#"["old"]"#]);
}
