//! Hosts and voters, and the versions that they run.

use super::caller::{Administer, Caller, Survey};
use super::error::{Code, Result};
use super::input::{Body, Query};
use axum::Json;
use operator::cluster_version::{self, Raised};
use operator::hosts::Hosts;
use operator::member::{self, Member};
use operator::upgrade::{self, Progress, Started, Upgrade};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::NodeKey;

/// The control plane.
#[derive(Serialize, JsonSchema)]
pub(super) struct Voters {
    cluster_version: u32,
    /// The newest cluster version that all voters support; null unless all respond.
    supported_version: Option<u32>,
    /// With those that have no vote yet.
    members: Vec<Health>,
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "MemberHealth")]
struct Health {
    #[serde(flatten)]
    member: Member,
    /// It responds, and has caught up.
    healthy: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Target {
    /// The version of the package in the apt source of the hosts.
    version: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewUpgrade {
    host: NodeKey,
    /// The version of the package in the apt source of the host.
    version: String,
}

pub(super) async fn list(caller: Caller<Survey>) -> Result<Json<Hosts>> {
    Ok(Json(Hosts::ask(&caller.cluster()).await.0))
}

pub(super) async fn voters(caller: Caller<Survey>) -> Result<Json<Voters>> {
    let cluster = caller.cluster();
    let (members, supported_version) =
        tokio::join!(member::list(&cluster), cluster_version::supported(&cluster));
    let members = members?.all.into_iter().map(|member| Health { healthy: member.is_healthy(), member });
    let cluster_version = caller.read(|state| state.version().number());
    Ok(Json(Voters { cluster_version, supported_version, members: members.collect() }))
}

pub(super) async fn plan_upgrade(
    caller: Caller<Administer>,
    Query(Target { version }): Query<Target>,
) -> Result<Json<Upgrade>> {
    check_version(&version)?;
    Ok(Json(upgrade::plan(&caller.cluster(), &version, &[]).await?))
}

pub(super) async fn start_upgrade(
    caller: Caller<Administer>,
    Body(NewUpgrade { host, version }): Body<NewUpgrade>,
) -> Result<Json<Started>> {
    check_version(&version)?;
    let cluster = caller.cluster();
    // It fails for a host that is unknown, or not packaged.
    upgrade::plan(&cluster, &version, std::slice::from_ref(&host)).await?;
    Ok(Json(upgrade::start(&cluster, &host, &version, SETTLE_TIMEOUT).await?))
}

pub(super) async fn check_upgrade(
    caller: Caller<Survey>,
    Body(started): Body<Started>,
) -> Result<Json<Progress>> {
    Ok(Json(started.progress(&caller.cluster()).await))
}

pub(super) async fn raise_version(caller: Caller<Administer>) -> Result<Json<Raised>> {
    Ok(Json(cluster_version::raise(&caller.cluster()).await?))
}

fn check_version(version: &str) -> Result<()> {
    let bad = || Code::InvalidValue.because("version: must be the version of a package, such as 0.2.0");
    daemon::package::is_version(version).then_some(()).ok_or_else(bad)
}

/// Shorter than the timeouts of HTTP clients, which repeat the request instead.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
