//! Reads what a model is asked to do: a chat in any of the three APIs, a request that is passed through, or a realtime
//! session. After this step, all of them are chosen, admitted and delivered by the same lines.

use crate::Edge;
use crate::base::parse;
use crate::base::quota::estimate::Size;
use crate::base::refusal::stop::Stop;
use crate::features::guards::moderations;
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
use openai::{BadRequest, Endpoint, Outline, RequestView, multipart};
use std::mem::take;
use std::sync::Arc;
use stock::media::Work;

/// Returns `None` if no model has to work for the request now, and it has been answered here.
pub(crate) async fn inference<'a>(
    edge: &Arc<Edge>,
    caller: &'a Authorized,
    request: &'a mut Request,
    recipient: &mut Recipient<'_>,
    record: &mut Record<'_>,
) -> Result<Option<(Parameters, Inference<'a>)>, Stop> {
    let body = take(&mut request.body);
    let held = &mut request.held;
    let chat = match request.kind {
        Kind::Generate(_) | Kind::Background => {
            // Its texts are checked for valid UTF-8 later, by whatever has to read them anyway.
            let view = |body: &[u8]| RequestView::with_outline(body, Outline::from_body(body));
            let view = parse::read(&caller.tenant, &body, view).await?;
            caller.check_field(view.outline.engine_field.clone())?;
            Chat { body, view, session: None, job: None }
        }
        Kind::Respond => {
            Box::pin(translate::response(edge, recipient, caller, record.id, body, held)).await?
        }
        Kind::Message => {
            Box::pin(translate::message(recipient, caller, record.id, body, held, Purpose::Respond)).await?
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
            return Box::pin(passed_through(caller, request, path, body)).await.map(Some);
        }
        Kind::Realtime => {
            return realtime(edge, caller, recipient, &mut request.held, request.traceparent.take())
                .map(Some);
        }
    };
    if !chat.view.has_moderation {
        return Ok(Some(of_chat(caller, request, chat, None)));
    }
    if !caller.is_guarded(&edge.region) {
        return Err(BadRequest::NotOffered { param: "moderation".to_owned(), reason: NO_GUARD }.into());
    }
    let (body, view, asked) = Box::pin(parse::read(&caller.tenant, &chat.body, without_moderation)).await?;
    Ok(Some(of_chat(caller, request, Chat { body, view, ..chat }, Some(asked))))
}

fn of_chat(
    caller: &Authorized,
    request: &mut Request,
    Chat { body, view, session, job }: Chat,
    moderation: Option<Asked>,
) -> (Parameters, Inference<'static>) {
    let for_cache = caller.has_cache().then(|| Box::new(view.clone()));
    let parameters = Parameters {
        endpoint: if let Kind::Generate(endpoint) = request.kind { endpoint } else { Endpoint::Chat },
        stream: view.stream,
        include_usage: view.include_usage,
        choices: view.n,
        max_tokens: view.max_tokens,
        size: Size::measure(&body, view.file_bytes()),
        shape: view.shape,
        is_translated: matches!(request.kind, Kind::Respond | Kind::Background | Kind::Message),
        has_policy_fields: view.has_policy_fields,
        prefix: prefix::keys(&caller.tenant, request.session.or(session), &view.outline, &body),
        first_turn: body.slice_ref(prefix::first_turn(&view.outline, &body)),
        is_passed_through: false,
        is_for_vectors: false,
        traceparent: request.traceparent.take(),
        model: view.model,
        fields: Some(view.outline.fields.into()),
    };
    (parameters, Inference { body, protocol: Protocol::Chat, moderation, view: for_cache, job })
}

/// The edge reads only the model of such a request, and the amount of its work.
async fn passed_through(
    caller: &Authorized,
    request: &mut Request,
    path: &'static str,
    body: Bytes,
) -> Result<(Parameters, Inference<'static>), Stop> {
    // The edge reads such a body as JSON, and a server must not find other fields in it.
    let is_misread = |content_type: &str| {
        content_type.to_ascii_lowercase().contains("x-www-form-urlencoded")
            && !multipart::is_form(content_type)
    };
    let content_type = request.content_type.take().filter(|content_type| !is_misread(content_type));
    let content_type = content_type.unwrap_or_else(|| JSON.to_owned());
    let (Summary { model, file_bytes, engine_field }, work) = {
        let content_type = content_type.clone();
        let read = move |body: &[u8]| {
            let summary = pass_through::read(&content_type, body)?;
            Work::read(path, &content_type, body, summary.file_bytes).map(|work| (summary, work))
        };
        parse::read(&caller.tenant, &body, read).await?
    };
    caller.check_field(engine_field)?;
    let (size, output) = match work.map(|work| work.tokens(&Measures::default())) {
        Some((input, output)) => (Size::from_tokens(input), output),
        None => (Size::measure(&body, file_bytes), 0),
    };
    let parameters = Parameters {
        is_for_vectors: path == rollout::vectors::PATH,
        ..Parameters::passed_through(model.clone(), size, output, request.traceparent.take())
    };
    let protocol = Protocol::PassThrough(Box::new(PassThroughRequest {
        path,
        content_type,
        model,
        work,
        is_transcription: false,
    }));
    Ok((parameters, Inference { body, protocol, moderation: None, view: None, job: None }))
}

fn realtime<'a>(
    edge: &Edge,
    caller: &'a Authorized,
    recipient: &mut Recipient<'_>,
    held: &'a mut BodyBytes,
    traceparent: Option<String>,
) -> Result<(Parameters, Inference<'a>), Stop> {
    check_guards(edge, caller)?;
    let client = recipient.client().ok_or(Stop::ClientGone)?;
    let model = receive::model_in_query(client)?;
    let parameters =
        Parameters::passed_through(model.clone(), Size::from_tokens(RESERVED_TOKENS), 0, traceparent);
    let is_transcription =
        receive::in_query(client.query(), "intent").is_some_and(|it| it == "transcription");
    let session = RealtimeRequest { caller, model, is_transcription, upgrade: Upgrade::read(client)?, held };
    let protocol = Protocol::Realtime(Box::new(session));
    Ok((parameters, Inference { body: Bytes::new(), protocol, moderation: None, view: None, job: None }))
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
