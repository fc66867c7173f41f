//! Builds rustls configurations from a node's certificate, key and CAs.
//!
//! A node verifies its own certificate as a peer would. A bad file therefore fails the start or the reload, instead of
//! cutting the node off from the cluster.

use std::path::Path;
use std::sync::Arc;

use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::certificate::X509Certificate;

use super::error::TlsError;
use super::pem;
use crate::platform::security::file::FileError;
use crate::platform::security::options::{InvalidSetting, TlsOptions};

const CERT_FILE: &str = "node.tls.cert_file";
const KEY_FILE: &str = "node.tls.key_file";
const CA_FILE: &str = "node.tls.ca_file";
const PEER_NAME: &str = "node.tls.peer_name";

/// A node's verified certificate, ready for handshakes.
#[derive(Clone)]
pub(crate) struct Identity {
    /// Accepts clients, which need no certificate.
    pub(crate) client_acceptor: TlsAcceptor,
    pub(crate) peer_acceptor: TlsAcceptor,
    pub(crate) peer_connector: TlsConnector,
    peer_name: Option<ServerName<'static>>,
    chain: Vec<CertificateDer<'static>>,
    authorities: Vec<CertificateDer<'static>>,
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        self.chain == other.chain && self.authorities == other.authorities && self.peer_name == other.peer_name
    }
}

impl Identity {
    /// Reads the files. With a `peer_address`, also checks that peers would accept the certificate at that address.
    pub(crate) fn load(options: &TlsOptions, peer_address: Option<&str>) -> Result<Self, InvalidSetting> {
        let chain = read(CERT_FILE, options.cert_file.as_deref(), pem::certificates)?;
        let key = read(KEY_FILE, options.key_file.as_deref(), pem::private_key)?;
        let (authorities, roots) = read(CA_FILE, options.ca_file.as_deref(), pem::authorities)?;
        if parse(&chain)
            .next()
            .is_some_and(|leaf| leaf.is_ca() || !matches!(leaf.subject_alternative_name(), Ok(Some(_))))
        {
            let problem = "must start with the node's own certificate, which has a subjectAltName and is not a CA; \
                           `quorate cert` creates one";
            return Err(InvalidSetting::new(CERT_FILE, problem));
        }
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                InvalidSetting::new(KEY_FILE, format!("does not match the first certificate in {CERT_FILE}"))
            }
            other => InvalidSetting::new(KEY_FILE, other),
        })?;
        let parse_name = |name: &String| {
            ServerName::try_from(name.clone())
                .map_err(|_| InvalidSetting::new(PEER_NAME, format!("must be a DNS name without a port, got {name:?}")))
        };
        let peer_name = options.peer_name.as_ref().map(parse_name).transpose()?;
        Self::new(key, authorities, Arc::new(roots), peer_address, peer_name).map_err(|error| match error {
            TlsError::WrongName(_) => {
                let problem = format!("{error}; if all nodes share a certificate, set {PEER_NAME} to a name in it");
                InvalidSetting::new(CERT_FILE, problem)
            }
            _ => InvalidSetting::new(CERT_FILE, error),
        })
    }

    /// Returns the name that the certificate of the peer at `address` must have.
    pub(crate) fn name_of_peer(&self, address: &str) -> Result<ServerName<'static>, TlsError> {
        self.peer_name.clone().map_or_else(|| server_name(address), Ok)
    }

    fn new(
        key: CertifiedKey,
        authorities: Vec<CertificateDer<'static>>,
        roots: Arc<RootCertStore>,
        peer_address: Option<&str>,
        peer_name: Option<ServerName<'static>>,
    ) -> Result<Self, TlsError> {
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider());
        let verifier = verifier.build().map_err(|_| TlsError::UnknownCa)?;
        let leaf = key.end_entity_cert()?;
        let intermediates = &key.cert[1..];
        let parsed = ParsedCertificate::try_from(leaf)?;
        let algorithms = provider().signature_verification_algorithms;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, UnixTime::now(), algorithms.all)?;
        if let Some(address) = peer_address {
            verify_server_name(&parsed, &peer_name.clone().map_or_else(|| server_name(address), Ok)?)?;
            verifier.verify_client_cert(leaf, intermediates, UnixTime::now())?;
        }

        let chain = key.cert.clone();
        let key = Arc::new(SingleCertAndKey::from(key));
        let mut https = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(key.clone());
        https.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
        let mut inbound = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(key.clone());
        let mut outbound = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_cert_resolver(key);
        // A resumed session would skip the check of the peer's certificate.
        inbound.send_tls13_tickets = 0;
        outbound.resumption = Resumption::disabled();
        Ok(Self {
            client_acceptor: Arc::new(https).into(),
            peer_acceptor: Arc::new(inbound).into(),
            peer_connector: Arc::new(outbound).into(),
            peer_name,
            chain,
            authorities,
        })
    }

    /// Returns the Unix time at which the first certificate between this node and its CA expires.
    pub(crate) fn expires_at(&self) -> i64 {
        let not_after = |certificate: &X509Certificate<'_>| certificate.validity().not_after.timestamp();
        let chain: Vec<_> = parse(&self.chain).collect();
        let issuers = parse(&self.authorities).filter(|ca| chain.iter().any(|signed| signed.issuer() == ca.subject()));
        // The CA file can hold an old and a renewed certificate of one CA.
        let issuer = issuers.map(|ca| not_after(&ca)).max();
        chain.iter().map(not_after).chain(issuer).min().unwrap_or_default()
    }
}

/// Checks that nodes which trust `ca` would accept a certificate that it signed, from a server and from a client.
pub(crate) fn verify_issued(certificate: &CertificateDer<'_>, ca: &CertificateDer<'_>) -> Result<(), TlsError> {
    let mut roots = RootCertStore::empty();
    let algorithms = provider().signature_verification_algorithms;
    roots.add(ca.clone())?;
    let parsed = ParsedCertificate::try_from(certificate)?;
    verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], UnixTime::now(), algorithms.all)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    verifier.build().map_err(|_| TlsError::UnknownCa)?.verify_client_cert(certificate, &[], UnixTime::now())?;
    Ok(())
}

/// Returns the configuration of an HTTPS client that trusts only the CAs in `ca_file`.
pub(crate) fn client_config(ca_file: &Path) -> Result<ClientConfig, FileError> {
    let (_, roots) = pem::authorities(ca_file)?;
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    Ok(builder.map_err(|error| FileError::new(ca_file, error))?.with_root_certificates(roots).with_no_client_auth())
}

/// Returns a client's configuration that trusts the system's CAs.
#[cfg(feature = "client")]
pub(crate) fn system_client_config() -> Result<ClientConfig, rustls::Error> {
    use rustls_platform_verifier::BuilderVerifierExt;

    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.with_platform_verifier()?.with_no_client_auth())
}

/// Returns a client's configuration that trusts no CA.
#[cfg(all(feature = "client", not(feature = "tls")))]
pub(crate) fn distrustful_client_config() -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports the default versions");
    builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth()
}

/// Returns the name that the certificate at a `host:port` address must have.
pub(crate) fn server_name(address: &str) -> Result<ServerName<'static>, TlsError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned()).map_err(|_| TlsError::WrongName(CertificateError::NotValidForName))
}

/// Names the provider explicitly, because the process-wide default belongs to the embedding application.
fn provider() -> Arc<CryptoProvider> {
    #[cfg(feature = "tls")]
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    #[cfg(not(feature = "tls"))]
    #[allow(deprecated, reason = "the application has chosen ring")]
    let provider = rustls::crypto::ring::default_provider();
    Arc::new(provider)
}

fn parse<'a>(all: &'a [CertificateDer<'static>]) -> impl Iterator<Item = X509Certificate<'a>> {
    all.iter().filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
}

fn read<T>(
    setting: &'static str,
    path: Option<&Path>,
    reader: fn(&Path) -> Result<T, FileError>,
) -> Result<T, InvalidSetting> {
    let path =
        path.ok_or_else(|| InvalidSetting::new(setting, "is missing; TLS needs cert_file, key_file and ca_file"))?;
    reader(path).map_err(|error| InvalidSetting::new(setting, error))
}
