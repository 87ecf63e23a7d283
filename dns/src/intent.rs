//! What a name server needs of the intent.

use client::Snapshot;
use nameserver::Key;
use std::collections::BTreeMap;
use std::sync::Arc;
use steering::Fleet;
use types::DomainName;
use types::intent::{Domain, Proof, Resource};

pub(crate) struct Intent {
    pub(crate) revision: u64,
    pub(crate) fleet: Fleet,
    pub(crate) domains: Vec<Domain>,
    pub(crate) keys: BTreeMap<DomainName, Vec<Arc<Key>>>,
    pub(crate) proofs: Vec<Proof>,
}

impl Intent {
    /// Fails for a key that it cannot use: without that signature, validating resolvers may reject the whole zone.
    pub(crate) fn from_snapshot(snapshot: &Snapshot) -> Result<Self, String> {
        let resources = || snapshot.resources().map(|stored| &stored.resource);
        let (domains, keys, proofs) = Default::default();
        let mut intent = Self {
            revision: snapshot.position().revision.0,
            fleet: Fleet::from_resources(resources()),
            domains,
            keys,
            proofs,
        };
        for resource in resources() {
            match resource {
                Resource::Domain(domain) => intent.domains.push(Domain::clone(domain)),
                Resource::Acme(state) => intent.proofs.extend_from_slice(&state.proofs),
                Resource::DnsKey(key) => {
                    let usable = Key::from_pkcs8(&key.private_key.reveal_bytes().unwrap_or_default());
                    let usable = usable.map_err(|bad| format!("{}: {bad}", resource.id()))?;
                    intent.keys.entry(key.domain.clone()).or_default().push(Arc::new(usable));
                }
                _ => {}
            }
        }
        Ok(intent)
    }
}
