//! The transcripts of tenants, and their exports. No operation returns the text of a chat.

use super::caller::{Caller, ChangeTenants, ExportTranscripts, ReadTenants};
use super::error::{Code, Result};
use super::input::{Body, Path};
use axum::Json;
use operator::transcript::{self, BegunExport};
use operator::{Applied, review};
use schemars::JsonSchema;
use serde::Deserialize;
use types::admin::transcripts::{Export, ExportState, NewExport, TenantTranscripts};
use types::intent::{ExportName, Person};
use types::{Owner, StoredId, SubjectId, TenantName, UserId};

#[derive(Deserialize, JsonSchema)]
pub(super) struct TenantPath {
    name: TenantName,
}

/// The two parts of `export://OWNER/ID`.
#[derive(Deserialize, JsonSchema)]
pub(super) struct ExportPath {
    owner: Owner,
    id: StoredId,
}

/// Without a field, all transcripts of the tenant are erased.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TranscriptErasure {
    /// Only those of this subject of tokens.
    subject: Option<SubjectId>,
    /// Only those of requests with this `user`.
    user: Option<String>,
}

pub(super) async fn list(
    caller: Caller<ReadTenants>,
    Path(TenantPath { name }): Path<TenantPath>,
) -> Result<Json<TenantTranscripts>> {
    caller.check_tenant(&name)?;
    let mut found = transcript::list(&caller.cluster(), &name).await?;
    // A tenant does not learn where the operator's stores are.
    if caller.is_tenants() {
        found.exports.iter_mut().for_each(|export| export.location.clear());
        found.problems.fill("a store cannot be read".to_owned());
    }
    Ok(Json(found))
}

pub(super) async fn erase(
    caller: Caller<ChangeTenants>,
    Path(TenantPath { name }): Path<TenantPath>,
    Body(TranscriptErasure { subject, user }): Body<TranscriptErasure>,
) -> Result<Json<Applied>> {
    caller.check_change(&name)?;
    let person = match (subject, user) {
        (Some(_), Some(_)) => return Err(Code::InvalidRequest.because("give `subject` or `user`, not both")),
        (subject, None) => subject.map(Person::Subject),
        (None, Some(user)) => Some(Person::User(UserId::from_name(&name, user.as_bytes()))),
    };
    let cluster = caller.cluster();
    Ok(Json(review::apply(&cluster, &transcript::plan_erase(&cluster, &name, person).await?).await?))
}

pub(super) async fn export(
    caller: Caller<ExportTranscripts>,
    Body(new): Body<NewExport>,
) -> Result<Json<BegunExport>> {
    Ok(Json(transcript::begin_export(&caller.cluster(), &new).await?))
}

pub(super) async fn get_export(
    caller: Caller<ExportTranscripts>,
    Path(ExportPath { owner, id }): Path<ExportPath>,
) -> Result<Json<ExportState>> {
    Ok(Json(transcript::export_state(&caller.cluster(), &ExportName { owner, id }).await?))
}

pub(super) async fn delete_export(
    caller: Caller<ExportTranscripts>,
    Path(ExportPath { owner, id }): Path<ExportPath>,
) -> Result<Json<Export>> {
    let cluster = caller.cluster();
    let export = transcript::export(&cluster, &ExportName { owner, id }).await?;
    transcript::remove_export(&cluster, &export.name).await?;
    Ok(Json(export))
}
