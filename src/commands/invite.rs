//! `rhumb host invite` and `rhumb access token`: tokens with which hosts join.

use crate::commands::prepared::Prepared;
use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, change, pending};
use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use identity::Role;
use operator::invitation::{self, Invited, NewInvitation, Terms};
use operator::join_token::{SILENT_SECONDS, SILENT_SECONDS_MIN};
use operator::seed::Seed;
use operator::{Cluster, cluster_version, moment};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::time::Duration;
use terminal::failure::WrongUsage;
use terminal::{duration, say};
use types::access::{Grant, Invitation, Order, Standing};
use types::intent::Region;
use types::{ClusterVersion, NodeKey, RegionName, ZoneName, places};

#[derive(Debug, Args)]
pub struct Invite {
    /// Region of a new host; it is created if it does not exist
    #[arg(long, value_name = "NAME", required_unless_present = "host")]
    region: Option<RegionName>,
    /// Let a host take this name, after the loss of its disk or to move it. Its previous certificates are revoked when the
    /// token is used
    #[arg(long, value_name = "REGION/NAME", conflicts_with_all = ["region", "uses"])]
    host: Option<NodeKey>,
    /// Roles of the host, of control-plane (or voter), edge, region-agent (or agent) and dns [default: those it had, or edge,region-agent, and control-plane while there are not three
    /// voters]
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = crate::host::options::role)]
    roles: Option<Vec<Role>>,
    /// Availability zone of the host [default: the one it had, or a]
    #[arg(long, value_name = "NAME")]
    zone: Option<ZoneName>,
    /// Number of hosts that the token may have at a time, for a group that scales automatically
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// Remove hosts of the group that have been silent for this long, or `never` [default: 1h]
    #[arg(long, value_name = "TIME", requires = "uses", value_parser = silence)]
    expire_after: Option<Standing>,
    /// Let the token work again whenever the host is gone, for an instance that is recreated automatically
    #[arg(long, requires = "host", conflicts_with = "region")]
    reusable: bool,
    /// How long the token is valid, up to a year [default: 10m; 365d with --reusable or --offline]
    #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_some)]
    lasts: Option<Duration>,
    /// Make the token before the cluster exists, for the CA in this directory, which is created if necessary
    #[arg(long, value_name = "DIR", conflicts_with_all = ["context", "data"])]
    offline: Option<PathBuf>,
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
    /// Show a token, without its secret
    Show {
        /// From `rhumb access token list`
        id: String,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Invalidate a token; hosts that have used it stay
    Withdraw {
        /// From `rhumb access token list`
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
    pub async fn run(self) -> anyhow::Result<()> {
        if self.roles.iter().flatten().any(|role| *role == Role::Operator) {
            return Err(WrongUsage(
                "--roles: operators get a token from `rhumb access operator invite`".to_owned(),
            )
            .into());
        }
        let host = self.host.as_ref();
        let region = host.map(|host| &host.region).or(self.region.as_ref()).context("give --region")?;
        let grant = |zone, roles| Grant::Host {
            region: region.clone(),
            zone,
            name: host.map(|it| it.node.clone()),
            roles,
        };
        let given = self.roles.as_ref().map(|roles| roles.iter().copied().collect());
        if let Some(dir) = &self.offline {
            let usual = Role::USUAL.into_iter().filter(|role| host.is_some() || *role != Role::ControlPlane);
            let grant = grant(
                self.zone.clone().unwrap_or(invitation::ZONE.parse()?),
                given.unwrap_or(usual.collect()),
            );
            return print_offline(dir, self.terms(grant, true)?, &self.at);
        }
        let cluster = self.at.connect().await?;
        let roles = match given {
            Some(roles) => roles,
            None => invitation::default_roles(&cluster, host, self.uses).await?,
        };
        let zone = self.zone.clone().unwrap_or(invitation::default_zone(&cluster, host).await?);
        let (needed, asks_for_new) =
            (ClusterVersion::RUNS_UNATTENDED, self.reusable || self.expire_after.is_some());
        let is_current =
            (self.uses > 1 || asks_for_new) && cluster_version::is_at_least(&cluster, needed).await;
        // An older voter would issue the token without these terms.
        if asks_for_new && !is_current {
            bail!(
                "--reusable and --expire-after need cluster version {needed}; upgrade all hosts, then run `rhumb cluster raise-version`"
            );
        }
        let (plan, terms) = (
            operator::region::plan_zone(&cluster, region, &zone, locate).await?,
            self.terms(grant(zone, roles), is_current)?,
        );
        let add_zone = async || {
            if cluster.commit(&plan).await?.is_some() {
                let ids: Vec<String> = plan.differences.iter().map(|added| added.id.to_string()).collect();
                say!("added {}", ids.join(" and "));
            }
            Ok(())
        };
        print(&cluster, |_| terms.clone(), add_zone, &self.at).await
    }

    /// Unless `is_current`, the hosts of a group only expire if that is asked for.
    fn terms(&self, grant: Grant, is_current: bool) -> anyhow::Result<Terms> {
        if self.expire_after.is_some() && self.uses == 1 {
            return Err(WrongUsage("--expire-after: is for groups; give --uses above 1".to_owned()).into());
        }
        let is_reusable = self.reusable || self.offline.is_some() && self.host.is_some();
        let group_default =
            (self.uses > 1 && is_current).then_some(Standing { silent_seconds: Some(SILENT_SECONDS) });
        let standing = self.expire_after.or(group_default).or(is_reusable.then(Standing::default));
        let lasts = self.lasts.unwrap_or(if is_reusable || self.offline.is_some() { YEAR } else { LASTS });
        Ok(Terms { grant, lasts, uses: self.uses, standing })
    }
}

const COLUMNS: Columns<Invitation, 4> =
    Columns { noun: "access token", head: ["ID", "FOR", "USED", "VALID UNTIL"], cells };

fn cells(it: &Invitation) -> [String; 4] {
    let used = if it.is_reusable() { "reusable".to_owned() } else { format!("{} of {}", it.used, it.uses) };
    [it.digest.short(), it.grant.to_string(), used, moment::shown(it.expires_unix_ms)]
}

impl Tokens {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => COLUMNS.list(&invitation::list(&at.connect().await?).await?, &at),
            Self::Show { id, at } => {
                let all = invitation::list(&at.connect().await?).await?;
                COLUMNS.show(&id, all.iter().find(|it| it.digest.short() == id), &at)
            }
            Self::Withdraw { id, at } => {
                change::order(&at, &Order::Withdraw(id.clone()), &format!("token {id} is withdrawn")).await
            }
        }
    }
}

/// Generates a token, and prints the command that uses it. `complete` runs only once the token is accepted.
pub async fn print(
    cluster: &Cluster,
    terms: impl Fn(&Seed) -> Terms,
    complete: impl AsyncFn() -> operator::Result<()>,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let register = async |seed: &Seed| {
        let new = NewInvitation::new(invitation::pin(cluster)?, terms(seed), seed);
        let invited = new.register(cluster).await?;
        complete().await.map(|()| (new.terms, invited))
    };
    let (terms, invited) = pending::approved_with(at, register).await?;
    let verb = if matches!(terms.grant, Grant::Host { .. }) { "sudo rhumb join" } else { "rhumb login" };
    say!(
        "for {}; works {}, until {}:",
        terms.grant,
        how_often(&terms),
        moment::shown(invited.expires_unix_ms)
    );
    let command = &format!("{verb} {} {}", invited.voter, invited.token);
    at.output.print(&WithCommand { invited, command }, || format!("{command}\n"))
}

pub fn print_offline(dir: &Path, terms: Terms, at: &ClusterOptions) -> anyhow::Result<()> {
    let NewInvitation { token, terms } = Prepared::add(dir, terms)?;
    say!(
        "for {}; works {}, once the cluster is founded with --authority {}:",
        terms.grant,
        how_often(&terms),
        dir.display()
    );
    let shown = serde_json::json!({"id": token.secret.digest().short(), "token": token.reveal()});
    at.output.print(&shown, || format!("{}\n", token.reveal()))
}

fn how_often(Terms { uses, standing, .. }: &Terms) -> String {
    match (uses, standing) {
        (1, None) => "once".to_owned(),
        (1, Some(_)) => "whenever that host is gone".to_owned(),
        (_, None) => format!("{uses} times"),
        (_, Some(_)) => format!("for {uses} hosts at a time"),
    }
}

fn silence(text: &str) -> Result<Standing, &'static str> {
    let seconds = if text == "never" { None } else { Some(duration::parse_some(text)?.as_secs()) };
    match seconds {
        Some(..SILENT_SECONDS_MIN) => Err("must be at least 20s, or never"),
        silent_seconds => Ok(Standing { silent_seconds }),
    }
}

pub fn locate(name: &RegionName) -> Region {
    if places::known(name).is_none() {
        say!(
            "note: the place of {name} is not known, and edges route by distance; correct it in the output of `rhumb get \
             region`, and apply that"
        );
    }
    Region::at(name.clone(), places::locate(name))
}

const LASTS: Duration = Duration::from_secs(600);
pub const YEAR: Duration = Duration::from_secs(365 * 86_400);
