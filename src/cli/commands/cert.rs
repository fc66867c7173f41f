//! `quorate cert`: creates a private CA and node certificates, with ECDSA P-256 keys. It needs no running node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, value_parser};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::pki_types::ServerName;
use time::{Duration, OffsetDateTime};

use crate::cli::support::output::{Exit, Failure, note};
use crate::cli::support::staged_file::{StagedFile, write_failure};
use crate::env::Env;
use crate::security::file::FileError;
use crate::security::tls::pem;

pub(super) const CERT: &str = "\
Each node needs ca.crt and its own certificate and key; see [node.tls] in `quorate config default`. Clients need only
ca.crt. Keep ca.key off the nodes.

Examples:
  quorate cert ca
  quorate cert node alpha --host alpha.example.net";

const CA: &str = "\
Writes ca.crt and ca.key. Never overwrites an existing CA.

Examples:
  quorate cert ca --dir certs";

const NODE: &str = "\
Writes NAME.crt and NAME.key. The certificate is valid for NAME, each --host, and loopback.

Examples:
  quorate cert node alpha --host alpha.example.net,10.0.0.5
  quorate cert node alpha --host alpha.example.net --force";

const CA_NAME: &str = "ca";
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const MAX_DAYS: i64 = 36_500;

#[derive(Args, Debug)]
pub(super) struct CertArgs {
    #[command(subcommand)]
    command: CertCommand,
    /// The directory of the CA and the certificates.
    #[arg(long, value_name = "DIR", default_value = "certs", global = true)]
    dir: PathBuf,
}

#[derive(Subcommand, Debug)]
enum CertCommand {
    /// Create a certificate authority (CA).
    #[command(after_help = CA)]
    Ca {
        /// Validity in days.
        #[arg(long, value_name = "N", default_value = "3650", value_parser = value_parser!(i64).range(1..=MAX_DAYS))]
        days: i64,
    },
    /// Create a node certificate signed by the CA.
    #[command(after_help = NODE)]
    Node(NodeCertArgs),
}

#[derive(Args, Debug)]
struct NodeCertArgs {
    /// The node's host name.
    #[arg(value_parser = parse_host)]
    name: String,
    /// Another DNS name, wildcard or IP address at which clients or peers reach the node.
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = parse_host)]
    hosts: Vec<String>,
    /// Validity in days.
    #[arg(long, value_name = "N", default_value = "365", value_parser = value_parser!(i64).range(1..=MAX_DAYS))]
    days: i64,
    /// Replace the node's existing certificate and key.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a DNS name or an IP address, without a scheme or port")]
struct InvalidHost;

fn parse_host(text: &str) -> Result<String, InvalidHost> {
    let host = text.trim().trim_matches(['[', ']']).trim_end_matches('.');
    ServerName::try_from(host.strip_prefix("*.").unwrap_or(host)).map(|_| host.to_owned()).map_err(|_| InvalidHost)
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::new(Exit::Failed, format!("cannot create the certificate: {error}"), "")
    }
}

pub(super) fn cert(args: &CertArgs) -> Result<(), Failure> {
    match &args.command {
        CertCommand::Ca { days } => create_ca(&args.dir, *days),
        CertCommand::Node(node) => create_node(&args.dir, node),
    }
}

fn create_ca(dir: &Path, days: i64) -> Result<(), Failure> {
    let files = PemFiles::new(dir, CA_NAME);
    files.ensure_absent("create the new CA in another --dir")?;
    // A distinct name lets two CAs share a CA file during a rotation.
    let mut params = parameters(&format!("Quorate CA {:08x}", Env::real().entropy.u64() >> 32), Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    std::fs::create_dir_all(dir).map_err(|error| write_failure(dir, &error))?;
    files.write(&params.self_signed(&key)?, &key, days)
}

fn create_node(dir: &Path, args: &NodeCertArgs) -> Result<(), Failure> {
    if args.name.eq_ignore_ascii_case(CA_NAME) {
        return Err(Failure::new(
            Exit::Usage,
            "that name is reserved for the CA's files",
            "use another, with --host ca",
        ));
    }
    let issuer = PemFiles::new(dir, CA_NAME).read_issuer().map_err(|error| {
        Failure::new(
            Exit::Usage,
            format!("cannot use the CA: {error}"),
            "check --dir, or create a CA with `quorate cert ca`",
        )
    })?;
    let files = PemFiles::new(dir, &args.name);
    if !args.force {
        files.ensure_absent("add --force to renew the certificate")?;
    }
    let hosts: BTreeSet<String> =
        args.hosts.iter().chain([&args.name]).cloned().chain(LOOPBACK_HOSTS.map(String::from)).collect();
    let mut params = parameters(&args.name, hosts.into_iter().collect(), args.days)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    files.write(&params.signed_by(&key, &issuer)?, &key, args.days)
}

fn parameters(name: &str, hosts: Vec<String>, days: i64) -> Result<CertificateParams, rcgen::Error> {
    let (mut params, now) = (CertificateParams::new(hosts)?, OffsetDateTime::now_utc());
    params.distinguished_name.push(DnType::CommonName, name);
    // Backdated for machines whose clocks are behind.
    (params.not_before, params.not_after) = (now - Duration::HOUR, now + Duration::days(days));
    Ok(params)
}

/// The paths of a certificate and its key.
struct PemFiles {
    certificate: PathBuf,
    key: PathBuf,
}

impl PemFiles {
    fn new(dir: &Path, name: &str) -> Self {
        Self { certificate: dir.join(format!("{name}.crt")), key: dir.join(format!("{name}.key")) }
    }

    fn ensure_absent(&self, next: &str) -> Result<(), Failure> {
        match [&self.certificate, &self.key].into_iter().find(|path| path.exists()) {
            Some(path) => Err(Failure::new(Exit::Failed, format!("{} already exists", path.display()), next)),
            None => Ok(()),
        }
    }

    /// Loads the key and, from a file that may hold several CAs, the certificate that matches it.
    fn read_issuer(&self) -> Result<Issuer<'static, KeyPair>, FileError> {
        let key = KeyPair::try_from(&pem::private_key(&self.key)?).map_err(|error| FileError::new(&self.key, error))?;
        let own = pem::certificates(&self.certificate)?.into_iter().find(|der| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, ca)| ca.public_key().subject_public_key.data == key.public_key_raw())
        });
        let own = own.ok_or_else(|| FileError::new(&self.certificate, "no certificate matches the CA's key"))?;
        Issuer::from_ca_cert_der(&own, key).map_err(|error| FileError::new(&self.certificate, error))
    }

    fn write(&self, certificate: &rcgen::Certificate, key: &KeyPair, days: i64) -> Result<(), Failure> {
        let (public, private) = (StagedFile::create(&self.certificate, 0o644)?, StagedFile::create(&self.key, 0o600)?);
        private.commit(&key.serialize_pem())?;
        public.commit(&certificate.pem())?;
        let unit = if days == 1 { "day" } else { "days" };
        note(&format!("wrote {} and {}, valid for {days} {unit}", self.certificate.display(), self.key.display()));
        Ok(())
    }
}
