//! Stores an identity on disk: three PEM files in a directory, with the key readable only by its owner. A
//! fourth file, `trust.json`, appears when a certificate is revoked or the authority changes.
//!
//! Certificate and key must change together, but libraries open them as two files by path. So `cert.pem` and `key.pem`
//! are links through `pair`, which is a link to one of two directories. Renaming that one link replaces both.

use crate::name::{Name, Subject};
use crate::tls::{PeerError, provider, subject, validity};
use crate::trusted::{Chain, Trusted, pin};
use disk::{Readers, write_atomically};
use rustls::pki_types::pem::{Error as PemError, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use std::fs::File;
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use time::OffsetDateTime;
use types::access::{Digest, Trust};

/// The certificate and key of one process, and the authority that it trusts.
#[derive(Clone)]
pub struct Identity {
    subject: Subject,
    pub(crate) trusted: Arc<Trusted>,
    pub(crate) shown: Arc<CertifiedKey>,
    not_before: OffsetDateTime,
    not_after: OffsetDateTime,
    certificate_pem: String,
    key_pem: String,
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read {}; the cluster's CA must issue this process an identity", path.display())]
    Read { path: PathBuf, source: PemError },
    #[error("{} is not the certificate of a cluster process", path.display())]
    Nameless { path: PathBuf, source: PeerError },
    #[error("the certificate and key in {} cannot be used together", dir.display())]
    Unusable { dir: PathBuf, source: rustls::Error },
    #[error("cannot use the CA in {0}, or {0}/{TRUST}; copy them from another role of this cluster", dir.display())]
    Trust { dir: PathBuf, source: Box<dyn std::error::Error + Send + Sync> },
}

/// Why a certificate and a key in PEM do not form an identity.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadPair {
    #[error("cannot read the certificate")]
    Certificate(#[source] PemError),
    #[error("cannot read the key")]
    Key(#[source] PemError),
    #[error("the certificate does not name a cluster process")]
    Nameless(#[source] PeerError),
    #[error("certificate and key cannot be used together")]
    Unusable(#[source] rustls::Error),
}

impl Identity {
    pub fn load(dir: &Path) -> Result<Self, LoadError> {
        match Self::read(dir) {
            // Another process may have replaced the pair between the reads of the two files.
            Err(LoadError::Unusable { .. }) => Self::read(dir),
            read => read,
        }
    }

    fn read(dir: &Path) -> Result<Self, LoadError> {
        let paths = Paths::in_dir(dir);
        let text = |path: &Path| {
            std::fs::read_to_string(path)
                .map_err(|error| LoadError::Read { path: path.to_owned(), source: PemError::Io(error) })
        };
        let authority = CertificateDer::from_pem_slice(text(&paths.authority)?.as_bytes())
            .map_err(|source| LoadError::Read { path: paths.authority.clone(), source })?;
        let (certificate, key) = (text(&paths.certificate)?, text(&paths.key)?);
        let trusted = read_trust(dir).and_then(|trust| Ok(Trusted::from_authority(authority, trust)?));
        let trusted = trusted.map_err(|source| LoadError::Trust { dir: dir.to_owned(), source })?;
        Self::from_pem(Arc::new(trusted), certificate, key).map_err(|bad| match bad {
            BadPair::Certificate(source) => LoadError::Read { path: paths.certificate, source },
            BadPair::Key(source) => LoadError::Read { path: paths.key, source },
            BadPair::Nameless(source) => LoadError::Nameless { path: paths.certificate, source },
            BadPair::Unusable(source) => LoadError::Unusable { dir: dir.to_owned(), source },
        })
    }

    pub(crate) fn from_pem(
        trusted: Arc<Trusted>,
        certificate_pem: String,
        key_pem: String,
    ) -> Result<Self, BadPair> {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(certificate_pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(BadPair::Certificate)?;
        let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).map_err(BadPair::Key)?;
        let first = certificates.first().ok_or(BadPair::Certificate(PemError::NoItemsFound))?;
        let subject = subject(first).map_err(BadPair::Nameless)?;
        let (not_before, not_after) = validity(first).map_err(BadPair::Nameless)?;
        // This detects a key that does not match its certificate at start, instead of at the first handshake.
        let shown = CertifiedKey::from_der(certificates, key, &provider()).map_err(BadPair::Unusable)?;
        Ok(Self { subject, trusted, shown: Arc::new(shown), not_before, not_after, certificate_pem, key_pem })
    }

    pub(crate) fn trusting(self, trusted: Arc<Trusted>) -> Self {
        Self { trusted, ..self }
    }

    /// Writes all files of a new identity. `authority` is the certificate that it trusts, in PEM.
    pub fn create(&self, dir: &Path, authority: &str) -> io::Result<()> {
        if !self.trusts(authority) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the CA is a different one"));
        }
        std::fs::create_dir_all(dir)?;
        write_public(&dir.join(CA), authority)?;
        self.store(dir)
    }

    /// Whether this is the certificate of an authority that this process trusts, in PEM.
    pub fn trusts(&self, authority: &str) -> bool {
        CertificateDer::from_pem_slice(authority.as_bytes())
            .is_ok_and(|authority| self.trusted.authorities().contains(&authority))
    }

    /// Replaces certificate and key in `dir`. A crash leaves either both old or both new.
    pub fn store(&self, dir: &Path) -> io::Result<()> {
        // First, because a new certificate may be from a new authority.
        self.store_trust(dir)?;
        write_pair(dir, &self.certificate_pem, &self.key_pem)
    }

    pub fn store_trust(&self, dir: &Path) -> io::Result<()> {
        let trust = self.trusted.trust();
        if *trust == Trust::default() {
            return Ok(());
        }
        write_public(&dir.join(TRUST), &serde_json::to_string(trust)?)?;
        trust.authorities.first().map_or(Ok(()), |signer| write_public(&dir.join(CA), signer))
    }

    pub fn name(&self) -> &Name {
        &self.subject.name
    }

    pub fn subject(&self) -> &Subject {
        &self.subject
    }

    pub fn trusted(&self) -> &Arc<Trusted> {
        &self.trusted
    }

    /// The pin of the authority that has signed this certificate. `None` if it is not trusted.
    pub fn issuer(&self) -> Option<Digest> {
        pin(self.trusted.issuer(&Chain::parse(&self.shown.cert).ok()?)?)
    }

    /// Whether another authority signs now, so that this certificate must be renewed at once.
    pub fn is_superseded(&self) -> bool {
        self.trusted.authorities().len() > 1 && self.issuer() != pin(self.trusted.signer())
    }

    pub fn is_revoked(&self) -> bool {
        self.trusted.trust().has_revoked(&self.name().holder(), self.subject.enrolled)
    }

    pub fn not_before(&self) -> OffsetDateTime {
        self.not_before
    }

    /// The certificate chain in PEM, starting with the own certificate.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key in PEM, for libraries with their own TLS configuration.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    /// The expiry time: afterwards every peer refuses the certificate.
    pub fn not_after(&self) -> OffsetDateTime {
        self.not_after
    }
}

fn read_trust(dir: &Path) -> Result<Trust, Box<dyn std::error::Error + Send + Sync>> {
    match std::fs::read(dir.join(TRUST)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Trust::default()),
        read => Ok(serde_json::from_slice(&read?)?),
    }
}

/// When the first certificate in a PEM file begins and ends to be valid. `None` if there is none.
pub fn dates(path: &Path) -> Option<(OffsetDateTime, OffsetDateTime)> {
    validity(&CertificateDer::from_pem_file(path).ok()?).ok()
}

/// Whether it is time to warn of a certificate that others renew: three weeks ahead, and later for a short life. ACME
/// clients renew when a third is left.
pub fn ends_soon(begin: OffsetDateTime, end: OffsetDateTime, now: OffsetDateTime) -> bool {
    end - now < ((end - begin) / 4_i32).min(time::Duration::weeks(3))
}

/// The paths of the three files of an identity, for libraries that need paths.
#[derive(Debug, Clone)]
pub struct Paths {
    pub authority: PathBuf,
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl Paths {
    pub fn in_dir(dir: &Path) -> Self {
        Self { authority: dir.join(CA), certificate: dir.join(CERTIFICATE), key: dir.join(KEY) }
    }
}

/// Replaces certificate and key together.
pub(crate) fn write_pair(dir: &Path, certificate: &str, key: &str) -> io::Result<()> {
    let paths = Paths::in_dir(dir);
    if !(paths.certificate.is_symlink() && paths.key.is_symlink()) {
        // This is the first write, or an operator put plain files here. Readers must not see a mix while the files
        // become links, so both links first lead to copies of the current files.
        if let (Ok(old_certificate), Ok(old_key)) =
            (std::fs::read_to_string(&paths.certificate), std::fs::read_to_string(&paths.key))
        {
            switch_to(dir, &old_certificate, &old_key)?;
        }
        for name in [CERTIFICATE, KEY] {
            link(&Path::new(PAIR).join(name), &dir.join(name))?;
        }
    }
    switch_to(dir, certificate, key)
}

/// Writes the pair to the unused directory, and then switches to it.
fn switch_to(dir: &Path, certificate: &str, key: &str) -> io::Result<()> {
    let pair = dir.join(PAIR);
    let used = std::fs::read_link(&pair).ok();
    let [next, old] =
        if used.is_some_and(|used| used == Path::new(PAIRS[0])) { [PAIRS[1], PAIRS[0]] } else { PAIRS };
    remove(&dir.join(next))?;
    std::fs::create_dir(dir.join(next))?;
    write_public(&dir.join(next).join(CERTIFICATE), certificate)?;
    write_private(&dir.join(next).join(KEY), key)?;
    link(Path::new(next), &pair)?;
    File::open(dir)?.sync_all()?;
    // Nobody needs the old key any more, except a thief.
    remove(&dir.join(old))
}

fn remove(dir: &Path) -> io::Result<()> {
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Replaces `path`, whatever it was, by a link to `target`.
fn link(target: &Path, path: &Path) -> io::Result<()> {
    let unfinished = path.with_extension("unfinished");
    let _ = std::fs::remove_file(&unfinished);
    symlink(target, &unfinished)?;
    std::fs::rename(unfinished, path)
}

pub(crate) fn write_public(path: &Path, pem: &str) -> io::Result<()> {
    write_atomically(path, pem, Readers::Everybody)
}

pub(crate) fn write_private(path: &Path, pem: &str) -> io::Result<()> {
    write_atomically(path, pem, Readers::Owner)
}

pub(crate) const CA: &str = "ca.pem";
pub(crate) const CERTIFICATE: &str = "cert.pem";
pub(crate) const KEY: &str = "key.pem";
const TRUST: &str = "trust.json";
const PAIR: &str = "pair";
const PAIRS: [&str; 2] = ["pair-a", "pair-b"];
