//! Makes the certificates of a cluster that has none: one authority for all nodes, and a certificate for
//! each.
//!
//! `statehouse init` creates the authority. A node that joins receives it from a member, and each node makes
//! its own certificate with it.

use std::fmt::Display;
use std::fs::DirBuilder;
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tempfile::NamedTempFile;

use super::files;
use crate::error::Error;
use crate::time::{self, Clock};

/// Validity of the authority and of the nodes' certificates. A node makes a new one at each start.
const DAYS: u64 = 3_650;
const DAY: Duration = Duration::from_secs(86_400);

/// The files of a node's certificate and of the authority that issued it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutoTls {
    /// The node's certificate.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// The certificate of the authority, which clients need.
    pub authority: PathBuf,
}

impl AutoTls {
    /// Makes a certificate for a node that others reach as `hosts`, in `directory`, which is created if it is
    /// missing. The authority must be there already, unless the node `begins` a cluster. If the authority's
    /// key was put away, the node's last certificate stays.
    ///
    /// # Errors
    /// `FailedPrecondition` if there is no authority; `Invalid` if a file cannot be read or written.
    pub fn make(directory: &Path, node: &str, hosts: &[String], begins: bool) -> Result<AutoTls, Error> {
        let authority = ClusterAuthority { directory: directory.to_owned() };
        if begins {
            authority.create_if_missing()?;
        }
        authority.issue(node, hosts)
    }
}

const AUTHORITY_FILE: &str = "ca.pem";
const AUTHORITY_KEY_FILE: &str = "ca-key.pem";
const CERTIFICATE_FILE: &str = "node.pem";
const KEY_FILE: &str = "node-key.pem";

/// A node's copy of its cluster's authority, which may be missing.
#[derive(Clone, Debug)]
pub struct ClusterAuthority {
    directory: PathBuf,
}

impl ClusterAuthority {
    /// The copy in a data directory.
    pub fn of(data_dir: &Path) -> ClusterAuthority {
        ClusterAuthority { directory: data_dir.join("tls") }
    }

    pub fn exists(&self) -> bool {
        self.directory.join(AUTHORITY_FILE).exists()
    }

    /// Whether the node has ever got a certificate from the authority. The other nodes then expect one.
    pub fn is_in_use(&self) -> bool {
        self.directory.join(CERTIFICATE_FILE).exists()
    }

    /// The certificates (DER) in the authority's file. The first one issues those of nodes.
    pub fn certificates(&self) -> Result<Vec<Vec<u8>>, Error> {
        let certificates = files::certificates(&self.directory.join(AUTHORITY_FILE))?;
        Ok(certificates.iter().map(|certificate| certificate.to_vec()).collect())
    }

    /// Makes a new authority, unless there is one.
    pub fn create_if_missing(&self) -> Result<(), Error> {
        if self.exists() {
            return Ok(());
        }
        let (certificate, key) = new_authority().map_err(|why| self.failed("make an authority", &why))?;
        self.store(&certificate, &key)
    }

    /// Reads the certificate and the key (PEM).
    pub fn read(&self) -> Result<(String, String), Error> {
        let read = |name: &str| {
            std::fs::read_to_string(self.directory.join(name))
                .map_err(|why| self.failed(&format!("read {name}"), &why))
        };
        Ok((read(AUTHORITY_FILE)?, read(AUTHORITY_KEY_FILE)?))
    }

    /// Stores the certificate and the key (PEM), durably.
    pub fn store(&self, certificate: &str, key: &str) -> Result<(), Error> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.directory);
        created.map_err(|why| self.failed("create files", &why))?;

        // The certificate comes last, because the authority exists from then on.
        self.write(AUTHORITY_KEY_FILE, key)?;
        self.write(AUTHORITY_FILE, certificate)
    }

    /// Makes the certificate of a node that others reach as `hosts`. If the authority's key was put away, the
    /// node's last certificate stays.
    pub fn issue(&self, node: &str, hosts: &[String]) -> Result<AutoTls, Error> {
        let [authority, authority_key, certificate, key] =
            [AUTHORITY_FILE, AUTHORITY_KEY_FILE, CERTIFICATE_FILE, KEY_FILE]
                .map(|name| self.directory.join(name));
        if !authority_key.exists() {
            if authority.exists() && certificate.exists() && key.exists() {
                return Ok(AutoTls { certificate, key, authority });
            }
            return Err(Error::FailedPrecondition(format!(
                "this node needs a certificate, and {} is missing: put the key of the cluster's authority \
                 back",
                authority_key.display()
            )));
        }

        let issuer = files::certificates(&authority)?;
        let issuer_key = files::private_key(&authority_key)?;
        let made = new_certificate(&issuer[0], &issuer_key, node, hosts);
        let (pem, node_key) = made.map_err(|why| self.failed("use the authority", &why))?;

        self.write(KEY_FILE, &node_key)?;
        self.write(CERTIFICATE_FILE, &pem)?;
        Ok(AutoTls { certificate, key, authority })
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Error> {
        write(&self.directory.join(name), text).map_err(|why| self.failed(&format!("write {name}"), &why))
    }

    fn failed(&self, doing: &str, why: &dyn Display) -> Error {
        Error::Invalid(format!("cannot {doing} in {}: {why}", self.directory.display()))
    }
}

fn new_authority() -> Result<(String, String), rcgen::Error> {
    let mut params = named(&format!("Statehouse cluster {:016x}", time::seed()), &[])?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    Ok((issuer.pem(), issuer.key().serialize_pem()))
}

fn new_certificate(
    authority: &CertificateDer<'_>,
    authority_key: &PrivateKeyDer<'_>,
    node: &str,
    hosts: &[String],
) -> Result<(String, String), rcgen::Error> {
    let issuer = Issuer::from_ca_cert_der(authority, KeyPair::try_from(authority_key)?)?;
    let key = KeyPair::generate()?;
    let mut params = named(node, hosts)?;
    // Strict verifiers, such as that of Python 3.13, demand the key identifiers of RFC 5280.
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let certificate = params.signed_by(&key, &issuer)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// Valid from yesterday on, because the clocks of computers differ.
fn named(name: &str, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let now = Duration::from_millis(Clock::start().now().wall_ms);
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(DAY);
    params.not_after = date_time_ymd(1970, 1, 1) + now + DAY * DAYS as u32;
    Ok(params)
}

/// Replaces a file as a whole, durably. Only this user can read it.
fn write(path: &Path, text: &str) -> io::Result<()> {
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(Path::new(".")))?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    std::fs::File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}
