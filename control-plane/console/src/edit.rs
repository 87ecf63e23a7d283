//! Creates and changes tenants and keys, in three steps: a [`form`], a review with the changes and their command, and the
//! write. That is the write of the command line, in the person's name, so voters apply levels and approvals, and record
//! it.
//!
//! The console keeps nothing between the steps. Each builds the [`draft`] again from what the browser sends.

mod draft;
mod form;

use crate::Console;
use crate::login::{Visitor, random};
use crate::pages::with_status;
use axum::extract::rejection::QueryRejection;
use axum::extract::{self, Query, State};
use axum::response::Response;
use draft::{Draft, Edit};
use form::Form;
use http::StatusCode;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::error::Invalid;
use operator::{Cluster, Error, moment};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};
use types::intent::{Reason, Revision};
use types::{ApiKey, UnixMs};

#[derive(Deserialize)]
pub(crate) struct Asked {
    #[serde(flatten)]
    edit: Edit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Form,
    Review,
    Confirm,
}

/// What stays the same from the first page on. An approval is for one exact write, so a repetition must not draw again.
struct Opened {
    at: UnixMs,
    nonce: String,
    /// The revision that the operator has seen; `None` on the first page, and for what is new.
    seen: Option<Revision>,
}

pub(crate) async fn open(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    asked: Result<Query<Asked>, QueryRejection>,
) -> Response {
    let Ok(Query(Asked { edit })) = asked else {
        return console.missing(&visitor, "this address names no tenant or key".to_owned());
    };
    let opened = Opened { at: moment::now(), nonce: random(), seen: None };
    respond(&console, &visitor, &edit, opened, Form::default(), Step::Form).await
}

pub(crate) async fn submit(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(Asked { edit }): Query<Asked>,
    extract::Form(typed): extract::Form<BTreeMap<String, String>>,
) -> Response {
    let text = |name: &str| typed.get(name).map_or("", String::as_str);
    let step = match text("step") {
        "confirm" => Step::Confirm,
        "review" => Step::Review,
        _ => Step::Form,
    };
    let opened = Opened {
        at: UnixMs(text("opened").parse().unwrap_or_default()),
        nonce: text("nonce").to_owned(),
        seen: Some(Revision(text("seen").parse().unwrap_or_default())),
    };
    respond(&console, &visitor, &edit, opened, Form::new(typed), step).await
}

pub(crate) fn status_of(error: &Error) -> StatusCode {
    match error {
        Error::AwaitsApproval { .. } => StatusCode::ACCEPTED,
        Error::PermissionDenied(_) => StatusCode::FORBIDDEN,
        Error::NotFound(_) | Error::Unknown(_) => StatusCode::NOT_FOUND,
        Error::Unavailable { .. } => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    }
}

async fn respond(
    console: &Console,
    visitor: &Visitor,
    edit: &Edit,
    opened: Opened,
    mut form: Form,
    step: Step,
) -> Response {
    let cluster = console.site.cluster(visitor.person.as_ref());
    let drafted = async {
        if moment::now().0.abs_diff(opened.at.0) > FORM_LASTS_MS {
            return Err(Invalid::Request("this form is too old; open it again".to_owned()).into());
        }
        edit.draft(&cluster, &mut form, opened.at, new_key(console, visitor, &opened)?).await
    };
    let (status, content) = match drafted.await {
        Err(error) => {
            (status_of(&error), context! { stage => "failed", problem => error.to_string(), back => TENANTS })
        }
        Ok(draft) => {
            let (status, outcome) = if opened.seen.is_some_and(|seen| seen != draft.revision) {
                (StatusCode::CONFLICT, context! { stage => "overtaken" })
            } else if step == Step::Form && form.has_inputs() {
                (StatusCode::OK, context! { stage => "form" })
            } else {
                carry_out(&cluster, &draft, &form, step).await.unwrap_or_else(|error| failed(&draft, &error))
            };
            let is_listed = draft.tenant.is_some() && !matches!(edit, Edit::NewTenant(_) | Edit::Delete(_));
            let is_created =
                matches!(edit, Edit::NewTenant(_)) && step == Step::Confirm && status == StatusCode::OK;
            let tenant = draft.tenant.as_ref().filter(|_| is_listed || is_created);
            let shared = context! {
                command => form.command(&draft.command),
                inputs => Serde(form.inputs()),
                state => context! { opened => opened.at.0, nonce => opened.nonce, seen => draft.revision.0 },
                back => tenant.map_or(TENANTS.to_owned(), |tenant| format!("{TENANTS}/{tenant}")),
                ..outcome
            };
            (status, shared)
        }
    };
    if step == Step::Confirm {
        console.cluster_cache.expire();
    }
    let is_harmful = matches!(edit, Edit::Suspend(_) | Edit::Delete(_));
    with_status(
        status,
        console.page("edit.html", visitor, &[], context! { title => edit.title(), is_harmful, ..content }),
    )
}

async fn carry_out(
    cluster: &Cluster,
    draft: &Draft,
    form: &Form,
    step: Step,
) -> operator::Result<(StatusCode, Value)> {
    form.check()?;
    let plan = draft.plan(cluster).await?;
    let changes = Vec::from_iter(plan.to_string().lines().map(str::to_owned));
    if plan.is_empty() {
        return Ok((StatusCode::OK, context! { stage => "needless" }));
    }
    if step != Step::Confirm {
        cluster.check(&plan).await?;
        let warnings = crate::change::warnings(cluster, &plan).await;
        return Ok((
            StatusCode::OK,
            context! { stage => "review", changes, warnings, effect => &draft.effect },
        ));
    }
    Ok(match operator::review::apply(cluster, &plan).await {
        Err(Error::AwaitsApproval { id }) => {
            (StatusCode::ACCEPTED, context! { stage => "waiting", changes, approval => id })
        }
        applied => {
            let secret = draft.new_key().map(ApiKey::reveal);
            (StatusCode::OK, context! { stage => "done", applied => Serde(applied?), secret })
        }
    })
}

fn failed(draft: &Draft, error: &Error) -> (StatusCode, Value) {
    let has = |is_meant: fn(&Reason) -> bool| matches!(error, Error::Rejected(faults) if faults.iter().any(|it| is_meant(&it.reason)));
    if let Some(key) =
        draft.new_key().filter(|_| has(|it| matches!(it, Reason::Exists | Reason::Removed { .. })))
    {
        return (StatusCode::CONFLICT, context! { stage => "repeated", key => key.id().to_string() });
    }
    if has(|it| matches!(it, Reason::Stale { .. })) {
        return (StatusCode::CONFLICT, context! { stage => "overtaken" });
    }
    let stage =
        if matches!(error, Error::Unavailable { uncertain: Some(_), .. }) { "uncertain" } else { "form" };
    (status_of(error), context! { stage, problem => error.to_string() })
}

/// The key that this form creates, if it creates one. It cannot be computed from the form, which browsers remember.
fn new_key(console: &Console, visitor: &Visitor, opened: &Opened) -> operator::Result<ApiKey> {
    static WITHOUT_LOGIN: LazyLock<String> = LazyLock::new(random);
    let secret =
        console.login.as_ref().map_or_else(|| Ok(WITHOUT_LOGIN.clone()), crate::login::Login::secret);
    let secret = secret.map_err(|cause| Error::Unavailable { cause, uncertain: None })?;
    let person = visitor.person.as_ref().map_or("", |person| person.name.as_str());
    let material = format!("{secret}\n{person}\n{}\n{}", opened.at.0, opened.nonce);
    let id = blake3::derive_key("rhumb 2026 id of a key from the console", material.as_bytes());
    let secret = blake3::derive_key("rhumb 2026 secret of a key from the console", material.as_bytes());
    Ok(ApiKey::from_random(std::array::from_fn(|at| id[at]), secret))
}

const TENANTS: &str = "/console/tenants";
/// A request for approval lasts for an hour, and so does its approval.
const FORM_LASTS_MS: u64 = 2 * 3_600_000;
