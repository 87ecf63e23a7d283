//! Says why a connection failed because of a certificate: whose it is, what is wrong with it, and until when it is
//! valid.
//!
//! TLS reports such failures to both sides, but without names and dates, and only as one of many errors. Without a
//! warning they look like a network that loses everything.

use crate::files::Identity;
use crate::tls::{peer_name, validity};
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{AlertDescription, CertificateError};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};
use time::OffsetDateTime;

/// What is wrong with a certificate. The text continues a sentence that names it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    #[error("expired on {}", utc(*.0))]
    Expired(OffsetDateTime),
    #[error("is not valid before {}; compare the clocks of both hosts", utc(*.0))]
    NotYetValid(OffsetDateTime),
    #[error("was not signed by the CA in `ca.pem`")]
    OtherAuthority,
    #[error("was revoked")]
    Revoked,
    #[error("is for another host name")]
    OtherName,
    #[error("is invalid: {0}")]
    Other(String),
}

/// Which certificate was refused, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// This process refuses the certificate of its peer.
    Theirs(Fault),
    /// The peer refuses the certificate of this process. All that is known is the peer's hint.
    Ours(&'static str),
}

/// A certificate that a server refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refused {
    /// The name in it, which nobody has verified.
    pub name: String,
    pub not_after: OffsetDateTime,
}

/// Lets one warning a minute through for each peer.
#[derive(Debug, Default)]
pub struct Warnings(Mutex<BTreeMap<String, Instant>>);

impl From<&CertificateError> for Fault {
    fn from(error: &CertificateError) -> Self {
        match error {
            CertificateError::ExpiredContext { not_after, .. } => Self::Expired(moment(*not_after)),
            CertificateError::NotValidYetContext { not_before, .. } => Self::NotYetValid(moment(*not_before)),
            // The second one if the authorities have the same name, as two that were made for the same cluster.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::OtherAuthority,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Self::OtherName
            }
            CertificateError::Revoked => Self::Revoked,
            other => Self::Other(other.to_string()),
        }
    }
}

impl Refusal {
    /// `None` if the connection failed for another reason.
    pub fn from_io_error(error: &io::Error) -> Option<Self> {
        match error.get_ref()?.downcast_ref::<rustls::Error>()? {
            rustls::Error::InvalidCertificate(error) => Some(Self::Theirs(error.into())),
            rustls::Error::AlertReceived(alert) => hint(*alert).map(Self::Ours),
            _ => None,
        }
    }
}

/// What a peer's alert says about the certificate of this process; `None` if it is about something else.
fn hint(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::CertificateExpired => {
            "it has expired or is not valid yet, by the clock of the peer"
        }
        // The second one if the authorities have the same name.
        AlertDescription::UnknownCA | AlertDescription::DecryptError => "the peer trusts a different CA",
        AlertDescription::BadCertificate => "the peer expects another host name",
        AlertDescription::CertificateRevoked => REVOKED,
        AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => "the peer does not say why",
        _ => return None,
    })
}

impl Identity {
    /// Checks that peers of this cluster would accept this identity.
    pub fn check(&self, now: OffsetDateTime) -> Result<(), Fault> {
        self.check_as_peer(now).map_err(|error| match &error {
            rustls::Error::InvalidCertificate(error) => error.into(),
            other => Fault::Other(other.to_string()),
        })
    }

    /// For `/readyz`, if no peer accepts this identity any more.
    pub fn why_rejected(&self, now: OffsetDateTime) -> Option<&'static str> {
        if self.is_revoked() {
            Some("its certificate was revoked")
        } else {
            (self.not_after() <= now).then_some("its certificate has expired")
        }
    }
}

impl Warnings {
    /// Whether to warn about this peer now.
    pub fn is_due(&self, peer: &str, now: Instant) -> bool {
        let mut warned = self.0.lock();
        warned.retain(|_, at| now.saturating_duration_since(*at) < WARN_EVERY);
        let is_due = warned.len() < PEERS_MAX && !warned.contains_key(peer);
        if is_due {
            warned.insert(peer.to_owned(), now);
        }
        is_due
    }
}

tokio::task_local! {
    /// Where [`remember`] leaves a certificate for the server that runs the handshake.
    static REFUSED: RefCell<Option<Refused>>;
}

/// Runs a handshake of a server. Also returns the client's certificate if it was refused.
pub(crate) async fn remembering<T>(handshake: impl Future<Output = T>) -> (T, Option<Refused>) {
    let remembered = async {
        let result = handshake.await;
        (result, REFUSED.with(RefCell::take))
    };
    REFUSED.scope(RefCell::default(), remembered).await
}

/// Keeps a client's certificate that is refused: the error does not say whose it is.
pub(crate) fn remember(certificate: &CertificateDer<'_>) {
    // Without a server around the handshake, nobody asks for it.
    let _ = REFUSED.try_with(|refused| refused.replace(Refused::read(certificate)));
}

impl Refused {
    fn read(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, not_after) = validity(certificate).ok()?;
        let name = peer_name(std::slice::from_ref(certificate));
        Some(Self { name: name.map_or_else(|error| error.to_string(), |name| name.to_string()), not_after })
    }
}

/// `2026-11-20 15:04 UTC`.
pub fn utc(at: OffsetDateTime) -> String {
    let at = at.to_offset(time::UtcOffset::UTC);
    let (date, month) = (at.date(), u8::from(at.month()));
    format!("{}-{month:02}-{:02} {:02}:{:02} UTC", date.year(), date.day(), at.hour(), at.minute())
}

fn moment(at: UnixTime) -> OffsetDateTime {
    let seconds = i64::try_from(at.as_secs()).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// The hint of a peer that knows of the revocation of this process.
pub const REVOKED: &str = "it was revoked";
const WARN_EVERY: Duration = Duration::from_secs(60);
/// Untrusted peers choose the names in their certificates. More than a hundred warnings a minute help nobody.
const PEERS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::{Authority, CERTIFICATE_LIFE};
    use rustls::pki_types::ServerName;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    #[tokio::test]
    async fn a_refused_client_is_named() {
        let (dir, now) = (tempfile::tempdir().unwrap(), OffsetDateTime::now_utc());
        let authority = Authority::create("c1", now).unwrap();
        let issue = |uri: &str, at| {
            let dir = dir.path().join(uri.rsplit('/').next().unwrap());
            authority.issue(&uri.parse().unwrap(), &dir, CERTIFICATE_LIFE, at).unwrap();
            Identity::load(&dir).unwrap()
        };
        let server = issue("spiffe://c1/us-east/control-plane/c1", now);
        let client = issue("spiffe://c1/us-east/edge/e1", now - 2 * CERTIFICATE_LIFE);
        let (near, far) = tokio::io::duplex(64 << 10);
        let host_name = ServerName::try_from(server.name().host_name()).unwrap();
        let (_connected, (accepted, refused)) = tokio::join!(
            TlsConnector::from(client.client_config()).connect(host_name, near),
            remembering(TlsAcceptor::from(server.server_config()).accept(far)),
        );
        let fault = Refusal::Theirs(Fault::Expired(client.not_after()));
        assert_eq!(Refusal::from_io_error(&accepted.err().unwrap()), Some(fault));
        let (name, not_after) = (client.name().to_string(), client.not_after());
        assert_eq!(refused, Some(Refused { name, not_after }));
    }

    #[test]
    fn each_peer_is_warned_of_once_a_minute() {
        let (warnings, start) = (Warnings::default(), Instant::now());
        let is_due = |peer: &str, second| warnings.is_due(peer, start + Duration::from_secs(second));
        assert!(is_due("e1", 0) && is_due("e2", 1));
        assert!(!is_due("e1", 59));
        assert!(is_due("e1", 60));
        let warned = (0..1_000).filter(|number| is_due(&format!("s{number}"), 61)).count();
        assert_eq!(warned, PEERS_MAX - 1, "e1 was warned of a second ago");
    }

    #[test]
    fn alerts_about_certificates_are_told_from_others() {
        let of =
            |error: rustls::Error| Refusal::from_io_error(&io::Error::new(io::ErrorKind::InvalidData, error));
        let alert = |alert| of(rustls::Error::AlertReceived(alert));
        assert!(matches!(alert(AlertDescription::CertificateExpired), Some(Refusal::Ours(_))));
        assert_eq!(alert(AlertDescription::CloseNotify), None);
        assert_eq!(Refusal::from_io_error(&io::ErrorKind::ConnectionReset.into()), None);
        let expired = CertificateError::ExpiredContext {
            time: UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_060)),
            not_after: UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000)),
        };
        let Some(Refusal::Theirs(fault)) = of(rustls::Error::InvalidCertificate(expired)) else {
            panic!("not recognised");
        };
        assert_eq!(fault.to_string(), "expired on 2027-01-15 08:00 UTC");
    }
}
