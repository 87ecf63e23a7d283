//! The commands that stand below a noun beside its own verbs, such as `rhumb cluster backup`.

use crate::commands::{self, ClusterOptions};
use crate::destination::DestinationOptions;
use crate::runtime::block_on;
use crate::{config, host, requirements};
use clap::{Args, Subcommand};
use std::process::ExitCode;

#[derive(Debug, Subcommand)]
pub enum Model {
    #[command(flatten)]
    Own(commands::model::Model),
    /// Add, list and remove the LoRA adapters of tenants
    #[command(subcommand)]
    Adapter(commands::adapter::Adapter),
    /// List and lift what is suspended for crashing engines
    #[command(subcommand)]
    Suspension(commands::suspension::Suspension),
}

#[derive(Debug, Subcommand)]
pub enum Region {
    #[command(flatten)]
    Own(commands::region::Region),
    /// Show whether the other regions would carry a lost one's load
    ///
    /// Each residency class is judged alone. Exits with 1 unless all would be served.
    Headroom(commands::fleet::Headroom),
}

#[derive(Debug, Subcommand)]
pub enum Rollout {
    #[command(flatten)]
    Own(commands::rollout::Rollout),
    /// Keep traffic on other versions: A/B tests, pins, shadows
    #[command(subcommand)]
    Split(commands::split::Split),
    /// Stop rollouts and scale-down during an incident
    ///
    /// Rollbacks and scale-up still happen.
    Freeze(commands::freeze::Freeze),
    /// End a freeze before it expires
    Unfreeze(ClusterOptions),
}

#[derive(Debug, Subcommand)]
pub enum Drill {
    #[command(flatten)]
    Own(runner::cli::Command),
    Load(LoadOptions),
}

#[derive(Debug, Args)]
pub struct LoadOptions {
    #[command(flatten)]
    destination: Box<DestinationOptions>,
    // Last, so that its description is that of the command.
    #[command(flatten)]
    load: Box<load::Load>,
}

#[derive(Debug, Subcommand)]
pub enum Host {
    /// Print the command that joins another host to the cluster
    Invite(commands::invite::Invite),
    #[command(flatten)]
    Own(commands::hosts::Host),
    /// Remove this host from its cluster, and delete its files
    Leave(host::leave::Leave),
    /// Install another version, one host at a time
    ///
    /// A host rolls back if its roles do not become ready.
    Upgrade(commands::upgrade::Upgrade),
    /// Print a commented configuration file for a production host
    ///
    /// rhumb host config edge --region eu-west --name e1 \
    ///   --member 1:us-east/c1=10.0.0.4:7001 --member 2:eu-west/c1=10.1.0.4:7001 \
    ///   --member 3:ap-south/c1=10.2.0.4:7001 > edge.toml
    #[command(verbatim_doc_comment)]
    Config(config::Config),
    /// Check a configuration file and everything it refers to
    Check(commands::run::Check),
    /// List the ports, rights, packages and sizes that features need
    ///
    /// With default ports and settings. The role `operator` is the host on which you run commands. A port from `engines`
    /// must be open between the agents of a region, and to nobody else.
    Requirements(requirements::Requirements),
}

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Add, replace, list and remove voters
    #[command(subcommand, alias = "member")]
    Voter(commands::member::Member),
    /// Take an encrypted backup of all resources, usage and the CA
    Backup(commands::backup::Backup),
    /// Rebuild the control plane from a backup, or from its last voter
    ///
    /// Writes the files of the new voters. The cluster keeps its name and certificates. Edges and agents follow it
    /// after `rhumb cluster confirm-restore`.
    Restore(Box<commands::restore::Restore>),
    #[command(flatten)]
    Own(commands::cluster_version::Cluster),
    /// Revoke the certificate of a host or an operator, or replace the CA
    #[command(subcommand, alias = "certificate")]
    Ca(commands::certificate::Certificate),
}

#[derive(Debug, Subcommand)]
pub enum Domain {
    #[command(flatten)]
    Own(commands::domain::Domain),
    /// Add, list and remove the certificates that clients see
    #[command(subcommand)]
    Tls(commands::tls::Tls),
    /// Sign a domain's zone, and replace its key
    #[command(subcommand)]
    Dnssec(commands::dnssec::Dnssec),
    /// Explain where name servers send a client
    #[command(subcommand)]
    Geo(commands::geo::Geo),
}

#[derive(Debug, Subcommand)]
pub enum Access {
    /// Invite, list and remove operators, and set their levels
    #[command(subcommand)]
    Operator(commands::operators::Operators),
    /// Create, list and revoke tokens for the admin API
    #[command(subcommand)]
    ApiToken(commands::api_token::ApiToken),
    /// List and withdraw the invitations of hosts and operators
    #[command(subcommand)]
    Token(commands::invite::Tokens),
    /// Require and give the approval of a second operator
    #[command(subcommand)]
    Approval(commands::approval::Approval),
    /// Show, export and verify who changed what
    #[command(subcommand)]
    Audit(commands::audit::Audit),
}

impl Model {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Own(model) => block_on(model.run()),
            Self::Adapter(adapter) => block_on(adapter.run()),
            Self::Suspension(suspension) => block_on(suspension.run()),
        }
    }
}

impl Region {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Own(region) => block_on(region.run())?,
            Self::Headroom(headroom) => return block_on(headroom.run()),
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Rollout {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Own(rollout) => return block_on(rollout.run()),
            Self::Split(split) => block_on(split.run())?,
            Self::Freeze(freeze) => block_on(freeze.run())?,
            Self::Unfreeze(at) => block_on(commands::freeze::lift(&at))?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Drill {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Own(drill) => drill.run(),
            Self::Load(LoadOptions { destination, load }) => load.run(destination.resolve()?),
        }
    }
}

impl Host {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Invite(invite) => block_on(invite.run())?,
            Self::Own(host) => block_on(host.run())?,
            Self::Leave(leave) => block_on(leave.run())?,
            Self::Upgrade(upgrade) => block_on(upgrade.run())?,
            Self::Config(config) => config.run()?,
            Self::Check(check) => return check.run(),
            Self::Requirements(requirements) => requirements.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Cluster {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Voter(voter) => block_on(voter.run()),
            Self::Backup(backup) => backup.run(),
            Self::Restore(restore) => restore.run(),
            Self::Own(cluster) => block_on(cluster.run()),
            Self::Ca(certificate) => block_on(certificate.run()),
        }
    }
}

impl Domain {
    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Own(domain) => return block_on(domain.run()),
            Self::Tls(tls) => block_on(tls.run())?,
            Self::Dnssec(dnssec) => block_on(dnssec.run())?,
            Self::Geo(geo) => block_on(geo.run())?,
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Access {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Operator(operator) => block_on(operator.run()),
            Self::ApiToken(token) => block_on(token.run()),
            Self::Token(token) => block_on(token.run()),
            Self::Approval(approval) => block_on(approval.run()),
            Self::Audit(audit) => block_on(audit.run()),
        }
    }
}
