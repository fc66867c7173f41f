//! Collections survive `quorate export` and `quorate import` exactly.

use super::Connection;
use super::collections::fill;
use crate::support::cpu;
use crate::support::ports::free_addresses;
use crate::support::process::{quorate, stderr};
use crate::support::server::{Server, start_all};

#[tokio::test(flavor = "multi_thread")]
async fn import_restores_binary_members_exact_scores_and_expiries() {
    let _cpu = cpu::shared().await;
    let root = tempfile::tempdir().unwrap();
    let (mut servers, address) = (Server::cluster(1, root.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &address);
    start_all(&mut servers).await;
    let mut connection = Connection::open(&address).await.unwrap();
    connection
        .expect(&[
            (r#"HSET hash "\xff\x00" "\xfe" text "\"""#, "2"),
            (r#"RPUSH list "" "\xff" """#, "3"),
            (r#"SADD set "\xff" "\xfe""#, "2"),
            (r#"ZADD zset -inf "\xff" 0.30000000000000004 sum inf last"#, "3"),
            ("EXPIRE set 299999999", "1"),
        ])
        .await;
    let expiry = connection.call("PEXPIRETIME set").await;
    connection.expect(&[("SELECT 1", "OK")]).await;

    let (endpoint, file) = (format!("http://{}", servers[0].client_address()), root.path().join("export.jsonl"));
    let exported = quorate(["export", "redis0", "--endpoint", &endpoint]).output().unwrap();
    assert!(exported.status.success(), "{}", stderr(&exported));
    std::fs::write(&file, exported.stdout).unwrap();
    let imported = quorate(["import", "redis1", file.to_str().unwrap(), "--endpoint", &endpoint]).output().unwrap();
    assert!(imported.status.success(), "{}", stderr(&imported));

    connection
        .expect(&[
            (r#"EVAL "return redis.call('HGET', KEYS[1], ARGV[1]) == ARGV[2]" 1 hash "\xff\x00" "\xfe""#, "1"),
            ("HGET hash text", "\""),
            (r#"LPOS list "" COUNT 0"#, "[0, 2]"),
            (r#"LPOS list "\xff""#, "1"),
            (r#"SMISMEMBER set "\xff" "\xfe" "\xfd""#, "[1, 1, 0]"),
            (r#"ZMSCORE zset "\xff" sum last"#, "[-inf, 0.30000000000000004, inf]"),
            ("PEXPIRETIME set", &expiry),
            ("FLUSHDB", "OK"),
            ("DBSIZE", "0"),
        ])
        .await;

    assert!(quorate(["put", "redis2", "k", "v", "--endpoint", &endpoint]).output().unwrap().status.success());
    connection.expect(&[("SELECT 2", "OK"), ("FLUSHDB", "-ERR database 2 is bucket redis2, which holds data")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn collections_above_max_value_are_exported_and_imported_in_parts() {
    let (_cpu, root) = (cpu::shared().await, tempfile::tempdir().unwrap());
    let (mut servers, address) = (Server::cluster(1, root.path()), free_addresses(1).remove(0));
    servers[0].set("node.redis_listen", &address);
    start_all(&mut servers).await;
    let (endpoint, file) = (format!("http://{}", servers[0].client_address()), root.path().join("export.jsonl"));
    let run = |args: &[&str]| quorate(args).args(["--endpoint", &endpoint]).output().unwrap();
    assert!(run(&["bucket", "set", "redis0", "mode=linearizable", "max_value=16KiB"]).status.success());
    let mut connection = Connection::open(&address).await.unwrap();
    fill(&mut connection, "RPUSH list", 3000, |n| format!("job{}", n % 1000)).await;
    fill(&mut connection, "ZADD zset", 2000, |n| format!(r#"{n}.5 "\xff{n}""#)).await;
    fill(&mut connection, "HSET hash", 2000, |n| format!("field{n} {n}")).await;
    connection.expect(&[("EXPIRE hash 9999999", "1"), ("XGROUP CREATE stream workers 0 MKSTREAM", "OK")]).await;
    for number in 1..=300 {
        connection.call(&format!(r#"XADD stream {number} "\xff" {number:060}"#)).await;
    }
    connection.call("XREADGROUP GROUP workers ada COUNT 200 STREAMS stream >").await;
    let dump = async |connection: &mut Connection| {
        let mut replies = Vec::new();
        for command in [
            "LRANGE list 0 -1",
            "ZRANGE zset 0 -1 WITHSCORES",
            "HGETALL hash",
            "PEXPIRETIME hash",
            "XINFO STREAM stream FULL COUNT 0",
            "SELECT 1",
        ] {
            replies.push(connection.call(command).await);
        }
        replies
    };
    let (original, exported) =
        (dump(&mut connection).await, String::from_utf8(run(&["export", "redis0"]).stdout).unwrap());
    assert!(exported.lines().count() > 20 && exported.lines().all(|line| line.len() < 32 << 10));
    std::fs::write(&file, &exported).unwrap();
    for _ in 0..2 {
        let imported = run(&["import", "redis1", file.to_str().unwrap()]);
        assert!(stderr(&imported).contains("4 imported"), "{}", stderr(&imported));
        assert!(!stderr(&imported).contains("incomplete"), "{}", stderr(&imported));
        assert!(dump(&mut connection).await == original);
    }
    std::fs::write(&file, exported.trim_end().rsplit_once('\n').unwrap().0).unwrap();
    let cut = run(&["import", "redis1", file.to_str().unwrap(), "--dry-run"]);
    assert!(!cut.status.success() && stderr(&cut).contains("the file is incomplete"), "{}", stderr(&cut));
    std::fs::write(&file, exported.split_once('\n').unwrap().1).unwrap();
    let headless = run(&["import", "redis2", file.to_str().unwrap()]);
    assert!(!headless.status.success() && stderr(&headless).contains("continues a large collection"));
}
