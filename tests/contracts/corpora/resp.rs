//! The decoder of Redis commands.

#[path = "../../../fuzz/entry/resp.rs"]
#[allow(unreachable_pub, reason = "shared with the fuzz target")]
mod entry;

#[test]
fn resp_corpus_decodes_alike_however_it_is_split() {
    super::replay_corpus("resp", entry::commands);
}

#[test]
fn inline_commands_follow_the_quoting_of_redis_cli() {
    let (commands, error) = entry::decode(b"set  \"a b\\x41\\n\\\"\" 'c\\'\\n' \"\"\r\n\nping\n");
    let set: [&[u8]; 4] = [b"set", b"a bA\n\"", b"c'\\n", b""];
    assert_eq!((commands, error), (vec![set.map(<[u8]>::to_vec).to_vec(), vec![], vec![b"ping".to_vec()]], None));
}

#[test]
fn malformed_and_oversized_commands_fail_before_their_data_arrives() {
    let long_line = "x".repeat(64 << 10);
    for (input, expected) in [
        ("*x\r\n", "invalid multibulk length"),
        ("*99999999999999999999", "invalid multibulk length"),
        ("*1048577\r\n", "at most 1048576 arguments"),
        ("*1\r\n:1\r\n", "expected '$', got ':'"),
        ("*1\r\n$-1\r\n", "invalid bulk length"),
        ("*1\r\n$33554432\r\n", "at most 33554432 bytes"),
        ("*1\r\n$1\r\nabc\r\n", "longer than its declared length"),
        ("get \"a\"b\n", "unbalanced quotes"),
        (&long_line, "too big inline request"),
        ("PUT /x HTTP/1.1\r\n", "not HTTP"),
    ] {
        let (commands, error) = entry::decode(input.as_bytes());
        assert!(commands.is_empty() && error.as_ref().is_some_and(|text| text.contains(expected)), "{error:?}");
    }
}
