//! Answers a request for a WebSocket. Whatever is wrong with it gets a status, as in any other request.

use super::{Opener, reject, turns};
use crate::Edge;
use crate::admit::{Parameters, choose, plan};
use crate::attempts::Attempts;
use crate::decision_log::Decision;
use crate::entrance::Entrance;
use crate::metrics::gen_ai::Operation;
use crate::network::client::Client;
use crate::quota::estimate::Size;
use crate::recipient::{Destination, Recipient};
use crate::refusal::stop::Stop;
use crate::relay::realtime::{RESERVED_TOKENS, check_guards, relay_realtime};
use crate::request::authenticate::check_access;
use crate::request::body_bytes::BodyBytes;
use crate::request::upgrade::Upgrade;
use crate::request::{prefix, receive};
use crate::request_record::Record;
use crate::tenant_table::Caller;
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
        &self,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<Option<(WebSocket, Opener, BodyBytes)>, Stop> {
        let (is_realtime, address) = (client.path() == realtime::PATH, client.address());
        record.operation = is_realtime.then_some(Operation::Other);
        receive::head_of_read(client)?;
        self.check_certificate()?;
        let upgrade = Upgrade::read(client)?;
        let caller = self.caller(&upgrade.credential, address).await?;
        let decision = record.authenticated(&caller, receive::traceparent(client).as_deref());
        check_access(&caller, address)?;
        let held = BodyBytes::none(caller.entry.clone())?;
        if is_realtime {
            return self.realtime(client, (&caller, &decision, &upgrade), held, record).await.map(|()| None);
        }
        let session = prefix::session(client);
        let socket = upgrade.accept(client, record.request_id()).await?;
        record.complete();
        Ok(Some((socket, Opener { credential: upgrade.credential, address, session }, held)))
    }

    async fn realtime(
        &self,
        client: &mut Client,
        (caller, decision, upgrade): (&Caller, &Decision, &Upgrade),
        mut held: BodyBytes,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        check_guards(self, caller)?;
        let (model, size) = (receive::model_in_query(client)?, Size::from_tokens(RESERVED_TOKENS));
        let parameters = Parameters::passed_through(&model, size, 0, receive::traceparent(client));
        let (mut chosen, mut recipient) =
            (choose(self, caller, parameters, record)?, Recipient::new(Destination::Client(client)));
        chosen.admit(self, &mut recipient, caller, record).await?;
        loop {
            let attempts = Attempts::new(self, &chosen.admitted, decision, Bytes::new());
            let relayed =
                relay_realtime(&mut recipient, attempts, (caller, &model, upgrade), &mut held, record).await;
            let Err(stop) = relayed else { return Ok(()) };
            plan::change(self, caller, &mut chosen.admitted, stop, record).await?;
        }
    }
}
