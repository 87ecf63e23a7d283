//! `rhumb region`: lists and drains regions.

use crate::commands::ClusterOptions;
use crate::commands::drain::{self, DrainOptions};
use clap::Subcommand;
use operator::region::{self, Row};
use terminal::table::table;
use types::RegionName;
use types::intent::DrainScope;

#[derive(Debug, Subcommand)]
pub enum Region {
    /// List regions
    List {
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
                at.output.print(&rows, || render(&rows))
            }
            Self::Drain { name, how, at } => drain::begin(DrainScope::Region(name), how, &at).await,
            Self::Undrain { name, at } => drain::lift(DrainScope::Region(name), &at).await,
        }
    }
}

fn render(rows: &[Row]) -> String {
    let head = ["REGION", "NODES", "LATITUDE", "LONGITUDE", "DRAINED", "REASON"];
    let cells = |row: &Row| {
        let drained = row.drain.as_ref().map_or("no".to_owned(), |it| drain::render_until(it.until_unix_ms));
        let degrees = |e6: i32| format!("{:.2}", f64::from(e6) / 1e6);
        [
            row.name.to_string(),
            row.nodes.to_string(),
            degrees(row.latitude_e6),
            degrees(row.longitude_e6),
            drained,
            row.drain.as_ref().map(|drain| drain.reason.clone()).unwrap_or_default(),
        ]
    };
    table(head, rows.iter().map(cells))
}
