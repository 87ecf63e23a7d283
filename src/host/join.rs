//! `rhumb join`: joins this host to a cluster.

use super::enrol::Joiner;
use super::found::Founding;
use super::install::{self, Setup};
use super::layout::Layout;
use super::leave::{Membership, membership};
use super::options::OwnOptions;
use super::receipt::{self, Member, Receipt};
use super::{step, units, waiting};
use crate::commands::prepared::Prepared;
use crate::token::{self, Offer, TokenOptions, Voters};
use anyhow::anyhow;
use clap::Args;
use client::own_address::towards;
use client::{Dialer, Operator};
use identity::{Identity, Live, Role};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use terminal::failure::{Problems, TryLater, WrongUsage};
use terminal::options::Output;
use terminal::{duration, say};
use types::HostPort;
use types::access::join::{DIALLED, port};
use types::access::{Grant, Token};

#[derive(Debug, Args)]
pub struct Join {
    /// A voter of the cluster, or several with commas: IP addresses or host names, with the port unless it is 7001
    #[arg(value_parser = token::voter_addresses)]
    voter: Voters,
    #[command(flatten)]
    token: TokenOptions,
    #[command(flatten)]
    pub(super) own: OwnOptions,
    /// Accept no connections: the agent opens them to the edges itself
    #[arg(long, conflicts_with = "public_address")]
    dial_out: bool,
    /// Fail unless the token is for exactly these roles
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = super::options::role)]
    pub(super) roles: Option<Vec<Role>>,
    /// Keep trying for this long, for example until a voter has booted; then exit with 75
    #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
    pub(super) wait: Option<Duration>,
    /// Directory of `rhumb host invite --offline`. The host of its first voter founds the cluster, if all others wait to join
    #[arg(long, value_name = "DIR", requires = "wait")]
    pub(super) authority: Option<PathBuf>,
    /// Leave the cluster when this host powers off, but not when it reboots
    #[arg(long)]
    pub(super) leave_at_shutdown: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    pub(super) layout: Layout,
}

/// What the voters' addresses have led to.
enum Found {
    Cluster(Box<Offer>),
    /// There is none yet, and this host is to found it.
    Nothing(Prepared),
}

impl Join {
    #[tokio::main]
    pub async fn run(mut self) -> anyhow::Result<()> {
        self.own.dial_out = self.dial_out;
        let (member, new) = self.set_up(false).await?;
        self.start(&member, new.as_ref()).await
    }

    /// Returns the setup too if it is new. A host that `was_removed` may join under another name.
    pub(super) async fn set_up(&self, was_removed: bool) -> anyhow::Result<(Member, Option<Setup>)> {
        let (layout, token) = (&self.layout, self.token.read()?);
        layout.require_rights()?;
        Founding::clear_unfinished(layout)?;
        let others = json!({"token": token.secret.digest().short(), "roles": self.roles, "leave-at-shutdown": self.leave_at_shutdown});
        let asked = receipt::asked(&self.own, others)?;
        let before = Receipt::read(layout)
            .filter(|it| it.asked.get("token") == asked.get("token") && !self.claim_file(&token).exists());
        if let Some(receipt) = &before {
            receipt.compare(&asked)?;
            if !matches!(membership(&layout.configured(receipt.member.roles[0])?).await, Membership::Revoked)
            {
                say!("nothing to do: this host has joined as {}", receipt.member.host);
                return Ok((receipt.member.clone(), None));
            }
            say!("note: {} is no longer part of the cluster, so this host joins again", receipt.member.host);
        }
        let until = self.wait.and_then(|wait| Instant::now().checked_add(wait));
        let was_removed = was_removed || before.is_some();
        let setup = token::retry_for(self.wait, || self.attempt(token, was_removed, until)).await?;
        let receipt = Receipt::new(asked, &setup);
        setup.install(layout, Some(&receipt))?;
        step("joined", format!("{}: {}", setup.host, Role::list(&receipt.member.roles)));
        Ok((receipt.member, Some(setup)))
    }

    async fn attempt(
        &self,
        token: Token,
        was_removed: bool,
        until: Option<Instant>,
    ) -> anyhow::Result<Setup> {
        let (layout, claim_file) = (&self.layout, self.claim_file(&token));
        let is_resumed = claim_file.exists();
        install::stage(layout)?;
        let joiner = Joiner {
            token,
            claim: token::claim(&claim_file)?,
            own: &self.own,
            layout,
            present: layout.roles(),
            voter_data: control_plane::owner(&layout.data(Role::ControlPlane)).ok().flatten(),
        };
        let found = async {
            let found = self.find(&joiner, until).await?;
            if let Found::Cluster(offer) = &found {
                self.check(offer, is_resumed || was_removed)?;
            }
            anyhow::Ok(found)
        };
        let found = found.await.inspect_err(|_| {
            // The token was not used with this claim.
            let _ = (!is_resumed).then(|| {
                std::fs::remove_file(&claim_file).and_then(|()| std::fs::remove_dir(layout.staging()))
            });
        })?;
        let offer = match found {
            Found::Cluster(offer) => offer,
            Found::Nothing(prepared) => {
                // The host may have no default route.
                let route = |voter: &HostPort| {
                    if let HostPort::Address(it) = voter { towards(it.ip()) } else { None }
                };
                let address =
                    self.own.address.clone().or(self.voter.0.iter().find_map(route).map(|it| it.to_string()));
                let own = OwnOptions { address, ..self.own.clone() };
                return Founding::unattended(layout, &own, self.authority.as_deref(), prepared, token).await;
            }
        };
        step("cluster", format!("{}: {} has the CA that the token names", offer.cluster, offer.voter.0));
        let setup = joiner.apply(&offer).await?;
        let dialled = setup.roles().into_iter().filter(|role| DIALLED.contains(role) && !self.dial_out);
        let ports = Vec::from_iter(dialled.map(|role| port(role).to_string()));
        if !ports.is_empty() {
            step(
                "reached",
                format!("the voters reach this host at {}, port {}", setup.address, ports.join(" and ")),
            );
        }
        Ok(setup)
    }

    /// A host without any files says that it waits, for as long as it finds no cluster.
    async fn find(&self, joiner: &Joiner<'_>, until: Option<Instant>) -> anyhow::Result<Found> {
        let (own, look) = (joiner.token.secret.digest(), || {
            token::look(&self.voter, &joiner.token, joiner.claim, until.is_some())
        });
        let is_blank = joiner.present.is_empty() && joiner.voter_data.is_none() && !self.dial_out;
        let Some(until) = until.filter(|_| is_blank) else {
            return Ok(Found::Cluster(Box::new(look().await?)));
        };
        let prepared = self.authority.as_deref().map(Prepared::read).transpose()?.unwrap_or_default();
        let is_first = prepared.voters().next().is_some_and(|(first, _)| first == own);
        let others = BTreeSet::from_iter(prepared.voters().skip(1).map(|(token, _)| token));
        if is_first && others.is_empty() {
            return Err(Problems::one(
                "--authority has the token of only one voter, so after the loss of its disk nobody could tell it that its cluster exists",
                "make tokens for three voters; or for none, and found the cluster with `rhumb init`",
            ));
        }
        let attempt = async || match look().await {
            Err(error) if is_first && error.is::<TryLater>() => {
                let Some(missing) = waiting::missing(&self.voter, own, &others).await? else {
                    return Ok(None);
                };
                let why = anyhow!(
                    "no cluster has admitted this host, and not all voters wait for it to found one{missing}"
                );
                Err(TryLater(anyhow!("{why}; {error}")).into())
            }
            looked => looked.map(Some),
        };
        let listen = self.own.listen(Role::ControlPlane, self.own.address.as_deref().unwrap_or_default());
        let offer = tokio::select! {
            biased;
            never = waiting::announce(listen, own) => match never {},
            offer = token::retry_for(Some(until.saturating_duration_since(Instant::now())), attempt) => offer?,
        };
        Ok(offer.map_or(Found::Nothing(prepared), |offer| Found::Cluster(Box::new(offer))))
    }

    async fn start(&self, member: &Member, new: Option<&Setup>) -> anyhow::Result<()> {
        // A join that was interrupted at its very end has left it.
        let _ = std::fs::remove_dir_all(self.layout.staging());
        units::leave_at_shutdown(&self.layout, self.leave_at_shutdown)?;
        let is_started = units::start(&self.layout, &member.roles).await?;
        if let Some(setup) =
            new.filter(|setup| is_started && setup.voter.is_some() && !setup.others.is_empty())
        {
            step("voters", votes(setup).await);
        }
        let mut shown = serde_json::to_value(member)?;
        shown["changed"] = new.is_some().into();
        self.output.print(&shown, String::new)
    }

    fn claim_file(&self, token: &Token) -> PathBuf {
        self.layout.staging().join(format!("claim-{}", token.secret.digest().short()))
    }

    /// What can be wrong with this host and this token together.
    fn check(&self, offer: &Offer, is_resumed: bool) -> anyhow::Result<()> {
        let Grant::Host { region, name, roles, .. } = &offer.grant else {
            return Err(Problems::one(
                format!("the token is for {}", offer.grant),
                "use it with `rhumb login`",
            ));
        };
        if self.roles.as_ref().is_some_and(|wanted| wanted.iter().copied().collect::<BTreeSet<_>>() != *roles)
        {
            let next = "ask an admin for a token with other roles: `rhumb host invite --help` shows how";
            return Err(Problems::one(format!("the token is for {}", offer.grant), next));
        }
        if self.leave_at_shutdown && roles.contains(&Role::ControlPlane) {
            return Err(WrongUsage("--leave-at-shutdown: a voter cannot leave on its own".to_owned()).into());
        }
        for role in self.layout.roles() {
            let configured = self.layout.configured(role)?;
            let is_same_host =
                configured.host.region == *region && name.as_ref() == Some(&configured.host.node);
            let cluster =
                Identity::load(&configured.identity).map(|identity| identity.name().cluster.clone());
            let other = cluster.ok().filter(|cluster| *cluster != offer.cluster);
            if other.is_some() || !(is_same_host || is_resumed) {
                let of = other.map(|cluster| format!(" of cluster {cluster}")).unwrap_or_default();
                return Err(Problems {
                    problems: vec![format!("this host is set up as {}{of} already", configured.host)],
                    next: vec![
                        format!("to give it new certificates or another address, use a token from `rhumb host invite --host {}`", configured.host),
                        "if it is a copy of that host, or has left its cluster, run `rhumb host leave --local` first".to_owned(),
                    ],
                }
                .into());
            }
        }
        Ok(())
    }
}

/// Waits until the new member has a vote, if it gets one now, and says what the control plane survives.
async fn votes(setup: &Setup) -> String {
    let voters: Vec<_> = setup.others.iter().map(|(_, voter)| voter.listed()).collect();
    let operator = Operator::new(Dialer::new(Live::new(setup.identities[0].clone())), voters);
    let own = setup.voter.as_ref().map(|voter| voter.id);
    for _ in 0..VOTE_CHECKS {
        let Ok(reply) = operator.members().await else { break };
        let learners: Vec<_> = reply.members.iter().filter(|member| !member.votes).collect();
        let voters = reply.members.len() - learners.len();
        match learners[..] {
            _ if voters % 2 == 1 && voters > 1 && learners.iter().all(|it| Some(it.id) != own) => {
                return format!("{voters}, which survive the loss of {}", voters / 2);
            }
            [only] if voters % 2 == 1 && only.replaces == 0 => {
                return format!("{voters}; this host has all data, and votes as soon as one more has joined");
            }
            _ => tokio::time::sleep(VOTE_PAUSE).await,
        }
    }
    "`rhumb cluster voter list` shows when this host votes".to_owned()
}

const VOTE_CHECKS: u32 = 100;
const VOTE_PAUSE: Duration = Duration::from_millis(200);
