//! Web pages can change data only if their origin is allowed.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;

use super::site::{Site, lacks, reload};

const STORE: &str = "curl -fsS -X PUT -d kept http://$CLIENT/v1/kv/carts/k";
const READ: &str = "curl -sS http://$CLIENT/v1/kv/carts/k";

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
    let site = Site::new(1, &[]).start();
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
    site.configure(&[&format!("access.allowed_origins = ['{node}', '{foreign}']")]);
    reload(&site.nodes[0]);
    site.assert_prints(&format!("{CHROMIUM} {node}/v1/kv/pages/p"), "<title>not run");
    assert_eq!(site.run(READ), "kept");
    site.assert_prints(&format!("{CHROMIUM} {foreign}"), "<title>200,204");
    assert_eq!(site.run(READ), "changed");
}
