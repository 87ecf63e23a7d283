//! `rhumb invite` and `rhumb token`: tokens with which hosts join.

use crate::commands::{ClusterOptions, change};
use anyhow::Context;
use clap::{Args, Subcommand};
use configuration::places;
use identity::Role;
use operator::Cluster;
use operator::invitation::{self, Invited, NewInvitation};
use operator::moment;
use serde::Serialize;
use std::time::Duration;
use terminal::failure::WrongUsage;
use terminal::table::table;
use terminal::{duration, say};
use types::access::{Grant, Invitation, Order};
use types::intent::Region;
use types::{NodeKey, RegionName, ZoneName};

#[derive(Debug, Args)]
pub struct Invite {
    /// Region of a new host; it is created if it does not exist
    #[arg(long, value_name = "NAME", required_unless_present = "host")]
    region: Option<RegionName>,
    /// Let a host take this name, after the loss of its disk or to move it. Its previous certificates are revoked when the
    /// token is used
    #[arg(long, value_name = "REGION/NAME", conflicts_with_all = ["region", "uses"])]
    host: Option<NodeKey>,
    /// Roles of the host [default: those it had, or edge,region-agent, and control-plane while there are not three
    /// voters]
    #[arg(long, value_name = "ROLES", value_delimiter = ',')]
    roles: Option<Vec<Role>>,
    /// Availability zone of the host [default: the one it had, or a]
    #[arg(long, value_name = "NAME")]
    zone: Option<ZoneName>,
    /// Number of hosts that may use the token, for a group that scales automatically
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// How long the token is valid, up to a year
    #[arg(long = "for", value_name = "TIME", default_value = "10m", value_parser = duration::parse_some)]
    lasts: Duration,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Subcommand)]
pub enum Tokens {
    /// List the tokens of hosts and operators, without their secrets
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Invalidate a token; hosts that have used it stay
    Withdraw {
        /// From `rhumb token list`
        id: String,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// What `--json` prints of a new token.
#[derive(Debug, Serialize)]
struct WithCommand<'a> {
    #[serde(flatten)]
    invited: Invited,
    command: &'a str,
}

impl Invite {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        if self.roles.iter().flatten().any(|role| *role == Role::Operator) {
            return Err(
                WrongUsage("--roles: operators get a token from `rhumb operator invite`".to_owned()).into()
            );
        }
        let cluster = self.at.connect().await?;
        let host = self.host.as_ref();
        let region = host.map(|host| &host.region).or(self.region.as_ref()).context("give --region")?.clone();
        let roles = match self.roles {
            Some(roles) => roles.into_iter().collect(),
            None => invitation::default_roles(&cluster, host, self.uses).await?,
        };
        let zone = self.zone.unwrap_or(invitation::default_zone(&cluster, host).await?);
        let plan = operator::region::plan_zone(&cluster, &region, &zone, locate).await?;
        if change::approved(|| cluster.commit(&plan)).await?.is_some() {
            let ids: Vec<String> = plan.differences.iter().map(|added| added.id.to_string()).collect();
            say!("added {}", ids.join(" and "));
        }
        let grant = Grant::Host { region, zone, name: self.host.map(|host| host.node), roles };
        print(&cluster, grant, self.lasts, self.uses, &self.at).await
    }
}

impl Tokens {
    #[tokio::main(flavor = "current_thread")]
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let all = invitation::list(&at.connect().await?).await?;
                let row = |it: &Invitation| {
                    [
                        it.digest.short(),
                        it.grant.to_string(),
                        format!("{} of {}", it.used, it.uses),
                        moment::shown(it.expires_unix_ms),
                    ]
                };
                at.output.print(&all, || table(["ID", "FOR", "USED", "VALID UNTIL"], all.iter().map(row)))
            }
            Self::Withdraw { id, at } => {
                change::order(&at, &Order::Withdraw(id.clone()), &format!("token {id} is withdrawn")).await
            }
        }
    }
}

/// Generates a token, and prints the command that uses it.
pub async fn print(
    cluster: &Cluster,
    grant: Grant,
    lasts: Duration,
    uses: u32,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let new = NewInvitation::generate(cluster, grant.clone(), lasts, uses)?;
    let invited = change::approved(|| new.register(cluster)).await?;
    let verb = if matches!(grant, Grant::Host { .. }) { "sudo rhumb join" } else { "rhumb login" };
    let times = if uses == 1 { "once".to_owned() } else { format!("{uses} times") };
    say!("for {grant}; works {times}, until {}:", moment::shown(invited.expires_unix_ms));
    let command = &format!("{verb} {} {}", invited.voter, invited.token);
    at.output.print(&WithCommand { invited, command }, || format!("{command}\n"))
}

pub fn locate(name: &RegionName) -> Region {
    if places::known(name).is_none() {
        say!(
            "note: the place of {name} is not known, and edges route by distance; correct it in the output of `rhumb get \
             region`, and apply that"
        );
    }
    Region::at(name.clone(), places::of(name))
}
