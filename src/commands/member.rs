//! `rhumb cluster voter`: who belongs to the control plane. [`directory`] writes what a new host needs.

mod directory;

use crate::commands::ClusterOptions;
use crate::commands::change::approved;
use crate::commands::show::Columns;
use anyhow::Context;
use clap::{Args, Subcommand};
use configuration::voter::Voter;
use directory::{CONFIGURATION, Directory, NewMember};
use operator::Cluster;
use operator::member::{self, AddMember, Change, Member as Row, Members};
use serde::Serialize;
use std::path::PathBuf;
use terminal::confirm::confirm;
use types::HostPort;
use types::intent::NodeKey;

#[derive(Debug, Subcommand)]
pub enum Member {
    /// List the voters and learners of the control plane
    ///
    /// A learner has all data but no vote. LAG is how many log entries a member has not applied yet.
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a voter or a learner
    Show(Named),
    /// Add a voter on a new host
    ///
    /// Writes a directory with all that the host needs, and prints the command that starts it there. The new member first
    /// receives all data, and then gets a vote automatically.
    Add(Add),
    /// Give the place of a voter to a new host, for example after the loss of its disk
    ///
    /// Works like `rhumb cluster voter add`. The old voter leaves in the moment in which the new one gets its vote.
    Replace(Replace),
    /// Remove a voter or a learner
    ///
    /// While a voter is being replaced under the same name, this removes the new member.
    Remove {
        #[command(flatten)]
        of: Named,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Give a learner a vote
    Promote {
        #[command(flatten)]
        of: Named,
    },
    /// Let a voter lead
    Lead {
        #[command(flatten)]
        of: Named,
    },
}

#[derive(Debug, Args)]
pub struct Named {
    /// Region and name of the member
    #[arg(value_name = "REGION/NAME")]
    name: NodeKey,
    #[command(flatten)]
    at: ClusterOptions,
}

#[derive(Debug, Args)]
pub struct Add {
    #[command(flatten)]
    of: Named,
    /// Where all other hosts reach the new one: an IP address or a host name, and a port
    #[arg(long, value_name = "HOST:PORT")]
    address: HostPort,
    /// Directory to write [default: REGION-NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Give it no vote until `rhumb cluster voter promote`
    #[arg(long)]
    learner: bool,
}

#[derive(Debug, Args)]
pub struct Replace {
    #[command(flatten)]
    of: Named,
    /// Where all other hosts reach the new one [default: the address of the old one]
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<HostPort>,
    /// Directory to write [default: REGION-NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// How a new member joins.
#[derive(Debug, Clone, Copy)]
enum Joins {
    AsVoter,
    AsLearner,
    /// The id of the voter whose place it takes.
    InPlaceOf(u64),
}

/// What `--json` prints of a new member.
#[derive(Debug, Serialize)]
struct Added {
    id: u64,
    region: String,
    name: String,
    #[serde(rename = "folder")]
    directory: PathBuf,
    /// To run on the new host, next to the directory.
    command: String,
}

/// What `--json` prints of other changes.
#[derive(Debug, Serialize)]
struct Changed {
    id: u64,
    region: String,
    name: String,
}

impl Member {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let rows = member::list(&at.connect().await?).await?.all;
                COLUMNS.list(&rows, &at)
            }
            Self::Show(Named { name, at }) => {
                let members = member::list(&at.connect().await?).await?;
                COLUMNS.show(&name, members.find(&name, true).ok(), &at)
            }
            Self::Add(Add { of, address, out, learner }) => {
                let cluster = of.at.connect().await?;
                let members = member::list(&cluster).await?;
                let joins = if learner { Joins::AsLearner } else { Joins::AsVoter };
                join(&cluster, &members, &of, address, joins, out).await
            }
            Self::Replace(Replace { of, address, out }) => {
                let cluster = of.at.connect().await?;
                let members = member::list(&cluster).await?;
                let old = members.find(&of.name, true)?;
                let address = match address {
                    Some(address) => address,
                    None => old.address.as_ref().and_then(|it| it.parse().ok()).with_context(|| {
                        format!("the address of {} is not known; give one with --address", of.name)
                    })?,
                };
                join(&cluster, &members, &of, address, Joins::InPlaceOf(old.id), out).await
            }
            Self::Remove { of, yes } => remove(&of, yes).await,
            Self::Promote { of } => change(&of, false, Change::Promote, "has a vote now").await,
            Self::Lead { of } => change(&of, true, Change::Lead, "leads now").await,
        }
    }
}

/// Adds a member. Its directory is complete before the others know of it, so that nothing is ever half done.
async fn join(
    cluster: &Cluster,
    members: &Members,
    Named { name: host, at }: &Named,
    address: HostPort,
    joins: Joins,
    out: Option<PathBuf>,
) -> anyhow::Result<()> {
    let NodeKey { region, node } = host;
    let path = out.unwrap_or_else(|| format!("{region}-{node}").into());
    Directory::check(&path)?;
    let voter = Voter { region: region.clone(), name: node.clone(), address: address.clone() };
    let (stays_learner, replaces) = match joins {
        Joins::AsVoter => (false, 0),
        Joins::AsLearner => (true, 0),
        Joins::InPlaceOf(replaced) => (false, replaced),
    };
    let others = members.voters().filter(|member| member.id != replaces).filter_map(known).collect();
    let id = members.next_id;
    let issued = approved(|| member::issue(cluster, host)).await?;
    let cluster_name = issued.identity.name().cluster.clone();
    let directory = Directory::write(&path, NewMember { cluster: cluster_name, id, voter, others, issued })?;
    let add = Change::Add(AddMember {
        id,
        region: region.to_string(),
        name: node.to_string(),
        address: address.to_string(),
        stays_learner,
        replaces,
    });
    approved(|| member::change(cluster, add.clone())).await?;
    directory.keep().with_context(|| {
        format!(
            "{host} was added, but has no directory; run `rhumb cluster voter remove {host}` and try again"
        )
    })?;
    let directory_name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
    let command = format!("cd {directory_name} && rhumb run voter --config {CONFIGURATION}");
    let added = Added { id, region: region.to_string(), name: node.to_string(), directory: path, command };
    at.output.print(&added, || welcome(&added, joins))
}

fn welcome(Added { id, region, name, directory, command }: &Added, joins: Joins) -> String {
    let then = match joins {
        Joins::AsVoter => "It first receives all data, and then gets a vote.".to_owned(),
        Joins::AsLearner => {
            "It receives all data, and gets a vote with `rhumb cluster voter promote`.".to_owned()
        }
        Joins::InPlaceOf(replaced) => {
            format!("It first receives all data, and then gets the vote of member {replaced}, which leaves.")
        }
    };
    format!(
        "{region}/{name} was added as member {id}. {then}\nCopy the directory {} to its host, and start it there:\n\n  \
         {command}\n",
        directory.display()
    )
}

async fn remove(of: &Named, yes: bool) -> anyhow::Result<()> {
    let cluster = of.at.connect().await?;
    let members = member::list(&cluster).await?;
    // While a voter is being replaced by one of the same name, the new one is removed first.
    let member = members.find(&of.name, false);
    let is_removal =
        |what: &str| what.starts_with("remove member ") && what.ends_with(&format!("({})", of.name));
    if member.is_err() && operator::audit::find(&cluster, is_removal).await.is_some() {
        terminal::say!("nothing to do: {} was removed before", of.name);
        return Ok(());
    }
    let member = member?;
    let question = if member.votes {
        let left = members.voters().count().saturating_sub(1);
        let survives = left.saturating_sub(1) / 2;
        format!(
            "Remove voter {} (member {})? {left} voters remain. They survive the loss of {survives}.",
            of.name, member.id
        )
    } else {
        format!("Remove learner {} (member {})?", of.name, member.id)
    };
    if !confirm(&question, yes)? {
        return Ok(());
    }
    approved(|| member::change(&cluster, Change::Remove(member.id))).await?;
    of.print(member, "was removed; stop it and delete its data directory")
}

async fn change(of: &Named, votes: bool, change: fn(u64) -> Change, done: &str) -> anyhow::Result<()> {
    let cluster = of.at.connect().await?;
    let members = member::list(&cluster).await?;
    let member = members.find(&of.name, votes)?;
    approved(|| member::change(&cluster, change(member.id))).await?;
    of.print(member, done)
}

impl Named {
    fn print(&self, member: &Row, done: &str) -> anyhow::Result<()> {
        let (region, name) = (member.region.clone(), member.name.clone());
        let changed = Changed { id: member.id, region, name };
        self.at.output.print(&changed, || format!("{} (member {}) {done}\n", self.name, member.id))
    }
}

/// A member as configurations list it. `None` if its address is not known yet.
fn known(member: &Row) -> Option<(u64, Voter)> {
    let (region, name) = (member.region.parse().ok()?, member.name.parse().ok()?);
    Some((member.id, Voter { region, name, address: member.address.as_ref()?.parse().ok()? }))
}

const COLUMNS: Columns<Row, 6> =
    Columns { noun: "cluster voter", head: ["MEMBER", "ID", "ADDRESS", "ROLE", "LEADS", "LAG"], cells };

fn cells(row: &Row) -> [String; 6] {
    let role = match (row.votes, row.replaces) {
        (true, _) => "voter".to_owned(),
        (false, None) => "learner".to_owned(),
        (false, Some(replaced)) => format!("learner, replaces {replaced}"),
    };
    let leads = match (row.leads_intent, row.leads_usage) {
        (true, true) => "intent, usage",
        (true, false) => "intent",
        (false, true) => "usage",
        (false, false) => "",
    };
    [
        format!("{}/{}", row.region, row.name),
        row.id.to_string(),
        row.address.clone().unwrap_or_else(|| "unknown".to_owned()),
        role,
        leads.to_owned(),
        row.lag.map_or_else(|| "no response".to_owned(), |lag| lag.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::operator::members::{ClusterMember, VotersReply};

    /// Voter 3 is lost, and member 57 takes its place under the same name.
    fn members() -> Members {
        let member = |(id, region, lag, replaces): (u64, &str, Option<u64>, u64)| ClusterMember {
            id,
            region: region.to_owned(),
            name: "c1".to_owned(),
            address: format!("10.0.0.{id}:7001"),
            votes: replaces == 0,
            stays_learner: false,
            replaces,
            lag,
        };
        let members = [
            (1, "us-east", Some(0), 0),
            (2, "eu-west", Some(2), 0),
            (3, "ap-south", None, 0),
            (57, "ap-south", Some(1_200), 3),
        ];
        let members = members.map(member).to_vec();
        VotersReply { members, id: 1, leader: 1, metering_leader: 2, next_id: 58 }.into()
    }

    #[test]
    fn list_shows_who_is_missing_and_who_comes() {
        assert_eq!(
            COLUMNS.table(&members().all),
            "MEMBER       ID  ADDRESS         ROLE                 LEADS   LAG\n\
             us-east/c1   1   10.0.0.1:7001   voter                intent  0\n\
             eu-west/c1   2   10.0.0.2:7001   voter                usage   2\n\
             ap-south/c1  3   10.0.0.3:7001   voter                        no response\n\
             ap-south/c1  57  10.0.0.57:7001  learner, replaces 3          1200\n"
        );
    }

    #[test]
    fn name_of_two_members_means_the_one_that_the_command_concerns() {
        let (members, name) = (members(), "ap-south/c1".parse().unwrap());
        assert_eq!(members.find(&name, true).unwrap().id, 3);
        assert_eq!(members.find(&name, false).unwrap().id, 57);
        let other = "us-east/c1".parse().unwrap();
        assert_eq!(members.find(&other, false).unwrap().id, 1, "there is only one");
        assert!(members.find(&"us-east/c9".parse().unwrap(), true).is_err());
    }
}
