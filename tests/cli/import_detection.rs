//! `quorate import` detects a file's structure correctly or refuses the file, and never stores a wrong guess.

use std::io::Write;
use std::process::{Output, Stdio};

use flate2::{Compression, write::GzEncoder};

use crate::import::{export, file, gzip, import, numbered_rows, single_node, values};
use crate::support::process::{quorate, stderr};

const STATES: &str = "customer_id,name,state\n1,Ann,CA\n2,Bob,ID\n3,Cy,NY\n";

fn keys(base: u16, bucket: &str) -> Vec<String> {
    let key = |line| serde_json::from_str::<serde_json::Value>(line).unwrap()["key"].as_str().unwrap().to_owned();
    export(base, bucket).lines().map(key).collect()
}

/// Asserts the keys that each file gives with its flags.
fn assert_keys(base: u16, cases: &[(&str, &str, &[&str])]) {
    for (index, (flags, content, expected)) in cases.iter().enumerate() {
        import(0, base, &format!("good{index} {flags}"), content);
        assert_eq!(keys(base, &format!("good{index}")), *expected, "case {index}");
    }
}

/// Asserts the exit code and a part of the message for each file, and that none stores a row.
pub(crate) fn assert_refused(base: u16, cases: &[(i32, &str, &str, &str)]) {
    for (code, flags, content, expected) in cases {
        let report = stderr(&import(*code, base, &format!("refused {flags}"), content));
        assert!(report.contains(expected), "{expected}\n{report}");
    }
    assert_eq!(export(base, "refused"), "");
}

fn import_stdin(base: u16, bucket: &str, stdin: Stdio, piped: &[u8]) -> Output {
    let mut command = quorate(["import", bucket, "-", "--key", "id", "--endpoint", &base.to_string()]);
    let mut child = command.stdin(stdin).stderr(Stdio::piped()).spawn().unwrap();
    std::thread::scope(|scope| {
        if let Some(mut pipe) = child.stdin.take() {
            scope.spawn(move || pipe.write_all(piped));
        }
        child.wait_with_output().unwrap()
    })
}

#[test]
fn a_doubtful_header_is_refused_with_its_candidates() {
    let (_node, base) = single_node();
    let listed = "line 1: \"customer_id,name,state\"\n  line 2: \"1,Ann,CA\"\n  line 3: \"2,Bob,ID\"";
    assert_refused(base, &[(2, "--key id", STATES, listed), (2, "--key ID", STATES, "--header-line")]);
    let doubtful = [
        "user,name,language\nann,Ann,en\n\nbob,Bob,id\ncy,Cy,fr\n",
        ",name,language\nb,Bob,id\nc,Cy,fr\n",
        "name,language\nb,Bob,id\nc,Cy,fr\n",
        "number;place\n1;Boise, ID\n2;Reno, NV\n",
        "state\nCA\nID\nNY\n",
        "number,note\n1,\"two\nid,lines\"\n",
        "2,Bob,ID\n3,Cy,NY\n",
        "Bob,42,ID\nCy,17,NY\n",
        ",lang\nIndonesia,id\nFrance,fr\n",
        "ID,Report\n\nid,name\n1,Ann\n",
        "id,name,\nid,first,last\n1,Ann,Lee\n",
    ];
    assert_refused(base, &doubtful.map(|content| (2, "--key id", content, "the header is in doubt")));
    assert_refused(base, &[(2, "--key id", "ID,Id\n1,2\n", "no header")]);
    assert_refused(base, &[(2, "--key id --header-line 1", STATES, "no header")]);
}

#[test]
fn a_clear_or_named_header_is_used() {
    let (_node, base) = single_node();
    assert_keys(
        base,
        &[
            ("--key customer_id", STATES, &["1", "2", "3"]),
            ("--key id", &STATES.replace("customer_id", "ID"), &["1", "2", "3"]),
            ("--key id", "Customers, May 2026\nid,name,state\n1,Ann,ID\n", &["1"]),
            ("--key id", "Customers,,\nDate:,2026-05-01,\n,,\nid,name,state\n1,Ann,ID\n", &["1"]),
            ("--key id", "\"first\nname\",id\nAnn,1\n", &["1"]),
            ("--key id", "sep=:\nID:name\n1:Ann\n", &["1"]),
            ("--key id --header-line 3", "from,to\r\n\r\nid;name\r\n1;Ann\r\n", &["1"]),
        ],
    );
}

#[test]
fn the_length_of_the_first_line_changes_no_guess() {
    let (_node, base) = single_node();
    let long = "x".repeat(200_000);
    let exported = format!("{{\"key\":\"k\",\"siblings\":[{{\"value\":\"{long}\"}}]}}\n");
    assert_refused(base, &[(2, "--key key", &exported, "omit --key")]);
    assert_keys(
        base,
        &[
            ("--key id", &format!("{long};id\na;1\n"), &["1"]),
            ("--key id", &format!("id,{long},name\n1,a,b\n"), &["1"]),
            ("--key id", &format!("{long}\nid,name\n1,a\n"), &["1"]),
            ("--key id", &format!("{}[{{\"id\":1}}]", " ".repeat(200_000)), &["1"]),
            ("--key id", &format!("{{\"note\":\"{long}\",\n\"id\":1}}"), &["1"]),
            ("--key id", &format!("{{\"note\":\"{long}\",\"data\":[{{\"id\":1}}]}}"), &["1"]),
        ],
    );
    import(1, base, "lines --key id", format!("{long}\n{{\"id\":1}}\n"));
    assert_eq!(keys(base, "lines"), ["1"]);
}

#[test]
fn damaged_gzip_stores_nothing_from_a_file_and_warns_for_a_pipe() {
    let (_node, base) = single_node();
    let rows = numbered_rows(400).replace("row", &"r".repeat(400));
    // Without compression, the damage is one wrong character that only the checksum reveals.
    let mut encoder = GzEncoder::new(Vec::new(), Compression::none());
    encoder.write_all(rows.as_bytes()).unwrap();
    let mut damaged = encoder.finish().unwrap();
    damaged[100] ^= 1;
    let redirected = import_stdin(base, "b", file(&damaged).reopen().unwrap().into(), &[]);
    for output in [import(2, base, "b --key id", &damaged), redirected] {
        assert!(export(base, "b").is_empty(), "a row was stored");
        let report = stderr(&output);
        assert!(report.contains("gzip data is damaged") && !report.contains("line "), "{report}");
    }
    let piped = import_stdin(base, "b", Stdio::piped(), &damaged);
    let report = stderr(&piped);
    assert_eq!(piped.status.code(), Some(2), "{report}");
    assert!(report.contains("any imported row may be wrong") && !report.contains("line "), "{report}");
}

#[test]
fn gzip_may_have_several_members_and_zero_padding() {
    let (_node, base) = single_node();
    let padded = [gzip("id,name\n1,a\n"), gzip("2,b\n"), vec![0; 20_000]].concat();
    import(0, base, "file --key id", &padded);
    let piped = import_stdin(base, "pipe", Stdio::piped(), &padded);
    assert!(piped.status.success() && !stderr(&piped).contains("wrong"), "{}", stderr(&piped));
    assert_eq!([keys(base, "file"), keys(base, "pipe")], [["1", "2"]; 2]);
    import(2, base, "garbage --key id", [&padded[..], b"3,c\n"].concat());
    let archive = format!("{:\0<257}{:\0<255}name,id\na,1\n", "rows.csv", "ustar");
    assert!(stderr(&import(2, base, "archive --key id", gzip(&archive))).contains("tar archive"));
}

#[test]
fn several_columns_may_have_no_name() {
    let (_node, base) = single_node();
    import(0, base, "b --key id", "id,,a,,column_2\n1,,x,,y\n2,p,x,q,y\n");
    let expected =
        [r#"{"id":"1","a":"x","column_2":"y"}"#, r#"{"id":"2","column_2_":"p","a":"x","column_4":"q","column_2":"y"}"#];
    assert_eq!(values(&export(base, "b")), expected);
}

#[test]
fn the_unnamed_first_column_of_a_data_frame_can_be_the_key() {
    let (_node, base) = single_node();
    let from_r = "\"\",\"mpg\",\"cyl\"\n\"Fiat 128\",32.4,4\n\"Valiant\",18.1,6\n";
    assert_keys(
        base,
        &[
            ("--key=", from_r, &["Fiat 128", "Valiant"]),
            ("--key=", ",name,age\n0,Ann,31\n1,Bob,\n", &["0", "1"]),
            ("--key=", "\tname\n0\tAnn\n1\tBob\n", &["0", "1"]),
            ("--key=", ",0,1\na,0.5,1.5\n", &["a"]),
            ("--key name --key=", ",name,,age\n0,Ann,x,31\n", &["Ann/0"]),
        ],
    );
    assert_refused(
        base,
        &[
            (2, "--key model", from_r, "select that one with --key ''"),
            (2, "--key mpg,", from_r, "no header"),
            (2, "--key=", "\"mpg\"\t\"cyl\"\n\"Valiant\"\t18.1\t6\n", "col.names=NA"),
            (2, "--key=", "id,,name\n1,x,Ann\n", "starts with an empty cell"),
        ],
    );
}

#[test]
fn a_marker_is_null_unless_it_is_quoted_text() {
    let (_node, base) = single_node();
    let rows = "id,country,size\n1,\"NA\",NA\n2,NA,\"NA\"\n3,,-999\n\"NA\",NAM,5\n";
    let report = stderr(&import(0, base, "b --key id --number size --null NA --null -999", rows));
    assert_eq!(report.matches("\"NA\" in quotation marks is stored as text").count(), 1, "{report}");
    let expected = [
        r#"{"id":"1","country":"NA","size":null}"#,
        r#"{"id":"2","country":null,"size":null}"#,
        r#"{"id":"3","country":"","size":null}"#,
        r#"{"id":"NA","country":"NAM","size":5}"#,
    ];
    assert_eq!(values(&export(base, "b")), expected);

    import(0, base, "empty --key id --null=", "id,a,b\n1,,\"\"\n");
    assert_eq!(values(&export(base, "empty")), [r#"{"id":"1","a":null,"b":""}"#]);
    assert_refused(
        base,
        &[
            (1, "--key id --number size", "id,size\n1,NA\n", "name it with --null"),
            (1, "--key id --null NA", "id,size\nNA,1\n", "which --null marks as missing"),
            (2, "--key id --null NA", "{\"id\":1}\n", "--null applies only to CSV"),
        ],
    );
}

#[test]
fn line_breaks_in_cells_stay_as_written() {
    let (_node, base) = single_node();
    let report = stderr(&import(1, base, "b --key id", "id,v\r\n1,\"a\r\nb\rc\nd\"\r\nshort\r\n"));
    assert_eq!(values(&export(base, "b")), [r#"{"id":"1","v":"a\r\nb\rc\nd"}"#]);
    assert!(report.contains("line 6: the header has 2 columns"), "{report}");
}

#[test]
fn malformed_text_is_rejected_by_row() {
    let (_node, base) = single_node();
    let units = "\u{feff}id,v\n1,\u{fffd}\n2,".encode_utf16().chain([0xd800]).chain("\n3,😀\n4,".encode_utf16());
    let truncated: Vec<_> = units.flat_map(u16::to_le_bytes).chain([b'x']).collect();
    let report = stderr(&import(1, base, "utf16 --key id", truncated));
    assert_eq!(values(&export(base, "utf16")), [r#"{"id":"3","v":"😀"}"#]);
    for line in [2, 3, 5] {
        assert!(report.contains(&format!("line {line}: the text is not valid UTF-16LE, or has")), "{report}");
    }

    for (index, (bom, flags)) in [("", ""), ("\u{feff}", ""), ("", " --encoding utf-8")].into_iter().enumerate() {
        let content = [format!("{bom}id,v\n1,\u{fffd}\n").as_bytes(), b"2,Z\xfcrich\n"].concat();
        let report = stderr(&import(1, base, &format!("utf8-{index} --key id{flags}"), content));
        assert_eq!(values(&export(base, &format!("utf8-{index}"))), ["{\"id\":\"1\",\"v\":\"\u{fffd}\"}"]);
        assert!(report.contains("line 3: the text is not valid UTF-8"), "{report}");
    }
}

#[test]
fn utf16_without_a_bom_needs_its_encoding() {
    let (_node, base) = single_node();
    for (name, order) in [("utf-16le", u16::to_le_bytes as fn(u16) -> [u8; 2]), ("utf-16be", u16::to_be_bytes)] {
        let content: Vec<_> = STATES.encode_utf16().flat_map(order).collect();
        for flags in ["--key name", "--key name --encoding windows-1252"] {
            let report = stderr(&import(2, base, &format!("{name} {flags}"), &content));
            assert!(report.contains("UTF-16 without a byte order mark"), "{report}");
        }
        assert_eq!(export(base, name), "");
        import(0, base, &format!("{name} --key name --encoding {name}"), &content);
        assert_eq!(keys(base, name), ["Ann", "Bob", "Cy"]);
    }
    assert_keys(base, &[("--key id --encoding utf-8", "id,v\n1,a\0b\n", &["1"])]);
}

#[test]
fn rows_may_be_nested_in_a_document() {
    let (_node, base) = single_node();
    let two_arrays = r#"{"users":[{"id":1}],"groups":[{"id":2}]}"#;
    let order = r#"{"id":1,"items":[{"id":2}]}"#;
    let indented = format!("{{\n\"data\": [\n{}{{\"id\": 1}}\n]\n}}\n", "\n".repeat(200));
    assert_keys(
        base,
        &[
            ("--key id", r#"{"data":[{"id":1},{"id":2}]}"#, &["1", "2"]),
            ("--key id", "{\"data\":[\n{\"id\":1}\n]}", &["1"]),
            ("--key id", &indented, &["1"]),
            ("--key id", r#"{"n":-1.5e3,"pages":[1,2],"meta":{},"r":{"items":[{"id":1}],"next":null}}"#, &["1"]),
            ("--key id --rows groups", two_arrays, &["2"]),
            ("--key id --rows .", order, &["1"]),
            ("--key id", &format!("{order}\n{{\"id\":3}}"), &["1", "3"]),
            ("--key id --rows r.page", "{\"r\":{\"page\":[{\"id\":1}]}}\n{\"r\":{\"page\":[{\"id\":2}]}}", &["1", "2"]),
            ("--key id --rows data", r#"{"data":[]}"#, &[]),
        ],
    );
    assert_refused(
        base,
        &[
            (2, "--key id", two_arrays, r#"["users", "groups"]"#),
            (2, "--key id", order, r#"["items", "."]"#),
            (2, "--key id --rows user", two_arrays, "no array \"user\""),
            (2, "--key id --rows a", &"{\"a\":".repeat(100), "more than 64 objects"),
            (1, "--key di", r#"{"data":[{"id":1}]}"#, r#"its fields include ["id"]"#),
        ],
    );
    assert!(stderr(&import(2, base, "cut --key id", r#"{"data":[{"id":1}]"#)).contains("may be truncated"));
}

#[test]
fn keys_may_have_several_or_nested_fields() {
    let (_node, base) = single_node();
    let (table, nested) = ("country,id\nJP,1\nUS,1\n", r#"{"user":{"id":7,"home":{"city":"Oslo"}},"n":1}"#);
    assert_keys(
        base,
        &[
            ("--key country,id", table, &["JP/1", "US/1"]),
            ("--key id --key country --key-separator :", table, &["1:JP", "1:US"]),
            ("--key user.id", nested, &["7"]),
            ("--key user.home.city,n", nested, &["Oslo/1"]),
            ("--key a.b", r#"{"a.b":1,"a":{"b":2}}"#, &["1"]),
            ("--key a,b", "\"a,b\",a,b\n1,2,3\n", &["1"]),
        ],
    );
    assert_refused(
        base,
        &[
            (1, "--key a,b", "a,b\nx/y,z\n", "--key-separator"),
            (1, "--key a,b", "a,b\nx,\n", "a part of the key is empty"),
            (1, "--key n,user.name", nested, "no field \"user.name\""),
        ],
    );
}
