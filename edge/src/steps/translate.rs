//! Turns requests of the Responses API and of Anthropic's API into chats, which is all that engines know. After that,
//! all that is written to the client is translated back.

use crate::Edge;
use crate::base::parse;
use crate::base::quota::estimate::Size;
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::batches::calls;
use crate::features::kept_responses::Keeper;
use crate::features::tools::offer;
use crate::steps::admit;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::Recipient;
use crate::steps::recipient::turn::Remembered;
use crate::steps::record::Record;
use crate::steps::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::steps::request::prefix;
use batch::response::NewResponse;
use bytes::Bytes;
use openai::RequestView;
use openai::hosted::{Offer, Wanted};
use openai::messages::{self, Purpose};
use openai::responses::{Earlier, References, ResponsesRequest, WarmUp};
use openai::translate::Translated;
use std::sync::Arc;
use tools::rounds::Rounds;
use types::{RequestId, UserId};

/// A request in the form that engines know.
pub(crate) struct Chat {
    pub(crate) body: Bytes,
    pub(crate) view: RequestView,
    /// A hash of the session that the original names.
    pub(crate) session: Option<u64>,
    pub(crate) user: Option<UserId>,
    /// Set if it is to become a background response.
    pub(crate) job: Option<Box<NewResponse>>,
}

pub(crate) async fn response(
    edge: &Arc<Edge>,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    id: RequestId,
    body: Bytes,
    held: &mut BodyBytes,
) -> Result<Chat, Refusal> {
    let owner = caller.owner_of_responses();
    let is_turn = caller.origin.is_turn();
    let (earlier, is_background) = if owner.is_some() || is_turn || caller.keeps_files() {
        earlier(edge, recipient, caller, &body)
            .await
            .map(|(earlier, is_background)| (Some(earlier), is_background))?
    } else {
        (None, false)
    };
    let mut offer = None;
    if !caller.settings().tools.is_empty() || caller.embedder().is_some() {
        offer = Some(Box::pin(offer::for_request(edge, caller, &body, Wanted::in_response)).await?);
    }
    let bytes =
        body.len() + earlier.as_ref().map_or(0, Earlier::bytes) + offer.as_deref().map_or(0, Offer::bytes);
    let can_keep = owner.is_some();
    held.grow(bytes)?;
    if is_background && caller.keeps_files() && recipient.client().is_some() {
        // Its input, its conversation and its chat each repeat it.
        held.grow(4 * bytes)?;
        let id = calls::new_id(edge, caller)?;
        let parse =
            move |body: &[u8]| NewResponse::parse(body, id, &earlier.unwrap_or_default(), offer.as_deref());
        let (job, translated) = parse::read_as_large_as(&caller.tenant, bytes, &body, parse).await?;
        let chat = into_chat(recipient, caller, &body, (translated, None), held).await?;
        return Ok(Chat { job: Some(Box::new(job)), ..chat });
    }
    // Without any, errors say how responses can be kept.
    let earlier = earlier.filter(|earlier| can_keep || is_turn || earlier.bytes() > 0);
    let offered = offer.clone();
    let parse = move |body: &[u8]| {
        ResponsesRequest::parse_with(
            body,
            &id.to_string(),
            earlier.as_ref(),
            can_keep,
            is_turn,
            offered.as_deref(),
        )
    };
    let ResponsesRequest { translated, input_to_keep, is_stored } =
        parse::read_as_large_as(&caller.tenant, bytes, &body, parse).await?;
    if let Some(mut input) = input_to_keep {
        held.grow(input.len() + translated.chat.len())?;
        if let Some(turn) = recipient.turn() {
            let bytes = input.len();
            let split = move || if is_stored { (input.clone(), input) } else { (input, String::new()) };
            let of_turn;
            (of_turn, input) = parse::work(&caller.tenant, bytes, split).await;
            turn.own = Some(Remembered { id: id.to_string(), input: of_turn, output: None });
        }
        if let Some(owner) = owner.filter(|_| is_stored) {
            recipient.keep_response(Keeper {
                edge: edge.clone(),
                owner,
                subject: caller.storing_subject(),
                id,
                input,
            });
        }
    }
    into_chat(recipient, caller, &body, (translated, offer), held).await
}

/// Answers a turn with `generate: false`, from which the next one can continue.
pub(crate) async fn warm_up(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    body: Bytes,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let (earlier, _) = earlier(edge, recipient, caller, &body).await?;
    let (bytes, id, created) = (body.len() + earlier.bytes(), record.id.to_string(), record.started.0 / 1000);
    let parse = move |body: &[u8]| ResponsesRequest::warm_up(body, &id, &earlier, created);
    let WarmUp { model, events, input } =
        parse::read_as_large_as(&caller.tenant, bytes, &body, parse).await?;
    admit::model(&*edge.routing_table()?, caller, &model)?;
    if let Some(turn) = recipient.turn() {
        turn.own = Some(Remembered { id: record.id.to_string(), input, output: Some("[]".to_owned()) });
        turn.write(&events).await?;
    }
    record.complete();
    Ok(())
}

/// The responses that a request refers to: those that its WebSocket remembers, and those that its tenant keeps. And
/// whether it asks for a background response.
async fn earlier(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    body: &Bytes,
) -> Result<(Earlier, bool), Refusal> {
    let (mut references, mut earlier) =
        (parse::read(&caller.tenant, body, References::parse).await?, Earlier::default());
    for remembered in recipient.turn().map(|turn| std::mem::take(&mut turn.earlier)).unwrap_or_default() {
        let Remembered { id, input, output } = &*remembered;
        if references.previous.take_if(|previous| previous == id).is_some() {
            earlier.inputs.insert(id.clone(), input.clone().into());
        }
        if references.outputs.remove(id) {
            earlier.outputs.insert(id.clone(), output.clone().unwrap_or_default().into());
        }
    }
    if caller.keeps_files() {
        Box::pin(calls::responses::add_earlier(edge, caller, &references, &mut earlier)).await?;
    }
    let is_background = references.is_background;
    if let Some(owner) = caller.owner_of_responses() {
        edge.add_earlier_responses(&owner, caller, references, &mut earlier).await?;
    }
    Ok((earlier, is_background))
}

pub(crate) async fn message(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    id: RequestId,
    body: Bytes,
    held: &mut BodyBytes,
    purpose: Purpose,
) -> Result<Chat, Refusal> {
    let mut offer = None;
    if !caller.settings().tools.is_empty() {
        offer = Some(Box::pin(offer::for_request(edge, caller, &body, Wanted::in_message)).await?);
    }
    let offered = offer.clone();
    let translate =
        move |body: &[u8]| messages::translate_with(body, &id.to_string(), purpose, offered.as_deref());
    let translated = parse::read(&caller.tenant, &body, translate).await?;
    let offer = if purpose == Purpose::Respond { offer } else { None };
    into_chat(recipient, caller, &body, (translated, offer), held).await
}

/// With an offer, the recipient runs the rounds of its tools.
async fn into_chat(
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    original: &[u8],
    (translated, offer): (Translated, Option<Arc<Offer>>),
    held: &mut BodyBytes,
) -> Result<Chat, Refusal> {
    let Translated { chat, outline, translation, session, user } = translated;
    if chat.len() > BODY_BYTES_MAX {
        return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX });
    }
    held.grow(chat.len())?;
    let (unread, chat) = (chat.len() - outline.prompt.len(), Bytes::from(chat));
    if let Some(offer) = offer {
        recipient.rounds = Rounds::new(&translation, &offer, &chat, false).map(Box::new);
    }
    recipient.translate(translation);
    let view = parse::read_as_large_as(&caller.tenant, unread, &chat, |chat| {
        RequestView::with_outline(chat, outline)
    })
    .await?;
    let user = user.map(|user| UserId::from_name(&caller.tenant, &user));
    Ok(Chat { body: chat, view, session: prefix::session_in(original, session), user, job: None })
}

/// `POST /v1/messages/count_tokens`. Edges have no tokenizers, so this is what engines have counted for prompts of this
/// size. Anthropic calls its own count an estimate too.
pub(crate) async fn count_tokens(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    body: Bytes,
    held: &mut BodyBytes,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let Chat { body: chat, view, .. } =
        message(edge, recipient, caller, record.id, body, held, Purpose::Count).await?;
    let (_, model) = admit::model(&*edge.routing_table()?, caller, &view.model)?;
    let size = Size::measure(&chat, view.file_bytes());
    let tokens = edge.estimates.expected((model.version, &caller.tenant), size, None, 1).usual_prompt;
    recipient
        .write_json(200, record.request_id(), &[], format!(r#"{{"input_tokens":{tokens}}}"#).into())
        .await?;
    record.complete();
    Ok(())
}
