//! Answers a request for a WebSocket. Whatever is wrong with it gets a status, as in any other request.

use super::reject;
use super::turns::{self, Opener};
use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::network::client::Client;
use crate::base::origin::Origin;
use crate::base::refusal::stop::Stop;
use crate::steps::authorize::Credential;
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::upgrade::Upgrade;
use crate::steps::request::{Kind, Request, prefix, receive};
use bytes::Bytes;
use openai::realtime;
use std::sync::Arc;
use websocket::WebSocket;

pub(super) fn is_asked_for(client: &Client) -> bool {
    matches!(client.path(), "/v1/responses" | realtime::PATH) && receive::asks_for_websocket(client)
}

impl Edge {
    pub(super) async fn answer_with_websocket(self: &Arc<Self>, client: &mut Client) {
        // Boxed, so that its memory is free while the connection is idle.
        let opened = Box::pin(async {
            let mut record = Record::begin(self, Entrance::WebSocket, client.address());
            let opened = self.open(client, &mut record).await;
            if let Err(stop) = &opened {
                reject(stop, &mut Recipient::new(Destination::Client(client)), &mut record).await;
            }
            opened.ok().flatten()
        })
        .await;
        if let Some((socket, opener, held)) = opened {
            turns::serve(self, socket, &opener, held).await;
        }
    }

    /// Returns a WebSocket for turns. A realtime session is one request, and is over when this returns.
    async fn open(
        self: &Arc<Self>,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<Option<(WebSocket, Opener, BodyBytes)>, Stop> {
        let is_realtime = client.path() == realtime::PATH;
        if is_realtime {
            record.operation = Kind::Realtime.operation();
        }
        receive::head_of_read(client)?;
        let upgrade = Upgrade::read(client)?;
        let address = client.address();
        let traceparent = receive::traceparent(client);
        let shown = Credential::Shown(&upgrade.credential);
        let caller = self.authorize(shown, Origin::Client(address), traceparent.as_deref(), record).await?;
        let held = BodyBytes::none(caller.entry.clone())?;
        if is_realtime {
            let mut request = Request { traceparent, ..Request::new(Kind::Realtime, Bytes::new(), held) };
            let mut recipient = Recipient::new(Destination::Client(client));
            self.steps(&caller, &mut request, &mut recipient, record).await?;
            return Ok(None);
        }
        let session = prefix::session(client);
        let socket = upgrade.accept(client, record.request_id()).await?;
        record.complete();
        let opener =
            Opener { tenant: caller.tenant.clone(), credential: upgrade.credential, address, session };
        Ok(Some((socket, opener, held)))
    }
}
