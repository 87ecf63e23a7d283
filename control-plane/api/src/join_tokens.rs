//! Tokens with which hosts join.

use super::caller::{Administer, Caller};
use super::error::{Code, Result};
use super::input::{Body, Path, Query};
use super::output::{Page, PageSize};
use axum::Json;
use operator::error::Unknown;
use operator::join_token::{self, New, Row, Terms};
use schemars::JsonSchema;
use serde::Deserialize;
use state::State;
use types::access::Record;

#[derive(Deserialize, JsonSchema)]
pub(super) struct Id {
    id: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Selection {
    /// `next` of the previous page.
    after: Option<String>,
    #[serde(default)]
    limit: PageSize,
}

pub(super) async fn list(
    caller: Caller<Administer>,
    Query(Selection { after, limit }): Query<Selection>,
) -> Result<Json<Page<Row>>> {
    Ok(Json(caller.read(|state| {
        let rows = rows(state).filter(|row| Some(&row.id) > after.as_ref());
        Page::new(rows.map(|row| (row.id.clone(), row)), limit)
    })))
}

pub(super) async fn get(caller: Caller<Administer>, Path(Id { id }): Path<Id>) -> Result<Json<Row>> {
    let row = caller.read(|state| rows(state).find(|row| row.id == id));
    Ok(Json(row.ok_or_else(|| operator::Error::from(Unknown::JoinToken(id)))?))
}

pub(super) async fn create(caller: Caller<Administer>, Body(new): Body<New>) -> Result<Json<Row>> {
    Ok(Json(join_token::create(&caller.cluster(), &new).await?))
}

pub(super) async fn renew(
    caller: Caller<Administer>,
    Path(Id { id }): Path<Id>,
    Body(terms): Body<Terms>,
) -> Result<Json<Row>> {
    // A client that disconnects half way must not leave the token withdrawn.
    let renewed = tokio::spawn(async move { join_token::renew(&caller.cluster(), &id, terms).await });
    Ok(Json(renewed.await.map_err(|error| Code::Internal.because(error))??))
}

pub(super) async fn withdraw(caller: Caller<Administer>, Path(Id { id }): Path<Id>) -> Result<Json<Row>> {
    Ok(Json(join_token::withdraw(&caller.cluster(), &id).await?))
}

/// Ordered by id.
fn rows(state: &State) -> impl Iterator<Item = Row> {
    let records = state.access().records();
    records.filter_map(
        |record| if let Record::Invitation(it) = record { Row::from_invitation(it) } else { None },
    )
}
