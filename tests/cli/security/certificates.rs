//! Interoperability with other TLS tools, and the errors for bad certificates and stalled handshakes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use quorate::{Client, ErrorCode, Kv, Level, Node};
use rcgen::{CertificateParams, Issuer, KeyPair, date_time_ymd};

use super::site::{Site, TLS, TOKENS, eventually, lacks, reload, wait_for_log};
use crate::support::data::{id, value, write};
use crate::support::server::Server;

/// Replaces the site's certificates with a root, an intermediate CA and a node certificate whose keys are `$KEY`.
const OPENSSL_CHAIN: &str = r#"
cd certs
issue() { name=$1; shift; openssl req -x509 -nodes -newkey $KEY -subj /CN=$name -keyout $name.key -out $name.crt "$@"; }
issue ca -addext keyUsage=keyCertSign
issue intermediate -CA ca.crt -CAkey ca.key -addext keyUsage=keyCertSign
issue leaf -CA intermediate.crt -CAkey intermediate.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1
cat leaf.crt intermediate.crt > node.crt
openssl pkey -traditional -in leaf.key -out node.key"#;

const PYTHON_GET: &str = r#"python3 -c "
import http.client, ssl
context = ssl.create_default_context(cafile='certs/ca.crt')
context.verify_flags |= ssl.VERIFY_X509_STRICT
connection = http.client.HTTPSConnection('$CLIENT', context=context)
connection.request('GET', '/v1/kv/b/k', headers={'Authorization': 'Bearer $(cat root.token)'})
print(connection.getresponse().read())""#;

#[test]
fn curl_python_and_openssl_work_with_own_rsa_and_ecdsa_certificates() {
    let _cpu = crate::support::cpu::shared_blocking();
    if lacks("openssl") || lacks("python3") {
        return;
    }
    for key in [None, Some("rsa:2048"), Some("ec -pkeyopt ec_paramgen_curve:P-384")] {
        let site = Site::new(2, &[TLS, TOKENS]);
        if let Some(key) = key {
            site.run(&format!("KEY='{key}'{OPENSSL_CHAIN}"));
        }
        let site = site.start();
        site.run("curl -fsS --retry 9 --cacert certs/ca.crt --oauth2-bearer $(cat root.token) -X PUT -d hello https://$CLIENT/v1/kv/b/k");
        site.assert_prints(PYTHON_GET, "b'hello'");
        for version in ["-tls1_2", "-tls1_3"] {
            let connect =
                format!("openssl s_client {version} -connect $ADMIN -CAfile certs/ca.crt -verify_return_error");
            site.assert_prints(&connect, "Verification: OK");
        }
    }
}

/// Writes `certs/NAME.crt` and its key, signed by the site's CA.
fn issue(site: &Site, name: &str, host: &str, expiry_year: i32) {
    let read = |name| std::fs::read_to_string(site.path(name)).unwrap();
    let ca =
        Issuer::from_ca_cert_pem(&read("certs/ca.crt"), KeyPair::from_pem(&read("certs/ca.key")).unwrap()).unwrap();
    let (mut params, key) = (CertificateParams::new([host.to_owned()]).unwrap(), KeyPair::generate().unwrap());
    params.not_after = date_time_ymd(expiry_year, 1, 1);
    std::fs::write(site.path(&format!("certs/{name}.crt")), params.signed_by(&key, &ca).unwrap().pem()).unwrap();
    std::fs::write(site.path(&format!("certs/{name}.key")), key.serialize_pem()).unwrap();
}

fn with_bad_certificates(size: usize) -> Site {
    let site = Site::new(size, &[TLS]);
    site.run("quorate cert ca --dir foreign; quorate cert node node --dir foreign");
    issue(&site, "expired", "127.0.0.1", 2020);
    issue(&site, "misnamed", "elsewhere.test", 2999);
    site
}

#[test]
fn bad_files_are_rejected_with_the_cause() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = with_bad_certificates(1);
    site.run("head -n 4 certs/node.crt > truncated.crt");
    for (certificate, key, cause) in [
        ("certs/expired.crt", "certs/expired.key", "expired at 2020-01-01"),
        ("certs/misnamed.crt", "certs/misnamed.key", "wrong name"),
        ("foreign/node.crt", "foreign/node.key", "unknown CA"),
        ("certs/node.crt", "foreign/node.key", "does not match"),
        ("certs/node.key", "certs/node.crt", "no certificate found"),
        ("certs/ca.crt", "certs/ca.key", "is not a CA"),
        ("truncated.crt", "certs/node.key", "incomplete"),
    ] {
        let files = format!("--set node.tls.cert_file={certificate} --set node.tls.key_file={key}");
        site.assert_fails(&format!("quorate config check --config quorate.toml --seed $PEER {files}"), cause);
    }
    site.assert_fails("quorate config check --set node.tls.mode=required", "needs node.tls.cert_file");
    site.assert_fails("quorate cert ca", "already exists");
    site.assert_fails("quorate cert node ca --force", "reserved");
    site.run(r"sed -i '1s/^/\xef\xbb\xbf/; s/$/ \r/' certs/*; quorate config check --config quorate.toml");
}

#[test]
fn cert_node_writes_no_certificate_that_would_be_rejected() {
    if lacks("openssl") {
        return;
    }
    let site = Site::new(1, &[]);
    let new_ca =
        "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -keyout certs/ca.key -out certs/ca.crt";
    let (renew, before) = ("quorate cert node node --force", site.run("cat certs/node.*"));
    for (flags, cause) in [
        ("-subj /DC=test/DC=example/CN=ca", "repeats DC or OU"),
        ("-subj /CN=ca -addext 'nameConstraints=permitted;DNS:example.test'", "does not permit"),
        ("-subj /CN=ca -addext keyUsage=digitalSignature", "keyCertSign"),
    ] {
        site.assert_fails(&format!("{new_ca} {flags}; {renew}"), cause);
        assert_eq!(site.run("cat certs/node.*"), before);
    }
    site.run(&format!("{new_ca} -subj /O=Example/CN=ca; {renew}; openssl verify -CAfile certs/ca.crt certs/node.crt"));
}

#[test]
fn an_unsupported_signature_algorithm_is_named() {
    if lacks("openssl") {
        return;
    }
    let site = Site::new(1, &[TLS]);
    site.run(&format!("KEY='rsa:2048 -sha1'{OPENSSL_CHAIN}"));
    site.assert_fails("quorate config check --config quorate.toml", "algorithm sha1WithRSAEncryption is not supported");
}

#[test]
fn member_without_seeds_rejects_a_certificate_that_its_peers_would_refuse() {
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = with_bad_certificates(1).start();
    let founder = format!("127.0.0.1:{}", site.nodes[0].ports.peer);
    let mut joiner = Server::fresh(&site.path(""), "joiner", &[founder]);
    joiner.flags.extend(site.nodes[0].flags.clone());
    joiner.start();
    wait_for_log(&joiner, "serves on", 1);
    site.nodes.push(joiner);
    let members = "quorate members --ca-file certs/ca.crt --timeout 20s";
    assert!(eventually(|| site.try_run(members).1.contains("joiner")));

    site.run("cp certs/misnamed.crt certs/node.crt; cp certs/misnamed.key certs/node.key");
    site.nodes[0].signal("HUP");
    wait_for_log(&site.nodes[0], "wrong name", 1);
    wait_for_log(&site.nodes[0], "reload failed", 1);
    site.assert_prints(members, "joiner");
}

#[test]
fn expired_certificate_does_not_block_a_revocation() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = Site::new(1, &[TLS, TOKENS]).start();
    let secret = site.secret("root");
    let request =
        format!("curl -sS --cacert certs/ca.crt -H 'Authorization: Bearer {secret}' https://$CLIENT/v1/buckets");
    assert!(eventually(|| site.run(&request).contains("\"buckets\"")));
    issue(&site, "node", "127.0.0.1", 2020);
    site.run("quorate token revoke root --file tokens");
    site.nodes[0].signal("HUP");
    wait_for_log(&site.nodes[0], "only the tokens were changed", 1);
    site.assert_prints(&request, "unauthorized");
}

#[test]
fn peers_with_a_foreign_expired_or_missing_certificate_are_refused() {
    let _cpu = crate::support::cpu::shared_blocking();
    if lacks("openssl") {
        return;
    }
    let site = with_bad_certificates(1).start();
    for (flags, alert, logged) in [
        ("-cert foreign/node.crt -key foreign/node.key", "alert unknown ca", "unknown CA"),
        ("-cert certs/expired.crt -key certs/expired.key", "alert certificate expired", "expired at 2020"),
        ("", "alert certificate required", "no certificates"),
    ] {
        site.assert_fails(&format!("openssl s_client -quiet -connect $PEER {flags}"), alert);
        wait_for_log(&site.nodes[0], logged, 1);
    }
}

#[test]
fn nodes_that_disagree_about_tls_log_the_cause() {
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = with_bad_certificates(2);
    site.nodes[0].start();
    wait_for_log(&site.nodes[0], "listening", 1);
    site.configure(&[]);
    site.nodes[1].start();
    wait_for_log(&site.nodes[0], "clear text is refused", 1);
    wait_for_log(&site.nodes[0], "the other side uses clear text", 1);
    site.configure(&[&TLS.replace("certs/", "foreign/")]);
    reload(&site.nodes[1]);
    wait_for_log(&site.nodes[1], "unknown CA", 1);
    assert!(site.nodes.iter().all(|node| !node.log().contains("serves on")));
}

#[test]
fn member_whose_peers_distrust_its_certificate_is_not_ready() {
    let _cpu = crate::support::cpu::shared_blocking();
    let mut site = with_bad_certificates(2).start();
    site.nodes[0].terminate();
    site.configure(&[&TLS.replace("certs/", "foreign/")]);
    site.nodes[0].start();
    let readiness = || site.try_run("curl --silent --insecure https://$ADMIN/readyz").1;
    assert!(eventually(|| readiness().contains("authentication with one has failed")), "{}", readiness());
    reload(&site.nodes[1]);
    assert!(eventually(|| readiness().starts_with("ok")), "{}", readiness());
}

#[test]
fn client_errors_name_the_cause() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = with_bad_certificates(1);
    site.configure(&[]);
    let (site, list) = (site.start(), "quorate keys b --timeout 20s");
    site.run(&format!("SSL_CERT_FILE=/dev/null SSL_CERT_DIR=none {list}"));
    site.assert_fails(&format!("{list} --ca-file certs/ca.crt"), "uses clear text");
    site.configure(&[TLS]);
    reload(&site.nodes[0]);
    site.run(&format!("SSL_CERT_FILE=certs/ca.crt {list} --endpoint https://$CLIENT"));
    site.assert_fails(list, "clear text is refused");
    site.assert_fails(&format!("{list} --ca-file foreign/ca.crt"), "unknown CA");
    for command in [list.to_owned(), format!("{list} --ca-file foreign/ca.crt")] {
        site.assert_fails(&command, "a node with TLS needs --endpoint");
    }
    site.configure(&[&TLS.replace("node.", "misnamed.")]);
    reload(&site.nodes[0]);
    site.assert_fails(&format!("{list} --ca-file certs/ca.crt"), "wrong name");
}

#[test]
fn stalled_handshakes_count_against_the_limit_and_time_out() {
    let _cpu = crate::support::cpu::shared_blocking();
    let site = Site::new(1, &[TLS, "limits.connections = 2\nlimits.header_timeout = '10m'"]).start();
    let ports = &site.nodes[0].ports;
    let stall = |port| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.write_all(&[0x16, 3, 1, 1, 0, 1]).unwrap();
        stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
        stream
    };
    let is_closed = |mut stream: &TcpStream| {
        stream.read(&mut [0]).map_or_else(|error| error.kind() == ErrorKind::ConnectionReset, |n| n == 0)
    };
    let (oldest, newer) = (stall(ports.client), stall(ports.client));
    site.run("curl -fsS --cacert certs/ca.crt https://$CLIENT/v1/buckets");
    assert!(eventually(|| is_closed(&oldest)) && !is_closed(&newer), "only the oldest handshake is evicted");

    site.configure(&[TLS, "limits.header_timeout = '200ms'"]);
    reload(&site.nodes[0]);
    let stalled = [stall(ports.client), stall(ports.peer)];
    assert!(eventually(|| stalled.iter().all(is_closed)));
}

#[tokio::test]
async fn embedded_node_serves_tls_and_reloads_tokens() {
    let _cpu = crate::support::cpu::shared().await;
    let site = Site::new(1, &[]);
    let [certificate, key, ca] = ["certs/node.crt", "certs/node.key", "certs/ca.crt"].map(|name| site.path(name));
    let builder = Node::builder().peer_listen("127.0.0.1:0").client_listen("127.0.0.1:0");
    let node = builder
        .tls(certificate, key, &ca)
        .secret("sixteen bytes or more")
        .tokens_file(site.path("tokens"))
        .start()
        .await
        .unwrap();
    node.wait_until_serving().await;
    let builder = Client::builder([format!("https://{}", node.client_addr().unwrap())]).token(site.secret("root"));
    assert!(!format!("{builder:?}").contains("qrt_"));
    let client = builder.ca_file(ca).build().unwrap();
    client.put(id("k"), "hello".into(), write(Level::One)).await.unwrap();
    assert_eq!(value(&client, "k", Level::One).await.as_deref(), Some("hello"));
    site.run("quorate token revoke root --file tokens");
    node.reload_credentials().unwrap();
    assert_eq!(client.delete(id("k"), write(Level::One)).await.unwrap_err().code, ErrorCode::Unauthorized);
    node.shutdown().await.unwrap();
}
