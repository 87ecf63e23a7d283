//! TLS for HTTPS clients: chooses the certificate by the name that a client asks for.

use super::socket::{Socket, read_some};
use arc_swap::ArcSwap;
use bytes::BytesMut;
use identity::named::{self, ACME_ALPN};
use identity::public::{PublicCertificate, TlsError};
use pingora_core::listeners::tls::Acceptor;
use pingora_core::protocols::Stream;
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{NamedGroup, ServerConfig};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use time::OffsetDateTime;
use types::UnixMs;
use types::intent::{Certificate, Resource};

/// Performs TLS handshakes with HTTPS clients.
#[derive(Clone)]
pub(crate) struct HttpsAcceptor {
    /// For the clients that can do without P-384, which rustls would prefer.
    fast: Arc<Acceptor>,
    complete: Arc<Acceptor>,
    certificates: Arc<Certificates>,
}

#[derive(Debug)]
pub(crate) struct Certificates {
    /// For all clients that no other one fits.
    pub(crate) files: Arc<PublicCertificate>,
    named: ArcSwap<Named>,
}

/// The certificates from the intent.
#[derive(Debug, Default)]
struct Named {
    /// The one that expires last comes first.
    certificates: Vec<(Certificate, Arc<CertifiedKey>)>,
    /// For the CA, while it checks that a name is ours.
    challenges: BTreeMap<String, Arc<CertifiedKey>>,
    problems: Vec<String>,
}

impl HttpsAcceptor {
    /// Offers HTTP/2 and HTTP/1.1.
    pub(crate) fn new(certificate: &Path, key: &Path) -> Result<Self, TlsError> {
        let files = PublicCertificate::load(certificate, key)?;
        let certificates = Arc::new(Certificates { files, named: ArcSwap::default() });
        let acceptor = |provider: Arc<CryptoProvider>| {
            let mut config = ServerConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .expect("ring supports the default versions")
                .with_no_client_auth()
                .with_cert_resolver(certificates.clone());
            config.alpn_protocols = [b"h2", &b"http/1.1"[..], ACME_ALPN].map(Vec::from).into();
            Arc::new(Acceptor::from_server_config(config.into()))
        };
        let provider = outbound::crypto_provider();
        let fast = acceptor(identity::tls::without_p384(&provider));
        let complete = acceptor(provider);
        Ok(Self { fast, complete, certificates })
    }

    pub(crate) fn certificates(&self) -> Arc<Certificates> {
        self.certificates.clone()
    }

    /// Returns `None` if the handshake fails.
    pub(super) async fn accept(&self, mut socket: Socket) -> Option<Stream> {
        let mut ahead = BytesMut::new();
        let is_fast = offers_fast_group(&mut socket, &mut ahead).await?;
        socket.put_back(ahead);
        let acceptor = if is_fast { &self.fast } else { &self.complete };
        Some(Box::new(acceptor.tls_handshake(socket).await.ok()?))
    }
}

/// Whether the client's first message offers X25519 or P-256. All bytes that were read stay in `ahead`.
///
/// False for an invalid message, so that the handshake sends the alert. `None` if the connection ends.
async fn offers_fast_group(socket: &mut Socket, ahead: &mut BytesMut) -> Option<bool> {
    let mut reader = rustls::server::Acceptor::default();
    let mut parsed = 0;
    while parsed < HELLO_BYTES_MAX {
        if parsed == ahead.len() && read_some(socket, ahead).await.ok()? == 0 {
            return None;
        }
        let Ok(taken @ 1..) = reader.read_tls(&mut &ahead[parsed..]) else { break };
        parsed += taken;
        match reader.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let groups = accepted.client_hello().named_groups().unwrap_or_default();
                return Some(groups.contains(&NamedGroup::X25519) || groups.contains(&NamedGroup::secp256r1));
            }
            Err(_) => break,
        }
    }
    Some(false)
}

impl Certificates {
    /// A certificate that cannot be used leaves the previous one of its name in place.
    pub(crate) fn follow<'a>(&self, resources: impl Iterator<Item = &'a Resource>) {
        let (before, mut named) = (self.named.load(), Named::default());
        for resource in resources {
            match resource {
                Resource::Certificate(new) => {
                    let old = before.certificates.iter().find(|(old, _)| old.name == new.name);
                    let is_changed = old.is_none_or(|(old, _)| *old != **new);
                    match is_changed.then(|| named::certified(new)) {
                        Some(Ok(key)) => named.certificates.push((Certificate::clone(new), key)),
                        Some(Err(bad)) => {
                            named.problems.push(format!("cannot use {}: {bad}", resource.id()));
                            named.certificates.extend(old.cloned());
                        }
                        None => named.certificates.extend(old.cloned()),
                    }
                }
                Resource::Acme(state) => named.challenges.extend(
                    state.proofs.iter().filter_map(|it| Some((it.name.to_string(), named::challenge(it)?))),
                ),
                _ => {}
            }
        }
        named.certificates.sort_by_key(|(certificate, _)| std::cmp::Reverse(certificate.ends_unix_ms));
        self.named.store(Arc::new(named));
    }

    pub(crate) fn problems(&self) -> Vec<String> {
        self.named.load().problems.clone()
    }

    /// When each certificate from the intent expires, by its name.
    pub(crate) fn ends(&self) -> Vec<(String, UnixMs)> {
        self.named.load().certificates.iter().map(|(it, _)| (it.name.to_string(), it.ends_unix_ms)).collect()
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let (named, name) = (self.named.load(), hello.server_name().unwrap_or_default());
        if hello.alpn().is_some_and(|offered| offered.eq([ACME_ALPN])) {
            return named.challenges.get(name).cloned();
        }
        let is_valid = |it: &Certificate| identity::tls::unix_ms(OffsetDateTime::now_utc()) < it.ends_unix_ms;
        let fitting = named.certificates.iter().find(|(it, key)| {
            it.covers(name) && is_valid(it) && key.key.choose_scheme(hello.signature_schemes()).is_some()
        });
        fitting.map(|(_, key)| key.clone()).or_else(|| self.files.resolve(hello))
    }
}

/// The most that is read ahead. The first message of a browser has 2 KB.
const HELLO_BYTES_MAX: usize = 16 << 10;
