//! Reads PEM files, as tools and editors save them.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

use super::{TlsFiles, pem};
use crate::error::Error;
use crate::time::Clock;

/// Maximum size of a file. The authorities of a whole operating system take less than half a megabyte.
const BYTES_MAX: u64 = 16 << 20;

/// The error for a private key that was given in place of a path.
pub const KEY_AS_PATH: &str =
    "the contents of a PEM file were given in place of its path: write them to a file, and name that";

/// Whether text is the contents of a PEM file, perhaps in base64 as in a secret of Kubernetes.
pub fn is_key_text(text: &str) -> bool {
    text.contains("-----BEGIN ") || text.contains("-----END ") || text.contains("LS0tLS1CRUdJTi")
}

/// The provider of the cryptographic algorithms.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// The common name in a certificate: that of its user. `None` if there is none, or several.
pub fn certificate_user(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let mut names = certificate.subject().iter_common_name();
    let name = names.next()?.as_str().ok()?.to_owned();
    names.next().is_none().then_some(name)
}

/// Reads the own certificate and its key, if both are named.
///
/// # Errors
/// `Invalid` if only one of them is named, one cannot be read, they do not belong together, or the
/// certificate is not valid at present.
pub fn identity(files: &TlsFiles) -> Result<Option<CertifiedKey>, Error> {
    let (certificate, key) = match (&files.certificate, &files.key) {
        (Some(certificate), Some(key)) => (certificate, key),
        (None, None) => return Ok(None),
        (Some(certificate), None) => {
            return Err(Error::Invalid(format!(
                "the certificate {} needs its private key: name the file of the key, too",
                certificate.display()
            )));
        }
        (None, Some(key)) => {
            return Err(Error::Invalid(format!(
                "the private key {} needs its certificate: name the file of the certificate, too",
                key.display()
            )));
        }
    };
    let chain = certificates(certificate)?;
    check_validity(certificate, &chain[0])?;
    let private = private_key(key)?;
    let identity = CertifiedKey::from_der(chain, private, &provider()).map_err(|why| {
        let (certificate, key) = (certificate.display(), key.display());
        Error::Invalid(match why {
            rustls::Error::InconsistentKeys(_) => format!(
                "the private key {key} does not belong to the certificate {certificate}: the first \
                 certificate in that file must be the one that was made for the key"
            ),
            rustls::Error::InvalidCertificate(why) => {
                format!("the certificate {certificate} cannot be used ({why}): issue another one")
            }
            why => format!(
                "the private key {key} cannot be used ({why}): keys of RSA (2048 bits and more), ECDSA \
                 (P-256, P-384, P-521) and Ed25519 can"
            ),
        })
    })?;
    Ok(Some(identity))
}

/// Reads a file of authorities: their certificates and their revocation lists.
///
/// # Errors
/// `Invalid` if the file cannot be read or has no certificate.
pub fn authorities(
    path: &Path,
) -> Result<(Vec<CertificateDer<'static>>, Vec<CertificateRevocationListDer<'static>>), Error> {
    let bytes = read(path)?;
    Ok((certificates_in(path, &bytes)?, sections(path, &bytes)?))
}

/// The file that stops being valid first, and when, in seconds since the Unix epoch. A chain ends with its
/// earliest certificate, a set of authorities with its latest. Files that cannot be read are left out: the
/// attempt to reload them reports that.
pub fn first_expiry(files: &TlsFiles) -> Option<(i64, &Path)> {
    let read = |path: &Path| certificates(path).unwrap_or_default();
    let own = files.certificate.iter().filter_map(|path| Some((ends(&read(path)).min()?, &**path)));
    own.chain(files.authorities.iter().filter_map(|path| Some((ends(&read(path)).max()?, &**path)))).min()
}

/// When each certificate expires, in seconds since the Unix epoch.
pub fn ends(certificates: &[CertificateDer<'static>]) -> impl Iterator<Item = i64> {
    certificates
        .iter()
        .filter_map(|der| Some(parse_x509_certificate(der).ok()?.1.validity().not_after.timestamp()))
}

/// Reads the certificates of a file: at least one.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    certificates_in(path, &read(path)?)
}

fn certificates_in(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    match sections(path, bytes)? {
        none if none.is_empty() => Err(lacks(path, "certificate", "CERTIFICATE", bytes)),
        found => Ok(found),
    }
}

fn sections<T: PemObject>(path: &Path, bytes: &[u8]) -> Result<Vec<T>, Error> {
    pem::decode(bytes).map_err(|why| Error::Invalid(format!("{} is damaged: {why}", path.display())))
}

/// Reads the first private key of a file.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let bytes = read(path)?;
    let encrypted = [&b"BEGIN ENCRYPTED PRIVATE KEY"[..], b"Proc-Type: 4,ENCRYPTED"];
    if encrypted.iter().any(|mark| bytes.windows(mark.len()).any(|found| found == *mark)) {
        return Err(Error::Invalid(format!(
            "the private key {0} has a pass phrase, which a program cannot type: remove it with `openssl \
             pkey -in {0} -out NEW`",
            path.display()
        )));
    }
    let first = sections(path, &bytes)?.into_iter().next();
    first.ok_or_else(|| lacks(path, "private key", "PRIVATE KEY", &bytes))
}

/// The error for a file without the expected section. Names the cause if it is a common one.
fn lacks(path: &Path, subject: &str, section: &str, bytes: &[u8]) -> Error {
    let path = path.display();
    let found = |text: &str| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    let why = if bytes.iter().all(u8::is_ascii_whitespace) {
        "it is empty".into()
    } else if bytes.starts_with(&[0x30]) {
        format!("it is DER: convert it with `openssl x509 -inform der -in {path}` (`openssl pkey` for a key)")
    } else if bytes.contains(&0) {
        "it is UTF-16 or not text: save it as UTF-8".into()
    } else if found("-----BEGIN CERTIFICATE-----") {
        "it has a certificate: two files may have been mixed up".into()
    } else if found("-----BEGIN OPENSSH PRIVATE KEY-----") {
        "it has a key for SSH: make one with `openssl genpkey`".into()
    } else if bytes.starts_with(b"LS0tLS1CRUdJTi") {
        "it is encoded twice: decode it with `base64 -d`".into()
    } else if found("PRIVATE KEY-----") {
        "it has a private key: two files may have been mixed up".into()
    } else {
        format!("a line `-----BEGIN {section}-----` is expected")
    };
    Error::Invalid(format!("{path} has no {subject}: {why}"))
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    if is_key_text(&path.to_string_lossy()) {
        return Err(Error::Invalid(KEY_AS_PATH.into()));
    }
    let failed = |why: std::io::Error| Error::Invalid(format!("cannot read {}: {why}", path.display()));
    let mut bytes = Vec::new();
    File::open(path).map_err(failed)?.take(BYTES_MAX + 1).read_to_end(&mut bytes).map_err(failed)?;
    if bytes.len() as u64 > BYTES_MAX {
        let path = path.display();
        return Err(Error::Invalid(format!("{path} has more than {BYTES_MAX} bytes: it is no file of keys")));
    }
    Ok(bytes)
}

/// Checks that a certificate has a version that can be used, and is valid at present.
fn check_validity(path: &Path, certificate: &CertificateDer<'_>) -> Result<(), Error> {
    let refused = |why: String| Error::Invalid(format!("the certificate {} {why}", path.display()));
    let (_, parsed) =
        parse_x509_certificate(certificate).map_err(|why| refused(format!("cannot be decoded: {why}")))?;
    if parsed.version() != X509Version::V3 {
        return Err(refused(format!(
            "has X.509 version {}, and version 3 is needed: issue it with an extension, such as `openssl \
             x509 -req ... -extfile <(echo subjectAltName=DNS:HOST)`",
            parsed.version().0.saturating_add(1)
        )));
    }
    let now_s = (Clock::start().now().wall_ms / 1_000) as i64;
    let validity = parsed.validity();
    if validity.not_after.timestamp() < now_s {
        return Err(refused(format!("expired on {}: replace it and its key", validity.not_after)));
    }
    if validity.not_before.timestamp() > now_s {
        return Err(refused(format!(
            "is not valid before {}: check this computer's clock, or replace it",
            validity.not_before
        )));
    }
    Ok(())
}
