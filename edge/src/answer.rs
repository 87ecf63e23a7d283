//! Answers a request. Each step is one call, with a file of its own.
//!
//! Requests reach [`Edge::steps`] in three ways: from a connection in [`http`], when a WebSocket opens in [`upgraded`],
//! and at [`Edge::answer_without_client`], which jobs and the [`turns`] on a WebSocket use. With hosted tools,
//! a response then has further [`rounds`].

mod http;
mod rounds;
mod turns;
mod upgraded;

use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::network::client::{Api, ClientGone};
use crate::base::outcome::Ended;
use crate::base::refusal::stop::Stop;
use crate::features::batches::calls::responses;
use crate::features::cache::lookup::Looked;
use crate::features::transcripts::capture::{self, Capture};
use crate::features::{cache, rollouts};
use crate::steps::admit;
use crate::steps::authorize::Authorized;
use crate::steps::deliver::deliver;
use crate::steps::read;
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::{Kind, Request};
use crate::steps::sender::Sender;
use bytes::Bytes;
use std::sync::Arc;

impl Edge {
    /// Runs the steps of one request. `record` settles limits and usage when it is dropped, even after an error.
    async fn steps(
        self: &Arc<Self>,
        caller: &Authorized,
        request: &mut Request,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        recipient.transcribed_at = match caller.transcripts() {
            Some(kept) => {
                Box::pin(capture::choose(self, caller, kept, request, recipient.transcribed_at)).await
            }
            None => None,
        };
        let asked = read::inference(self, caller, request, recipient, record).await?;
        let Some((parameters, mut inference, mut guarded)) = asked else { return Ok(()) };
        if let Some(job) = inference.job.take() {
            Box::pin(responses::admit(self, caller, &job, parameters, guarded)).await?;
            drop(inference);
            return Box::pin(responses::create(self, caller, job, &mut request.held, recipient, record))
                .await;
        }
        if let Some(revision) = recipient.transcribed_at
            && parameters.choices == 1
        {
            let has_media = parameters.shape.has_media;
            recipient.capture =
                Box::pin(Capture::begin(self, caller, revision, &inference.body, has_media, parameters.user))
                    .await;
            record.capture = recipient.capture.clone();
        }
        recipient.count_for(caller);
        inference.may_use_cache &= record.may_use_cache();
        let mut chosen = admit::choose(self, caller, parameters, record)?;
        recipient.tier = chosen.admitted.served_tier();
        let looked =
            cache::lookup::look(self, caller, &mut inference, &mut chosen, recipient, record).await?;
        let Looked::Miss(mut miss) = looked else { return Ok(()) };
        chosen.admit(self, recipient, caller, record).await?;
        let admitted = &mut chosen.admitted;
        if let Some(guarded) = &mut guarded {
            Box::pin(guarded.begin(admitted)).await?;
        }
        rollouts::shadow::send(self, admitted, &inference, guarded.as_deref_mut());
        deliver(self, caller, (admitted, &mut inference), guarded, &mut miss, recipient, record).await?;
        miss.store(admitted, recipient, record).await
    }

    /// Runs a tenant's request that has no connection. An error goes to `destination` too. Dropping the future cancels
    /// the request, like a client that leaves.
    pub(crate) async fn answer_without_client(
        self: &Arc<Self>,
        entrance: Entrance,
        sender: Sender<'_>,
        body: Bytes,
        destination: Destination<'_>,
    ) -> Result<Ended, Stop> {
        let mut record = Record::begin(self, entrance, sender.origin.address());
        self.answer_with_record(&mut record, sender, body, destination).await
    }

    /// The same for a caller that reads the record afterwards.
    pub(crate) async fn answer_with_record(
        self: &Arc<Self>,
        record: &mut Record<'_>,
        Sender { credential, origin, kind, session, user, hosted }: Sender<'_>,
        body: Bytes,
        destination: Destination<'_>,
    ) -> Result<Ended, Stop> {
        let mut recipient = Recipient::new(destination);
        if matches!(kind, Kind::Message | Kind::CountTokens) {
            recipient.api = Api::Anthropic;
        }
        record.operation = kind.operation();
        record.hosted = hosted;
        let outcome: Result<(), Stop> = Box::pin(async {
            let caller = self.authorize(credential, origin, None, record).await?;
            let held = BodyBytes::whole(caller.entry.clone(), body.len())?;
            let mut request = Request { session, user, ..Request::new(kind, body, held) };
            self.steps(&caller, &mut request, &mut recipient, record).await?;
            if recipient.rounds.is_some() {
                Box::pin(rounds::after_first(self, &caller, &mut recipient, record)).await?;
            }
            Ok(())
        })
        .await;
        if let Err(stop) = &outcome {
            reject(stop, &mut recipient, record).await;
        }
        outcome.map(|()| record.ended())
    }
}

async fn reject(stop: &Stop, recipient: &mut Recipient<'_>, record: &mut Record<'_>) {
    record.stopped(stop);
    // If the client has left, there is nothing more to do for it.
    let (Ok(()) | Err(ClientGone)) = recipient.reject(stop, record.request_id()).await;
}
