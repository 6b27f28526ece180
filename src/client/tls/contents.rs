//! The contents of a set of files as they were loaded, and what they are good for.

use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ExtendedKeyUsage, ParsedExtension};
use x509_parser::parse_x509_certificate;

use super::revocation::Revocations;
use super::{TlsFiles, files, server_name, verifier};
use crate::error::Error;

/// The certificates, the key and the revocation lists of one end.
pub struct TlsContents {
    files: TlsFiles,
    pub(super) identity: Option<Arc<CertifiedKey>>,
    /// `None` if no file of authorities is named.
    pub(super) roots: Option<Arc<RootCertStore>>,
    pub(super) revocations: Arc<Revocations>,
    /// The certificates of each file of authorities.
    authorities: Vec<Vec<CertificateDer<'static>>>,
}

impl TlsContents {
    /// Reads the files.
    ///
    /// # Errors
    /// `Invalid` names the file and the reason.
    pub(super) fn read(files: &TlsFiles) -> Result<TlsContents, Error> {
        let identity = files::identity(files)?.map(Arc::new);
        let (mut roots, mut revocations) = (RootCertStore::empty(), Revocations::default());
        let mut authorities = Vec::new();
        for path in &files.authorities {
            let unusable = |subject: &str, why: &dyn std::fmt::Display| {
                Error::Invalid(format!("{} has a {subject} that cannot be used: {why}", path.display()))
            };
            let (certificates, lists) = files::authorities(path)?;
            for certificate in &certificates {
                roots.add(certificate.clone()).map_err(|why| unusable("certificate", &why))?;
            }
            for list in &lists {
                revocations.add_list(list).map_err(|why| unusable("revocation list", &why))?;
            }
            authorities.push(certificates);
        }
        authorities.iter().flatten().for_each(|authority| revocations.add_authority(authority));
        let roots = (!roots.is_empty()).then(|| Arc::new(roots));
        Ok(TlsContents {
            files: files.clone(),
            identity,
            roots,
            revocations: revocations.into(),
            authorities,
        })
    }

    /// The own certificate, with its file.
    fn own(&self) -> Option<(&CertificateDer<'static>, &Path)> {
        self.identity.as_ref()?.cert.first().zip(self.files.certificate.as_deref())
    }

    /// Checks that clients can accept the own certificate as that of a server.
    pub(super) fn check_for_server(&self) -> Result<(), Error> {
        self.check_own(|certificate| {
            usages(certificate).is_some_and(|usages| !usages.server_auth && !usages.any).then(|| {
                "is not made for servers: issue one with `extendedKeyUsage=serverAuth,clientAuth`".into()
            })
        })
    }

    /// Checks that nodes with the same settings can accept the own certificate, at both ends of a connection.
    pub(super) fn check_for_peer(&self, names: &[String]) -> Result<(), Error> {
        self.check_own(|certificate| {
            if usages(certificate).is_some_and(|usages| !usages.server_auth || !usages.client_auth) {
                return Some(
                    "cannot be used between nodes, which both accept and make connections: issue one with \
                     `extendedKeyUsage=serverAuth,clientAuth`, or name another one with --peer-cert"
                        .into(),
                );
            }
            if parse_x509_certificate(certificate).is_ok_and(|(_, parsed)| parsed.is_ca()) {
                return Some(
                    "is that of an authority, which other nodes reject: issue one with \
                     `basicConstraints=CA:FALSE`"
                        .into(),
                );
            }
            (!verifier::is_allowed(certificate, names)).then(|| {
                let own = verifier::names_of(certificate).join(", ");
                format!("has none of the names in --peer-names ({}): add one of {own}", names.join(", "))
            })
        })
    }

    fn check_own(&self, problem: impl Fn(&CertificateDer<'_>) -> Option<String>) -> Result<(), Error> {
        match self.own().and_then(|(certificate, path)| Some((problem(certificate)?, path))) {
            Some((why, path)) => Err(Error::Invalid(format!("the certificate {} {why}", path.display()))),
            None => Ok(()),
        }
    }

    /// The file of the own certificate, if that does not name `host`.
    pub fn file_not_for(&self, host: &str) -> Option<&Path> {
        let (certificate, path) = self.own()?;
        let parsed = ParsedCertificate::try_from(certificate).ok()?;
        rustls::client::verify_server_name(&parsed, &server_name(host).ok()?).is_err().then_some(path)
    }

    /// The file of the own certificate, if the revocation lists have it.
    pub fn revoked_file(&self) -> Option<&Path> {
        let is_revoked = self.revocations.has_any(&self.identity.as_ref()?.cert);
        self.files.certificate.as_deref().filter(|_| is_revoked)
    }

    /// Whether one of the authorities is also one of `other`, or has its certificate from one.
    pub fn has_authority_of(&self, other: &TlsContents) -> bool {
        let others: Vec<_> = other.parsed_authorities().collect();
        self.parsed_authorities().any(|own| {
            let issuer = Some(own.issuer().as_raw()).filter(|issuer| *issuer != own.subject().as_raw());
            others.iter().any(|other| {
                own.public_key().raw == other.public_key().raw || issuer == Some(other.subject().as_raw())
            })
        })
    }

    fn parsed_authorities(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        self.authorities.iter().flatten().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1))
    }

    /// The file that stops being valid first, and when, in seconds since the Unix epoch. A chain ends with
    /// its earliest certificate, a set of authorities with its latest.
    pub fn first_expiry(&self) -> Option<(i64, &Path)> {
        let own = self.identity.iter().zip(&self.files.certificate);
        let own = own.filter_map(|(identity, path)| Some((files::ends(&identity.cert).min()?, &**path)));
        let authorities = self.authorities.iter().zip(&self.files.authorities);
        own.chain(authorities.filter_map(|(all, path)| Some((files::ends(all).max()?, &**path)))).min()
    }
}

/// The usages that a certificate is restricted to, if it is.
fn usages<'c>(certificate: &'c CertificateDer<'_>) -> Option<ExtendedKeyUsage<'c>> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    parsed.extensions().iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::ExtendedKeyUsage(usages) => Some(usages.clone()),
        _ => None,
    })
}
