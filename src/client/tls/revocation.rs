//! Certificate revocation lists, which stand in the files of authorities.
//!
//! A list is as trusted as the authorities in its file, and can only take trust away. So its signature and
//! its dates are not checked: an outdated list still revokes. Unlike the TLS library, this module reads lists
//! of version 1, which `openssl ca` writes by default, and uses all lists of an authority, not only the
//! first.

use std::collections::HashSet;

use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::error::X509Error;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::x509::ReasonCode;
use x509_parser::{parse_x509_certificate, parse_x509_crl};

/// The certificates that are revoked.
#[derive(Debug, Default)]
pub struct Revocations {
    /// The serial numbers of each list.
    lists: Vec<(IssuerId, HashSet<Vec<u8>>)>,
    /// Trusted authorities that are revoked themselves. The other end need not show their certificates.
    authorities: Vec<IssuerId>,
}

/// Identifies an authority. The key tells apart those of the same name.
#[derive(Debug)]
struct IssuerId {
    name: Vec<u8>,
    key: Option<Vec<u8>>,
}

impl IssuerId {
    fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        let keys = self.key.as_deref().zip(authority_key(certificate.extensions()));
        self.name == certificate.issuer().as_raw() && keys.is_none_or(|(own, named)| own == named)
    }
}

impl Revocations {
    /// Adds the certificates of a list.
    pub fn add_list(&mut self, list: &CertificateRevocationListDer<'_>) -> Result<(), X509Error> {
        let (_, list) = parse_x509_crl(list)?;
        let key = authority_key(list.extensions()).map(<[u8]>::to_vec);
        let revoked = list
            .iter_revoked_certificates()
            .filter(|entry| entry.reason_code().is_none_or(|(_, code)| code != ReasonCode::RemoveFromCRL));
        let serials = revoked.map(|entry| entry.serial().to_bytes_be()).collect();
        self.lists.push((IssuerId { name: list.issuer().as_raw().to_vec(), key }, serials));
        Ok(())
    }

    /// Revokes all certificates from a trusted authority if a list has its own. Call it after the last list.
    pub fn add_authority(&mut self, authority: &CertificateDer<'_>) {
        let Ok((_, authority)) = parse_x509_certificate(authority) else { return };
        if self.has(&authority) {
            let key =
                authority.extensions().iter().find_map(|extension| match extension.parsed_extension() {
                    ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
                    _ => None,
                });
            self.authorities.push(IssuerId { name: authority.subject().as_raw().to_vec(), key });
        }
    }

    /// Whether a certificate of a chain is revoked. One that cannot be looked up counts as revoked.
    pub fn has_any(&self, chain: &[CertificateDer<'_>]) -> bool {
        let is_revoked = |der: &CertificateDer<'_>| {
            parse_x509_certificate(der).ok().is_none_or(|(_, certificate)| self.has(&certificate))
        };
        !self.lists.is_empty() && chain.iter().any(is_revoked)
    }

    fn has(&self, certificate: &X509Certificate<'_>) -> bool {
        let serial = certificate.serial.to_bytes_be();
        self.lists.iter().any(|(issuer, serials)| serials.contains(&serial) && issuer.has_issued(certificate))
            || self.authorities.iter().any(|issuer| issuer.has_issued(certificate))
    }
}

fn authority_key<'e>(extensions: &'e [X509Extension<'_>]) -> Option<&'e [u8]> {
    extensions.iter().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(found) => found.key_identifier.as_ref().map(|key| key.0),
        _ => None,
    })
}
