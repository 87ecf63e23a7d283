//! Answers a request. Each step is one call, with a file of its own.
//!
//! Only [`Edge::receive`] reads from a connection. Requests that have none enter at [`Edge::answer_without_client`].
//! [`upgraded`] opens WebSockets, on which the [`turns`] of the Responses API are such requests.

mod turns;
mod upgraded;

use crate::Edge;
use crate::admit::{Parameters, choose, plan};
use crate::admitted::Admitted;
use crate::attempts::Attempts;
use crate::attempts::attempt::pass_through::{JSON, PassThroughRequest};
use crate::cached::chat::Lookup;
use crate::cached::{Looked, vectors};
use crate::decision_log::Decision;
use crate::entrance::Entrance;
use crate::network::client::{Api, Client, ClientGone};
use crate::network::listen::Answer;
use crate::network::tunnels::Tunnels;
use crate::outcome::Ended;
use crate::quota::estimate::Size;
use crate::recipient::{Destination, Recipient};
use crate::refusal::Refusal;
use crate::refusal::stop::Stop;
use crate::relay::pass_through::relay_pass_through;
use crate::relay::relay;
use crate::request::authenticate::{check_access, credential};
use crate::request::body_bytes::BodyBytes;
use crate::request::receive::{self, Target};
use crate::request::{Kind, cors, prefix};
use crate::request_record::Record;
use crate::screen::GuardedRequest;
use crate::screen::checker::GuardClient;
use crate::screen::watch::OutputFilter;
use crate::shadow::Shadow;
use crate::tenant_table::Caller;
use crate::{guard_call, models, moderations, own_usage, parse, stored, translate};
use bytes::Bytes;
use guard::moderation::Asked;
use openai::messages::Purpose;
use openai::pass_through::Summary;
use openai::reply::Measures;
use openai::{BadRequest, Endpoint, Outline, RequestView, multipart, pass_through};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use stock::media::Work;
use types::admin::dns::READY_PATH;

/// Who sends a request that has no connection.
pub(crate) enum Sender<'a> {
    /// It is admitted, routed, resumed and billed as if the tenant had sent it over a connection.
    Tenant(Caller, Kind),
    /// The same for a turn on a WebSocket, which is authenticated again each time.
    Turn(&'a Opener, Kind),
    /// The edge itself, which has chosen the version. No limit counts the request, and nobody is billed.
    Edge(&'a Admitted),
    /// The same for a path whose requests are passed through.
    EdgeAt(&'a Admitted, &'static str),
}

/// What the turns of a WebSocket take from the request that has opened it.
pub(crate) struct Opener {
    credential: String,
    address: Option<SocketAddr>,
    session: Option<u64>,
}

/// A tenant's request that has arrived as a whole.
struct Request {
    caller: Caller,
    decision: Arc<Decision>,
    kind: Kind,
    body: Bytes,
    held: BodyBytes,
    /// Only requests that are passed through may have another one than JSON.
    content_type: Option<String>,
    session: Option<u64>,
    traceparent: Option<String>,
}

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
        if matches!(client.path(), own_usage::PATH | own_usage::PAGE_PATH) {
            return Box::pin(self.answer_about_usage(client)).await;
        }
        if client.method() == "GET" && upgraded::is_asked_for(client) {
            return Box::pin(self.answer_with_websocket(client)).await;
        }
        let mut record = Record::begin(self, Entrance::Http, client.address());
        let mut received = self.receive(client, &mut record).await;
        let mut recipient = Recipient::new(Destination::Client(client));
        if let Ok(Some(request)) = &mut received {
            received = self.steps(request, &mut recipient, &mut record).await.map(|()| None);
        }
        if let Err(stop) = &received {
            Box::pin(reject(stop, &mut recipient, &mut record)).await;
        }
    }
}

impl Edge {
    /// Runs a request that has no connection. An error goes to `destination` too. Dropping the future cancels the
    /// request, like a client that leaves.
    pub(crate) async fn answer_without_client(
        self: &Arc<Self>,
        entrance: Entrance,
        sender: Sender<'_>,
        body: Bytes,
        destination: Destination<'_>,
    ) -> Result<Ended, Stop> {
        let mut recipient = Recipient::new(destination);
        let (outcome, mut record) = match sender {
            Sender::Tenant(caller, kind) => {
                if matches!(kind, Kind::Message | Kind::CountTokens) {
                    recipient.api = Api::Anthropic;
                }
                let mut record = Record::begin(self, entrance, None);
                let outcome = match self.accept(caller, kind, body, &mut record) {
                    Ok(mut request) => Box::pin(self.steps(&mut request, &mut recipient, &mut record)).await,
                    Err(refusal) => Err(refusal.into()),
                };
                (outcome, record)
            }
            Sender::Turn(Opener { credential, address, session }, kind) => {
                let mut record = Record::begin(self, entrance, *address);
                let caller = self.caller(credential, *address).await;
                let outcome = match caller.and_then(|caller| self.accept(caller, kind, body, &mut record)) {
                    Ok(request) => {
                        let mut request = Request { session: *session, ..request };
                        Box::pin(self.steps(&mut request, &mut recipient, &mut record)).await
                    }
                    Err(refusal) => Err(refusal.into()),
                };
                (outcome, record)
            }
            Sender::Edge(admitted) => {
                let mut record = Record::begin(self, entrance, None);
                let decision = Decision::unlisted(admitted.tenant.clone());
                let mut attempts = Attempts::new(self, admitted, &decision, body);
                (relay(&mut recipient, &mut attempts, None, &mut record).await, record)
            }
            Sender::EdgeAt(admitted, path) => {
                let mut record = Record::begin(self, entrance, None);
                let decision = Decision::unlisted(admitted.tenant.clone());
                let request = PassThroughRequest {
                    path,
                    content_type: JSON.to_owned(),
                    model: admitted.model.to_string(),
                    work: None,
                };
                let attempts = Attempts::new(self, admitted, &decision, body);
                let relayed = relay_pass_through(&mut recipient, attempts, &request, None, &mut record);
                (Box::pin(relayed).await, record)
            }
        };
        if let Err(stop) = &outcome {
            reject(stop, &mut recipient, &mut record).await;
        }
        outcome.map(|()| record.ended())
    }

    /// Reads a request from its connection. Returns `None` if it has no body, and has been answered here.
    async fn receive(&self, client: &mut Client, record: &mut Record<'_>) -> Result<Option<Request>, Stop> {
        let origins = &self.cors_origins;
        if !origins.is_empty() && Box::pin(cors::allow(origins, client, record.request_id())).await? {
            record.complete();
            return Ok(None);
        }
        let target = receive::head(client)?;
        if let Target::Post(kind) = target {
            record.operation = kind.operation();
        }
        self.check_certificate()?;
        let caller = self.caller(credential(client)?, client.address()).await?;
        let traceparent = receive::traceparent(client);
        let decision = record.authenticated(&caller, traceparent.as_deref());
        check_access(&caller, client.address())?;
        let kind = match target {
            Target::Post(kind) => kind,
            Target::ListVoices => {
                let body = serde_json::json!({ "model": receive::model_in_query(client)? }).to_string();
                let (kind, held) =
                    (Kind::PassThrough(pass_through::VOICES), BodyBytes::none(caller.entry.clone())?);
                let (content_type, session) = (None, None);
                return Ok(Some(Request {
                    caller,
                    decision,
                    kind,
                    body: body.into(),
                    held,
                    content_type,
                    session,
                    traceparent,
                }));
            }
            Target::ListModels => {
                return Box::pin(models::list(self, client, &caller, record)).await.map(|()| None);
            }
            Target::Stored(call) => {
                return Box::pin(stored::answer(self, client, &caller, record, *call)).await.map(|()| None);
            }
            Target::ShowModel(model) => {
                return Box::pin(models::show(self, client, &caller, record, &model)).await.map(|()| None);
            }
        };
        let content_type =
            if let Kind::PassThrough(_) = kind { receive::content_type(client)? } else { None };
        let (body, held) = receive::body(client, BodyBytes::none(caller.entry.clone())?).await?;
        record.retried_by_client(receive::retries(client));
        let session = prefix::session(client);
        Ok(Some(Request { caller, decision, kind, body, held, content_type, session, traceparent }))
    }

    async fn answer_about_usage(&self, client: &mut Client) {
        let mut record = Record::begin(self, Entrance::UsageQuery, None);
        let steps = async {
            let id = record.request_id();
            if !self.cors_origins.is_empty() && cors::allow(&self.cors_origins, client, id).await? {
                return Ok(());
            }
            receive::head_of_read(client)?;
            if client.path() == own_usage::PAGE_PATH {
                return own_usage::page(client, id).await;
            }
            self.check_certificate()?;
            let caller = self.caller(credential(client)?, client.address()).await?;
            check_access(&caller, client.address())?;
            own_usage::show(self, client, &caller, id).await
        };
        if let Err(stop) = steps.await {
            reject(&stop, &mut Recipient::new(Destination::Client(client)), &mut record).await;
        }
    }

    /// Like [`Self::receive`], for a body that is in memory.
    fn accept(
        &self,
        caller: Caller,
        kind: Kind,
        body: Bytes,
        record: &mut Record<'_>,
    ) -> Result<Request, Refusal> {
        record.operation = kind.operation();
        self.check_certificate()?;
        let decision = record.authenticated(&caller, None);
        check_access(&caller, record.client())?;
        let held = BodyBytes::whole(caller.entry.clone(), body.len())?;
        Ok(Request {
            caller,
            decision,
            kind,
            body,
            held,
            content_type: None,
            session: None,
            traceparent: None,
        })
    }

    /// Runs the steps of one request. `record` settles limits and usage when it is dropped, even after an error.
    async fn steps(
        self: &Arc<Self>,
        request: &mut Request,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let Request { caller, decision, kind, body, held, .. } = request;
        let (mut body, mut view, session) = match *kind {
            Kind::Generate(_) | Kind::Background => {
                // Its texts are checked for valid UTF-8 later, by whatever has to read them anyway.
                let view =
                    parse::read(body, |body| RequestView::with_outline(body, Outline::from_body(body)))
                        .await?;
                caller.check_field(view.outline.engine_field.clone())?;
                (take(body), view, None)
            }
            Kind::Respond => {
                let chat =
                    Box::pin(translate::response(self, recipient, caller, record, take(body), held)).await?;
                let Some(chat) = chat else { return Ok(()) };
                chat
            }
            Kind::Message => {
                Box::pin(translate::message(recipient, record.id, take(body), held, Purpose::Respond)).await?
            }
            Kind::WarmUp => {
                return Box::pin(translate::warm_up(self, recipient, caller, take(body), record)).await;
            }
            Kind::CountTokens => {
                return Box::pin(translate::count_tokens(self, recipient, caller, take(body), held, record))
                    .await;
            }
            Kind::PassThrough(path) => {
                return Box::pin(self.pass_through(path, request, recipient, record)).await;
            }
        };
        let mut asked = None;
        if view.has_moderation {
            if !caller.is_guarded(&self.region) {
                return Err(
                    BadRequest::NotOffered { param: "moderation".to_owned(), reason: NO_GUARD }.into()
                );
            }
            (body, view, asked) = Box::pin(parse::read(&body, without_moderation)).await?;
        }
        let mut lookup = None;
        if caller.has_cache()
            && *kind != Kind::Generate(Endpoint::Completions)
            && caller.continues().is_none()
        {
            let view = asked.is_none().then(|| view.clone());
            lookup = Box::pin(Lookup::begin(self, caller, decision, recipient, &body, view)).await?;
        }
        if let Some(client) = recipient.client().filter(|_| view.stream) {
            client.forget_headers();
        }
        let parameters = Parameters {
            endpoint: if let Kind::Generate(endpoint) = *kind { endpoint } else { Endpoint::Chat },
            model: &view.model,
            stream: view.stream,
            include_usage: view.include_usage,
            choices: view.n,
            max_tokens: view.max_tokens,
            size: Size::measure(&body, view.file_bytes()),
            shape: view.shape,
            fields: Some(take(&mut view.outline.fields).into()),
            is_translated: matches!(kind, Kind::Respond | Kind::Background | Kind::Message),
            has_policy_fields: view.has_policy_fields,
            prefix: prefix::keys(&caller.tenant, request.session.or(session), &view.outline, &body),
            first_turn: prefix::first_turn(&view.outline, &body),
            is_passed_through: false,
            is_for_vectors: false,
            traceparent: request.traceparent.take(),
        };
        let (mut chosen, mut miss) = (choose(self, caller, parameters, record)?, None);
        drop(view);
        if let Some(lookup) = lookup {
            let Looked::Miss(missed) = Box::pin(lookup.look(&mut chosen, recipient, record)).await? else {
                return Ok(());
            };
            miss = missed;
        }
        chosen.admit(self, recipient, caller, record).await?;
        let admitted = &mut chosen.admitted;
        let mut screen =
            self.screen(caller, decision, asked, (admitted.endpoint.path(), JSON), &body).await?;
        if let Some(shadow) = Shadow::new(self, admitted, body.len()) {
            let (edge, body) = (self.clone(), body.clone());
            match &mut screen {
                Some(screen) => screen.after_input(move || edge.send_shadow(shadow, body)),
                None => edge.send_shadow(shadow, body),
            }
        }
        loop {
            // Otherwise the attempts free it as soon as no resume needs it.
            let sent = if admitted.has_alternatives() { body.clone() } else { take(&mut body) };
            let relayed = relay(
                recipient,
                &mut Attempts::new(self, admitted, decision, sent),
                screen.as_deref_mut(),
                record,
            )
            .await;
            let Err(stop) = relayed else {
                let Some(miss) = miss else { return Ok(()) };
                return Box::pin(miss.finish(admitted, recipient, record)).await;
            };
            match (Box::pin(plan::change(self, caller, admitted, stop, record)).await, &mut screen) {
                (Err(stop), Some(screen)) => {
                    return Err(Box::pin(OutputFilter::check_stop(screen, admitted, stop)).await);
                }
                (changed, _) => changed?,
            }
        }
    }

    /// Passes a request through. The edge only reads its model, and the usage in its response.
    async fn pass_through(
        self: &Arc<Self>,
        path: &'static str,
        request: &mut Request,
        recipient: &mut Recipient<'_>,
        record: &mut Record<'_>,
    ) -> Result<(), Stop> {
        let Request { caller, decision, body, content_type, traceparent, .. } = request;
        if path == moderations::PATH && caller.is_guarded(&self.region) {
            let checker = GuardClient::new(self, caller, decision, guard_call::call)?;
            if Box::pin(moderations::answer(&checker, recipient, caller, body, record)).await? {
                return Ok(());
            }
        }
        let content_type = content_type.take().unwrap_or_else(|| JSON.to_owned());
        // The edge reads such a body as JSON, and a server must not find other fields in it.
        let is_misread = content_type.to_ascii_lowercase().contains("x-www-form-urlencoded")
            && !multipart::is_form(&content_type);
        let content_type = if is_misread { JSON.to_owned() } else { content_type };
        let (Summary { model, file_bytes, engine_field }, work) = {
            let content_type = content_type.clone();
            let read = move |body: &[u8]| {
                let summary = pass_through::read(&content_type, body)?;
                Work::read(path, &content_type, body, summary.file_bytes).map(|work| (summary, work))
            };
            parse::read(body, read).await?
        };
        caller.check_field(engine_field)?;
        let measured = work.map(|work| work.tokens(&Measures::default()));
        let size =
            measured.map_or_else(|| Size::measure(body, file_bytes), |(input, _)| Size::from_tokens(input));
        let (output, is_for_vectors) =
            (measured.map_or(0, |(_, output)| output), path == rollout::vectors::PATH);
        let parameters = Parameters {
            is_for_vectors,
            ..Parameters::passed_through(&model, size, output, traceparent.take())
        };
        let (mut chosen, mut miss) = (choose(self, caller, parameters, record)?, None);
        if is_for_vectors && caller.has_cache() && !multipart::is_form(&content_type) {
            let looked =
                Box::pin(vectors::look((self, caller, decision), body, &mut chosen, recipient, record));
            let Looked::Miss(missed) = looked.await? else { return Ok(()) };
            miss = missed;
        }
        chosen.admit(self, recipient, caller, record).await?;
        let (admitted, mut sent) =
            (&mut chosen.admitted, miss.as_ref().map_or(&*body, |miss| &miss.body).clone());
        let mut screen = self.screen(caller, decision, None, (path, &content_type), &sent).await?;
        let request = PassThroughRequest { path, content_type, model, work };
        loop {
            let attempts = Attempts::new(self, admitted, decision, sent);
            match (
                relay_pass_through(recipient, attempts, &request, screen.as_deref_mut(), record).await,
                miss.take(),
            ) {
                (Ok(()), Some(miss)) => return Box::pin(miss.finish(admitted, recipient, record)).await,
                (Ok(()), None) => return Ok(()),
                (Err(stop), _) => {
                    // Vectors of two versions must not be mixed, so another one gets all inputs.
                    (sent, recipient.tap) = (body.clone(), None);
                    plan::change(self, caller, admitted, stop, record).await?;
                }
            }
        }
    }

    /// Begins the checks of the request's guards, if it has any.
    async fn screen(
        self: &Arc<Self>,
        caller: &Caller,
        decision: &Arc<Decision>,
        asked: Option<Asked>,
        (path, content_type): (&str, &str),
        body: &Bytes,
    ) -> Result<Option<Box<GuardedRequest>>, Refusal> {
        if !caller.is_guarded(&self.region) {
            return Ok(None);
        }
        let checker = GuardClient::new(self, caller, decision, guard_call::call)?;
        Box::pin(GuardedRequest::begin(checker, asked, (path, content_type.to_owned()), body)).await.map(Some)
    }

    fn send_shadow(self: &Arc<Self>, shadow: Box<Shadow>, body: Bytes) {
        let edge = self.clone();
        tokio::spawn(self.leaving.clone().run_until_cancelled_owned(async move {
            let sender = Sender::Edge(&shadow.admitted);
            let outcome =
                edge.answer_without_client(Entrance::ShadowCopy, sender, body, Destination::Nowhere).await;
            shadow.ended(&edge, &outcome);
        }));
    }
}

/// Takes the field `moderation` out of a chat, because servers reject it or check the text again.
fn without_moderation(chat: &[u8]) -> Result<(Bytes, RequestView, Option<Asked>), BadRequest> {
    let taken = stock::dialect::take_field(chat, "moderation");
    let (chat, asked) =
        taken.ok_or_else(|| BadRequest::NotJson { reason: "it has too many fields".to_owned() })?;
    let view = RequestView::parse(&chat)?;
    Ok((chat.into(), view, Some(Asked::parse(&asked)?)))
}

async fn reject(stop: &Stop, recipient: &mut Recipient<'_>, record: &mut Record<'_>) {
    record.stopped(stop);
    // If the client has left, there is nothing more to do for it.
    let (Ok(()) | Err(ClientGone)) = recipient.reject(stop, record.request_id()).await;
}

const NO_GUARD: &str = "this tenant has no guard; use /v1/moderations";
