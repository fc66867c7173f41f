//! Web pages can read or change data only if their origin is allowed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::site::{Site, TOKENS, lacks, reload};

const STORE: &str = "curl -fsS -X PUT -d kept http://$CLIENT/v1/kv/carts/k";
const READ: &str = "curl -sS http://$CLIENT/v1/kv/carts/k";
const ALLOW_HOST: &str = "access.allowed_hosts = ['db.test']\n";

/// Prints a page's DOM. `db.test` maps to loopback and, like a LAN host, gets no `Sec-Fetch-Site`. No other name
/// resolves. Chromium's process sandbox is unavailable in containers.
const CHROMIUM: &str = "timeout 240 chromium --headless --no-sandbox --disable-gpu --no-proxy-server \
    --disable-background-networking --disable-component-update --user-data-dir=profile \
    --host-resolver-rules='MAP db.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --dump-dom";

#[test]
fn changes_with_a_foreign_origin_are_refused() {
    let site = Site::new(1, &["access.allowed_origins = ['https://App.test/']"]).start();
    site.run(STORE);
    for origin in ["https://app.test.other.test", "null", "http://$CLIENT"] {
        for request in
            ["POST $CLIENT/v1/buckets/carts/purge", "DELETE $CLIENT/v1/kv/carts/k", "POST $ADMIN/admin/drain"]
        {
            site.assert_fails(&format!("curl -fsS -H Origin:{origin} -X {request}"), "403");
        }
    }
    site.assert_fails("curl -fsS -H Origin:https://app.test -X POST $ADMIN/admin/drain", "403");
    for expected in ["kept", "nosniff", "content-security-policy: sandbox;", "allow-origin: https://app.test"] {
        site.assert_prints(&format!("{READ} -i -H Origin:https://app.test"), expected);
    }
}

/// Serves one page on a loopback port for the rest of the test run, and returns its origin.
fn serve_page(page: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let origin = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let response = format!("HTTP/1.0 200 OK\r\ncontent-type: text/html\r\n\r\n{page}");
            // Browsers open spare connections that stay silent.
            std::thread::spawn(move || {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                stream.write_all(response.as_bytes())
            });
        }
    });
    origin
}

#[test]
fn chromium_cannot_change_data_from_a_foreign_or_stored_page() {
    if lacks("chromium") {
        return;
    }
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(1, &[ALLOW_HOST]).start();
    let node = format!("http://db.test:{}", site.nodes[0].ports.client);
    let page = format!(
        "<title>not run</title><script>
        function send(method, path) {{
          const request = new XMLHttpRequest();
          request.open(method, '{node}' + path, false);
          try {{ request.send(method === 'PUT' ? 'changed' : null); return request.status; }} catch {{ return 'blocked'; }}
        }}
        document.title = [send('POST', '/v1/buckets/carts/purge'), send('PUT', '/v1/kv/carts/k')];
        </script>"
    );
    std::fs::write(site.path("page.html"), &page).unwrap();
    site.run(&format!("{STORE}; curl -fsS -T page.html -H content-type:text/html $CLIENT/v1/kv/pages/p"));
    let foreign = serve_page(page);
    site.assert_prints(&format!("{CHROMIUM} {foreign}"), "<title>blocked,blocked");
    assert_eq!(site.run(READ), "kept");

    // With both origins allowed, only the sandbox stops the stored page, and the same script works from the other.
    site.configure(&[ALLOW_HOST, &format!("access.allowed_origins = ['{node}', '{foreign}']")]);
    reload(&site.nodes[0]);
    site.assert_prints(&format!("{CHROMIUM} {node}/v1/kv/pages/p"), "<title>not run");
    assert_eq!(site.run(READ), "kept");
    site.assert_prints(&format!("{CHROMIUM} {foreign}"), "<title>200,204");
    assert_eq!(site.run(READ), "changed");
}

#[test]
fn chromium_embeds_a_stored_script_or_image_only_in_an_allowed_page() {
    if lacks("chromium") {
        return;
    }
    let _cpu = crate::support::cpu::exclusive_blocking();
    let site = Site::new(1, &[]).start();
    site.run(
        r#"curl -fsS -X PUT -H content-type:text/javascript -d 'secret = "tea"' $CLIENT/v1/kv/b/script
        curl -fsS -X PUT -H content-type:image/svg+xml $CLIENT/v1/kv/b/image \
            -d '<svg xmlns="http://www.w3.org/2000/svg" width="77" height="1"/>'"#,
    );
    let values = format!("http://{}/v1/kv/b", site.nodes[0].client_address());
    let page = serve_page(format!(
        "<script src='{values}/script'></script><img src='{values}/image'>
        <script>onload = () => document.title = [window.secret, document.images[0].naturalWidth]</script>"
    ));
    site.assert_prints(&format!("{CHROMIUM} {page}"), "<title>,0<");

    site.configure(&[&format!("access.allowed_origins = ['{page}']")]);
    reload(&site.nodes[0]);
    site.assert_prints(&format!("{CHROMIUM} {page}"), "<title>tea,77<");
    site.assert_prints(&format!("curl -sI -e {page}0/ {values}/image"), "x-frame-options: SAMEORIGIN");
}

#[test]
fn node_without_tokens_answers_only_under_its_own_host_names() {
    let mut site = Site::new(1, &["advertise_client = 'own.test:1'\n"]).start();
    site.run(STORE);
    let statuses = |site: &Site, host: &str| {
        let urls = "$CLIENT/v1/kv/carts/k $CLIENT/v1/buckets $CLIENT/ $ADMIN/admin/status $ADMIN/console/";
        let token = "--oauth2-bearer $(cat root.token)";
        site.run(&format!(
            "for url in {urls}; do curl -s -o /dev/null -w '%{{http_code}} ' {token} -H 'Host: {host}' $url; done"
        ))
    };
    let [served, refused] = ["200 ", "403 "].map(|status| status.repeat(5));
    for host in ["localhost:1", "LOCALHOST.", "192.0.2.1", "[::1]:7400", "Own.test:7400"] {
        assert_eq!(statuses(&site, host), served, "{host}");
    }
    for host in ["db.test:7400", "localhost.db.test", "127.0.0.1.db.test", "own.test.db.test"] {
        assert_eq!(statuses(&site, host), refused, "{host}");
    }

    for setting in [ALLOW_HOST, TOKENS] {
        site.configure(&[setting]);
        reload(&site.nodes[0]);
        assert_eq!(statuses(&site, "db.test"), served, "{setting}");
    }
    site.nodes[0].terminate();
    site.configure(&["insecure = true"]);
    site.nodes[0].start();
    assert!(super::site::eventually(|| site.try_run("curl -fs $ADMIN/readyz").0));
    assert_eq!(statuses(&site, "db.test"), served);
}
