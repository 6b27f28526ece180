//! Authorities and certificates for tests.

use std::io::Write;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
};
use x509_parser::pem::parse_x509_pem;

/// A certificate authority with a file.
pub struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    directory: PathBuf,
    /// The authority's own certificate.
    pub file: PathBuf,
}

impl Authority {
    /// Creates an authority whose files are `NAME.pem` and those that it issues in the same directory.
    pub fn new(directory: &Path, name: &str) -> Authority {
        let issuer = CertifiedIssuer::self_signed(Authority::params(name), KeyPair::generate().unwrap());
        Authority::save(issuer.unwrap(), directory, name)
    }

    /// Creates an authority below this one.
    pub fn intermediate(&self, name: &str) -> Authority {
        let issuer =
            CertifiedIssuer::signed_by(Authority::params(name), KeyPair::generate().unwrap(), &self.issuer);
        Authority::save(issuer.unwrap(), &self.directory, name)
    }

    fn params(name: &str) -> CertificateParams {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages =
            vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
        params
    }

    fn save(issuer: CertifiedIssuer<'static, KeyPair>, directory: &Path, name: &str) -> Authority {
        let file = directory.join(format!("{name}.pem"));
        std::fs::write(&file, issuer.pem()).unwrap();
        Authority { issuer, directory: directory.to_owned(), file }
    }

    /// Appends an outdated revocation list with this certificate to the authority's file.
    pub fn revoke(&self, certificate: &Path) {
        let (_, pem) = parse_x509_pem(&std::fs::read(certificate).unwrap()).unwrap();
        let revoked = RevokedCertParams {
            serial_number: SerialNumber::from_slice(pem.parse_x509().unwrap().raw_serial()),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = list.signed_by(&self.issuer).unwrap().pem().unwrap();
        std::fs::File::options().append(true).open(&self.file).unwrap().write_all(list.as_bytes()).unwrap();
    }

    /// Issues a certificate for these hosts. Returns the files of the certificate and of its key.
    pub fn issue(&self, name: &str, hosts: &[&str]) -> (PathBuf, PathBuf) {
        self.issue_with(name, hosts, |_| {})
    }

    /// Like [`issue`](Authority::issue), after a change of the certificate's parameters.
    pub fn issue_with(
        &self,
        name: &str,
        hosts: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> (PathBuf, PathBuf) {
        let hosts: Vec<String> = hosts.iter().map(|host| host.to_string()).collect();
        let mut params = CertificateParams::new(hosts).unwrap();
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let [certificate_file, key_file] =
            ["", "-key"].map(|end| self.directory.join(format!("{name}{end}.pem")));
        std::fs::write(&certificate_file, certificate.pem()).unwrap();
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        (certificate_file, key_file)
    }
}
