//! Turns requests of the Responses API and of Anthropic's API into chats, which is all that engines know. After that,
//! all that is written to the client is translated back.

use crate::Edge;
use crate::admit;
use crate::kept_responses::Keeper;
use crate::parse;
use crate::quota::estimate::Size;
use crate::recipient::Recipient;
use crate::refusal::Refusal;
use crate::refusal::stop::Stop;
use crate::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::request::prefix;
use crate::request_record::Record;
use crate::tenant_table::Caller;
use bytes::Bytes;
use openai::RequestView;
use openai::messages::{self, Purpose};
use openai::responses::{Earlier, References, ResponsesRequest};
use openai::translate::Translated;
use std::sync::Arc;
use types::RequestId;

/// Its body and view, and a hash of the session that the original names.
type Chat = (Bytes, RequestView, Option<u64>);

pub(crate) async fn response(
    edge: &Arc<Edge>,
    recipient: &mut Recipient<'_>,
    caller: &Caller,
    id: RequestId,
    body: Bytes,
    held: &mut BodyBytes,
) -> Result<Chat, Refusal> {
    let owner = caller.owner_of_responses();
    let earlier = match &owner {
        Some(owner) => {
            Some(edge.earlier_responses(owner, parse::read(&body, References::parse).await?).await?)
        }
        None => None,
    };
    let bytes = body.len() + earlier.as_ref().map_or(0, Earlier::bytes);
    held.grow(bytes)?;
    let parse = move |body: &[u8]| ResponsesRequest::parse(body, &id.to_string(), earlier.as_ref());
    let ResponsesRequest { translated, input_to_keep } = parse::read_as_large_as(bytes, &body, parse).await?;
    if let Some((owner, input)) = owner.zip(input_to_keep) {
        held.grow(input.len() + translated.chat.len())?;
        recipient.keep_response(Keeper { edge: edge.clone(), owner, id, input });
    }
    into_chat(recipient, &body, translated, held).await
}

pub(crate) async fn message(
    recipient: &mut Recipient<'_>,
    id: RequestId,
    body: Bytes,
    held: &mut BodyBytes,
    purpose: Purpose,
) -> Result<Chat, Refusal> {
    let translated =
        parse::read(&body, move |body| messages::translate(body, &id.to_string(), purpose)).await?;
    into_chat(recipient, &body, translated, held).await
}

async fn into_chat(
    recipient: &mut Recipient<'_>,
    original: &[u8],
    translated: Translated,
    held: &mut BodyBytes,
) -> Result<Chat, Refusal> {
    let Translated { chat, outline, translation, session } = translated;
    if chat.len() > BODY_BYTES_MAX {
        return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX });
    }
    held.grow(chat.len())?;
    recipient.translate(translation);
    let (unread, chat) = (chat.len() - outline.prompt.len(), Bytes::from(chat));
    let view =
        parse::read_as_large_as(unread, &chat, |chat| RequestView::with_outline(chat, outline)).await?;
    Ok((chat, view, prefix::session_in(original, session)))
}

/// `POST /v1/messages/count_tokens`. Edges have no tokenizers, so this is what engines have counted for prompts of this
/// size. Anthropic calls its own count an estimate too.
pub(crate) async fn count_tokens(
    edge: &Edge,
    recipient: &mut Recipient<'_>,
    caller: &Caller,
    body: Bytes,
    held: &mut BodyBytes,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let (chat, view, _) = message(recipient, record.id, body, held, Purpose::Count).await?;
    let (_, model) = admit::model(&*edge.routing_table()?, caller, &view.model)?;
    let size = Size::measure(&chat, view.file_bytes());
    let tokens = edge.estimates.expected((model.version, &caller.tenant), size, None, 1).usual_prompt;
    recipient
        .write_json(200, record.request_id(), &[], format!(r#"{{"input_tokens":{tokens}}}"#).into())
        .await?;
    record.complete();
    Ok(())
}
