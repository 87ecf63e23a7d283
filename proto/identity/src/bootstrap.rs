//! Connections to a voter from hosts and operators that have no valid certificate: they join, or their certificate has
//! expired.
//!
//! They use the voter's usual port, with another protocol name in the TLS handshake. The caller knows the pin of the
//! authority, and sends nothing before the voter has shown a voter's certificate from it. Dates are not checked, so that
//! a wrong clock can be found and named.

use crate::files::Identity;
use crate::live::Live;
use crate::name::{DOMAIN, Name, Subject};
use crate::tls::{Verifier, client_config, peer_name, server_config, subject, validity};
use crate::trusted::{Chain, Trusted, pin};
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ServerConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use time::OffsetDateTime;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, server};
use types::access::join::{Question, Reply};
use types::access::{Digest, Role, Trust};

/// The other end of a voter's connection.
#[derive(Debug, Clone)]
pub struct UnauthenticatedPeer {
    pub from: SocketAddr,
    /// From a certificate of this cluster that was not revoked, but may have expired.
    pub was: Option<Subject>,
    /// If not, it may begin in the future, because it was signed while a clock was ahead.
    pub has_expired: bool,
}

/// Asks a voter one question. `pins` are the authorities to accept; `own` is shown if there is one. Also returns the
/// voter's name.
pub async fn ask(
    tcp: TcpStream,
    pins: Vec<Digest>,
    own: Option<&Identity>,
    question: &Question,
) -> io::Result<(Name, Reply)> {
    let has_token = matches!(question, Question::Look(_) | Question::Join(_));
    let verify = move |chain: &Chain<'_>, _: Option<&ServerName<'_>>, _| {
        let pinned = chain.others.iter().filter(|other| pin(other).is_some_and(|pin| pins.contains(&pin)));
        let mut authorities = Vec::from_iter(pinned.take(CHAIN_MAX));
        // Each round follows one change of the authority.
        for _ in 0..if has_token && chain.others.len() <= CHAIN_MAX { CHANGES_MAX } else { 0 } {
            let is_endorsed = |next: &&CertificateDer<'_>| {
                let mut same_key = chain.others.iter().filter(|it| it != next && pin(it) == pin(next));
                !authorities.contains(next) && same_key.any(|it| is_voter(it, &[], &authorities))
            };
            let Some(next) = chain.others.iter().find(is_endorsed) else { break };
            authorities.push(next);
        }
        is_voter(chain.first, chain.others, &authorities)
            .then_some(())
            .ok_or(CertificateError::UnknownIssuer.into())
    };
    let shown =
        own.map(|own| Arc::new(SingleCertAndKey::from(own.shown.clone())) as Arc<dyn ResolvesClientCert>);
    let connector = TlsConnector::from(Arc::new(client_config(verify, shown, PROTOCOL)));
    let mut stream = connector.connect(ServerName::try_from(DOMAIN).expect("it is a host name"), tcp).await?;
    let voter =
        peer_name(stream.get_ref().1.peer_certificates().unwrap_or_default()).map_err(io::Error::other)?;
    send(&mut stream, question).await?;
    Ok((voter, receive(&mut stream, REPLY_BYTES_MAX).await?))
}

/// The role matters, because otherwise any edge could collect tokens.
fn is_voter(
    first: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    authorities: &[&CertificateDer<'_>],
) -> bool {
    let signs = |authority: &&CertificateDer<'_>| {
        let trusted = Trusted::from_authority((*authority).clone().into_owned(), Trust::default());
        trusted.is_ok_and(|trusted| trusted.verify_timeless(&Chain { first, others }).is_ok())
    };
    subject(first).is_ok_and(|it| it.name.role == Role::ControlPlane) && authorities.iter().any(signs)
}

/// Shows the authorities and their endorsements too, among which the caller finds its pin.
pub(crate) fn config(live: &Live) -> Arc<ServerConfig> {
    let own = live.current();
    let endorsements = own.trusted.trust().endorsements.iter();
    let endorsements = endorsements.filter_map(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
    let chain = own.shown.cert.iter().chain(own.trusted.authorities()).cloned().chain(endorsements).collect();
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, own.shown.key.clone())));
    let verify = move |chain: &Chain<'_>, _: Option<&ServerName<'_>>, _| own.trusted.verify_timeless(chain);
    Arc::new(server_config(Verifier { verify, is_optional: true }, shown, PROTOCOL))
}

pub(crate) async fn read(
    stream: &mut server::TlsStream<TcpStream>,
    from: SocketAddr,
) -> io::Result<(UnauthenticatedPeer, Question)> {
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let was = shown.and_then(|shown| subject(shown).ok());
    let has_expired =
        shown.and_then(|it| validity(it).ok()).is_none_or(|(_, end)| end <= OffsetDateTime::now_utc());
    Ok((UnauthenticatedPeer { from, was, has_expired }, receive(stream, QUESTION_BYTES_MAX).await?))
}

/// One line of JSON.
pub(crate) async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: u64,
) -> io::Result<T> {
    let mut line = Vec::new();
    BufReader::new(stream.take(bytes_max)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

pub(crate) const PROTOCOL: &[u8] = b"rhumb-join/1";
/// A token outlasts this many changes of the authority.
pub const CHANGES_MAX: usize = 4;
const CHAIN_MAX: usize = 24;
/// Four certificate requests.
const QUESTION_BYTES_MAX: u64 = 16 << 10;
/// With the longest list of revoked certificates.
const REPLY_BYTES_MAX: u64 = 4 << 20;
