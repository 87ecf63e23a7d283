//! `rhumb cluster ca`: revokes certificates, and changes the authority that signs them.

use crate::commands::change::approved;
use crate::commands::{ClusterOptions, context};
use crate::host::found::external;
use anyhow::{Context, bail};
use clap::Subcommand;
use client::operator::access::RotationStep;
use client::operator::processes::ProcessStatus;
use identity::trusted::pin_of;
use identity::{Authority, Role};
use operator::cluster::call;
use operator::hosts::Hosts;
use operator::{Cluster, access, api_token, cluster_version, invitation, member, moment};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use terminal::confirm::confirm;
use terminal::failure::Problems;
use terminal::say;
use time::OffsetDateTime;
use types::ClusterVersion;
use types::access::{Holder, Invitation, Order, Record};

#[derive(Debug, Subcommand)]
pub enum Certificate {
    /// Revoke a lost certificate, with all its renewals; connections that it has opened end within a second
    #[command(aliases = ["remove", "delete"])]
    Revoke {
        /// ROLE/REGION/HOST or operator/NAME
        holder: Holder,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Replace the CA, while everything runs
    ///
    /// All hosts get new certificates, and so do you. Other operators need a new token afterwards, and so do hosts that
    /// do not run. Tokens that are still valid are withdrawn. If this is interrupted, run it again.
    RotateAuthority {
        /// Directory with ca.pem and ca-key.pem of your own CA [default: a new one]
        #[arg(long, value_name = "DIR")]
        authority: Option<PathBuf>,
        /// Let the tokens of hosts and operators go on working; not after the theft of an admin's credentials
        #[arg(long)]
        keep_tokens: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Certificate {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Revoke { holder, at } => revoke(&at, holder).await,
            Self::RotateAuthority { authority, keep_tokens, yes, at } => {
                rotate(authority, keep_tokens, yes, &at).await
            }
        }
    }
}

pub async fn revoke(at: &ClusterOptions, holder: Holder) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let is_known = access::has_joined(&cluster, &holder).await?;
    let order = Order::Revoke(holder.clone());
    approved(|| cluster.order(&order)).await?;
    if !is_known {
        say!(
            "note: {holder} never used a token; unless its certificate was issued with the CA's key, check the name"
        );
    }
    if matches!(holder, Holder::Process(Role::ControlPlane, _)) {
        say!(
            "note: a voter's disk has the CA's key; if that is lost too, run `rhumb cluster ca rotate-authority`"
        );
    }
    let records = cluster.access().await.unwrap_or_default();
    let token = records.iter().find_map(|record| match (record, &holder) {
        (Record::Host(host), Holder::Process(_, name)) if host.name == *name => host.token,
        _ => None,
    });
    let is_valid =
        |token: &_| records.iter().any(|it| matches!(it, Record::Invitation(it) if it.digest == *token));
    if let Some(id) = token.filter(is_valid).map(|token| token.short()) {
        say!(
            "note: the host can join again with the token that it has used; if that is lost too, run `rhumb access token withdraw {id}`"
        );
    }
    let again = match &holder {
        Holder::Operator(name) => format!("`rhumb access operator invite {name}`"),
        Holder::Process(_, host) => format!("`rhumb host invite --host {host}`"),
    };
    at.output.print(&order, || format!("the certificates of {holder} are revoked; {again} gives new ones\n"))
}

async fn rotate(
    external_dir: Option<PathBuf>,
    keeps_tokens: bool,
    yes: bool,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let (path, now) = (at.context.file()?, OffsetDateTime::now_utc());
    let cluster = context::connect(&path).await?;
    let (operator, own) = (cluster.operator(), cluster.operator().dialer().identity());
    let name = own.current().name().clone();
    let new = match external_dir {
        Some(dir) => external(&dir)?,
        None => Authority::create(&format!("{} {}", name.cluster, now.unix_timestamp()), now)?,
    };
    let pin = pin_of(new.certificate()).context("the CA is malformed")?.to_string();
    let (hosts, awaited) = running_processes(&cluster).await?;
    let absent =
        hosts.0.iter().filter(|host| !host.missing.is_empty()).map(|host| format!("host {}", host.name));
    let others = access::operators(&cluster)
        .await?
        .into_iter()
        .filter(|it| it.name != name.name)
        .map(|it| format!("operator {}", it.name));
    let shut_out: Vec<String> = absent.chain(others).collect();
    if !shut_out.is_empty() {
        say!("these need a new token afterwards: {}", shut_out.join(", "));
    }
    if keeps_tokens && !cluster_version::is_at_least(&cluster, ClusterVersion::RUNS_UNATTENDED).await {
        bail!(
            "--keep-tokens needs cluster version {}; run `rhumb cluster raise-version`",
            ClusterVersion::RUNS_UNATTENDED
        );
    }
    let is_open =
        |it: &&Invitation| moment::now() < it.expires_unix_ms && (it.used < it.uses || it.standing.is_some());
    for token in invitation::list(&cluster).await?.iter().filter(|it| !keeps_tokens && is_open(it)) {
        say!("token {} for {} is withdrawn, unless you add --keep-tokens", token.digest.short(), token.grant);
    }
    if !confirm(
        &format!(
            "Replace the CA for {} processes? Those that `rhumb host list` does not show lose access.",
            awaited.len()
        ),
        yes,
    )? {
        return Ok(());
    }

    let key = new.key();
    for voter in operator.voters().now().iter() {
        approved(|| call(operator.keep_authority(voter, new.certificate(), &key))).await?;
    }
    // The operator's own identity follows each step, so that an interruption does not lock the operator out.
    let step = async |step| {
        approved(|| call(operator.rotate(step, new.certificate()))).await?;
        for record in cluster.access().await? {
            if let Record::Trust(trust) = record {
                own.learn(&trust)?;
            }
        }
        context::store(&path, &own.current())
    };
    step(RotationStep::Trust).await?;
    until_all(&cluster, &awaited, "trust the new authority", |status| status.trusted.contains(&pin)).await?;
    step(RotationStep::Sign).await?;
    until_all(&cluster, &awaited, "have new certificates", |status| status.issuer == pin).await?;
    own.replace(
        client::renew::renew_by_use(operator.dialer(), &operator.voters().now())
            .await
            .context("no voter renews your certificate; run this again")?,
    );
    if own.current().is_superseded() {
        bail!("a voter still signs with the previous CA; run this again");
    }
    context::store(&path, &own.current())?;
    // A thief would only have to put the new pin into a token. Once more afterwards, for those that were issued in between.
    let withdraw_tokens = async || {
        for token in invitation::list(&cluster).await?.iter().filter(|_| !keeps_tokens) {
            cluster.order(&Order::Withdraw(token.digest.short())).await?;
        }
        anyhow::Ok(())
    };
    withdraw_tokens().await?;
    step(RotationStep::Finish).await?;
    until_all(&cluster, &awaited, "refuse the former authority", |status| status.trusted == [pin.as_str()])
        .await?;
    withdraw_tokens().await?;
    if !api_token::list(&cluster).await?.is_empty() {
        say!("note: API tokens stay valid; after a theft, check `rhumb access api-token list`");
    }
    say!("next: take a backup, because earlier ones have the previous CA");
    at.output.print(&serde_json::json!({ "pin": pin }), || format!("the CA is replaced; its pin is {pin}\n"))
}

/// Returns the hosts and their running processes. Fails unless all voters are among them.
///
/// It asks for a while: just after the last step of an interrupted rotation, processes connect to their voters again.
async fn running_processes(cluster: &Cluster) -> anyhow::Result<(Hosts, BTreeSet<Holder>)> {
    let members = member::list(cluster).await?.all;
    let deadline = Instant::now() + RECONNECT_MAX;
    loop {
        let hosts = Hosts::new(&cluster.access().await?, &cluster.operator().attendance().await);
        let running: BTreeSet<Holder> =
            hosts.processes().map(|(host, it)| Holder::Process(it.role, host.name.clone())).collect();
        let mut voters =
            members.iter().map(|member| format!("{}/{}/{}", Role::ControlPlane, member.region, member.name));
        let Some(silent) = voters.find(|voter| !voter.parse().is_ok_and(|voter| running.contains(&voter)))
        else {
            return Ok((hosts, running));
        };
        if Instant::now() > deadline {
            return Err(Problems::one(
                format!("{silent} does not respond"),
                "all voters must run; start it, or take it out with `rhumb host remove`",
            ));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

async fn until_all(
    cluster: &Cluster,
    awaited: &BTreeSet<Holder>,
    what: &str,
    is_done: impl Fn(&ProcessStatus) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + STEP_MAX;
    loop {
        let mut left = awaited.clone();
        let processes = cluster.operator().processes().await;
        for done in processes.into_iter().filter(|it| is_done(&it.status)) {
            left.remove(&Holder::Process(done.role, done.host));
        }
        let Some(first) = left.first() else {
            say!("all {} processes {what}", awaited.len());
            return Ok(());
        };
        if Instant::now() > deadline {
            let problem = format!(
                "{} processes do not {what} after {} s, such as {first}",
                left.len(),
                STEP_MAX.as_secs()
            );
            return Err(Problems::one(
                problem,
                "everything still works; `rhumb doctor` finds the cause, then run this again",
            ));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

const STEP_MAX: Duration = Duration::from_secs(120);
const ASK_EVERY: Duration = Duration::from_millis(500);
const RECONNECT_MAX: Duration = Duration::from_secs(3);
