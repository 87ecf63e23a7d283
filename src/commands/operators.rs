//! `rhumb access operator`: who may use commands, and at which level.

use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, change, invite};
use clap::Subcommand;
use operator::invitation::Terms;
use operator::moment;
use operator::seed::Seed;
use operator::{access, invitation};
use std::time::Duration;
use terminal::duration;
use types::NodeName;
use types::access::{Grant, Holder, Level, Operator, Order};

#[derive(Debug, Subcommand)]
pub enum Operators {
    /// Print the command with which an operator gets credentials; it revokes the earlier ones of that name
    Invite {
        /// Name of the person or program
        name: NodeName,
        /// viewer reads, operator changes resources, admin also changes the cluster and who belongs to it [default: the
        /// level of that operator, or viewer]
        #[arg(long)]
        level: Option<Level>,
        /// End the operator's access after this time, such as 30d [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration::parse_some)]
        expires_in: Option<Duration>,
        /// How long the token is valid [default: 1h; 365d with --offline]
        #[arg(long = "for", value_name = "TIME", value_parser = duration::parse_some)]
        lasts: Option<Duration>,
        /// Make the token before the cluster exists, for the CA in this directory, which is created if necessary
        #[arg(long, value_name = "DIR", conflicts_with_all = ["context", "data"])]
        offline: Option<std::path::PathBuf>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// List the operators who were invited
    ///
    /// Certificates that were issued with the CA's key are not listed. They count as admin.
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show an operator
    Show {
        /// Name of the operator
        name: NodeName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Change the level of an operator, immediately
    Set {
        /// Name of the operator
        name: NodeName,
        /// viewer, operator or admin
        #[arg(long)]
        level: Level,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Revoke all credentials of an operator, immediately
    Remove {
        /// Name of the operator
        name: NodeName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Operators {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::Invite { name, level, expires_in, lasts, offline: Some(dir), at } => {
                let (level, until_unix_ms) =
                    (level.unwrap_or(Level::Viewer), expires_in.map(moment::from_now));
                let terms = Terms::once(
                    Grant::Operator { name, level, until_unix_ms },
                    lasts.unwrap_or(invite::YEAR),
                );
                invite::print_offline(&dir, terms, &at)
            }
            Self::Invite { name, level, expires_in, lasts, offline: None, at } => {
                let cluster = at.connect().await?;
                let level = level.unwrap_or(invitation::default_level(&cluster, &name).await?);
                let terms = |seed: &Seed| {
                    let (name, until_unix_ms) = (name.clone(), expires_in.map(|it| seed.now + it));
                    Terms::once(Grant::Operator { name, level, until_unix_ms }, lasts.unwrap_or(LASTS))
                };
                invite::print(&cluster, terms, async || Ok(()), &at).await
            }
            Self::List { at } => COLUMNS.list(&access::operators(&at.connect().await?).await?, &at),
            Self::Show { name, at } => {
                let all = access::operators(&at.connect().await?).await?;
                COLUMNS.show(&name, all.iter().find(|it| it.name == name), &at)
            }
            Self::Set { name, level, at } => {
                let done = format!("{name} has level {level} now");
                change::order(&at, &Order::SetLevel(name, level), &done).await
            }
            Self::Remove { name, at } => super::certificate::revoke(&at, Holder::Operator(name)).await,
        }
    }
}

const COLUMNS: Columns<Operator, 4> =
    Columns { noun: "access operator", head: ["OPERATOR", "LEVEL", "SINCE", "UNTIL"], cells };

fn cells(it: &Operator) -> [String; 4] {
    let until = it.until_unix_ms.map_or("-".to_owned(), moment::shown);
    [it.name.to_string(), it.level.to_string(), moment::shown(it.enrolled_unix_ms), until]
}

const LASTS: Duration = Duration::from_secs(3_600);
