//! `rhumb region`: lists and drains regions, and sets their guards and stores.

use crate::commands::change::{self, Confirmed, Reviewed};
use crate::commands::drain::{self, DrainOptions};
use crate::commands::show::Columns;
use crate::commands::{ClusterOptions, names};
use clap::Subcommand;
use operator::region::{self, Row};
use terminal::stdout;
use types::intent::DrainScope;
use types::{GuardName, RegionName};

#[derive(Debug, Subcommand)]
pub enum Region {
    /// List regions
    List {
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Show a region
    Show {
        /// Name of the region
        name: RegionName,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Set the guards and the store of a region
    Set {
        /// Name of the region
        name: RegionName,
        /// The guards that check all requests at its edges, separated by commas, or none
        #[arg(long, value_name = "NAMES", value_delimiter = ',', required_unless_present_any = ["store", "grace"])]
        guards: Option<Vec<GuardName>>,
        /// Where it keeps files and batches: s3://BUCKET/PREFIX, gs://…, az://…, file:///DIR, or none for a directory of its
        /// edge. What the previous store has stays there, and is read until it has expired
        #[arg(long, value_name = "URL")]
        store: Option<String>,
        /// How long data that a change has hidden here stays, such as 3d, so that the change can be undone
        #[arg(long, value_name = "TIME", value_parser = parse_grace)]
        grace: Option<u32>,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Send new requests to other regions; running ones finish
    Drain {
        /// Name of the region
        name: RegionName,
        #[command(flatten)]
        how: DrainOptions,
        #[command(flatten)]
        at: ClusterOptions,
    },
    /// Send requests to a drained region again
    Undrain {
        /// Name of the region
        name: RegionName,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Region {
    pub async fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let rows = region::list(&at.connect().await?).await?;
                COLUMNS.list(&rows, &at)
            }
            Self::Show { name, at } => {
                let rows = region::list(&at.connect().await?).await?;
                COLUMNS.show(&name, rows.iter().find(|row| row.name == name), &at)
            }
            Self::Set { name, guards, store, grace, at } => {
                let guards = guards.map(|it| names::unless("none", it).unwrap_or_default());
                set(&name, guards, store.map(|url| Some(url).filter(|url| url != "none")), grace, &at).await
            }
            Self::Drain { name, how, at } => drain::begin(DrainScope::Region(name), how, &at).await,
            Self::Undrain { name, at } => drain::lift(DrainScope::Region(name), &at).await,
        }
    }
}

async fn set(
    name: &RegionName,
    guards: Option<Vec<GuardName>>,
    store: Option<Option<String>>,
    grace_seconds: Option<u32>,
    at: &ClusterOptions,
) -> anyhow::Result<()> {
    let cluster = at.connect().await?;
    let plan = region::plan_change(&cluster, name, guards, store, grace_seconds).await?;
    let stranded = change::review(&cluster, &plan).await;
    let revision = change::set(&cluster, &plan, format!("region/{name}")).await?;
    let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
    if at.output.json {
        let change = region::list(&cluster).await?.into_iter().find(|row| row.name == *name);
        stdout::print_json(&Reviewed { change: Confirmed { change, unconfirmed_edges }, stranded })?;
    }
    Ok(())
}

fn parse_grace(text: &str) -> Result<u32, &'static str> {
    let seconds = if text == "0" { 0 } else { terminal::duration::parse(text)?.as_secs() };
    seconds.try_into().map_err(|_| "is too long")
}

const COLUMNS: Columns<Row, 7> = Columns {
    noun: "region",
    head: ["REGION", "NODES", "LATITUDE", "LONGITUDE", "GUARDS", "DRAINED", "REASON"],
    cells,
};

fn cells(row: &Row) -> [String; 7] {
    let drained = row.drain.as_ref().map_or("no".to_owned(), |it| drain::render_until(it.until_unix_ms));
    let degrees = |e6: i32| format!("{:.2}", f64::from(e6) / 1e6);
    [
        row.name.to_string(),
        row.nodes.to_string(),
        degrees(row.latitude_e6),
        degrees(row.longitude_e6),
        names::render("none", Some(&row.guards)),
        drained,
        row.drain.as_ref().map(|drain| drain.reason.clone()).unwrap_or_default(),
    ]
}
