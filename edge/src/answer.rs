//! Answers a request. Each step is one call, with a file of its own.

use crate::Edge;
use crate::admit::course;
use crate::admit::{Parameters, admit};
use crate::attempts::Attempts;
use crate::attempts::attempt::pass_through::PassThroughRequest;
use crate::decision_log::Decision;
use crate::metrics::gen_ai::Operation;
use crate::models;
use crate::network::client::{Client, ClientGone};
use crate::network::listen::Answer;
use crate::network::tunnels::Tunnels;
use crate::quota::estimate::Size;
use crate::random;
use crate::refusal::stop::Stop;
use crate::refusal::{self, Refusal};
use crate::relay::keep_alive::KeepAlive;
use crate::relay::pass_through::relay_pass_through;
use crate::relay::relay;
use crate::request::authenticate::authenticate;
use crate::request::body_bytes::BodyBytes;
use crate::request::receive::{self, Target};
use crate::request::{cors, prefix};
use crate::request_record::Record;
use crate::shadow;
use crate::tenant_table::Caller;
use crate::translate;
use http::HeaderName;
use openai::messages::Purpose;
use openai::pass_through::Summary;
use openai::view::Shape;
use openai::{Endpoint, RequestView, pass_through};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use types::RequestId;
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
        let mut record = Record::begin(self, RequestId::from_random(random::bytes()), client.address());
        let delivered = match self.steps(client, &mut record).await {
            Ok(()) | Err(Stop::ClientGone) => Ok(()),
            Err(Stop::Refused(refusal)) => {
                let (status, error) = refusal.to_client();
                record.refused(&refusal, status);
                if let Refusal::OverLimit(over) = &refusal {
                    self.metrics.over_limit.with_label_values(&[over.limit.as_str()]).inc();
                    client.tell_limits(over.left);
                }
                match client.has_begun() {
                    true => client.end_events(Vec::new(), &error.to_json()).await,
                    false => client.refuse(&refusal, record.request_id()).await,
                }
            }
            Err(Stop::Engine { status, body }) => {
                record.refused_by_engine(status);
                match client.has_begun() {
                    true => client.end_events(Vec::new(), &refusal::in_band(&body)).await,
                    false => client.refuse_for_engine(status, body, record.request_id()).await,
                }
            }
        };
        // The client left while it was being answered; there is nothing more to do for it.
        let (Ok(()) | Err(ClientGone)) = delivered;
    }
}

impl Edge {
    /// Runs the steps of one request. `record` settles limits and usage when it is dropped, even after an error.
    async fn steps(self: &Arc<Self>, client: &mut Client, record: &mut Record<'_>) -> Result<(), Stop> {
        if !self.cors_origins.is_empty() && Box::pin(cors::allow(&self.cors_origins, client, record)).await? {
            return Ok(());
        }
        let target = receive::head(client)?;
        record.operation = Operation::of(&target);
        if self.is_revoked.load(Relaxed) {
            return Err(Refusal::NotReady { missing: "valid certificate" }.into());
        }
        let caller = authenticate(&self.tenants, client, self.clock.wall())?;
        let traceparent = traceparent_of(client);
        let decision = record.authenticated(caller.tenant.clone(), traceparent.as_deref());
        let endpoint = match &target {
            Target::Generate(endpoint) => *endpoint,
            Target::Respond | Target::Message => Endpoint::Chat,
            Target::CountTokens => {
                return Box::pin(translate::count_tokens(self, client, &caller, record)).await;
            }
            Target::PassThrough(path) => {
                return Box::pin(self.pass_through(client, &caller, path, &decision, record)).await;
            }
            Target::ListModels => return Box::pin(models::list(self, client, &caller, record)).await,
            Target::ShowModel(model) => {
                return Box::pin(models::show(self, client, &caller, record, model)).await;
            }
        };
        let (body, mut held) = receive::body(client, BodyBytes::none(caller.entry.clone())?).await?;
        record.retried_by_client(retries_of(client));
        let (mut body, mut view, session) = match target {
            Target::Respond => {
                Box::pin(translate::response(self, client, &caller, record.id, body, &mut held)).await?
            }
            Target::Message => {
                Box::pin(translate::message(client, record.id, body, &mut held, Purpose::Answer)).await?
            }
            _ => {
                let view = receive::read(&body, RequestView::parse).await?;
                (body, view, None)
            }
        };
        let session = prefix::session(client).or(session);
        let is_translated = matches!(target, Target::Respond | Target::Message);
        if view.stream {
            client.forget_headers();
        }
        let parameters = Parameters {
            endpoint,
            model: &view.model,
            stream: view.stream,
            include_usage: view.include_usage,
            answers: view.n,
            max_tokens: view.max_tokens,
            size: Size::of(&body, view.outline.file_bytes),
            shape: view.shape,
            fields: Some(std::mem::take(&mut view.outline.fields).into()),
            is_translated,
            has_policy_fields: view.has_policy_fields,
            prefix: prefix::keys(&caller.tenant, session, &view.outline, &body),
            first_turn: prefix::first_turn(&view.outline, &body),
            is_passed_through: false,
            traceparent,
        };
        let mut admitted = admit(self, client, &caller, parameters, record).await?;
        drop(view);
        if let Some(version) = admitted.course.as_ref().and_then(|course| course.shadow) {
            shadow::send(self, &admitted, version, body.clone());
        }
        loop {
            // Otherwise the attempts free it as soon as no resume needs it.
            let sent = if admitted.has_alternatives() { body.clone() } else { std::mem::take(&mut body) };
            let keep_alive = match admitted.stream {
                true => KeepAlive::of_stream(self.keep_alive, record.request_id()),
                false => KeepAlive::of_whole(),
            };
            let relayed =
                relay(client, &mut Attempts::new(self, &admitted, &decision, sent), keep_alive, record).await;
            let Err(stop) = relayed else { break };
            Box::pin(course::change(self, &caller, &mut admitted, stop, record)).await?;
        }
        drop(held);
        Ok(())
    }

    /// Passes a request through. The edge only reads its model, and the usage in its answer.
    async fn pass_through(
        &self,
        client: &mut Client,
        caller: &Caller,
        path: &'static str,
        decision: &Decision,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let content_type = receive::content_type(client)?;
        let (body, held) = receive::body(client, BodyBytes::none(caller.entry.clone())?).await?;
        let Summary { model, file_bytes } = {
            let content_type = content_type.clone();
            receive::read(&body, move |body| pass_through::read(&content_type, body)).await?
        };
        let parameters = Parameters {
            // Has no effect, because the answer is not parsed.
            endpoint: Endpoint::Chat,
            model: &model,
            stream: false,
            include_usage: false,
            answers: 1,
            max_tokens: Some(0),
            size: Size::of(&body, file_bytes),
            shape: Shape::default(),
            fields: None,
            is_translated: false,
            has_policy_fields: true,
            prefix: routing::Prefix::default(),
            first_turn: &[],
            is_passed_through: true,
            traceparent: traceparent_of(client),
        };
        let mut admitted = admit(self, client, caller, parameters, record).await?;
        let request = PassThroughRequest { path, content_type, model };
        while let Err(stop) =
            relay_pass_through(self, client, &admitted, &request, decision, body.clone(), record).await
        {
            course::change(self, caller, &mut admitted, stop, record).await?;
        }
        drop(held);
        Ok(())
    }
}

/// The header by which traces are joined, if it has the known form. So it contains nothing that could end the line.
fn traceparent_of(client: &Client) -> Option<String> {
    let is_known = |value: &&[u8]| {
        value.len() <= TRACEPARENT_BYTES_MAX
            && value.iter().all(|byte| byte.is_ascii_hexdigit() || *byte == b'-')
    };
    let value = client.header(TRACEPARENT).filter(is_known)?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// How often the client has already retried this request, from the header that OpenAI's SDKs send.
fn retries_of(client: &Client) -> u32 {
    let retries = client
        .header(const { HeaderName::from_static("x-stainless-retry-count") })
        .and_then(|count| std::str::from_utf8(count).ok());
    retries.and_then(|count| count.parse().ok()).unwrap_or(0)
}

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
/// The version in use has 55. Later ones may be longer.
const TRACEPARENT_BYTES_MAX: usize = 128;
