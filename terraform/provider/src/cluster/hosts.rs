//! `rhumb_cluster`: who votes and which version runs. Hosts found, join and upgrade on their own; this waits for them.

use super::TO_DESTROY;
use super::guard::{self, Health};
use super::upgrade::{self, Host};
use super::wait::{TIMEOUT, Wait};
use crate::protocol::{Attribute, Change, Diagnostic, Plan, Resource, Result, Schema, Type, Value};
use crate::provider::Provider;
use async_trait::async_trait;
use http::Method;
use operator::moment;
use serde::Deserialize;
use std::collections::BTreeSet;
use std::time::Duration;
use types::{NodeKey, UnixMs};

pub(super) struct Cluster;

#[derive(Deserialize)]
struct Voters {
    cluster_version: u64,
    supported_version: Option<u64>,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    region: String,
    name: String,
    votes: bool,
    healthy: bool,
}

#[async_trait]
impl Resource for Cluster {
    fn schema(&self) -> Schema {
        let voters =
            "By `REGION/NAME`, the id of each voter's instance, which is unknown while a plan replaces it.";
        let raise =
            "Raises the cluster version once all hosts run `version`. No rollback is possible after that.";
        Schema::new(
            "Waits for the voters, upgrades hosts, and stops plans that endanger the majority.",
            [
                Attribute::required("version", Type::String, "Of the package that all hosts run."),
                Attribute::required("voters", Type::map(Type::String), voters),
                Attribute::optional("raise_cluster_version", Type::Bool, raise),
                Attribute::optional(
                    "timeout",
                    Type::String,
                    "For the voters, and for each host. Default: `30m`.",
                ),
                Attribute::computed("cluster_version", Type::Number, "The version of what voters store."),
            ],
        )
    }

    fn validate(&self, config: &Value) -> Result<()> {
        let version = |text: &str| {
            daemon::package::is_version(text).then_some(()).ok_or("must be that of a package, such as 0.2.0")
        };
        super::parsed(config, "version", version)?;
        let voters = names(config);
        if let Some(bad) = voters.iter().find(|name| name.parse::<NodeKey>().is_err()) {
            return Err(Diagnostic::invalid("voters", format!("{bad:?} is not REGION/NAME")));
        }
        if matches!(config["voters"], Value::Map(_)) && voters.len().is_multiple_of(2) {
            let why =
                format!("{} is an even number, which adds no safety; use three or five voters", voters.len());
            return Err(Diagnostic::invalid("voters", why));
        }
        timeout(config).map(drop)
    }

    fn outlasts_the_cluster(&self) -> bool {
        true
    }

    async fn plan(
        &self,
        provider: &Provider,
        Plan { prior, planned, warnings, .. }: &mut Plan,
    ) -> Result<()> {
        if prior.is_null() || planned.is_null() {
            return Ok(());
        }
        warnings.extend(token_expires(provider).await);
        if planned != prior {
            planned.set("cluster_version", Value::Unknown);
        }
        // An id that is known and new belongs to an instance that an earlier apply has replaced already.
        let with = |id: Value| {
            names(prior).into_iter().filter(|name| planned["voters"][name.as_str()] == id).collect()
        };
        let change = guard::Change { replaced: with(Value::Unknown), dropped: with(Value::Null) };
        if change.replaced.is_empty() && change.dropped.is_empty() {
            return Ok(());
        }
        let health = async { Ok(provider.api()?.get::<Voters>("/voters").await?.health()) }.await;
        let cause = health.as_ref().err().map(|it: &Diagnostic| format!("{}: {}", it.summary, it.detail));
        warnings.extend(
            cause.iter().map(|cause| Diagnostic::new("cannot check that the other voters run", cause)),
        );
        guard::check(&change, health.as_ref().ok()).map_err(|why| {
            let detail =
                format!("This plan is stopped: {why}. {TO_DESTROY}\n\n{}", cause.unwrap_or_default());
            Diagnostic::new("the control plane could lose its majority", detail.trim_end()).at("voters")
        })
    }

    async fn read(&self, provider: &Provider, state: &Value) -> Result<Value> {
        let (api, mut now) = (provider.api()?, state.clone());
        let (voters, hosts): (Voters, Vec<Host>) = (api.get("/voters").await?, api.get("/hosts").await?);
        let wanted = state["version"].as_str().unwrap_or_default();
        let versions = BTreeSet::from_iter(hosts.iter().flat_map(|host| host.versions(wanted)));
        // A list differs from every configuration, so half an upgrade can be finished or rolled back.
        if !versions.is_empty() {
            now.set("version", Vec::from_iter(versions).join(", "));
        }
        if state["raise_cluster_version"] == true.into() && voters.can_raise() {
            now.set("raise_cluster_version", false);
        }
        now.set("cluster_version", voters.cluster_version);
        Ok(now)
    }

    async fn create(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        self.update(provider, change).await
    }

    async fn update(&self, provider: &Provider, change: &mut Change) -> Result<()> {
        let Change { prior, planned, warnings, .. } = change;
        let (api, timeout, all) = (provider.api()?, timeout(planned)?, names(planned));
        let mut new = all.clone();
        new.retain(|name| planned["voters"][name.as_str()] != prior["voters"][name.as_str()]);
        let mut wait = Wait::new(provider, timeout);
        loop {
            let voters: Voters = wait.reach(|| api.get("/voters")).await?;
            let others = voters.health().into_keys().filter(|name| prior.is_null() && !all.contains(name));
            let others = others.map(|name| format!("{name} votes, but is not in `voters`"));
            let missing = Vec::from_iter(new.iter().filter_map(|name| voters.lack_of(name)).chain(others));
            if missing.is_empty() {
                break;
            }
            wait.pause(missing.join("; ")).await?;
        }
        upgrade::all(provider, planned["version"].as_str().unwrap_or_default(), timeout).await?;
        let mut wait = Wait::new(provider, timeout);
        let mut voters: Voters = wait.reach(|| api.get("/voters")).await?;
        if planned["raise_cluster_version"] == true.into() && voters.can_raise() {
            let hosts: Vec<Host> = api.get("/hosts").await?;
            if let Some(Host { name, .. }) = hosts.iter().find(|host| host.is_down()) {
                let why = format!(
                    "{name} is down, and may have an older version. Start or remove it, and apply again."
                );
                warnings.push(Diagnostic::new("the cluster version is not raised", why));
            } else {
                api.send::<serde_json::Value>(Method::POST, "/cluster-version/raise", None).await?;
                voters = api.get("/voters").await?;
            }
        }
        planned.set("cluster_version", voters.cluster_version);
        Ok(())
    }

    async fn delete(&self, _: &Provider, _: &mut Change) -> Result<()> {
        Ok(())
    }
}

impl Voters {
    fn health(&self) -> Health {
        self.members.iter().filter(|it| it.votes).map(|it| (it.full_name(), it.healthy)).collect()
    }

    /// Why it is not a healthy voter yet.
    fn lack_of(&self, name: &str) -> Option<String> {
        let members = Vec::from_iter(self.members.iter().filter(|it| it.full_name() == name));
        let lack = match members[..] {
            [] => "has not joined",
            [Member { healthy: false, .. }] => "does not respond, or has not caught up",
            [Member { votes: false, .. }] => "has no vote yet; new voters get theirs two at a time",
            [_] => return None,
            _ => "is taking over the vote of its previous instance",
        };
        Some(format!("{name} {lack}"))
    }

    fn can_raise(&self) -> bool {
        self.supported_version > Some(self.cluster_version)
    }
}

impl Member {
    fn full_name(&self) -> String {
        format!("{}/{}", self.region, self.name)
    }
}

/// A warning if the API token is about to expire. Terraform cannot renew it.
async fn token_expires(provider: &Provider) -> Option<Diagnostic> {
    #[derive(Deserialize)]
    struct Token {
        expires_unix_ms: UnixMs,
    }
    // Without a secret, the token is the user's own, and may be short-lived on purpose.
    provider.settings.secret.as_ref()?;
    let Token { expires_unix_ms } = provider.api().ok()?.get("/token").await.ok()?;
    let advice = "Create another with `rhumb access api-token create NAME --level admin --scope cluster --expires-in 1825d`, \
                  and set it as the provider's `token`.";
    let summary = format!("the provider's API token expires at {}", moment::shown(expires_unix_ms));
    (expires_unix_ms < moment::from_now(TOKEN_NOTICE)).then(|| Diagnostic::new(summary, advice))
}

fn names(object: &Value) -> BTreeSet<String> {
    object["voters"].entries().map(|(name, _)| name.to_owned()).collect()
}

fn timeout(object: &Value) -> Result<Duration> {
    Ok(super::parsed(object, "timeout", terminal::duration::parse_some)?.unwrap_or(TIMEOUT))
}

const TOKEN_NOTICE: Duration = Duration::from_secs(180 * 86_400);
