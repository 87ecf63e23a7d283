//! The commands of earlier releases. They are unlisted, and work without a warning: installed units and scripts use
//! them. So do the units, the chart and the modules of this release, which must also start the previous one.
//!
//! `released.txt` lists all released commands with their flags, and a test finds each of them.

use super::Command;
use super::groups::{Access, Cluster, Domain, Drill, Host, LoadOptions, Model, Region, Rollout};
use crate::commands::deployment::Deployment;
use crate::commands::node::Node;
use crate::commands::run::{self, Run};
use crate::commands::status::Status;
use crate::commands::tenant::Tenant;
use crate::commands::{self, ClusterOptions};
use crate::explain::{self, Request};
use crate::{config, host, requirements};
use clap::Subcommand;
use sandbox::view::watch;
use std::time::Duration;
use types::TenantName;

#[derive(Debug, Subcommand)]
pub enum Released {
    #[command(hide = true)]
    Edge(run::ConfigFile),
    #[command(hide = true)]
    ControlPlane(run::ConfigFile),
    #[command(hide = true)]
    RegionAgent(run::ConfigFile),
    #[command(hide = true)]
    Dns(run::ConfigFile),
    #[command(hide = true)]
    Engine(Box<run::Engine>),
    #[command(hide = true, subcommand)]
    Operator(commands::operators::Operators),
    #[command(hide = true, subcommand)]
    Token(commands::invite::Tokens),
    #[command(hide = true, subcommand)]
    ApiToken(commands::api_token::ApiToken),
    #[command(hide = true, subcommand)]
    Approval(commands::approval::Approval),
    #[command(hide = true, subcommand)]
    Audit(commands::audit::Audit),
    #[command(hide = true, subcommand, alias = "voter")]
    Member(commands::member::Member),
    #[command(hide = true)]
    Backup(commands::backup::Backup),
    #[command(hide = true)]
    Restore(Box<commands::restore::Restore>),
    #[command(hide = true, subcommand)]
    Certificate(commands::certificate::Certificate),
    #[command(hide = true)]
    Invite(commands::invite::Invite),
    #[command(hide = true)]
    Leave(host::leave::Leave),
    #[command(hide = true)]
    Upgrade(commands::upgrade::Upgrade),
    #[command(hide = true)]
    Config(config::Config),
    #[command(hide = true)]
    Check(run::Check),
    #[command(hide = true)]
    Requirements(requirements::Requirements),
    #[command(hide = true, subcommand)]
    Tls(commands::tls::Tls),
    #[command(hide = true, subcommand)]
    Dnssec(commands::dnssec::Dnssec),
    #[command(hide = true, subcommand)]
    Geo(commands::geo::Geo),
    #[command(hide = true, subcommand)]
    Split(commands::split::Split),
    #[command(hide = true)]
    Freeze(commands::freeze::Freeze),
    #[command(hide = true)]
    Unfreeze(ClusterOptions),
    #[command(hide = true, subcommand)]
    Adapter(commands::adapter::Adapter),
    #[command(hide = true, subcommand)]
    Suspension(commands::suspension::Suspension),
    #[command(hide = true)]
    Headroom(commands::fleet::Headroom),
    #[command(hide = true)]
    Capacity(ClusterOptions),
    #[command(hide = true)]
    Load(LoadOptions),
    #[command(hide = true, subcommand)]
    Plan(Plan),
    #[command(hide = true, subcommand)]
    Route(Route),
    #[command(hide = true, subcommand)]
    Cache(Cache),
    #[command(hide = true)]
    Top {
        /// Time between updates
        #[arg(long, value_name = "TIME", default_value = "1s", value_parser = watch::interval)]
        interval: Duration,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

#[derive(Debug, Subcommand)]
pub enum Plan {
    /// The same as `rhumb deployment explain`
    Explain(commands::fleet::Explain),
    /// The same as `rhumb deployment replay`
    Replay(Box<commands::deployment::replay::Replay>),
}

#[derive(Debug, Subcommand)]
pub enum Route {
    /// The same as `rhumb request route`
    Explain(explain::Route),
}

#[derive(Debug, Subcommand)]
pub enum Cache {
    /// The same as `rhumb tenant clear-cache`
    Clear {
        /// Name of the tenant
        #[arg(long, value_name = "NAME")]
        tenant: TenantName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Released {
    pub(super) fn into_listed(self) -> Command {
        match self {
            Self::Edge(it) => Command::Run(Run::Edge(it)),
            Self::ControlPlane(it) => Command::Run(Run::Voter(it)),
            Self::RegionAgent(it) => Command::Run(Run::Agent(it)),
            Self::Dns(it) => Command::Run(Run::Dns(it)),
            Self::Engine(it) => Command::Run(Run::Engine(it)),
            Self::Operator(it) => Command::Access(Access::Operator(it)),
            Self::Token(it) => Command::Access(Access::Token(it)),
            Self::ApiToken(it) => Command::Access(Access::ApiToken(it)),
            Self::Approval(it) => Command::Access(Access::Approval(it)),
            Self::Audit(it) => Command::Access(Access::Audit(it)),
            Self::Member(it) => Command::Cluster(Cluster::Voter(it)),
            Self::Backup(it) => Command::Cluster(Cluster::Backup(it)),
            Self::Restore(it) => Command::Cluster(Cluster::Restore(it)),
            Self::Certificate(it) => Command::Cluster(Cluster::Ca(it)),
            Self::Invite(it) => Command::Host(Host::Invite(it)),
            Self::Leave(it) => Command::Host(Host::Leave(it)),
            Self::Upgrade(it) => Command::Host(Host::Upgrade(it)),
            Self::Config(it) => Command::Host(Host::Config(it)),
            Self::Check(it) => Command::Host(Host::Check(it)),
            Self::Requirements(it) => Command::Host(Host::Requirements(it)),
            Self::Tls(it) => Command::Domain(Domain::Tls(it)),
            Self::Dnssec(it) => Command::Domain(Domain::Dnssec(it)),
            Self::Geo(it) => Command::Domain(Domain::Geo(it)),
            Self::Split(it) => Command::Rollout(Rollout::Split(it)),
            Self::Freeze(it) => Command::Rollout(Rollout::Freeze(it)),
            Self::Unfreeze(it) => Command::Rollout(Rollout::Unfreeze(it)),
            Self::Adapter(it) => Command::Model(Model::Adapter(it)),
            Self::Suspension(it) => Command::Model(Model::Suspension(it)),
            Self::Headroom(it) => Command::Region(Region::Headroom(it)),
            Self::Capacity(it) => Command::Node(Node::Capacity(it)),
            Self::Load(it) => Command::Drill(Drill::Load(it)),
            Self::Plan(Plan::Explain(it)) => Command::Deployment(Deployment::Explain(it)),
            Self::Plan(Plan::Replay(it)) => Command::Deployment(Deployment::Replay(it)),
            Self::Route(Route::Explain(it)) => Command::Request(Request::Route(it)),
            Self::Cache(Cache::Clear { tenant, at }) => {
                Command::Tenant(Tenant::ClearCache { name: tenant, at })
            }
            Self::Top { interval, at } => Command::Status(Status { watch: true, interval, at }),
        }
    }
}
