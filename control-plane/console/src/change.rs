//! Drains, aborts a rollout, revokes a key. A page first shows the change with its command, and its form remembers the
//! state that the operator saw. The write is that of the command line, in the person's name, so voters apply levels and
//! approvals, and record it.

use crate::Console;
use crate::login::Visitor;
use crate::pages::with_status;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Form, Query, State};
use axum::response::Response;
use http::StatusCode;
use minijinja::value::Serde;
use minijinja::{Value, context};
use operator::drain::{DEFAULT_DURATION, is_replica};
use operator::resources::find;
use operator::{Applied, Cluster, Error, Plan, Resources, audit, moment, rollout};
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use terminal::text::quoted;
use tokio::time::timeout;
use types::intent::{Drain, DrainScope, Key, Reason, Resource, ResourceId, Rollout};
use types::{KeyId, ModelName, UnixMs};

/// `?drain=eu-west`
#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Change {
    Drain(DrainScope),
    Undrain(DrainScope),
    Abort(ModelName),
    Revoke(KeyId),
}

#[derive(Deserialize)]
pub(crate) struct Asked {
    #[serde(flatten)]
    change: Change,
}

#[derive(Deserialize)]
pub(crate) struct Confirmation {
    /// [`Change::mark`] when the page was shown.
    seen: u64,
    /// The end of a drain. It is fixed, because an approval is for one exact write.
    until: UnixMs,
    #[serde(default)]
    reason: String,
}

enum Outcome {
    Done(Applied),
    /// Another operator was faster.
    Overtaken,
}

pub(crate) async fn review(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    asked: Result<Query<Asked>, QueryRejection>,
) -> Response {
    let Ok(Query(Asked { change })) = asked else {
        return console.missing(&visitor, "this address names no region, node, rollout or key".to_owned());
    };
    let cluster = console.site.cluster(visitor.person.as_ref());
    let known = match change.read(&cluster).await {
        Ok(known) => known,
        Err(error) => return failed(&console, &visitor, &change, None, &error),
    };
    let form = Confirmation {
        seen: change.mark(&known),
        until: moment::from_now(DEFAULT_DURATION),
        reason: String::new(),
    };
    let is_needless = form.seen == 0 && !matches!(change, Change::Drain(_));
    let warnings = warnings(&cluster, &change.plan(&known, &form).unwrap_or_default()).await;
    let more = context! {
        stage => if is_needless { "needless" } else { "review" },
        warnings,
        tenant => find::<Key>(&known, &change.id()).map(|key| key.tenant.as_str()),
    };
    page(&console, &visitor, &change, Some(&form), more)
}

/// The clients that a change would hurt. A review that fails must not keep an operator from mending a fault.
pub(crate) async fn warnings(cluster: &Cluster, plan: &Plan) -> Vec<String> {
    match operator::review::stranded_by(cluster, plan).await {
        Ok(stranded) => stranded.warnings(),
        Err(why) => vec![format!("it is unknown which clients this affects: {why}")],
    }
}

pub(crate) async fn make(
    State(console): State<Arc<Console>>,
    visitor: Visitor,
    Query(Asked { change }): Query<Asked>,
    Form(form): Form<Confirmation>,
) -> Response {
    let cluster = console.site.cluster(visitor.person.as_ref());
    let outcome = change.make(&cluster, &form).await;
    console.cluster_cache.expire();
    match outcome {
        Ok(Outcome::Done(applied)) => page(
            &console,
            &visitor,
            &change,
            Some(&form),
            context! { stage => "done", applied => Serde(applied) },
        ),
        Ok(Outcome::Overtaken) => {
            let id = change.id();
            let [put, deleted] = ["put", "delete"].map(|verb| format!("{verb} {id}"));
            let last = timeout(READ_MAX, audit::find(&cluster, |what| what == put || what == deleted)).await;
            let more = context! { stage => "overtaken", last => Serde(last.ok().flatten()) };
            with_status(StatusCode::CONFLICT, page(&console, &visitor, &change, Some(&form), more))
        }
        Err(error) => failed(&console, &visitor, &change, Some(&form), &error),
    }
}

impl Change {
    fn id(&self) -> ResourceId {
        match self {
            Self::Drain(scope) | Self::Undrain(scope) => ResourceId::Drain(scope.clone()),
            Self::Abort(model) => ResourceId::Rollout(model.clone()),
            Self::Revoke(key) => ResourceId::Key(*key),
        }
    }

    /// The noun and verb of its command, and what it is about.
    fn words(&self) -> (&'static str, &'static str, String) {
        let noun =
            |scope: &DrainScope| if matches!(scope, DrainScope::Region(_)) { "region" } else { "node" };
        match self {
            Self::Drain(scope) => (noun(scope), "drain", scope.to_string()),
            Self::Undrain(scope) => (noun(scope), "undrain", scope.to_string()),
            Self::Abort(model) => ("rollout", "abort", model.to_string()),
            Self::Revoke(key) => ("key", "revoke", key.to_string()),
        }
    }

    /// Fails if the place of a drain does not exist.
    async fn read(&self, cluster: &Cluster) -> operator::Result<Resources> {
        let place = match self {
            Self::Drain(DrainScope::Region(it)) | Self::Undrain(DrainScope::Region(it)) => {
                Some(ResourceId::Region(it.clone()))
            }
            Self::Drain(DrainScope::Node(it)) | Self::Undrain(DrainScope::Node(it)) => {
                Some(ResourceId::Node(it.clone()))
            }
            Self::Abort(_) | Self::Revoke(_) => None,
        };
        let id = self.id();
        let ids = Vec::from_iter(place.iter().chain([&id]));
        let cause =
            "the control plane has no leader or does not respond, so nothing can be changed".to_owned();
        let read = timeout(READ_MAX, cluster.read_ids(&ids)).await;
        let known = read.map_err(|_| Error::Unavailable { cause, uncertain: None })??;
        match (place.filter(|place| !known.contains_key(place)), self) {
            (Some(place), Self::Drain(scope) | Self::Undrain(scope))
                if !is_replica(cluster, scope).await? =>
            {
                Err(Error::NotFound(place))
            }
            _ => Ok(known),
        }
    }

    /// Changes when another operator changes the same thing; 0 if it does not exist. A rollout stays the same while the
    /// leader takes its steps.
    fn mark(&self, known: &Resources) -> u64 {
        match find::<Rollout>(known, &self.id()) {
            Some(rollout) if rollout.is_active() => rollout.started_unix_ms.0,
            Some(_) => 0,
            None => known.get(&self.id()).map_or(0, |stored| stored.revision.0),
        }
    }

    fn plan(
        &self,
        known: &Resources,
        Confirmation { until, reason, .. }: &Confirmation,
    ) -> operator::Result<Plan> {
        let reason = reason.trim().to_owned();
        match self {
            Self::Drain(_)
                if *until <= moment::now() || *until > moment::from_now(DEFAULT_DURATION + SKEW) =>
            {
                Err(operator::error::Invalid::Request("this form is too old; open it again".to_owned())
                    .into())
            }
            Self::Drain(scope) => Ok(Plan::put(
                known,
                [Resource::Drain(Drain {
                    scope: scope.clone(),
                    reason,
                    until_unix_ms: Some(*until),
                    pod: matches!(scope, DrainScope::Node(it) if !known.contains_key(&ResourceId::Node(it.clone()))),
                })],
            )),
            Self::Undrain(_) | Self::Revoke(_) => Ok(Plan::remove(known.get(&self.id()))),
            Self::Abort(model) => rollout::Order::Abort { reason }.plan_from(known, model, moment::now()),
        }
    }

    async fn make(&self, cluster: &Cluster, form: &Confirmation) -> operator::Result<Outcome> {
        let is_race =
            |reason: &Reason| matches!(reason, Reason::Stale { .. } | Reason::Exists | Reason::NotFound);
        for _ in 0..ATTEMPTS_MAX {
            let known = self.read(cluster).await?;
            if self.mark(&known) != form.seen {
                break;
            }
            match operator::review::apply(cluster, &self.plan(&known, form)?).await {
                Err(Error::Rejected(faults)) if faults.iter().any(|fault| is_race(&fault.reason)) => {}
                applied => return applied.map(Outcome::Done),
            }
        }
        Ok(Outcome::Overtaken)
    }
}

fn failed(
    console: &Console,
    visitor: &Visitor,
    change: &Change,
    form: Option<&Confirmation>,
    error: &Error,
) -> Response {
    let (status, stage) = match error {
        Error::AwaitsApproval { .. } => (StatusCode::ACCEPTED, "waiting"),
        Error::PermissionDenied(_) => (StatusCode::FORBIDDEN, "failed"),
        Error::NotFound(_) => (StatusCode::NOT_FOUND, "failed"),
        Error::Unavailable { uncertain: Some(_), .. } => (StatusCode::SERVICE_UNAVAILABLE, "uncertain"),
        Error::Unavailable { .. } => (StatusCode::SERVICE_UNAVAILABLE, "failed"),
        _ => (StatusCode::UNPROCESSABLE_ENTITY, "failed"),
    };
    let approval = if let Error::AwaitsApproval { id } = error { Some(id.as_str()) } else { None };
    with_status(
        status,
        page(console, visitor, change, form, context! { stage, approval, problem => error.to_string() }),
    )
}

fn page(
    console: &Console,
    visitor: &Visitor,
    change: &Change,
    form: Option<&Confirmation>,
    more: Value,
) -> Response {
    let (noun, verb, target) = change.words();
    let reason = form.map_or("", |form| form.reason.trim());
    let option = if reason.is_empty() { String::new() } else { format!(" --reason={}", quoted(reason)) };
    let content = context! {
        noun, verb, reason, option, command => format!("rhumb {noun} {verb} {}", quoted(&target)), target,
        seen => form.map(|form| form.seen), until => form.map(|form| form.until.0), ..more
    };
    console.page("change.html", visitor, &[], content)
}

/// Long enough for an election.
const READ_MAX: Duration = Duration::from_secs(5);
/// The form may come from another voter.
const SKEW: Duration = Duration::from_secs(300);
/// The leader may take a step of a rollout between the read and the write.
const ATTEMPTS_MAX: usize = 3;
