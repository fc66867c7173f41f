use serde_json::{Value, json};

use super::term::{Term, skip_term};
use super::*;
use crate::protocol::types::IndexQuery;

fn encoded(json: &str) -> Vec<u8> {
    let mut out = Vec::new();
    Term::parse(json).unwrap().encode(&mut out);
    out
}

/// Returns the terms of each row that `query` finds in one value.
fn rows(fields: &[&str], query: &IndexQuery, value: &str) -> Value {
    rows_in(IndexVersion::V2, fields, query, value)
}

fn rows_in(version: IndexVersion, fields: &[&str], query: &IndexQuery, value: &str) -> Value {
    let bounds = QueryBounds::new(&IndexSpec::new(fields.iter().copied()), version, None, query, b"", false).unwrap();
    bounds.matches(b"\xFFkey", value.as_bytes(), None).iter().map(|(_, row)| row.to_json()).collect()
}

fn skipped(field: &str, value: &Value, content_type: Option<&str>) -> Skipped {
    let mut skipped = Skipped::default();
    let codec = EntryCodec::new(&IndexSpec::new([field]), IndexVersion::V2, None);
    codec.rows(value.to_string().as_bytes(), content_type, &mut skipped);
    skipped
}

#[test]
fn encoded_terms_keep_their_order_whatever_follows() {
    let long = |len| json!("b".repeat(len)).to_string();
    let ascending = format!(
        r#"null false true -1e308 -9223372036854775808 -9223372036854775807 -1 -5e-324 0 0.1 1 9007199254740992
        9007199254740993 9007199254740995 9007199254740996 18446744073709551615 18446744073709551616 1e308
        "" "\u0000" "\u0000\u0001" "a" "a\u0000" "aa" {} {} "c" "é""#,
        long(256),
        long(257)
    );
    let ascending: Vec<_> = ascending.split_whitespace().collect();
    for pair in ascending.windows(2) {
        let followed = [encoded(pair[0]), vec![0xFF; 3]].concat();
        assert!(followed < encoded(pair[1]), "{pair:?}");
        assert_eq!(skip_term(&followed), Some(&[0xFF; 3][..]), "{pair:?}");
        assert_eq!(encoded(&Term::parse(pair[0]).unwrap().to_json().to_string()), encoded(pair[0]));
    }
}

#[test]
fn spellings_of_one_value_are_one_term() {
    for (one, other) in [("1", "1.0"), ("-0", "0"), ("-0.0", "0"), ("100", "1E2"), (r#""a""#, r#""\u0061""#)] {
        assert_eq!(encoded(one), encoded(other));
    }
}

#[test]
fn entry_format_is_stable() {
    let spec = IndexSpec::new(["/a", "/b", "/c", "/d"]).within_group();
    let codec = EntryCodec::new(&spec, IndexVersion::V1, Some(b':'));
    let rows = codec.rows(br#"{"a":"x\u0000","b":1,"c":true,"d":null}"#, None, &mut Skipped::default());
    let entry = codec.entry(b":k", &rows[0]);
    let group = b"\xAF\x13\x49\xB9\xF5\xF9\xA1\xA6";
    assert_eq!(
        entry,
        [&group[..], b"\x04x\0\xFF\0\x01", b"\x03\xBF\xF0\0\0\0\0\0\0\x80\0", b"\x02\x01\x01:k"].concat()
    );
    assert_eq!(codec.key_of(&entry.into()).unwrap().as_bytes(), ":k");
}

#[test]
fn pointers_reach_escaped_names_and_elements() {
    let value = "\u{feff} {\"a/b\": {\"~\": [7, {\"c\": 1, \"c\": 2}]}, \"\\u0064\": null, \"\\ud800\": 0}\n";
    assert_eq!(rows(&["/a~1b/~0/1/c", "/d"], &IndexQuery::new("i"), value), json!([[2, null]]));
    assert_eq!(rows(&["/a~1b/~0/01/c"], &IndexQuery::new("i"), value), json!([]));
}

#[test]
fn value_without_scalar_fields_has_no_row() {
    let deep = "[".repeat(100_000);
    let values = ["", "1", r#"{"a":1}"#, r#"{"a":1,"b":2"#, r#"{"a":1,"b":2} x"#, r#"{"a":{},"b":2}"#];
    for value in values.into_iter().chain([r#"{"a":[1],"b":[1]}"#, r#"{"a":1e999,"b":2}"#, &deep]) {
        assert_eq!(rows(&["/a", "/b"], &IndexQuery::new("i"), value), json!([]), "{value:.40}");
    }
    assert_eq!(skipped("/a", &json!({"a": "1"}), Some("application/vnd.quorate.hash+json")).values, 1);
}

#[test]
fn only_version_2_looks_into_arrays_in_any_position() {
    let value = r#"{"year": 7, "tags": ["x", "y"], "items": [{"sku": 1, "n": [2, 3]}, {"n": 4}, {"sku": 5, "n": 6}]}"#;
    let all = IndexQuery::new("i");
    for (fields, expected) in [
        (&["/year", "/tags"][..], json!([[7, "x"], [7, "y"]])),
        (&["/tags/*"], json!([["x"], ["y"]])),
        (&["/items/*/sku", "/year"], json!([[1, 7], [5, 7]])),
        (&["/items/*/sku", "/items/*/n"], json!([[1, 2], [1, 3], [5, 6]])),
        (&["/items/*/sku", "/tags"], json!([])),
    ] {
        assert_eq!(rows(fields, &all, value), expected, "{fields:?}");
        assert_eq!(rows_in(IndexVersion::V1, fields, &all, value), json!([]), "{fields:?}");
    }
    for version in [IndexVersion::V1, IndexVersion::V2] {
        assert_eq!(rows_in(version, &["/*"], &all, r#"{"*": [1], "b": 2}"#), json!([[1]]));
    }
    assert_eq!(rows(&["/*/a"], &all, r#" [{"a": 1}]"#), json!([[1]]));
}

#[test]
fn misspelt_fields_and_long_arrays_are_reported_and_empty_arrays_are_not() {
    assert_eq!(skipped("/a", &json!({"a": []}), None), Skipped::default());
    assert_eq!(
        skipped("/a/*/c", &json!({"a": [{"b": 1}]}), None),
        Skipped { values: 1, elements: 1, ..Skipped::default() }
    );
    let nested = json!({"a": vec![json!({"b": vec![0; 600]}); 2]});
    assert_eq!(skipped("/a/*/b", &nested, None), Skipped { truncated: 1, elements: 200, ..Skipped::default() });
}

#[test]
fn only_the_first_thousand_elements_match() {
    let value = json!({"a": Vec::from_iter(0..1005)}).to_string();
    assert_eq!(rows(&["/a"], &IndexQuery::new("i").at_least(998), &value), json!([[998], [999]]));
}

#[test]
fn range_with_one_bound_stays_within_its_type() {
    let value = r#"{"a": [null, true, 1, 5, [3], "5"]}"#;
    assert_eq!(rows(&["/a"], &IndexQuery::new("i").at_least(5), value), json!([[5]]));
    assert_eq!(rows(&["/a"], &IndexQuery::new("i").below(5), value), json!([[1]]));
}

#[test]
fn long_strings_match_by_all_their_bytes() {
    let long = |end: &str| "x".repeat(300) + end;
    let value = json!({"a": [long("a"), long("b"), long("c")]}).to_string();
    let query = || IndexQuery::new("i");
    for query in [
        query().equal_to(long("b")),
        query().at_least(long("b")).below(long("c")),
        query().at_least(long("b")).at_most(long("b")),
        query().begins_with(long("b")),
    ] {
        assert_eq!(rows(&["/a"], &query, &value), json!([[long("b")]]));
    }
}

#[test]
fn errors_name_the_bad_field_or_operand() {
    for field in ["status", "", "/a~2", &"/a".repeat(17)] {
        let error = IndexSpec::new([field]).check().unwrap_err();
        assert!(error.to_string().contains(&format!("{field:?}")), "{error}");
    }
    let error =
        |query| QueryBounds::new(&IndexSpec::new(["/a"]), IndexVersion::V2, None, &query, b"", false).unwrap_err();
    let query = || IndexQuery::new("i");
    assert_eq!(error(query().below(json!([1]))), IndexError::Operand { parameter: "below", operand: "[1]".into() });
    assert_eq!(error(query().at_least(1).below("2")), IndexError::MixedTypes);
    assert_eq!(error(query().at_most(1).begins_with("2")), IndexError::MixedTypes);
    assert_eq!(error(query().at_most(1).below(2)), IndexError::TwoUpperBounds);
    assert_eq!(error(query().at_least(2).below(1)), IndexError::Inverted);
    assert!(matches!(error(query().equal_to(1).below(1)), IndexError::TooManyConditions { conditions: 2, .. }));
}
