//! `rhumb invite` and `rhumb token`: tokens with which hosts join.

use crate::commands::ClusterOptions;
use crate::commands::cluster::{Cluster, Resources};
use crate::failure::WrongUsage;
use crate::sandbox::places;
use crate::say::say;
use crate::table::table;
use crate::token::random_secret;
use crate::{duration, moment};
use anyhow::Context;
use clap::{Args, Subcommand};
use client::Operator;
use identity::Role;
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;
use types::access::join::port;
use types::access::{Grant, Invitation, Order, Record, Token};
use types::intent::{Change, Expect, Operation, Region, Resource, ResourceId, Zone};
use types::{NodeKey, RegionName, UnixMs, ZoneName};

#[derive(Debug, Args)]
pub struct Invite {
    /// Region of a new host; it is created if it does not exist
    #[arg(long, value_name = "NAME", required_unless_present = "host")]
    region: Option<RegionName>,
    /// Let a host take this name, after the loss of its disk or to move it. Its former certificates are revoked when the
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
    /// Number of hosts that may use the token, for a group that scales by itself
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
    /// Make a token useless; hosts that have used it stay
    Withdraw {
        /// From `rhumb token list`
        id: String,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

/// What `--json` prints of a new token.
#[derive(Debug, Serialize)]
struct Invited {
    id: String,
    token: String,
    voter: String,
    expires_unix_ms: UnixMs,
    command: String,
}

impl Invite {
    pub fn run(self) -> anyhow::Result<()> {
        if self.roles.iter().flatten().any(|role| *role == Role::Operator) {
            return Err(
                WrongUsage("--roles: operators get a token from `rhumb operator invite`".to_owned()).into()
            );
        }
        let cluster = Cluster::open(&self.at)?;
        let region_name =
            self.host.as_ref().map(|host| &host.region).or(self.region.as_ref()).context("give --region")?;
        let node = self.host.clone().map(|host| ResourceId::Node(host).to_string());
        let known =
            cluster.read(&["region", "zone"].into_iter().chain(node.as_deref()).collect::<Vec<_>>())?;
        let roles = match &self.roles {
            Some(roles) => roles.iter().copied().collect(),
            None => self.usual_roles(&cluster)?,
        };
        let zone_name =
            self.zone.clone().or_else(|| zone_of_node(&known)).map_or_else(|| ZONE.parse(), Ok)?;
        let mut missing = Vec::new();
        missing.extend(
            (!known.contains_key(&ResourceId::Region(region_name.clone()))).then(|| region(region_name)),
        );
        missing.extend(Some(zone(region_name, &zone_name)).filter(|zone| !known.contains_key(&zone.id())));
        if !missing.is_empty() {
            let ids: Vec<String> = missing.iter().map(|resource| resource.id().to_string()).collect();
            cluster.write(
                missing
                    .into_iter()
                    .map(|it| Change { expect: Expect::Absent, operation: Operation::Put(it) })
                    .collect(),
                false,
            )?;
            say!("added {}", ids.join(" and "));
        }
        let name = self.host.clone().map(|host| host.node);
        let grant = Grant::Host { region: region_name.clone(), zone: zone_name, name, roles };
        print(&cluster, grant, self.lasts, self.uses, &self.at)
    }

    fn usual_roles(&self, cluster: &Cluster) -> anyhow::Result<BTreeSet<Role>> {
        if let Some(name) = &self.host {
            let known = cluster.access()?.into_iter().find_map(|record| match record {
                Record::Host(host) if host.name == *name => Some(host.roles),
                _ => None,
            });
            return known.with_context(|| format!("no host {name} has joined; `rhumb host list` shows all, and --roles sets those of a new one"));
        }
        let wants_voter = self.uses == 1 && cluster.members()?.members.len() < 3;
        Ok(Role::OF_HOSTS.into_iter().filter(|role| wants_voter || *role != Role::ControlPlane).collect())
    }
}

impl Tokens {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let invitation = |record| match record {
                    Record::Invitation(invitation) => Some(invitation),
                    _ => None,
                };
                let mut all: Vec<Invitation> =
                    Cluster::open(&at)?.access()?.into_iter().filter_map(invitation).collect();
                all.sort_by_key(|invitation| invitation.expires_unix_ms);
                let row = |it: &Invitation| {
                    [
                        it.digest.short(),
                        it.grant.to_string(),
                        format!("{} of {}", it.used, it.uses),
                        moment::shown(it.expires_unix_ms),
                    ]
                };
                at.output.print(&all, || {
                    table(["ID", "FOR", "USED", "VALID UNTIL"].map(str::to_owned), all.iter().map(row))
                })
            }
            Self::Withdraw { id, at } => {
                obey(&at, &Order::Withdraw(id.clone()), &format!("token {id} is withdrawn"))
            }
        }
    }
}

/// Gives an order, and says that it is done.
pub fn obey(at: &ClusterOptions, order: &Order, done: &str) -> anyhow::Result<()> {
    Cluster::open(at)?.order(order)?;
    at.output.print(order, || format!("{done}\n"))
}

/// Makes a token, and prints the command that uses it.
pub fn print(
    cluster: &Cluster,
    grant: Grant,
    lasts: Duration,
    uses: u32,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let (order, token) = order(&cluster.operator, grant.clone(), lasts, uses)?;
    let members = cluster.members()?;
    let is_replaced = |member: &&proto::v1::ClusterMember| matches!(&grant, Grant::Host { region, name: Some(name), .. } if (region.as_str(), name.as_str()) == (&*member.region, &*member.name));
    let answering =
        members.members.iter().filter(|member| member.lag.is_some() && !member.address.is_empty());
    let voter =
        answering.max_by_key(|member| (!is_replaced(member), member.votes, member.id == members.leader));
    let voter = &voter.context("no voter knows its address yet; try again")?.address;
    let voter = voter
        .strip_suffix(&format!(":{}", port(Role::ControlPlane)))
        .unwrap_or(voter)
        .trim_matches(['[', ']'])
        .to_owned();
    cluster.order(&order)?;
    let verb = if matches!(grant, Grant::Host { .. }) { "sudo rhumb join" } else { "rhumb login" };
    let (expires_unix_ms, command) = (moment::from_now(lasts), format!("{verb} {voter} {}", token.reveal()));
    let times = if uses == 1 { "once".to_owned() } else { format!("{uses} times") };
    say!("for {grant}; works {times}, until {}:", moment::shown(expires_unix_ms));
    let invited =
        Invited { id: token.secret.digest().short(), token: token.reveal(), voter, expires_unix_ms, command };
    at.output.print(&invited, || format!("{}\n", invited.command))
}

/// A new token, and the order that makes it valid.
pub fn order(
    operator: &Operator,
    grant: Grant,
    lasts: Duration,
    uses: u32,
) -> anyhow::Result<(Order, Token)> {
    let pin = operator.dialer().identity().current().trusted().pins().first().copied();
    let token =
        Token { secret: random_secret()?, pin: pin.context("the certificate authority is malformed")? };
    Ok((Order::Invite { digest: token.secret.digest(), grant, seconds: lasts.as_secs(), uses }, token))
}

pub fn region(name: &RegionName) -> Resource {
    if places::known(name).is_none() {
        say!(
            "note: the place of {name} is not known, and edges route by distance; correct it in the output of `rhumb get \
             region`, and apply that"
        );
    }
    Resource::Region(Region::at(name.clone(), places::of(name)))
}

pub fn zone(region: &RegionName, name: &ZoneName) -> Resource {
    Resource::Zone(Zone { region: region.clone(), name: name.clone() })
}

fn zone_of_node(known: &Resources) -> Option<ZoneName> {
    known.values().find_map(|stored| match &stored.resource {
        Resource::Node(node) => Some(node.zone.clone()),
        _ => None,
    })
}

pub const ZONE: &str = "a";
