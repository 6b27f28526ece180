//! Checks the other end's certificate: by the TLS library first, then against the revocation lists and the
//! allowed names.

use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::revocation::Revocations;

/// A verifier of the TLS library, with further checks.
#[derive(Debug)]
pub struct Verifier<V: ?Sized> {
    pub library: Arc<V>,
    pub revocations: Arc<Revocations>,
    /// The certificate must have one of these names. Empty: any name is allowed.
    pub names: Vec<String>,
}

impl<V: ?Sized> Verifier<V> {
    fn check(&self, own: &CertificateDer<'_>, intermediates: &[CertificateDer<'_>]) -> Result<(), Error> {
        if self.revocations.has_any(std::slice::from_ref(own)) || self.revocations.has_any(intermediates) {
            return Err(CertificateError::Revoked.into());
        }
        if !is_allowed(own, &self.names) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }
}

/// Whether a certificate has one of the `allowed` names, or any is allowed.
pub fn is_allowed(certificate: &CertificateDer<'_>, allowed: &[String]) -> bool {
    allowed.is_empty()
        || names_of(certificate).iter().any(|name| allowed.iter().any(|pattern| matches(pattern, name)))
}

/// A leading `*.` in the pattern stands for one label.
fn matches(pattern: &str, name: &str) -> bool {
    match (pattern.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((label, rest))) => !label.is_empty() && rest.eq_ignore_ascii_case(domain),
        _ => pattern.eq_ignore_ascii_case(name),
    }
}

/// The common names of a certificate, and the hosts among its alternative names.
pub fn names_of(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else { return Vec::new() };
    let subject = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let hosts =
        alternative.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(host) => Some(host.to_string()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
            }
            _ => None,
        });
    subject.map(str::to_owned).chain(hosts).collect()
}

/// Passes the checks of the handshake's signatures on to the library.
macro_rules! delegate_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.library.verify_tls12_signature(message, certificate, signature)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.library.verify_tls13_signature(message, certificate, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.library.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn client_auth_mandatory(&self) -> bool {
        self.library.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.library.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.library.verify_client_cert(own, intermediates, now)?;
        self.check(own, intermediates).map(|()| verified)
    }

    delegate_signatures!();
}

impl ServerCertVerifier for Verifier<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verified = self.library.verify_server_cert(own, intermediates, host, ocsp_response, now)?;
        self.check(own, intermediates).map(|()| verified)
    }

    delegate_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_stands_for_one_label_and_only_in_the_pattern() {
        assert!(matches("a.example.com", "A.Example.com") && matches("*.example.com", "a.example.com"));
        for name in ["example.com", ".example.com", "a.b.example.com", "a.example.com.org", "aexample.com"] {
            assert!(!matches("*.example.com", name), "{name}");
        }
        assert!(!matches("a.example.com", "*.example.com"));
    }
}
