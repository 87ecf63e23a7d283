//! `rhumb node`: adds and tests servers, and lists, removes and drains nodes.

mod add;
pub mod inspect;
mod name;
mod offers;
mod test;

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Removed, Reviewed};
use crate::commands::drain::{self, DrainOptions};
use crate::commands::show::Columns;
use clap::Subcommand;
use name::NodeArgument;
use operator::node::list::{Row, list};
use terminal::confirm::confirm;
use terminal::say;
use types::RegionName;
use types::intent::{DrainScope, NodeKey, ResourceId};

#[derive(Debug, Subcommand)]
pub enum Node {
    /// List agents and servers, with their state
    List {
        /// Only those of this region
        #[arg(long, value_name = "NAME")]
        region: Option<RegionName>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a node, with its state and its models
    Show {
        /// REGION/NODE, or NODE if no other region has that name
        name: NodeArgument,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show used and free GPUs by region and type
    Capacity(ClusterOptions),
    /// Put a running OpenAI-compatible server, such as vLLM, behind Rhumb; run it again to change its key or add models
    Add(Box<add::Add>),
    /// Try what works through a server: streams, tools, a second turn, images, reasoning, usage and resumes
    ///
    /// An edge sends about ten requests for at most 2,000 tokens in all, and names the flag or setting that fixes what
    /// does not work. The exit code is 1 if a check fails; what the server only lacks does not count.
    Test(test::Test),
    /// Make edges forget what they have learned to change in the requests for a server
    ///
    /// They learn it again if the server still rejects it. The quirk `no-learning` of `rhumb node add` prevents that.
    Forget {
        /// REGION/NODE, or NODE if no other region has that name
        name: NodeArgument,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Remove a node; running requests finish
    Remove {
        /// REGION/NODE, or NODE if no other region has that name
        name: NodeArgument,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Send new requests to other nodes; running ones finish
    Drain {
        /// NODE or REGION/NODE, or a replica or pod as `rhumb deployment explain` names it
        name: NodeArgument,
        #[command(flatten)]
        how: DrainOptions,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Send requests to a drained node again
    Undrain {
        /// REGION/NODE, or NODE if no other region has that name
        name: NodeArgument,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Node {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { region, at } => {
                let mut rows = list(&at.connect().await?).await?;
                rows.retain(|row| region.as_ref().is_none_or(|region| row.name.region == *region));
                COLUMNS.list(&rows, &at)
            }
            Self::Show { name, at } => {
                let key = name.resolve(&at).await?;
                let rows = list(&at.connect().await?).await?;
                COLUMNS.show(&key, rows.iter().find(|row| row.name == key), &at)
            }
            Self::Capacity(at) => super::fleet::capacity(&at).await,
            Self::Add(add) => add.run().await,
            Self::Test(test) => test.run().await,
            Self::Forget { name, at } => forget(&name.resolve(&at).await?, &at).await,
            Self::Remove { name, yes, at } => remove(name.resolve(&at).await?, yes, &at).await,
            Self::Drain { name, how, at } => {
                drain::begin(DrainScope::Node(name.resolve(&at).await?), how, &at).await
            }
            Self::Undrain { name, at } => drain::lift(DrainScope::Node(name.resolve(&at).await?), &at).await,
        }
    }
}

const COLUMNS: Columns<Row, 6> =
    Columns { noun: "node", head: ["NODE", "KIND", "ZONE", "STATE", "ADDRESS", "MODELS"], cells };

fn cells(Row { name, kind, zone, state, address, models, role, .. }: &Row) -> [String; 6] {
    let models = Vec::from_iter(models.iter().map(ToString::to_string)).join(", ");
    let kind = role.map_or((*kind).to_owned(), |role| format!("{role} {kind}"));
    [name.to_string(), kind, zone.to_string(), state.to_string(), address.clone(), models]
}

async fn forget(name: &NodeKey, at: &ClusterOptions) -> anyhow::Result<()> {
    let forgotten = operator::node::forget::forget(&at.connect().await?, name).await?;
    say!("edges that have forgotten the lessons of node/{name}: {}", forgotten.edges.len());
    at.output.print(&forgotten, String::new)?;
    anyhow::ensure!(
        forgotten.failed.is_empty(),
        "these edges do not respond, or run an earlier release: {}",
        forgotten.failed.join(", ")
    );
    Ok(())
}

async fn remove(name: NodeKey, yes: bool, at: &ClusterOptions) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = match operator::node::plan_remove(&cluster, &name).await {
        Err(gone @ operator::Error::NotFound(_)) => {
            return change::removed_before(at, &cluster, gone, ResourceId::Node(name)).await;
        }
        plan => plan?,
    };
    say!("{plan}");
    let stranded = change::review(&cluster, &plan).await;
    if !confirm("Remove it?", yes)? {
        return Ok(());
    }
    let (id, revision) = (ResourceId::Node(name), change::write(&cluster, &plan).await?);
    say!("removed {id} at revision {revision}");
    at.output.print(&Reviewed { change: Removed { id, revision: Some(revision) }, stranded }, String::new)
}
