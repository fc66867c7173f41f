//! `quorate cert`: creates a private CA and node certificates, with ECDSA P-256 keys. It needs no running node.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, value_parser};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName};
use time::{Duration, OffsetDateTime};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use crate::cli::support::output::{Exit, Failure, note};
use crate::cli::support::staged_file::{StagedFile, write_failure};
use crate::platform::env::Env;
use crate::platform::security::TlsOptions;
use crate::platform::security::file::FileError;
use crate::platform::security::policy::InvalidSetting;
use crate::platform::security::tls::error::TlsError;
use crate::platform::security::tls::identity::{Identity, verify_issued};
use crate::platform::security::tls::pem;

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
Writes NAME.crt and NAME.key. The certificate is valid for NAME, each --host, and loopback. Nothing is written unless
it passes the checks that a node would make.

Examples:
  quorate cert node alpha --host alpha.example.net,10.0.0.5
  quorate cert node alpha --force";

const CA_NAME: &str = "ca";
const LOOPBACK_HOSTS: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
const MAX_DAYS: i64 = 36_500;
const CA_DAYS: i64 = 3650;
const NODE_DAYS: i64 = 365;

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
        #[arg(long, value_name = "N", default_value_t = CA_DAYS, value_parser = value_parser!(i64).range(1..=MAX_DAYS))]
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
    #[arg(long, value_name = "N", default_value_t = NODE_DAYS, value_parser = value_parser!(i64).range(1..=MAX_DAYS))]
    days: i64,
    /// Replace the node's existing certificate and key. Without --host, the certificate keeps its names.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("expected a DNS name or an IP address, without a scheme or port")]
pub(super) struct InvalidHost;

pub(super) fn parse_host(text: &str) -> Result<String, InvalidHost> {
    let host = text.trim().trim_matches(['[', ']']).trim_end_matches('.');
    if let Ok(address) = host.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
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

/// Creates the CA and a certificate for each name, unless it exists. Each is also valid for `hosts`.
pub(super) fn create_missing(dir: &Path, names: &[String], hosts: &[String]) -> Result<(), Failure> {
    let ca = PemFiles::new(dir, CA_NAME).certificate;
    if !ca.exists() {
        let mut paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        if let Some(path) = paths.find(|path| path.extension().is_some_and(|extension| extension == "crt")) {
            let text = format!("{} exists, but its CA {} does not", path.display(), ca.display());
            return Err(Failure::general(text, "put ca.crt and ca.key back, or use another --dir for a new CA"));
        }
        create_ca(dir, CA_DAYS)?;
    }

    for name in names {
        let files = PemFiles::new(dir, name);
        if !files.certificate.exists() || name.eq_ignore_ascii_case(CA_NAME) {
            let args = NodeCertArgs { name: name.clone(), hosts: hosts.to_vec(), days: NODE_DAYS, force: false };
            create_node(dir, &args)?;
            continue;
        }
        files.check(&ca, hosts).map_err(|problem| {
            let text = format!("cannot keep {}: {problem}", files.certificate.display());
            Failure::general(text, "remove it and its key, and run this command again")
        })?;
        note(&format!("kept {}", files.certificate.display()));
    }
    Ok(())
}

fn create_ca(dir: &Path, days: i64) -> Result<(), Failure> {
    std::fs::create_dir_all(dir).map_err(|error| write_failure(dir, &error))?;
    let files = PemFiles::new(dir, CA_NAME);
    let staged = files.stage()?;
    files.ensure_absent("create the new CA in another --dir")?;
    // A distinct name lets two CAs share a CA file during a rotation.
    let mut params = parameters(&format!("Quorate CA {:08x}", Env::real().entropy.u64() >> 32), Vec::new(), days)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    files.write(staged, &params.self_signed(&key)?, &key, days)
}

fn create_node(dir: &Path, args: &NodeCertArgs) -> Result<(), Failure> {
    if args.name.eq_ignore_ascii_case(CA_NAME) {
        return Err(Failure::usage("that name is reserved for the CA's files", "use another, with --host ca"));
    }
    let unusable = |problem: &dyn Display| {
        let next = "check --dir, or create a CA with `quorate cert ca`";
        Failure::usage(format!("cannot use the CA: {problem}"), next)
    };
    let ca_files = PemFiles::new(dir, CA_NAME);
    std::fs::metadata(&ca_files.key).map_err(|error| unusable(&format!("{}: {error}", ca_files.key.display())))?;
    let (issuer, ca) = ca_files.read_issuer().map_err(|error| unusable(&error))?;
    let files = PemFiles::new(dir, &args.name);
    let staged = files.stage()?;
    if !args.force {
        files.ensure_absent("to replace it, run `quorate cert node` with --force")?;
    }
    let others = if args.hosts.is_empty() { files.hosts() } else { args.hosts.clone() };
    let hosts: BTreeSet<String> =
        others.into_iter().chain([args.name.clone()]).chain(LOOPBACK_HOSTS.map(String::from)).collect();
    let mut params = parameters(&args.name, hosts.into_iter().collect(), args.days)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate()?;
    let certificate = params.signed_by(&key, &issuer)?;
    verify_issued(certificate.der(), &ca).map_err(|error| {
        let cause = match error {
            TlsError::UnknownCa => "the CA's subject cannot be copied exactly, as when it repeats DC or OU".to_owned(),
            TlsError::Other(rustls::Error::InvalidCertificate(CertificateError::Other(cause))) => {
                format!("the CA does not permit it ({cause})")
            }
            other => other.to_string(),
        };
        let next = "issue it with your CA's own tools, or create a CA with `quorate cert ca` in another --dir";
        Failure::general(format!("nodes would reject the certificate, so it was not written: {cause}"), next)
    })?;
    files.write(staged, &certificate, &key, args.days)
}

/// Checks what a node does not check in a trusted CA, but clients such as curl do.
fn check_authority(ca: &X509Certificate<'_>) -> Result<(), &'static str> {
    let denies_ca = matches!(ca.basic_constraints(), Ok(Some(constraints)) if !constraints.value.ca);
    let denies_signing = matches!(ca.key_usage(), Ok(Some(usage)) if !usage.value.key_cert_sign());
    if denies_ca || denies_signing {
        return Err("the certificate may not sign others; it needs CA:TRUE and keyCertSign");
    }
    if ca.validity().is_valid() { Ok(()) } else { Err("the certificate has expired or is not valid yet") }
}

fn parameters(name: &str, hosts: Vec<String>, days: i64) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    let now = OffsetDateTime::now_utc();
    params.distinguished_name.push(DnType::CommonName, name);
    // Backdated for machines whose clocks are behind.
    params.not_before = now - Duration::HOUR;
    params.not_after = now + Duration::days(days);
    Ok(params)
}

/// The reason why an existing certificate must be replaced.
#[derive(Debug, thiserror::Error)]
enum Unusable {
    #[error("a node would report {}: {}", .0.setting, .0.problem)]
    Rejected(InvalidSetting),
    #[error("it is not valid for {0}")]
    LacksHost(String),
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
            Some(path) => Err(Failure::general(format!("{} already exists", path.display()), next)),
            None => Ok(()),
        }
    }

    /// Loads the key and, from a file that may hold several CAs, the matching certificate that expires last.
    fn read_issuer(&self) -> Result<(Issuer<'static, KeyPair>, CertificateDer<'static>), FileError> {
        let key = KeyPair::try_from(&pem::private_key(&self.key)?).map_err(|error| FileError::new(&self.key, error))?;
        let all = pem::certificates(&self.certificate)?;
        let (der, ca) = (all.iter().filter_map(|der| Some((der, x509_parser::parse_x509_certificate(der).ok()?.1))))
            .filter(|(_, ca)| ca.public_key().subject_public_key.data == key.public_key_raw())
            .max_by_key(|(_, ca)| ca.validity().not_after)
            .ok_or_else(|| FileError::new(&self.certificate, "no certificate matches the CA's key"))?;
        check_authority(&ca).map_err(|problem| FileError::new(&self.certificate, problem))?;
        let issuer = Issuer::from_ca_cert_der(der, key).map_err(|error| FileError::new(&self.certificate, error))?;
        Ok((issuer, der.clone()))
    }

    /// Returns the names and addresses in the certificate, if it can be read.
    fn hosts(&self) -> Vec<String> {
        let chain = pem::certificates(&self.certificate).unwrap_or_default();
        let leaf = chain.first().and_then(|der| x509_parser::parse_x509_certificate(der).ok());
        let names = leaf.as_ref().and_then(|(_, leaf)| leaf.subject_alternative_name().ok()?);
        let text = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
            GeneralName::IPAddress(bytes) => Some(IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_string()),
            _ => None,
        };
        names.iter().flat_map(|names| &names.value.general_names).filter_map(text).collect()
    }

    /// Checks that a node would start with these files, and that the certificate has all `hosts`.
    fn check(&self, ca: &Path, hosts: &[String]) -> Result<(), Unusable> {
        let [cert_file, key_file, ca_file] = [&self.certificate, &self.key, ca].map(|path| Some(path.to_owned()));
        let options = TlsOptions { cert_file, key_file, ca_file, ..TlsOptions::default() };
        Identity::load(&options, None).map_err(Unusable::Rejected)?;
        let own = self.hosts();
        let missing = hosts.iter().find(|host| !own.iter().any(|own| own.eq_ignore_ascii_case(host)));
        missing.map_or(Ok(()), |host| Err(Unusable::LacksHost(host.clone())))
    }

    /// Keeps other commands from changing the certificate and the key.
    fn stage(&self) -> Result<[StagedFile; 2], Failure> {
        Ok([StagedFile::create(&self.certificate, 0o644)?, StagedFile::create(&self.key, 0o600)?])
    }

    fn write(
        &self,
        [public, private]: [StagedFile; 2],
        certificate: &rcgen::Certificate,
        key: &KeyPair,
        days: i64,
    ) -> Result<(), Failure> {
        private.commit(&key.serialize_pem())?;
        public.commit(&certificate.pem())?;
        let unit = if days == 1 { "day" } else { "days" };
        note(&format!("wrote {} and {}, valid for {days} {unit}", self.certificate.display(), self.key.display()));
        Ok(())
    }
}
