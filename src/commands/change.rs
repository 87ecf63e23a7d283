//! The steps of a change: names the clients that it hurts, waits for a second operator, writes, and names the edges that do not use it yet.

use crate::commands::ClusterOptions;
use operator::difference::Action;
use operator::places::Stranded;
use operator::plan::Unconfirmed;
use operator::{Cluster, Error, Plan, Result};
use serde::Serialize;
use std::fmt::Display;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use terminal::confirm::confirm;
use terminal::say;
use types::access::Order;
use types::intent::{Kind, ResourceId, Revision};

/// What `--json` prints of a change: its own fields, and the edges that do not use it yet.
#[derive(Debug, Serialize)]
pub struct Confirmed<T> {
    #[serde(flatten)]
    pub change: T,
    pub unconfirmed_edges: Vec<Unconfirmed>,
}

/// What `--json` prints of a removal.
#[derive(Debug, Serialize)]
pub struct Removed {
    pub id: ResourceId,
    /// Null if there was nothing to remove.
    pub revision: Option<Revision>,
}

/// What `--json` prints of a change that can take a last place away.
#[derive(Debug, Serialize)]
pub struct Reviewed<T> {
    #[serde(flatten)]
    pub change: T,
    #[serde(skip_serializing_if = "Stranded::is_empty")]
    pub stranded: Stranded,
}

/// Names the models and tenants that would lose their last place, and the data that would be hidden or erased.
pub async fn review(cluster: &Cluster, plan: &Plan) -> Stranded {
    warn_of_engines(plan);
    let stranded = operator::review::stranded_by(cluster, plan).await;
    let stranded = stranded
        .inspect_err(|why| say!("note: cannot tell which clients this affects: {why}"))
        .unwrap_or_default();
    stranded.warnings().iter().for_each(|warning| say!("warning: {warning}"));
    stranded
}

pub fn warn_of_engines(plan: &Plan) {
    for warning in operator::deployment::engine_warnings(plan) {
        say!("warning: {warning}");
    }
}

/// For commands that otherwise ask nothing: a person must confirm the harm, and a script goes on with the warning.
pub fn accepts(stranded: &Stranded, yes: bool) -> anyhow::Result<bool> {
    confirm("Do it anyway?", yes || stranded.is_empty() || !std::io::stdin().is_terminal())
}

/// Repeats a call until a second operator has approved it, if it needs that.
pub async fn approved<T>(call: impl AsyncFn() -> Result<T>) -> Result<T> {
    let (began, timeout, mut is_told) = (Instant::now(), approval_timeout(), false);
    loop {
        match call().await {
            Err(Error::AwaitsApproval { id }) if began.elapsed() < timeout => {
                if !std::mem::replace(&mut is_told, true) {
                    say!(
                        "waiting for a second operator to run `rhumb access approval give {id}`; Ctrl-C gives up"
                    );
                }
            }
            result => return result,
        }
        tokio::time::sleep(APPROVAL_POLL_INTERVAL).await;
    }
}

/// Writes a plan that is not empty.
pub async fn write(cluster: &Cluster, plan: &Plan) -> Result<Revision> {
    approved(|| cluster.write(plan.changes(), plan.expects_shrink)).await
}

/// What tells `create` from `set`: it fails if the resource exists.
pub async fn ensure_new(at: &ClusterOptions, id: ResourceId) -> anyhow::Result<()> {
    let known = at.connect().await?.read_ids_and_kinds(&[&id], &[]).await?;
    if known.contains_key(&id) {
        let set = format!("rhumb {} set", id.kind());
        return Err(terminal::failure::Problems::one(
            format!("{id} already exists"),
            format!("`{set}` changes it"),
        ));
    }
    Ok(())
}

/// Shows and writes a plan, or says that `subject` is up to date.
pub async fn set(cluster: &Cluster, plan: &Plan, subject: impl Display) -> Result<Option<Revision>> {
    if plan.is_empty() {
        say!("nothing to do: {subject} is up to date");
        return Ok(None);
    }
    say!("{plan}");
    let revision = write(cluster, plan).await?;
    say!("changed at revision {revision}");
    Ok(Some(revision))
}

/// Asks, and then writes a plan that removes `id`.
pub async fn remove(
    at: &ClusterOptions,
    cluster: &Cluster,
    plan: &Plan,
    id: ResourceId,
    yes: bool,
) -> anyhow::Result<()> {
    if !confirm("Remove it?", yes)? {
        return Ok(());
    }
    let revision = write(cluster, plan).await?;
    say!("removed {id} at revision {revision}");
    let unconfirmed_edges = unconfirmed(cluster, plan, Some(revision)).await;
    let change = Removed { id, revision: Some(revision) };
    at.output.print(&Confirmed { change, unconfirmed_edges }, String::new)
}

/// Like [`remove`], for a plan that could not be made if the resource is gone already.
pub async fn remove_unless_gone(
    at: &ClusterOptions,
    cluster: &Cluster,
    plan: operator::Result<Plan>,
    id: ResourceId,
    yes: bool,
) -> anyhow::Result<()> {
    let plan = match plan {
        Err(gone @ operator::Error::NotFound(_)) => return removed_before(at, cluster, gone, id).await,
        plan => plan?,
    };
    cluster.check(&plan).await?;
    say!("{plan}");
    review(cluster, &plan).await;
    remove(at, cluster, &plan, id, yes).await
}

/// Gives an order, and says that it is done.
pub async fn order(at: &ClusterOptions, order: &Order, done: &str) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let result = approved(|| cluster.order(order)).await;
    let is_removal = matches!(order, Order::Withdraw(_) | Order::RevokeApiToken(_));
    match result {
        Err(error @ Error::Conflict(_)) if is_removal => {
            done_before(&cluster, error, &order.to_string()).await?;
        }
        result => result?,
    }
    at.output.print(order, || format!("{done}\n"))
}

/// Returns `error`, which says that something does not exist, unless the audit log has its removal as `what`.
pub async fn done_before(cluster: &Cluster, error: Error, what: &str) -> Result<()> {
    let entry = operator::audit::find(cluster, |it| it == what).await.ok_or(error)?;
    say!("nothing to do: {} has done this on {}", entry.by, operator::moment::shown(entry.unix_ms));
    Ok(())
}

/// The same for a resource, with the output of a removal.
pub async fn removed_before(
    at: &ClusterOptions,
    cluster: &Cluster,
    error: Error,
    id: ResourceId,
) -> anyhow::Result<()> {
    done_before(cluster, error, &format!("delete {id}")).await?;
    at.output.print(
        &Confirmed { change: Removed { id, revision: None }, unconfirmed_edges: Vec::new() },
        String::new,
    )
}

fn approval_timeout() -> Duration {
    let Ok(text) = std::env::var(APPROVAL_VARIABLE) else { return APPROVAL_TIMEOUT };
    let parsed = if text == "0" { Ok(Duration::ZERO) } else { terminal::duration::parse(&text) };
    parsed
        .inspect_err(|bad| say!("note: {APPROVAL_VARIABLE} is ignored, because it {bad}"))
        .unwrap_or(APPROVAL_TIMEOUT)
}

/// Waits briefly for all connected edges, and names those that do not use a plan. An edge without a connection goes on
/// with what it knows, so it may still accept a revoked key.
pub async fn unconfirmed(cluster: &Cluster, plan: &Plan, revision: Option<Revision>) -> Vec<Unconfirmed> {
    let edges = cluster.confirmed(plan, revision).await.unconfirmed_edges;
    let is_revocation =
        plan.differences.iter().all(|it| it.action == Action::Remove && it.id.kind() == Kind::Key);
    for edge in edges.iter().take(NAMED_MAX) {
        say!("{}", render(edge, if is_revocation { "rejects the key" } else { "follows" }));
    }
    if edges.len() > NAMED_MAX {
        say!("{} more edges have not confirmed it; `--json` lists all", edges.len() - NAMED_MAX);
    }
    edges
}

fn render(Unconfirmed { edge, rejected, outdated, silent_seconds, .. }: &Unconfirmed, later: &str) -> String {
    if *outdated {
        return format!(
            "{edge} runs an older release, which ignores suspensions, the models of tenants and private models, and rejects guarded tenants; upgrade it"
        );
    }
    if *rejected {
        return format!(
            "{edge} has rejected it or an earlier change, and keeps its previous state until it accepts one; its log says why"
        );
    }
    let silent = match silent_seconds {
        0..120 => format!("{silent_seconds} s"),
        120..7_200 => format!("{} min", silent_seconds / 60),
        _ => format!("{} h", silent_seconds / 3_600),
    };
    format!("{edge} has not confirmed it; last heard {silent} ago; it {later} once it is connected again")
}

const APPROVAL_VARIABLE: &str = "RHUMB_APPROVAL_TIMEOUT";
/// A little less than a request for approval lasts.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(55 * 60);
const APPROVAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
const NAMED_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edge_is_named_with_the_time_since_it_was_heard() {
        let edge = |silent_seconds, rejected| Unconfirmed {
            edge: "ap-south/e1".parse().unwrap(),
            connected: false,
            rejected,
            outdated: false,
            silent_seconds,
        };
        let expected = "ap-south/e1 has not confirmed it; last heard 40 s ago; \
                        it rejects the key once it is connected again";
        assert_eq!(render(&edge(40, false), "rejects the key"), expected);
        assert!(render(&edge(150, false), "follows").contains("last heard 2 min ago; it follows"));
        assert!(render(&edge(7_200, false), "follows").contains("last heard 2 h ago"));
        assert!(render(&edge(0, true), "follows").contains("has rejected it"));
    }
}
