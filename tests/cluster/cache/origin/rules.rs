//! The rules of RFC 9111 and RFC 5861. Section numbers refer to the former.

use std::time::{Duration, SystemTime};

use quorate::Kv;

use super::site::Site;
use crate::cache::origin_server::response;
use crate::cache::{id, reading};
use crate::support::cpu;

const HIT: &str = "Hit v";
const STALE: &str = "Stale v";
const FAILED: &str = "Failed";
const EXPIRED: &str = "cache-control: max-age=0";
const FRESH: &str = "cache-control: max-age=600";
const PAST: &str = "Sun, 06 Nov 1994 08:49:37 GMT";

/// Collects mismatches, so that one run reports every failing row of a table.
#[derive(Default)]
struct Mismatches(Vec<String>);

impl Mismatches {
    fn check(&mut self, case: impl std::fmt::Debug, got: &str, expected: &str) {
        if got != expected {
            self.0.push(format!("{case:?}: got {got}, expected {expected}"));
        }
    }

    #[track_caller]
    fn assert_none(self) {
        assert!(self.0.is_empty(), "{}", self.0.join("\n"));
    }
}

/// Makes every key redirect to `target`, and answers other paths with `file`.
fn redirect(
    site: &Site,
    status: u16,
    headers: &[&str],
    target: &str,
    file: impl Fn(&str) -> String + Send + Sync + 'static,
) {
    let redirect = response(status, &[headers, &[&format!("location: {target}")]].concat(), "");
    site.origin.script(move |head| if head.starts_with("GET /items/") { redirect.clone() } else { file(head) });
}

#[tokio::test]
async fn caching_headers_decide_what_is_served_while_the_origin_fails() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    let (now, hour) = (SystemTime::now(), Duration::from_secs(3600));
    let date = |name, time| format!("{name}: {}", httpdate::fmt_http_date(time));
    let (expires_later, date_earlier) = (date("expires", now + hour), date("date", now - hour / 2));
    let cases: &[(&[&str], &str)] = &[
        // Lifetime (4.2.1, 5.3).
        (&[], HIT),
        (&["cache-control: max-age=0, s-maxage=600"], HIT),
        (&["cache-control: Max-Age=\"0\""], STALE),
        (&["cache-control: max-age=+600"], STALE),
        (&["cache-control: max-age=99999999999999999999999"], HIT),
        (&[FRESH, EXPIRED], STALE),
        (&[FRESH, "expires: 0"], HIT),
        (&[&expires_later], HIT),
        (&[&expires_later, "date: never"], HIT),
        (&["expires: 0"], STALE),
        // Age (4.2.3, 5.1).
        (&[FRESH, "age: 600"], STALE),
        (&[FRESH, "age: 600, 0"], STALE),
        (&[FRESH, "age: 0", "age: 600"], HIT),
        (&[FRESH, "age: -600"], HIT),
        (&[FRESH, "age: 99999999999999999999999"], FAILED),
        (&[FRESH, &date_earlier], STALE),
        (&[&date_earlier], HIT),
        // Stale values (4.2.4, RFC 5861).
        (&[EXPIRED, "cache-control: must-revalidate"], FAILED),
        (&[EXPIRED, "cache-control: proxy-revalidate"], FAILED),
        (&["cache-control: s-maxage=0"], FAILED),
        (&["cache-control: s-maxage=0, stale-while-revalidate=600, stale-if-error=600"], FAILED),
        (&["cache-control: max-age=0, stale-if-error=0"], FAILED),
        (&["cache-control: max-age=60, stale-if-error=600", "age: 300"], STALE),
        (&["cache-control: max-age=60, stale-if-error=600", "age: 660"], FAILED),
        // Storing and reuse (3, 4.1, 5.2.2).
        (&["cache-control: no-store"], FAILED),
        (&["cache-control: private, max-age=600"], FAILED),
        (&["cache-control: no-cache", "etag: \"1\""], FAILED),
        (&["vary: accept", "vary: cookie, *"], FAILED),
        (&["vary: accept"], HIT),
        // Syntax and unusual bytes (5.2).
        (&["cache-control: note=\"a, no-store, b\""], HIT),
        (&["cache-control: note=\"a\\\", s-maxage=600, b\", max-age=0"], STALE),
        (&["cache-control: note=\"a, no-store"], FAILED),
        (&["cache-control: no-store; max-age=600"], FAILED),
        (&["cache-control: ,,\tNO-STORE\t,"], FAILED),
        (&["cache-control: max-age=600,\r\n no-store"], FAILED),
        (&["cache-control: no-store, note=\"caf\u{e9}\""], FAILED),
        (&["vary: \u{ff}, *"], FAILED),
        (&["expires: \u{ff}"], STALE),
    ];
    let mut mismatches = Mismatches::default();
    for (key, (headers, expected)) in cases.iter().enumerate() {
        site.origin.respond(200, headers, "v");
        mismatches.check(headers, &site.read(&key.to_string()).await, "Loaded v");
        site.origin.respond(500, &[], "");
        mismatches.check(headers, &site.read(&key.to_string()).await, expected);
    }
    for (key, headers, expected) in [("absent", &[][..], "Hit -"), ("expired", &[EXPIRED], FAILED)] {
        site.origin.respond(404, headers, "");
        assert_eq!(site.read(key).await, "Loaded -");
        site.origin.respond(500, &[], "");
        mismatches.check(key, &site.read(key).await, expected);
    }
    mismatches.assert_none();
}

#[tokio::test]
async fn redirect_limits_the_lifetime_of_its_target() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    let cases: &[(u16, &[&str], &str)] = &[
        (301, &[], HIT),
        (308, &[], HIT),
        (302, &[FRESH], HIT),
        (307, &["cache-control: public"], HIT),
        (302, &[], FAILED),
        (303, &[], FAILED),
        (307, &[], FAILED),
        (301, &["cache-control: no-store"], FAILED),
        (301, &["cache-control: no-cache"], FAILED),
        (302, &[EXPIRED], STALE),
        (302, &[FRESH, "age: 600"], STALE),
        (302, &[EXPIRED, "cache-control: must-revalidate"], FAILED),
    ];
    let mut mismatches = Mismatches::default();
    for (key, (status, headers, expected)) in cases.iter().enumerate() {
        redirect(&site, *status, headers, "/file", |_| response(200, &[FRESH], "v"));
        assert_eq!(site.read(&key.to_string()).await, "Loaded v");
        site.origin.respond(503, &[], "");
        mismatches.check((status, headers), &site.read(&key.to_string()).await, expected);
    }
    mismatches.assert_none();
}

#[tokio::test]
async fn validators_go_only_to_the_url_that_issued_them() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    // Like a file server with two files that are no newer than any date it is asked about.
    let file = |head: &str| match head.contains("if-modified-since") {
        true => response(304, &[], ""),
        false => response(200, &[EXPIRED, &format!("last-modified: {PAST}")], &head["GET /".len()..][..2]),
    };
    for (target, is_conditional) in [("v2", false), ("v2", true), ("v1", false), ("v1", true)] {
        redirect(&site, 302, &[], &format!("/{target}"), file);
        assert_eq!(site.read("latest").await, format!("Loaded {target}"));
        let requests = site.origin.requests();
        let conditional: Vec<bool> = requests.iter().map(|head| head.contains("if-modified-since")).collect();
        assert!(conditional.ends_with(&[false, is_conditional]), "{requests:?}");
    }
}

#[tokio::test]
async fn not_modified_updates_the_stored_headers() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    let (etag, modified) = ("etag: \"1\"", &*format!("last-modified: {PAST}"));
    // The headers of the 200 and the 304, the result of the revalidation, and a later read while the origin is down.
    let cases: &[(&[&str], &[&str], &str, &str)] = &[
        (&[etag, EXPIRED], &[FRESH], "Loaded v", HIT),
        (&[etag, EXPIRED], &[], "Loaded v", STALE),
        (&[etag, "expires: 0"], &[], "Loaded v", STALE),
        (&[etag, "cache-control: no-cache"], &[], "Loaded v", FAILED),
        (&[etag, "cache-control: s-maxage=0"], &[], "Loaded v", FAILED),
        (&[etag, FRESH, "age: 600"], &[], "Loaded v", HIT),
        (&[etag, EXPIRED], &["cache-control: no-store"], "Loaded v", FAILED),
        (&[etag, EXPIRED], &["etag: W/\"1\"", FRESH], "Loaded v", HIT),
        (&[modified, EXPIRED], &[modified, FRESH], "Loaded v", HIT),
        (&["etag: \"\u{e9}\u{ff}\"", EXPIRED], &[FRESH], "Loaded v", HIT),
        // A 304 for another value renews nothing (4.3.4).
        (&[etag, EXPIRED], &["etag: \"2\"", FRESH], "Loaded new", "Hit new"),
        (&[modified, EXPIRED], &["last-modified: Sat, 05 Nov 1994 08:49:37 GMT"], "Loaded new", "Hit new"),
    ];
    let mut mismatches = Mismatches::default();
    for (key, case @ (first, second, revalidated, later)) in cases.iter().enumerate() {
        site.origin.respond(200, first, "v");
        assert_eq!(site.read(&key.to_string()).await, "Loaded v");
        let condition = first[0].replace("etag", "if-none-match").replace("last-modified", "if-modified-since");
        let not_modified = response(304, second, "");
        site.origin.script(
            move |head| if head.contains(&condition) { not_modified.clone() } else { response(200, &[], "new") },
        );
        mismatches.check(case, &site.read(&key.to_string()).await, revalidated);
        site.origin.respond(500, &[], "");
        mismatches.check(case, &site.read(&key.to_string()).await, later);
    }
    mismatches.assert_none();
}

#[tokio::test]
async fn content_type_and_location_survive_unusual_bytes() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    let content_type = async || {
        let answer = site.servers[0].client().get(id("c", "k"), reading()).await.unwrap();
        answer.siblings[0].value.as_ref().unwrap().content_type.clone()
    };
    let headers = ["content-type: text/plain; name=\"\u{e9};\"; charset=utf-8", "etag: \"1\"", EXPIRED];
    site.origin.respond(200, &headers, "v");
    assert_eq!(content_type().await.as_deref(), Some("text/plain; charset=utf-8"));
    site.origin.respond(304, &["content-type: text/html"], "");
    assert_eq!(content_type().await.as_deref(), Some("text/html"));

    redirect(&site, 301, &[], "/caf\u{c3}\u{a9}", |_| response(200, &[], "v"));
    assert_eq!(site.read("moved").await, "Loaded v");
    assert!(site.origin.requests().last().unwrap().starts_with("GET /caf%C3%A9 "));
}

#[tokio::test]
async fn only_errors_are_answered_with_a_stale_value() {
    let _cpu = cpu::shared().await;
    let site = Site::new(1).await.start().await;
    let mut errors = [500, 502, 503, 504].map(|status| response(status, &[], "")).to_vec();
    errors.extend([String::new(), "not HTTP".into(), response(200, &["etag: \"1\"", "content-length: 9"], "cut")]);
    for (key, error) in errors.into_iter().enumerate() {
        site.origin.respond(200, &[EXPIRED, "etag: \"1\""], "v");
        assert_eq!(site.read(&key.to_string()).await, "Loaded v");
        site.origin.script(move |_| error.clone());
        assert_eq!(site.read(&key.to_string()).await, STALE, "{key}");
    }
    redirect(&site, 302, &[EXPIRED], "/file", |_| response(200, &[], "v"));
    assert_eq!(site.read("redirected").await, "Loaded v");
    redirect(&site, 302, &[EXPIRED], "/file", |_| response(503, &[], ""));
    assert_eq!(site.read("redirected").await, STALE);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn withdrawn_value_returns_on_no_node() {
    let _cpu = cpu::shared().await;
    let site = Site::new(3).await.start().await;
    let mut cases = [206, 400, 401, 403, 429, 451, 501].map(|status| (response(status, &[], ""), FAILED)).to_vec();
    cases.extend([
        (response(404, &[EXPIRED], ""), "Loaded -"),
        (response(410, &["cache-control: no-store"], ""), "Loaded -"),
        (response(200, &["cache-control: no-store"], "new"), "Loaded new"),
        (response(200, &["cache-control: no-cache", "etag: \"2\""], "new"), "Loaded new"),
        (response(304, &["cache-control: no-store"], ""), "Loaded v"),
        (response(304, &["etag: \"2\""], ""), FAILED),
        (response(200, &[], "more than sixteen bytes"), FAILED),
        (response(200, &["content-encoding: gzip"], "new"), FAILED),
        (response(200, &["etag: \"2\"", "content-length: 9"], "cut"), FAILED),
        (response(302, &[], ""), FAILED),
        (response(302, &[&format!("location: http://{}/down", site.other.address)], ""), FAILED),
    ]);
    site.other.respond(503, &[], "");
    let mut mismatches = Mismatches::default();
    for (index, (answer, expected)) in cases.into_iter().enumerate() {
        let key = index.to_string();
        site.origin.respond(200, &[EXPIRED, "etag: \"1\""], "v");
        for node in 0..3 {
            assert_eq!(site.read_at(node, &key).await, "Loaded v");
        }
        let script = answer.clone();
        site.origin.script(move |_| script.clone());
        mismatches.check(&answer, &site.read_at(index % 3, &key).await, expected);
        site.origin.respond(503, &[], "");
        for node in 0..3 {
            mismatches.check((&answer, node), &site.read_at(node, &key).await, FAILED);
        }
    }
    mismatches.assert_none();
}
