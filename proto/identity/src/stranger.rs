//! Connections to a voter from hosts and operators that have no valid certificate: they join, or their certificate has
//! expired.
//!
//! They use the voter's usual port, with another protocol name in the TLS handshake. The caller knows the pin of the
//! authority, and sends nothing before the voter has shown a voter's certificate from it. Dates are not checked, so that
//! a wrong clock can be found and named.

use crate::files::Identity;
use crate::live::Live;
use crate::name::{DOMAIN, Name, Subject};
use crate::tls::{Verifier, client_config, peer_name, server_config, subject};
use crate::trusted::{Chain, Trusted, pin};
use rustls::client::ResolvesClientCert;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ServerConfig};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, server};
use types::access::join::{Question, Reply};
use types::access::{Digest, Role, Trust};

/// The other end of a voter's connection.
#[derive(Debug, Clone)]
pub struct Stranger {
    pub from: SocketAddr,
    /// From a certificate of this cluster that was not revoked, but may have expired.
    pub was: Option<Subject>,
}

/// Asks a voter one question. `pins` are the authorities to accept; `own` is shown if there is one. Also returns the
/// voter's name.
pub async fn ask(
    tcp: TcpStream,
    pins: Vec<Digest>,
    own: Option<&Identity>,
    question: &Question,
) -> io::Result<(Name, Reply)> {
    let verify = move |chain: &Chain<'_>, _: Option<&ServerName<'_>>, _| {
        let pinned = chain.others.iter().find(|other| pin(other).is_some_and(|pin| pins.contains(&pin)));
        let pinned = pinned.ok_or(CertificateError::UnknownIssuer)?.clone().into_owned();
        let trusted = Trusted::of(pinned, Trust::default()).map_err(|_| CertificateError::BadEncoding)?;
        trusted.verify_timeless(chain)?;
        // Otherwise any edge could collect tokens.
        match subject(chain.first) {
            Ok(subject) if subject.name.role == Role::ControlPlane => Ok(()),
            _ => Err(CertificateError::NotValidForName.into()),
        }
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

/// Shows the authorities too, among which the caller finds its pin.
pub(crate) fn config(live: &Live) -> Arc<ServerConfig> {
    let own = live.current();
    let chain = own.shown.cert.iter().chain(own.trusted.authorities()).cloned().collect();
    let shown = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, own.shown.key.clone())));
    let verify = move |chain: &Chain<'_>, _: Option<&ServerName<'_>>, _| own.trusted.verify_timeless(chain);
    Arc::new(server_config(Verifier { verify, is_optional: true }, shown, PROTOCOL))
}

pub(crate) async fn read(
    stream: &mut server::TlsStream<TcpStream>,
    from: SocketAddr,
) -> io::Result<(Stranger, Question)> {
    let was = stream.get_ref().1.peer_certificates().and_then(|chain| subject(chain.first()?).ok());
    Ok((Stranger { from, was }, receive(stream, QUESTION_BYTES_MAX).await?))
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
/// Four certificate requests.
const QUESTION_BYTES_MAX: u64 = 16 << 10;
/// With the longest list of revoked certificates.
const REPLY_BYTES_MAX: u64 = 4 << 20;
