//! Turns requests of the Responses API and of Anthropic's API into chats, which is all that engines know. From then on,
//! all that is written to the client is translated back.

use crate::Edge;
use crate::network::client::Client;
use crate::quota::estimate::Size;
use crate::request::admit;
use crate::request::body_bytes::{BODY_BYTES_MAX, BodyBytes};
use crate::request::receive;
use crate::request::refusal::Refusal;
use crate::request::stop::Stop;
use crate::request_record::Record;
use crate::tables::tenants::Caller;
use bytes::Bytes;
use openai::RequestView;
use openai::messages::{self, Purpose};
use openai::responses::ResponsesRequest;
use openai::translate::Translated;
use types::RequestId;

pub(crate) async fn response(
    client: &mut Client,
    id: RequestId,
    body: &Bytes,
    held: &mut BodyBytes,
) -> Result<Bytes, Refusal> {
    let request =
        receive::read(body, move |body| ResponsesRequest::parse(body, &id.to_string(), None)).await?;
    into_chat(client, request.translated, held)
}

pub(crate) async fn message(
    client: &mut Client,
    id: RequestId,
    body: &Bytes,
    held: &mut BodyBytes,
    purpose: Purpose,
) -> Result<Bytes, Refusal> {
    let translated =
        receive::read(body, move |body| messages::translate(body, &id.to_string(), purpose)).await?;
    into_chat(client, translated, held)
}

fn into_chat(client: &mut Client, translated: Translated, held: &mut BodyBytes) -> Result<Bytes, Refusal> {
    let Translated { chat, translation } = translated;
    if chat.len() > BODY_BYTES_MAX {
        return Err(Refusal::BodyTooLarge { max: BODY_BYTES_MAX });
    }
    held.grow(chat.len())?;
    client.translate(translation);
    Ok(chat.into())
}

/// `POST /v1/messages/count_tokens`. Edges have no tokenizers, so this is what engines have counted for prompts of this
/// size. Anthropic calls its own count an estimate too.
pub(crate) async fn count_tokens(
    edge: &Edge,
    client: &mut Client,
    caller: &Caller,
    record: &mut Record<'_>,
) -> Result<(), Stop> {
    let (body, mut held) = receive::body(client, BodyBytes::none(caller.entry.clone())?).await?;
    let chat = message(client, record.id, &body, &mut held, Purpose::Count).await?;
    let view = receive::read(&chat, RequestView::parse).await?;
    let (_, model) = admit::model(&*edge.routing_table()?, caller, &view.model)?;
    let tokens = edge.estimates.expected(model.version, Size::of_json(&chat), None, 1).usual_prompt;
    client.answer_json(200, record.request_id(), format!(r#"{{"input_tokens":{tokens}}}"#).into()).await?;
    record.complete();
    Ok(())
}
