//! `rhumb store`: the stores of regions, and the data that is hidden in them.

use crate::commands::ClusterOptions;
use crate::commands::change::{self, Confirmed, Reviewed};
use clap::Subcommand;
use operator::{Cluster, Plan, moment, stores};
use serde_json::json;
use terminal::confirm::confirm;
use terminal::say;
use terminal::table::table;
use types::admin::stores::{ErasureState, HiddenData, StoreState, Stores};
use types::{Owner, RegionName};

#[derive(Debug, Subcommand)]
pub enum Store {
    /// List current and former stores, the data that is hidden in them, and the erasures of the last week
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Erase hidden data at once, without a grace period
    Erase {
        /// A tenant, for what it has where it may keep nothing; or an unknown owner, as `rhumb store list` shows it
        #[arg(value_name = "TENANT|OWNER")]
        whose: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Give a tenant what an earlier one of the same name has stored, as after a restore
    Adopt {
        /// The unknown owner, as `rhumb store list` shows it
        owner: Owner,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Give up a former store that is gone; what it still has is neither read nor erased
    Forget {
        /// Name of its region
        region: RegionName,
        /// Its URL, or none for the default directory
        url: String,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Store {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let stores = stores::list(&at.connect().await?).await?;
                at.output.print(&stores, || render(&stores))
            }
            Self::Erase { whose, yes, at } => {
                let cluster = at.connect().await?;
                let plan = stores::plan_erase(&cluster, &whose).await?;
                order(&at, &cluster, &plan, "Erase it?", yes).await
            }
            Self::Adopt { owner, at } => {
                let cluster = at.connect().await?;
                let plan = stores::plan_adopt(&cluster, &owner).await?;
                order(&at, &cluster, &plan, "Adopt it?", true).await
            }
            Self::Forget { region, url, yes, at } => {
                let cluster = at.connect().await?;
                let url = Some(url.as_str()).filter(|url| *url != "none");
                let plan = stores::plan_forget(&cluster, &region, url).await?;
                order(&at, &cluster, &plan, "Forget it?", yes).await
            }
        }
    }
}

pub(super) async fn order(
    at: &ClusterOptions,
    cluster: &Cluster,
    plan: &Plan,
    question: &str,
    yes: bool,
) -> anyhow::Result<()> {
    let stranded = change::review(cluster, plan).await;
    if !confirm(question, yes)? {
        return Ok(());
    }
    let revision = change::set(cluster, plan, "the store").await?;
    let unconfirmed_edges = change::unconfirmed(cluster, plan, revision).await;
    say!("`rhumb store list` shows the result");
    let change = Confirmed { change: json!({ "revision": revision }), unconfirmed_edges };
    at.output.print(&Reviewed { change, stranded }, String::new)
}

fn render(Stores { stores, erasures, .. }: &Stores) -> String {
    let mut text =
        table(["REGION", "STORE", "STATE", "ITEMS", "SWEPT BY", "PROBLEM"], stores.iter().map(store_cells));
    let hidden =
        stores.iter().flat_map(|store| store.content.hidden.iter().map(|it| hidden_cells(store, it)));
    let hidden = Vec::from_iter(hidden);
    if !hidden.is_empty() {
        text += "\n";
        text += &table(["HIDDEN DATA OF", "REGION", "BECAUSE", "ITEMS", "ERASED FROM"], hidden);
    }
    if let more @ 1.. = stores.iter().map(|store| store.content.more_hidden).sum::<u64>() {
        text += &format!("and that of {more} more owners\n");
    }
    if !erasures.is_empty() {
        text += "\n";
        text += &table(["ERASURE", "ORDERED", "STATE"], erasures.iter().map(erasure_cells));
    }
    text
}

fn store_cells(StoreState { region, url, is_former, edge, content }: &StoreState) -> [String; 6] {
    [
        region.to_string(),
        url.clone().unwrap_or_else(|| "default directory".to_owned()),
        if *is_former { "former" } else { "current" }.to_owned(),
        content.items.map(|items| items.to_string()).unwrap_or_default(),
        edge.as_ref().map_or_else(|| "no edge".to_owned(), ToString::to_string),
        content.problem.iter().flat_map(|why| why.chars()).filter(|it| !it.is_control()).collect(),
    ]
}

fn hidden_cells(
    store: &StoreState,
    HiddenData { owner, is_unknown, items, erased_unix_ms }: &HiddenData,
) -> [String; 5] {
    let cause = if *is_unknown { "no such tenant" } else { "its policy" };
    [
        owner.to_string(),
        store.region.to_string(),
        cause.to_owned(),
        items.to_string(),
        moment::shown(*erased_unix_ms),
    ]
}

fn erasure_cells(erasure: &ErasureState) -> [String; 3] {
    let regions = Vec::from_iter(erasure.waits_for.iter().map(RegionName::as_str)).join(", ");
    let state = match erasure.ended_unix_ms {
        Some(ended) => format!("ended {}", moment::shown(ended)),
        None if regions.is_empty() => "ending".to_owned(),
        None => format!("running in {regions}; {} items left", erasure.items_left),
    };
    [erasure.name.to_string(), moment::shown(erasure.ordered_unix_ms), state]
}
