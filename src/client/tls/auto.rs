//! Makes the certificates of a cluster that has none: one authority for all nodes, and a certificate for
//! each.
//!
//! The first node creates the authority. Its files are copied to the other nodes, which make their
//! certificates with it.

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
        let failed = |subject: &str, why: &dyn std::fmt::Display| {
            Error::Invalid(format!("--auto-tls: cannot {subject} in {}: {why}", directory.display()))
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)
            .map_err(|why| failed("create files", &why))?;
        let [authority, authority_key, certificate, key] =
            ["ca.pem", "ca-key.pem", "node.pem", "node-key.pem"].map(|name| directory.join(name));
        if !authority_key.exists() {
            if authority.exists() && certificate.exists() && key.exists() {
                return Ok(AutoTls { certificate, key, authority });
            }
            if !begins || authority.exists() {
                return Err(Error::FailedPrecondition(format!(
                    "--auto-tls: this node needs the authority of its cluster: copy `tls/ca.pem` and \
                     `tls/ca-key.pem` from the data directory of another node to {}",
                    directory.display()
                )));
            }
            let (pem, key) = new_authority().map_err(|why| failed("make an authority", &why))?;
            write(&authority_key, &key).map_err(|why| failed("write ca-key.pem", &why))?;
            write(&authority, &pem).map_err(|why| failed("write ca.pem", &why))?;
        }
        let (issuer, issuer_key) = (files::certificates(&authority)?, files::private_key(&authority_key)?);
        let made = new_certificate(&issuer[0], &issuer_key, node, hosts);
        let (pem, node_key) = made.map_err(|why| failed("use the authority", &why))?;
        write(&key, &node_key).map_err(|why| failed("write node-key.pem", &why))?;
        write(&certificate, &pem).map_err(|why| failed("write node.pem", &why))?;
        Ok(AutoTls { certificate, key, authority })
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
