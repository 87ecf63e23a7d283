//! The certificate authority of a cluster, which signs the certificates of all processes.

use crate::files::{CA, Identity, write_pair, write_private, write_public};
use crate::name::{DOMAIN, Name, Subject};
use crate::tls::{ENROLLED, has_key, new_key, provider, unix_ms, validity};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use time::{Duration, OffsetDateTime};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Signs certificates. Holds the private key, which may only leave its host for other voters.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    #[error("cannot create a certificate")]
    Make(#[from] rcgen::Error),
    #[error("cannot use {}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error(
        "cannot read the CA key {}, which must be in PKCS #8 form; never delete it, because the cluster cannot \
         do without it; `openssl pkcs8 -topk8 -nocrypt -in OLD -out NEW` converts a key that `openssl ecparam` generated",
        path.display()
    )]
    Key { path: PathBuf, source: rcgen::Error },
    #[error("{} is not a CA's certificate; copy `ca.pem` from another voter's `authority`", path.display())]
    Certificate { path: PathBuf, source: rcgen::Error },
    #[error("the copy is not the CA that this cluster trusts, or its key is another one")]
    NotTrusted,
    #[error("the CA key does not belong to its certificate, or that has expired or may not sign others")]
    Unusable,
}

/// Why a certificate request is not signed.
#[derive(Debug, thiserror::Error)]
pub enum SignError {
    #[error("the certificate request is longer than {REQUEST_BYTES_MAX} bytes")]
    TooLong,
    #[error("host names below {DOMAIN} are reserved")]
    Reserved,
    #[error("the certificate request is malformed or has an invalid signature")]
    BadRequest(#[source] rcgen::Error),
    #[error("cannot create a certificate")]
    Make(#[from] rcgen::Error),
}

impl Authority {
    /// Creates a new authority, valid from `now`.
    pub fn create(cluster: &str, now: OffsetDateTime) -> Result<Self, AuthorityError> {
        let key = new_key()?;
        let mut params = params(cluster, now, AUTHORITY_LIFE);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), certificate })
    }

    /// Loads the authority from `dir`. Creates a new one there if there is none.
    pub fn open(dir: &Path, cluster: &str, now: OffsetDateTime) -> Result<Self, AuthorityError> {
        if !Self::is_in(dir) {
            let authority = Self::create(cluster, now)?;
            authority.store(dir)?;
            return Ok(authority);
        }
        Self::load(dir)
    }

    /// Writes the authority of a backup to `dir`, in the form that [`Self::open`] reads.
    pub fn restore(dir: &Path, certificate: &str, key: &str) -> Result<Self, AuthorityError> {
        let at = |path: PathBuf| move |source| AuthorityError::File { path, source };
        std::fs::create_dir_all(dir).map_err(at(dir.to_owned()))?;
        write_public(&dir.join(CA), certificate).map_err(at(dir.join(CA)))?;
        write_private(&dir.join(AUTHORITY_KEY), key).map_err(at(dir.join(AUTHORITY_KEY)))?;
        Self::load(dir)
    }

    pub fn load(dir: &Path) -> Result<Self, AuthorityError> {
        let at = |path: PathBuf| move |source| AuthorityError::File { path, source };
        let (certificate_path, key_path) = (dir.join(CA), dir.join(AUTHORITY_KEY));
        let certificate = std::fs::read_to_string(&certificate_path).map_err(at(certificate_path.clone()))?;
        let key = std::fs::read_to_string(&key_path).map_err(at(key_path.clone()))?;
        let key = KeyPair::from_pem(&key)
            .map_err(|source| AuthorityError::Key { path: key_path.clone(), source })?;
        let issuer = Issuer::from_ca_cert_pem(&certificate, key)
            .map_err(|source| AuthorityError::Certificate { path: certificate_path, source })?;
        Ok(Self { issuer, certificate })
    }

    /// Whether `dir` holds an authority.
    pub fn is_in(dir: &Path) -> bool {
        dir.join(AUTHORITY_KEY).exists()
    }

    /// An authority that was made elsewhere. Fails unless processes would accept what it signs.
    pub fn from_pem(certificate: &str, key: &str, now: OffsetDateTime) -> Result<Self, AuthorityError> {
        let key = KeyPair::from_pem(key).map_err(|_| AuthorityError::Unusable)?;
        let der =
            CertificateDer::from_pem_slice(certificate.as_bytes()).map_err(|_| AuthorityError::Unusable)?;
        let is_authority = X509Certificate::from_der(&der).is_ok_and(|(_, parsed)| parsed.is_ca());
        if !is_authority
            || !has_key(&der, key.public_key_raw())
            || validity(&der).is_ok_and(|(_, end)| end <= now)
        {
            return Err(AuthorityError::Unusable);
        }
        Ok(Self { issuer: Issuer::from_ca_cert_der(&der, key)?, certificate: certificate.to_owned() })
    }

    /// Stores a copy in `dir` that another voter has sent. It must be the authority that signs for `own`.
    pub fn copy(certificate: &str, key: &str, own: &Identity, dir: &Path) -> Result<Self, AuthorityError> {
        let key = KeyPair::from_pem(key).map_err(|_| AuthorityError::NotTrusted)?;
        let issuer = Issuer::from_ca_cert_pem(certificate, key).map_err(|_| AuthorityError::NotTrusted)?;
        let authority = Self { issuer, certificate: certificate.to_owned() };
        if !authority.signs_for(own) {
            return Err(AuthorityError::NotTrusted);
        }
        authority.store(dir)?;
        Ok(authority)
    }

    /// Whether this is the authority that signs now, as far as a process knows.
    pub fn signs_for(&self, own: &Identity) -> bool {
        let signer = own.trusted.signer();
        let is_same =
            CertificateDer::from_pem_slice(self.certificate.as_bytes()).is_ok_and(|der| der == *signer);
        is_same && has_key(signer, self.issuer.key().public_key_raw())
    }

    pub fn store(&self, dir: &Path) -> Result<(), AuthorityError> {
        let at = |path: PathBuf| move |source| AuthorityError::File { path, source };
        let (certificate_path, key_path) = (dir.join(CA), dir.join(AUTHORITY_KEY));
        // The key is last, because it tells whether the directory holds an authority.
        std::fs::create_dir_all(dir).map_err(at(dir.to_owned()))?;
        write_public(&certificate_path, &self.certificate).map_err(at(certificate_path))?;
        write_private(&key_path, &self.key()).map_err(at(key_path))
    }

    /// The private key in PEM, for other voters and for backups.
    pub fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// The authority's own certificate, in PEM, which all processes of the cluster trust.
    pub fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Creates an identity and writes it to `dir`: `ca.pem`, `cert.pem` and `key.pem`.
    pub fn issue(
        &self,
        name: &Name,
        dir: &Path,
        life: Duration,
        now: OffsetDateTime,
    ) -> Result<(), AuthorityError> {
        self.write(&role_params(&enrolled_now(name, now), life, now)?, dir)
    }

    /// Creates a certificate for a public listener, valid for host names and addresses but not for a role.
    pub fn issue_public(
        &self,
        host_names: &[&str],
        addresses: &[IpAddr],
        dir: &Path,
        life: Duration,
        now: OffsetDateTime,
    ) -> Result<(), AuthorityError> {
        self.write(&public_params(host_names, addresses, life, now)?, dir)
    }

    /// The same without files. Each name is a host name or an IP address.
    pub fn issue_in_memory(
        &self,
        names: &[String],
        life: Duration,
        now: OffsetDateTime,
    ) -> Result<CertifiedKey, AuthorityError> {
        let addresses: Vec<IpAddr> = names.iter().filter_map(|name| name.parse().ok()).collect();
        let hosts: Vec<&str> =
            names.iter().map(String::as_str).filter(|name| name.parse::<IpAddr>().is_err()).collect();
        let key = new_key()?;
        let certificate = public_params(&hosts, &addresses, life, now)?.signed_by(&key, &self.issuer)?;
        // With the CA's own certificate, for clients that trust only the root above it.
        let chain = [certificate.into()]
            .into_iter()
            .chain(CertificateDer::pem_slice_iter(self.certificate.as_bytes()).flatten());
        CertifiedKey::from_der(chain.collect(), key.into(), &provider()).map_err(|_| AuthorityError::Unusable)
    }

    /// The same for the key in a certificate request, and for the addresses of one host.
    pub fn sign_public(
        &self,
        address: &str,
        public: Option<IpAddr>,
        request: &str,
        now: OffsetDateTime,
    ) -> Result<String, SignError> {
        let params = match address.parse() {
            Ok(ip) => public_params(&[], &Vec::from_iter([ip].into_iter().chain(public)), PUBLIC_LIFE, now)?,
            // Its holder could pose as a voter.
            Err(_) if address.trim_end_matches('.').to_ascii_lowercase().ends_with(DOMAIN) => {
                return Err(SignError::Reserved);
            }
            Err(_) => public_params(&[address], public.as_slice(), PUBLIC_LIFE, now)?,
        };
        self.sign(&params, request)
    }

    /// Signs the key in a certificate request (PEM) and returns the certificate (PEM).
    ///
    /// The request proves only that the caller has the private key. Everything else in it is ignored; `name` must come
    /// from the verified identity of the caller.
    pub fn sign_request(
        &self,
        name: &Name,
        request: &str,
        life: Duration,
        now: OffsetDateTime,
    ) -> Result<String, SignError> {
        self.sign_for(&enrolled_now(name, now), request, life, now)
    }

    /// The same for a holder that was enrolled before.
    pub fn sign_for(
        &self,
        subject: &Subject,
        request: &str,
        life: Duration,
        now: OffsetDateTime,
    ) -> Result<String, SignError> {
        self.sign(&role_params(subject, life, now)?, request)
    }

    /// A certificate of `voter` for the key of the next authority, in PEM.
    pub fn endorse(&self, next: &Self, voter: &Name, now: OffsetDateTime) -> Result<String, AuthorityError> {
        let params = role_params(&enrolled_now(voter, now), AUTHORITY_LIFE, now)?;
        Ok(params.signed_by(next.issuer.key(), &self.issuer)?.pem())
    }

    fn sign(&self, params: &CertificateParams, request: &str) -> Result<String, SignError> {
        if request.len() > REQUEST_BYTES_MAX {
            return Err(SignError::TooLong);
        }
        let request = CertificateSigningRequestParams::from_pem(request).map_err(SignError::BadRequest)?;
        Ok(params.signed_by(&request.public_key, &self.issuer)?.pem())
    }

    fn write(&self, params: &CertificateParams, dir: &Path) -> Result<(), AuthorityError> {
        let key = new_key()?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        let at = |path: PathBuf| move |source| AuthorityError::File { path, source };
        std::fs::create_dir_all(dir).map_err(at(dir.to_owned()))?;
        write_public(&dir.join(CA), &self.certificate).map_err(at(dir.join(CA)))?;
        write_pair(dir, &certificate.pem(), &key.serialize_pem()).map_err(at(dir.to_owned()))
    }
}

fn enrolled_now(name: &Name, now: OffsetDateTime) -> Subject {
    Subject { name: name.clone(), enrolled: unix_ms(now) }
}

fn public_params(
    host_names: &[&str],
    addresses: &[IpAddr],
    life: Duration,
    now: OffsetDateTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(host_names.first().unwrap_or(&"rhumb edge"), now, life);
    for host_name in host_names {
        params.subject_alt_names.push(SanType::DnsName((*host_name).try_into()?));
    }
    params.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}

/// The contents of a role's certificate.
fn role_params(
    subject: &Subject,
    life: Duration,
    now: OffsetDateTime,
) -> Result<CertificateParams, rcgen::Error> {
    let Subject { name, enrolled } = subject;
    let mut params = params(name.name.as_str(), now, life);
    params.distinguished_name.push(DnType::OrganizationalUnitName, format!("{ENROLLED}{}", enrolled.0));
    params.subject_alt_names =
        vec![SanType::URI(name.uri().try_into()?), SanType::DnsName(name.host_name().try_into()?)];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn params(common_name: &str, now: OffsetDateTime, life: Duration) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = now - CLOCK_SKEW.min(life / 7);
    params.not_after = now + life;
    // RFC 5280 requires it, and Python checks that from 3.13 on.
    params.use_authority_key_identifier_extension = true;
    params
}

const AUTHORITY_KEY: &str = "ca-key.pem";
/// The default lifetime of a role's certificate: a stolen one is useful for a week at most.
pub const CERTIFICATE_LIFE: Duration = Duration::days(7);
/// Outlasts a long holiday. Voters check the level of an operator at each call, so a short life would add little.
pub const OPERATOR_LIFE: Duration = Duration::days(90);
/// The most that Apple's clients accept.
pub const PUBLIC_LIFE: Duration = Duration::days(820);
const AUTHORITY_LIFE: Duration = Duration::days(3650);
/// Certificates are valid from this long ago, so that peers whose clock is behind accept new ones. Short-lived
/// certificates use less, so that they are not due for renewal at once.
const CLOCK_SKEW: Duration = Duration::minutes(5);
/// Several times the size of a request with the largest usual key.
const REQUEST_BYTES_MAX: usize = 16 << 10;
