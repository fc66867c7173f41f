//! Files that other stores write, and the plain rows that `quorate export` writes for them.

use serde_json::Value;

use crate::import::{export, import, single_node, values};
use crate::import_detection::assert_refused;
use crate::import_live::{assert_reports, run};
use crate::support::dev::json;
use crate::support::process::{stderr, stdout};

/// Asserts the values that each file gives with its flags.
fn assert_values(base: u16, cases: &[(&str, &str, &[&str])]) {
    for (index, (flags, content, expected)) in cases.iter().enumerate() {
        import(0, base, &format!("good{index} {flags}"), content);
        assert_eq!(values(&export(base, &format!("good{index}"))), *expected, "{flags}\n{content}");
    }
}

#[test]
fn a_file_without_a_header_needs_its_columns() {
    let (_node, base) = single_node();
    let (flags, people) = ("--key id --columns id,name,city", "1,Ann,Oslo\r\n2,Bob,Leeds\r\n");
    let rows = [r#"{"id":"1","name":"Ann","city":"Oslo"}"#, r#"{"id":"2","name":"Bob","city":"Leeds"}"#];
    assert_values(
        base,
        &[
            (flags, people, &rows),
            (flags, &people.replace(',', "|"), &rows),
            (flags, &people.replace(',', ", "), &rows),
            (flags, &format!("sep=;\n{}", people.replace(',', ";")), &rows),
            (&format!("{flags} --skip-lines 1"), &format!("ID,Name,Town\n{people}"), &rows),
            ("--key id --columns id,n", "1;2,5\n2;3\n", &[r#"{"id":"1","n":"2,5"}"#, r#"{"id":"2","n":"3"}"#]),
            ("--key land", "land,2019,q1\nNO,5,7\n", &[r#"{"land":"NO","2019":"5","q1":"7"}"#]),
            ("--key id --header-line 1", "id,1\na,5\n", &[r#"{"id":"a","1":"5"}"#]),
        ],
    );
    assert_refused(
        base,
        &[
            (2, "--key 1", people, "line 1 looks like data"),
            (2, "--key 1", "1,Ann,Oslo\n", "--columns"),
            (2, "--key 2", people, "--columns"),
            (2, "--key id", people, "--columns"),
            (2, "--key Ann", "Ann,31\nBob,7\n", "because of \"31\""),
            (2, "--key Ann", "Ann,2026-01-02\nBob,2025-11-30\n", "looks like data"),
            (2, "--key user1", "user1,Ann\nuser20,Bob\n", "looks like data"),
            (2, "--key ann@example.org", "ann@example.org,Ann\n", "looks like data"),
            (2, flags, &format!("ID,Name,Town\n{people}"), "line 1 looks like a header"),
            (2, flags, &format!("ID,Full name,Town\n{people}"), "line 1 looks like a header"),
            (2, flags, &format!("People,,\n,,\n{people}"), "line 1 looks like a title"),
            (2, "--key di --columns id,name,city", people, "--key names the column \"di\""),
            (2, "--key id --columns id,n", "1;2,5\n", "choose one with --delimiter"),
            (1, "--key id --columns id", people, "this row has 3"),
        ],
    );
}

#[test]
fn another_dialect_is_read_with_its_flag_and_refused_without() {
    let (_node, base) = single_node();
    let (pizza, tea) = ("id,v\n1,12\\\" pizza\n", "id,v\n1,\"tea, \\\"green\\\"\"\n");
    let escaped = "--key id --escape backslash";
    assert_values(
        base,
        &[
            (escaped, pizza, &[r#"{"id":"1","v":"12\" pizza"}"#]),
            (r"--key id --escape \", tea, &[r#"{"id":"1","v":"tea, \"green\""}"#]),
            (escaped, "id,a,b\n1,C:\\\\x,\"é,\\\\\"\n", &[r#"{"id":"1","a":"C:\\x","b":"é,\\"}"#]),
            (r"--key id --escape backslash --null \N", "id,a,b\n1,\\N,\\\\N\n", &[r#"{"id":"1","a":null,"b":"\\N"}"#]),
            ("--key id --escape none", pizza, &[r#"{"id":"1","v":"12\\\" pizza"}"#]),
            ("--key id", "id,a,b\n1,C:\\new,\"C:\\\"\n", &[r#"{"id":"1","a":"C:\\new","b":"C:\\"}"#]),
            ("--key id --quote single", "'id','v'\n'1','it''s, \"x\"'\n", &[r#"{"id":"1","v":"it's, \"x\""}"#]),
            ("--key id --quote double", "id,v\n1,'tea'\n", &[r#"{"id":"1","v":"'tea'"}"#]),
            ("--key id", "id,v\n1,'t Zand\n", &[r#"{"id":"1","v":"'t Zand"}"#]),
        ],
    );
    assert_refused(
        base,
        &[
            (1, "--key id", pizza, "--escape backslash"),
            (1, "--key id", tea, "--escape backslash"),
            (1, "--key id", "id,v\n1,'tea'\n", "--quote single"),
            (1, "--key id", "id,v\n1,'tea, green'\n", "--quote single"),
            (1, "--key id", "id,v\n1, \"tea, green\"\n", "a space precedes"),
            (1, escaped, "id,v\n1,\"a\\nb\"\n2,a\\tb\n", r"disagree on the meaning of \n"),
            (1, escaped, "id,a,b\n1,x\\,y\n", "escapes a delimiter"),
        ],
    );
}

#[test]
fn typed_json_becomes_plain_documents_with_exact_numbers() {
    let (_node, base) = single_node();
    let attributes = concat!(
        r#"{"sku":{"S":"a1"},"stock":{"N":"12345678901234567890.10"},"sizes":{"NS":["1","2.50"]},"tags":{"SS":["x"]},"#,
        r#""parts":{"L":[{"M":{"N":{"BOOL":true},"b":{"B":"AAE="}}},{"NULL":true}]}}"#
    );
    let plain = [
        r#"{"sku":"a1","stock":12345678901234567890.10,"sizes":[1,2.50],"tags":["x"],"parts":[{"N":true,"b":"AAE="},null]}"#,
    ];
    let item = &format!(r#"{{"Item":{attributes}}}"#);
    let mongo = concat!(
        r#"{"_id":{"$oid":"5f1a"},"n":[{"$numberLong":"9007199254740993"},{"$numberDecimal":"1.10"}],"#,
        r#""at":{"$date":{"$numberLong":"-1000"}},"is":{"$minKey":1}}"#
    );
    let from_mongo = [r#"{"_id":"5f1a","n":[9007199254740993,1.10],"at":"1969-12-31T23:59:59Z","is":{"$minKey":1}}"#];
    assert_values(
        base,
        &[
            ("--key sku", item, &plain),
            ("--key Item.sku.S", item, &plain),
            ("--key sku", &format!(r#"{{"Items": [{attributes}], "Count": 1}}"#).replace(':', ": "), &plain),
            ("--key Item.sku.S --keep-types", item, &[item]),
            ("--key _id", mongo, &from_mongo),
            ("--key id", r#"{"id":1,"size":{"S":"small"}}"#, &[r#"{"id":1,"size":{"S":"small"}}"#]),
        ],
    );
    let deep = format!(r#"{{"id":{{"S":"a"}},"v":{}{{"S":"x"}}{}}}"#, r#"{"L":["#.repeat(200), "]}".repeat(200));
    assert_refused(
        base,
        &[
            (1, "--key Item.sku", item, "--key Item.sku.S"),
            (1, "--key sku --keep-types", item, "--key Item.sku.S"),
            (1, "--key _id --keep-types", mongo, "--key '_id.$oid'"),
            (1, "--key id", r#"{"fields":{"id":{"stringValue":"a"}}}"#, "--key fields.id.stringValue"),
            (1, "--key id", r#"{"id":{"S":"a"},"n":{"BOOL":"yes"}}"#, "not a valid typed value"),
            (1, "--key id", r#"{"id":1,"n":{"$numberDouble":"NaN"}}"#, "JSON has no NaN"),
            (1, "--key id --format jsonl", &deep, "nested more than 100 deep"),
        ],
    );
}

#[test]
fn a_column_gives_each_rows_expiry() {
    let (_node, base) = single_node();
    let expiries = |bucket: &str| -> Vec<Value> {
        let expiry = |line| serde_json::from_str::<Value>(line).unwrap()["siblings"][0]["expires_at"].take();
        export(base, bucket).lines().map(expiry).collect()
    };
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let in_hours = |hours: u64| quorate::kv::wire::date::rfc3339(quorate::types::Wall((now + hours * 3600) * 1000));
    let (seconds, date) = (now + 3600, in_hours(1));

    let from_cqlsh = date.replace('T', " ").replace('Z', "000+0000");
    let rows = format!("id,end\n1,{seconds}\n2,{seconds}000\n3,{date}\n4,{from_cqlsh}\n5,\n6,2020-01-01 00:00:00+02\n");
    assert_eq!(json(&import(0, base, "at --key id --expires-column end -o json", rows))["expired"], 1);
    assert_eq!(expiries("at"), [vec![Value::from(date.as_str()); 4], vec![Value::Null]].concat());

    let items = format!("{{\"id\":{{\"N\":\"1\"}},\"end\":{{\"N\":\"{seconds}\"}}}}\n{{\"id\":{{\"N\":\"2\"}}}}\n");
    import(0, base, "typed --key id --expires-column end", items);
    assert_eq!(expiries("typed"), [Value::from(date.as_str()), Value::Null]);

    import(0, base, "left --key id --ttl-column ttl --null -1 --ttl 9h", "id,ttl\n1,3600\n2,5h\n3,-1\n");
    for (expiry, hours) in expiries("left").iter().zip([1, 5, 9]) {
        assert!((in_hours(hours)..in_hours(hours + 1)).contains(&expiry.as_str().unwrap().to_owned()), "{expiry}");
    }

    assert_refused(
        base,
        &[
            (1, "--key id --expires-column end", "id,end\n1,3600\n", "use --ttl-column"),
            (1, "--key id --expires-column end", "id,end\n1,2099-01-01 00:00:00\n2,2099-01-01\n", "a time zone"),
            (1, "--key id --ttl-column end", &format!("id,end\n1,{seconds}\n"), "a time to live must be"),
            (2, "--key id --ttl-column left", "id,end\n1,5\n", "--ttl-column names the column"),
            (2, "--key id --ttl-column left --dry-run", r#"{"id":1,"end":5}"#, "no row has the field \"left\""),
        ],
    );
}

#[test]
fn duplicate_keys_are_summarised() {
    let (_node, base) = single_node();
    let rows = (0..1500).fold("land,id\n".to_owned(), |rows, id| rows + &format!("NO,{id}\n"));
    let output = import(1, base, "b --key land", rows);
    assert_reports(&output, "line 3: duplicate key \"NO\"; keeping the row on line 2");
    assert_reports(&output, "rows with a duplicate key: 1,499");
    assert_eq!(stderr(&output).matches("keeping the row").count(), 3);
}

#[test]
fn errors_name_nan_decimal_commas_and_no_break_spaces() {
    let (_node, base) = single_node();
    let number = "--key id --number n";
    assert_refused(
        base,
        &[
            (1, number, "id,n\na,NaN\n", "JSON has no NaN"),
            (1, "--key id", r#"{"id":1,"n":NaN}"#, "JSON has no NaN"),
            (2, "--key id", "[{\"id\":1,\n\"n\":-Infinity}]", "line 2: invalid JSON: JSON has no NaN or Infinity"),
            (1, number, "id;n\na;1,5\n", "decimal comma"),
            (1, number, "id,n\na,1,5\n", "if \"1,5\" has a decimal comma"),
            (1, "--key id", r#"{"id":1,"n":1,5}"#, "decimal comma"),
            (1, number, "id,n\na,1\u{a0}234\n", "no-break space"),
            (1, "--key id", "id,n\na\u{a0},1\n", "no-break space"),
            (1, "--key id", "{\"id\":\u{a0}1}", "no-break space"),
            (2, "--key id", "[{\"id\":\u{a0}1}]", "no-break space"),
            (2, "--key id --format json", "[\u{a0}{\"id\":1}]", "no-break space"),
            (1, "--key id", "{\"id\":\"NaN\u{a0}:1,5\",\"n\":[1,5],}", "trailing comma"),
        ],
    );
    let table = crate::import::file("first\u{a0}name,n\nAnn,1\n");
    let args = ["import", "b", table.path().to_str().unwrap(), "--key", "first name"];
    assert_reports(&crate::faults::expect_exit(2, base, &args), "no-break space");
}

#[test]
fn plain_rows_come_out_as_they_went_in() {
    let (_node, base) = single_node();
    let plain = |args: &str| stdout(&run(0, base, &format!("export {args}")));
    let table = "name,id,lat\n\"a \"\"b\"\",\nc\",007,-1.50\nZürich,8,\n";
    import(0, base, "table --key id", table);
    assert_eq!(plain("table --format csv"), table);

    let lines = "{\"id\":1,\"z\":12345678901234567890.10}\n{\"id\":2,\"a\":[1,{\"b\":null}],\"z\":null}\n";
    import(0, base, "lines --key id", lines);
    assert_eq!(plain("lines --format jsonl"), lines);
    assert_eq!(plain("lines --format jsonl --key id"), lines);
    assert_eq!(plain("lines --format csv"), "id,z,a\n1,12345678901234567890.10,\n2,,\"[1,{\"\"b\"\":null}]\"\n");
    assert_reports(&run(1, base, "export lines --format jsonl --key z"), "differs from the key");

    let formulas = "id,=v\n1,=1+1\n2,a;@b\n";
    import(0, base, "formulas --key id", formulas);
    assert_eq!(plain("formulas --format csv"), "\"id\",\"'=v\"\n\"1\",\"'=1+1\"\n2,a;'@b\n");
    assert_eq!(plain("formulas --format csv --verbatim"), formulas);
}

#[test]
fn siblings_and_other_values_are_plain_rows_only_by_choice() {
    let (_node, base) = single_node();
    import(0, base, "b", r#"{"key":"k","siblings":[{"value":"new"},{"value":"{\n\"n\": 1}"}]}"#);
    for format in ["csv", "jsonl"] {
        let refused = run(5, base, &format!("export b --format {format} --key id"));
        assert_reports(&refused, "it has 2 siblings");
        assert_eq!(stdout(&refused), "");
    }
    assert_reports(&run(1, base, "export b --format jsonl --siblings newest"), "add --key");

    let plain = |flags: &str| stdout(&run(0, base, &format!("export b --key id {flags}")));
    assert_eq!(plain("--format csv --siblings newest"), "id,value\nk,new\n");
    assert_eq!(plain("--format jsonl --siblings all"), "{\"id\":\"k\",\"value\":\"new\"}\n{\"id\":\"k\",\"n\":1}\n");

    import(0, base, "binary", r#"{"key":"k","siblings":[{"value_b64":"_wA"}]}"#);
    assert_reports(&run(1, base, "export binary --format csv --key id"), "not UTF-8");
}
