//! An identity that can be renewed while it is in use: new connections present the new certificate, open ones continue.

use crate::files::Identity;
use crate::tls::{Verifier, client_config, server_config};
use crate::trusted::{BadTrust, Chain};
use arc_swap::ArcSwap;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::ServerName;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ServerConfig, SignatureScheme};
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;
use types::access::Trust;

/// The current identity of this process.
pub struct Live {
    identity: ArcSwap<Identity>,
    /// Its lock puts changes in an order.
    changes: watch::Sender<()>,
}

impl Live {
    pub fn new(identity: Identity) -> Arc<Self> {
        Arc::new(Self { identity: ArcSwap::from_pointee(identity), changes: watch::Sender::new(()) })
    }

    /// Replaces certificate and key. The name must stay the same.
    pub fn replace(&self, identity: Identity) {
        self.changes.send_modify(|()| {
            let current = self.current();
            assert_eq!(current.name(), identity.name(), "a renewal keeps the name");
            self.identity.store(Arc::new(identity.trusting(current.trusted.clone())));
        });
    }

    /// Takes over what a voter says about authorities and revoked certificates.
    pub fn learn(&self, trust: &Trust) -> Result<(), BadTrust> {
        let mut result = Ok(());
        self.changes.send_if_modified(|()| {
            let current = self.current();
            let merged = current.trusted.merged(trust).inspect_err(|bad| result = Err(*bad));
            let Ok(Some(trusted)) = merged else { return false };
            self.identity.store(Arc::new(Identity::clone(&current).trusting(Arc::new(trusted))));
            true
        });
        result
    }

    pub fn current(&self) -> Arc<Identity> {
        self.identity.load_full()
    }

    /// Wakes after each renewal, and after each change of trust.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Like [`Identity::server_config`], but follows every change.
    pub fn server_config(self: &Arc<Self>) -> Arc<ServerConfig> {
        let live = self.clone();
        let verify = move |chain: &Chain<'_>, _: Option<&ServerName<'_>>, now| {
            live.current().trusted.verify_client(chain, now)
        };
        Arc::new(server_config(
            Verifier { verify, is_optional: false },
            Arc::new(Presented(self.clone())),
            H2,
        ))
    }

    /// Like [`Identity::client_config`], but follows every change.
    pub fn client_config(self: &Arc<Self>) -> Arc<ClientConfig> {
        let live = self.clone();
        let verify = move |chain: &Chain<'_>, name: Option<&ServerName<'_>>, now| {
            live.current().trusted.verify_server(chain, name.ok_or(rustls::Error::UnsupportedNameType)?, now)
        };
        Arc::new(client_config(verify, Some(Arc::new(Presented(self.clone()))), H2))
    }
}

const H2: &[u8] = b"h2";

/// Called at each handshake.
struct Presented(Arc<Live>);

impl Presented {
    fn now(&self) -> Arc<CertifiedKey> {
        self.0.identity.load().shown.clone()
    }
}

impl ResolvesServerCert for Presented {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.now())
    }
}

impl ResolvesClientCert for Presented {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.now())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl fmt::Debug for Presented {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Presented").field(self.0.current().name()).finish()
    }
}
