//! Answers `/v1/moderations` with the guards of the tenant. That is free, and counts against its limits.

use super::screen::SEARCH_COST;
use crate::Edge;
use crate::base::parse;
use crate::base::quota::charge::ExpectedUse;
use crate::base::quota::estimate::{Expected, Size, Tokens};
use crate::base::refusal::Refusal;
use crate::base::refusal::stop::Stop;
use crate::features::guards::screen::checker::{GuardClient, GuardedText};
use crate::steps::admit;
use crate::steps::authorize::Authorized;
use crate::steps::recipient::Recipient;
use crate::steps::record::Record;
use bytes::Bytes;
use futures_util::future::try_join_all;
use guard::dialect::Side;
use guard::moderation::{self, Request};
use guard::source::Source;
use openai::BadRequest;
use serde_json::json;
use std::sync::Arc;
use types::intent::GuardMode;

pub(crate) const PATH: &str = "/v1/moderations";

/// Returns false if the request is passed through: it has no guard, or names a model of the tenant.
pub(crate) async fn answer(
    edge: &Arc<Edge>,
    recipient: &mut Recipient<'_>,
    caller: &Authorized,
    body: &Bytes,
    record: &mut Record<'_>,
) -> Result<bool, Stop> {
    if !caller.is_guarded(&edge.region) {
        return Ok(false);
    }
    let checker = GuardClient::new(edge, caller).await?;
    let masker = checker.clone();
    let read = parse::read_at_cost(&caller.tenant, SEARCH_COST, body, move |body| {
        let request = Request::parse(body)?;
        let mask_all = |texts: Vec<String>| texts.into_iter().map(|text| masked(&masker, text)).collect();
        let prompts: Result<Vec<_>, _> = request.texts().and_then(mask_all);
        Ok::<_, BadRequest>((request.model, prompts))
    });
    let (model, prompts) = read.await?;
    let table = edge.routing_table()?;
    if model.is_some_and(|model| admit::model(&table, caller, &model).is_ok()) {
        return Ok(false);
    }
    drop(table);
    let (prompts, size) = (prompts?, Size::measure(body, 0));
    let all = Tokens { prompt: size.tokens(), output: 0 };
    let tokens = Expected::exactly(all);
    let reservation = edge
        .reserve(caller, ExpectedUse { model: "", requests: 1, tokens, price: None })
        .await
        .map_err(Refusal::from)?;
    recipient.tell_limits(reservation.left());
    record.reserved(reservation, None, size, false);
    record.unbilled(all.prompt);
    let checks: Vec<_> = prompts.iter().map(|prompt| checker.scores(Side::Input, prompt)).collect();
    let verdicts = tokio::select! {
        verdicts = try_join_all(checks) => verdicts?,
        gone = recipient.gone() => return Err(gone.into()),
    };
    let response = moderation::response(record.request_id(), &checker.name(), &verdicts);
    recipient.write_json(200, record.request_id(), &[], response.into()).await?;
    record.complete();
    Ok(true)
}

/// The models of guards get a text as they would in a prompt.
fn masked(checker: &GuardClient, text: String) -> Result<GuardedText, BadRequest> {
    let mut text = GuardedText::new(Source::json(json!({ "input": text }).to_string()));
    let acting = checker.guards.iter().filter(|known| known.guard.input == GuardMode::Block);
    text.masked = checker.search(&Vec::from_iter(acting.cloned()), true, &text)?.masked.map(Source::json);
    Ok(text)
}
