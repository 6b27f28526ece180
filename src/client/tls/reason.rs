//! Describes errors of the TLS library by their cause.

use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage};
use x509_parser::time::ASN1Time;

/// Why no secure connection was established. Nothing was sent on it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(super) String);

/// Describes an error of a connection. `None` if it does not come from TLS.
pub fn of(error: &io::Error) -> Option<String> {
    let inner = error.get_ref()?.downcast_ref::<rustls::Error>()?;
    Some(match inner {
        rustls::Error::InvalidCertificate(why) => certificate(why),
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => "it does not speak TLS".into(),
        rustls::Error::NoCertificatesPresented => "it shows no certificate, which is required here".into(),
        rustls::Error::AlertReceived(alert) => rejection(*alert),
        rustls::Error::NoApplicationProtocol => {
            "it asks for a protocol that is not served on this port".into()
        }
        other => other.to_string(),
    })
}

/// Whether the other end rejects the certificate of this one, or the lack of one. It does so before it reads
/// anything else.
pub fn rejects_certificate(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    matches!(inner, Some(rustls::Error::AlertReceived(alert)) if is_about_certificates(*alert))
}

fn is_about_certificates(alert: AlertDescription) -> bool {
    use AlertDescription as Alert;
    matches!(
        alert,
        Alert::CertificateRequired
            | Alert::NoCertificate
            | Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::AccessDenied
            | Alert::DecryptError
    )
}

fn rejection(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            "it accepts only connections with a certificate".into()
        }
        AlertDescription::CertificateExpired => {
            "it rejects this side's certificate, which has expired".into()
        }
        AlertDescription::CertificateRevoked => "it rejects this side's certificate, which is revoked".into(),
        AlertDescription::AccessDenied => {
            "it rejects this side's certificate, whose names it does not allow (see its --peer-names)".into()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it rejects this side's certificate, which comes from an authority that it does not know".into()
        }
        alert if is_about_certificates(alert) => format!("it rejects this side's certificate ({alert:?})"),
        AlertDescription::NoApplicationProtocol => "it does not serve this protocol on this port".into(),
        other => format!("it ended the TLS handshake ({other:?})"),
    }
}

fn certificate(why: &CertificateError) -> String {
    let date = |seconds: u64| match ASN1Time::from_timestamp(seconds as i64) {
        Ok(date) => date.to_string(),
        Err(_) => format!("{seconds} seconds after 1970"),
    };
    match why {
        CertificateError::UnknownIssuer => {
            "its certificate comes from an authority that is not trusted here".into()
        }
        CertificateError::BadSignature => {
            "its certificate comes from another authority than the one of that name that is trusted here"
                .into()
        }
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("its certificate expired on {}", date(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let from = date(not_before.as_secs());
            format!("its certificate is not valid before {from}, by the clock of this computer")
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = match presented.as_slice() {
                [] => "no name: it needs a subjectAltName".to_owned(),
                names => names.iter().map(|name| plain_name(name)).collect::<Vec<_>>().join(", "),
            };
            format!("its certificate is not for {}, but for {names}", expected.to_str())
        }
        CertificateError::InvalidPurposeContext { .. } => {
            "its certificate is not made for this side of a connection (see its extendedKeyUsage)".into()
        }
        CertificateError::Revoked => "its certificate is revoked".into(),
        CertificateError::ApplicationVerificationFailure => {
            "its certificate has none of the names in --peer-names".into()
        }
        other if other.to_string().contains("UnsupportedCertVersion") => {
            "its certificate is not of X.509 version 3: issue one with an extension, such as a subjectAltName"
                .into()
        }
        other if other.to_string().contains("CaUsedAsEndEntity") => {
            "its certificate is that of an authority: make one with `basicConstraints=CA:FALSE`".into()
        }
        other => format!("its certificate is not valid: {other}"),
    }
}

/// The name in a description such as `DnsName("a.example.com")`.
fn plain_name(described: &str) -> &str {
    let inner = described.split_once('(').and_then(|(_, rest)| rest.strip_suffix(')'));
    inner.unwrap_or(described).trim_matches('"')
}
