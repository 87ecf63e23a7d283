//! Lets the program that runs an edge send it a tenant's requests without a connection. Tests use it.

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::origin::Origin;
use crate::steps::authorize::{Credential, Proof};
use crate::steps::recipient::{Collected, Destination};
use crate::steps::request::receive::{self, Target};
use crate::steps::sender::Sender;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use types::ApiKey;

pub struct Handle(pub(crate) Arc<Edge>);

impl Handle {
    /// `None` if the key is not valid, or the path takes no `POST`.
    pub fn post(&self, key: &ApiKey, path: &str, body: Bytes) -> Option<BoxFuture<'_, Collected>> {
        let Ok(Target::Post(kind)) = receive::target("POST", path) else { return None };
        let origin = Origin::Client(None);
        let key = self.0.tenants.owner(key, origin.clone(), self.0.clock.wall()).ok()?.key_id();
        let credential = Credential::Proven(Proof { key, subject: None, hash: None });
        let sender = Sender { credential, origin, kind, session: None, user: None, hosted: None };
        Some(Box::pin(async move {
            let mut response = Collected::default();
            // The response has the error too.
            let _ = self
                .0
                .answer_without_client(Entrance::Handle, sender, body, Destination::Memory(&mut response))
                .await;
            response
        }))
    }
}
