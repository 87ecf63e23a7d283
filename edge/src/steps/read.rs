//! Reads what a model is asked to do: a chat in any of the three APIs, a request that is passed through, or a realtime
//! session. After this step, all of them are chosen, admitted and delivered by the same lines.

use crate::Edge;
use crate::base::origin::hosted::HostedResponse;
use crate::base::parse;
use crate::base::quota::estimate::Size;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::moderations;
use crate::features::guards::screen::{GuardedRequest, Unchecked};
use crate::steps::admit::Parameters;
use crate::steps::attempts::attempt::pass_through::{JSON, PassThroughRequest};
use crate::steps::authorize::Authorized;
use crate::steps::inference::Inference;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use crate::steps::relay::protocol::Protocol;
use crate::steps::relay::realtime::{RESERVED_TOKENS, RealtimeRequest, check_guards};
use crate::steps::request::body_bytes::BodyBytes;
use crate::steps::request::upgrade::Upgrade;
use crate::steps::request::{Kind, Request, prefix, receive};
use crate::steps::translate;
use crate::steps::translate::Chat;
use bytes::Bytes;
use guard::moderation::Asked;
use openai::messages::Purpose;
use openai::pass_through::{self, Summary};
use openai::reply::Measures;
use openai::scan::Strings;
use openai::service_tier::{self, ServiceTier};
use openai::translate::names::FieldNames;
use openai::{BadRequest, Endpoint, Outline, RequestView, multipart};
use std::mem::take;
use std::sync::Arc;
use stock::media::Work;
use stock::output_bounds::OutputBounds;
use types::UserId;

/// A request for a model. The rules of its guards have masked it.
pub(crate) type ReadRequest<'a> = (Parameters, Inference<'a>, Option<Box<GuardedRequest>>);

/// Returns `None` if no model has to work for the request now, and it has been answered here.
pub(crate) async fn inference<'a>(
    edge: &Arc<Edge>,
    caller: &'a Authorized,
    request: &'a mut Request,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Option<ReadRequest<'a>>, Stop> {
    let mut body = take(&mut request.body);
    let mut tier = record.hosted.as_ref().and_then(|hosted| hosted.tier);
    if caller.has_service_tiers() && matches!(request.kind, Kind::Generate(_) | Kind::Respond | Kind::Message)
    {
        tier = Some(Box::pin(take_tier(caller, &mut body, &mut request.held)).await?);
    }
    let for_guards = caller.is_guarded(&edge.region).then(|| body.clone());
    let held = &mut request.held;
    let mut chat = match request.kind {
        Kind::Generate(_) | Kind::Translated => {
            // Its texts are checked for valid UTF-8 later, by whatever has to read them anyway.
            let view = |body: &[u8]| RequestView::with_outline(body, Outline::from_body(body));
            let view = parse::read(&caller.tenant, &body, view).await?;
            caller.check_field(view.outline.engine_field.clone())?;
            let user = view.outline.user(&body).map(|user| UserId::from_name(&caller.tenant, &user));
            Chat { body, view, session: None, user, job: None }
        }
        Kind::Respond => {
            Box::pin(translate::response(edge, recipient, caller, record.id, body, held)).await?
        }
        Kind::Message => {
            Box::pin(translate::message(edge, recipient, caller, record.id, body, held, Purpose::Respond))
                .await?
        }
        Kind::WarmUp => {
            Box::pin(translate::warm_up(edge, recipient, caller, body, record)).await?;
            return Ok(None);
        }
        Kind::CountTokens => {
            Box::pin(translate::count_tokens(edge, recipient, caller, body, held, record)).await?;
            return Ok(None);
        }
        Kind::PassThrough(path) => {
            if path == moderations::PATH
                && Box::pin(moderations::answer(edge, recipient, caller, &body, record)).await?
            {
                return Ok(None);
            }
            return Box::pin(passed_through(edge, caller, request, path, body)).await.map(Some);
        }
        Kind::Realtime => {
            return realtime(edge, caller, recipient, &mut request.held, request.traceparent.take())
                .map(Some);
        }
    };
    if recipient.rounds.is_some() && record.hosted.is_none() {
        let session = request.session.or(chat.session);
        record.hosted =
            Some(HostedResponse::new(record.id, caller.decision.clone(), chat.user, session, tier));
    }
    let has_own_limit = chat.view.max_tokens.is_some();
    if let Some(bounds) = output_bounds(edge, caller, &chat.view.model) {
        chat = Box::pin(bounded_chat(caller, chat, request.kind.endpoint(), bounds, held)).await?;
    }
    if let Some(original) = for_guards {
        let names = if request.kind == Kind::Translated { None } else { recipient.field_names() };
        let untranslated = names.map(|names| (names.clone(), original));
        let (chat, guarded) = Box::pin(guarded_chat(edge, caller, chat, untranslated, held)).await?;
        return Ok(Some(of_chat(caller, request, chat, (has_own_limit, tier), Some(guarded))));
    }
    if chat.view.has_moderation {
        return Err(BadRequest::NotOffered { param: "moderation".to_owned(), reason: NO_GUARD }.into());
    }
    Ok(Some(of_chat(caller, request, chat, (has_own_limit, tier), None)))
}

/// Takes the field out of the body. A provider would charge for a tier of its own.
async fn take_tier(
    caller: &Authorized,
    body: &mut Bytes,
    held: &mut BodyBytes,
) -> Result<ServiceTier, Refusal> {
    let take = |body: &[u8]| {
        let has_field = Outline::from_body(body)
            .fields
            .iter()
            .any(|it| *it.name(body) == *service_tier::FIELD.as_bytes());
        has_field.then(|| stock::dialect::take_field(body, service_tier::FIELD)).flatten()
    };
    let Some((rest, tier)) = parse::read(&caller.tenant, body, take).await else {
        return Ok(ServiceTier::Reserved);
    };
    held.grow(rest.len())?;
    *body = rest.into();
    Ok(ServiceTier::parse(&tier)?)
}

/// Those of the model that a name stands for. An adapter has each bound that it lacks from its base.
fn output_bounds(edge: &Edge, caller: &Authorized, name: &str) -> Option<OutputBounds> {
    let table = edge.routing_table.load();
    let table = table.as_ref().filter(|table| !table.max_tokens.is_empty())?;
    let model = caller.resolve(name, table);
    let bounds = |model: &str| {
        let (default, largest) = table.max_tokens.get(model)?;
        Some(OutputBounds { default: default.map(u64::from), largest: largest.map(u64::from) })
    };
    let of_base = table.adapters.get(model).and_then(|adapter| bounds(adapter.base.as_str()));
    bounds(model).into_iter().chain(of_base).reduce(OutputBounds::or)
}

/// The body itself gets the limit, so that every server, every resume and the cache go by the same one.
async fn bounded_chat(
    caller: &Authorized,
    mut chat: Chat,
    endpoint: Endpoint,
    bounds: OutputBounds,
    held: &mut BodyBytes,
) -> Result<Chat, Refusal> {
    let edit = move |body: &[u8]| {
        let edited =
            bounds.apply(body, endpoint).map_err(|why| BadRequest::NotJson { reason: why.to_string() })?;
        edited.map(|body| RequestView::parse(&body).map(|view| (body, view))).transpose()
    };
    if let Some((body, view)) = parse::read(&caller.tenant, &chat.body, edit).await? {
        held.grow(body.len())?;
        chat.body = body.into();
        chat.view = view;
    }
    Ok(chat)
}

async fn guarded_chat(
    edge: &Arc<Edge>,
    caller: &Authorized,
    mut chat: Chat,
    untranslated: Option<(FieldNames, Bytes)>,
    held: &mut BodyBytes,
) -> Result<(Chat, Box<GuardedRequest>), Refusal> {
    let mut asked = None;
    if chat.view.has_moderation {
        let field;
        (chat.body, chat.view, field) = parse::read(&caller.tenant, &chat.body, without_moderation).await?;
        asked = Some(field);
    }
    // Guards keep the earlier forms until their checks begin.
    let kept_bytes = chat.body.len() + untranslated.as_ref().map_or(0, |(_, body)| body.len());
    let path = Endpoint::Chat.path();
    let unchecked =
        Unchecked { path, content_type: JSON.to_owned(), body: chat.body.clone(), untranslated, asked };
    let (guarded, masked) = GuardedRequest::search(edge, caller, unchecked).await?;
    held.grow(kept_bytes + masked.as_ref().map_or(0, Bytes::len))?;
    if let Some(masked) = masked {
        // Its name may be masked now, and so be the same for all.
        chat.session = chat.session.or(prefix::session_in(&chat.body, chat.view.outline.session.clone()));
        let view = |body: &[u8]| RequestView::with_outline(body, Outline::scan(body, Strings::Checked));
        chat.view = parse::read(&caller.tenant, &masked, view).await?;
        chat.body = masked;
    }
    Ok((chat, guarded))
}

fn of_chat(
    caller: &Authorized,
    request: &mut Request,
    Chat { body, view, session, user, job }: Chat,
    (has_own_limit, tier): (bool, Option<ServiceTier>),
    guarded: Option<Box<GuardedRequest>>,
) -> ReadRequest<'static> {
    let for_cache = caller.has_cache().then(|| Box::new(view.clone()));
    let parameters = Parameters {
        endpoint: request.kind.endpoint(),
        stream: view.stream,
        include_usage: view.include_usage,
        choices: view.n,
        // A reservation for a model's default could exceed a whole limit of the tenant.
        max_tokens: view.max_tokens.filter(|_| has_own_limit),
        has_own_limit,
        size: Size::measure(&body, view.file_bytes()),
        shape: view.shape,
        is_translated: matches!(request.kind, Kind::Respond | Kind::Translated | Kind::Message),
        has_policy_fields: view.has_policy_fields,
        prefix: prefix::keys(&caller.tenant, request.session.or(session), &view.outline, &body),
        first_turn: body.slice_ref(prefix::first_turn(&view.outline, &body)),
        is_passed_through: false,
        is_for_vectors: false,
        traceparent: request.traceparent.take(),
        user: request.user.or(user),
        tier,
        model: view.model,
        fields: Some(view.outline.fields.into()),
    };
    let may_use_cache = guarded.as_ref().is_none_or(|guarded| guarded.may_use_cache());
    (parameters, Inference { body, protocol: Protocol::Chat, may_use_cache, view: for_cache, job }, guarded)
}

/// The edge reads only the model of such a request, and the amount of its work.
async fn passed_through(
    edge: &Arc<Edge>,
    caller: &Authorized,
    request: &mut Request,
    path: &'static str,
    mut body: Bytes,
) -> Result<ReadRequest<'static>, Stop> {
    // The edge reads such a body as JSON, and a server must not find other fields in it.
    let is_misread = |content_type: &str| {
        content_type.to_ascii_lowercase().contains("x-www-form-urlencoded")
            && !multipart::is_form(content_type)
    };
    let content_type = request.content_type.take().filter(|content_type| !is_misread(content_type));
    let content_type = content_type.unwrap_or_else(|| JSON.to_owned());
    let (mut guarded, mut unmasked) = (None, None);
    if caller.is_guarded(&edge.region) {
        let content_type = content_type.clone();
        let unchecked = Unchecked { path, content_type, body: body.clone(), untranslated: None, asked: None };
        let (searched, masked) = GuardedRequest::search(edge, caller, unchecked).await?;
        request.held.grow(body.len() + masked.as_ref().map_or(0, Bytes::len))?;
        guarded = Some(searched);
        unmasked = masked.map(|masked| std::mem::replace(&mut body, masked));
    }
    let (Summary { model, file_bytes, engine_field, mut user }, work) = {
        let content_type = content_type.clone();
        let read = move |body: &[u8]| {
            let summary = pass_through::read(&content_type, body)?;
            Work::read(path, &content_type, body, summary.file_bytes).map(|work| (summary, work))
        };
        parse::read(&caller.tenant, &body, read).await?
    };
    caller.check_field(engine_field)?;
    // A mask would make one user of all e-mail addresses.
    if let Some(unmasked) = unmasked.filter(|_| user.is_some()) {
        let content_type = content_type.clone();
        let read = move |body: &[u8]| pass_through::read(&content_type, body);
        user = parse::read(&caller.tenant, &unmasked, read).await?.user;
    }
    let (size, output) = match work.map(|work| work.tokens(&Measures::default())) {
        Some((input, output)) => (Size::from_tokens(input), output),
        None => (Size::measure(&body, file_bytes), 0),
    };
    let parameters = Parameters {
        is_for_vectors: [rollout::vectors::PATH, openai::pass_through::COHERE_EMBED].contains(&path),
        user: user.map(|user| UserId::from_name(&caller.tenant, &user)),
        ..Parameters::passed_through(model.clone(), size, output, request.traceparent.take())
    };
    let protocol = Protocol::PassThrough(Box::new(PassThroughRequest {
        path,
        content_type,
        model,
        work,
        is_transcription: false,
    }));
    let may_use_cache = guarded.as_ref().is_none_or(|guarded| guarded.may_use_cache());
    Ok((parameters, Inference { body, protocol, may_use_cache, view: None, job: None }, guarded))
}

fn realtime<'a>(
    edge: &Edge,
    caller: &'a Authorized,
    recipient: &mut Recipient<'_>,
    held: &'a mut BodyBytes,
    traceparent: Option<String>,
) -> Result<ReadRequest<'a>, Stop> {
    check_guards(edge, caller)?;
    let client = recipient.client().ok_or(Stop::ClientGone)?;
    let model = receive::model_in_query(client)?;
    let parameters =
        Parameters::passed_through(model.clone(), Size::from_tokens(RESERVED_TOKENS), 0, traceparent);
    let is_transcription =
        receive::in_query(client.query(), "intent").is_some_and(|it| it == "transcription");
    let session = RealtimeRequest { caller, model, is_transcription, upgrade: Upgrade::read(client)?, held };
    let protocol = Protocol::Realtime(Box::new(session));
    Ok((
        parameters,
        Inference { body: Bytes::new(), protocol, may_use_cache: false, view: None, job: None },
        None,
    ))
}

/// Takes the field `moderation` out of a chat, because servers reject it or check the text again.
fn without_moderation(chat: &[u8]) -> Result<(Bytes, RequestView, Asked), BadRequest> {
    let taken = stock::dialect::take_field(chat, "moderation");
    let (chat, asked) =
        taken.ok_or_else(|| BadRequest::NotJson { reason: "it has too many fields".to_owned() })?;
    let view = RequestView::parse(&chat)?;
    Ok((chat.into(), view, Asked::parse(&asked)?))
}

const NO_GUARD: &str = "this tenant has no guard; use /v1/moderations";
