//! Reads a request from a client's connection, and answers those that no model has to work for.

use super::{reject, rounds, upgraded};
use crate::Edge;
use crate::base::entrance::Entrance;
use crate::base::network::client::{Client, ClientGone};
use crate::base::network::listen::Answer;
use crate::base::network::tunnels::Tunnels;
use crate::base::origin::Origin;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::calls;
use crate::features::models;
use crate::features::own_usage;
use crate::steps::authorize::{Authorized, Credential};
use crate::steps::recipient::{Destination, Recipient};
use crate::steps::record::Record;
use crate::steps::request::authenticate::credential;
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::receive::{self, Target};
use crate::steps::request::{Kind, Request, cors, prefix};
use openai::pass_through::VOICES;
use std::sync::Arc;
use types::admin::dns::READY_PATH;

impl Answer for Arc<Edge> {
    fn tunnels(&self) -> Option<&Tunnels> {
        Some(self.upstreams.tunnels())
    }

    async fn answer(&self, client: &mut Client) {
        // It is no request: it has no record, and counts in no metric.
        if client.path() == READY_PATH && matches!(client.method(), "GET" | "HEAD") {
            let (Ok(()) | Err(ClientGone)) = Box::pin(self.answer_health_check(client)).await;
            return;
        }
        if matches!(client.path(), own_usage::query::PATH | own_usage::query::PAGE_PATH) {
            return Box::pin(self.answer_about_usage(client)).await;
        }
        if client.method() == "GET" && upgraded::is_asked_for(client) {
            return Box::pin(self.answer_with_websocket(client)).await;
        }
        let mut record = Record::begin(self, Entrance::Http, client.address());
        let mut received = self.receive(client, &mut record).await;
        let mut recipient = Recipient::new(Destination::Client(client));
        if let Ok(Some((caller, request))) = &mut received {
            let mut outcome = self.steps(caller, request, &mut recipient, &mut record).await;
            if outcome.is_ok() && recipient.rounds.is_some() {
                outcome = Box::pin(rounds::after_first(self, caller, &mut recipient, &mut record)).await;
            }
            received = outcome.map(|()| None);
        }
        if let Err(stop) = &received {
            Box::pin(reject(stop, &mut recipient, &mut record)).await;
        }
    }
}

impl Edge {
    /// Returns `None` if the request has been answered here.
    async fn receive(
        self: &Arc<Self>,
        client: &mut Client,
        record: &mut Record<'_>,
    ) -> Result<Option<(Authorized, Request)>, Stop> {
        let origins = &self.cors_origins;
        if !origins.is_empty() && Box::pin(cors::allow(origins, client, record.request_id())).await? {
            record.complete();
            return Ok(None);
        }
        let target = receive::head(client)?;
        if let Target::Post(kind) = target {
            record.operation = kind.operation();
        }
        let traceparent = receive::traceparent(client);
        let caller = self.authorize_client(client, traceparent.as_deref(), record).await?;
        let request = match target {
            Target::Post(kind) => {
                let content_type =
                    if let Kind::PassThrough(_) = kind { receive::content_type(client)? } else { None };
                let (body, held) = receive::body(client, BodyBytes::none(caller.entry.clone())?).await?;
                record.retried_by_client(receive::retries(client));
                Request {
                    kind,
                    body,
                    held,
                    content_type,
                    session: prefix::session(client),
                    traceparent,
                    user: None,
                }
            }
            Target::ListVoices => {
                let body = serde_json::json!({ "model": receive::model_in_query(client)? }).to_string();
                let held = BodyBytes::none(caller.entry.clone())?;
                Request { traceparent, ..Request::new(Kind::PassThrough(VOICES), body.into(), held) }
            }
            Target::ListModels => {
                return Box::pin(models::list(self, client, &caller, record)).await.map(|()| None);
            }
            Target::ShowModel(model) => {
                return Box::pin(models::show(self, client, &caller, record, &model)).await.map(|()| None);
            }
            Target::Stored(call) => {
                return Box::pin(calls::answer(self, client, &caller, record, *call)).await.map(|()| None);
            }
        };
        Ok(Some((caller, request)))
    }

    async fn answer_about_usage(&self, client: &mut Client) {
        let mut record = Record::begin(self, Entrance::UsageQuery, None);
        let steps = async {
            let origins = &self.cors_origins;
            if !origins.is_empty() && cors::allow(origins, client, record.request_id()).await? {
                return Ok(());
            }
            receive::head_of_read(client)?;
            if client.path() == own_usage::query::PAGE_PATH {
                return own_usage::query::page(client, record.request_id()).await;
            }
            let caller = self.authorize_client(client, None, &mut record).await?;
            own_usage::query::show(self, client, &caller, record.request_id()).await
        };
        if let Err(stop) = steps.await {
            reject(&stop, &mut Recipient::new(Destination::Client(client)), &mut record).await;
        }
    }

    async fn authorize_client(
        &self,
        client: &mut Client,
        traceparent: Option<&str>,
        record: &mut Record<'_>,
    ) -> Result<Authorized, Refusal> {
        let origin = Origin::Client(client.address());
        let shown = Credential::Shown(credential(client)?);
        self.authorize(shown, origin, traceparent, record).await
    }
}
