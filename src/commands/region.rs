//! `rhumb region`: lists and drains regions.

use crate::commands::ClusterOptions;
use crate::commands::cluster::{Cluster, Resources};
use crate::commands::drain::{self, DrainOptions};
use crate::moment;
use crate::table::table;
use clap::Subcommand;
use serde::Serialize;
use types::RegionName;
use types::intent::{Drain, DrainScope, Resource, ResourceId, Stored};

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

/// What `--json` prints of a region.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
struct Row {
    name: RegionName,
    latitude_e6: i32,
    longitude_e6: i32,
    nodes: usize,
    /// Null = not drained.
    drain: Option<Drain>,
    revision: u64,
}

impl Region {
    pub fn run(self) -> anyhow::Result<()> {
        match self {
            Self::List { at } => {
                let rows = rows(&Cluster::open(&at)?.read(&["region", "node", "drain"])?);
                at.output.print(&rows, || shown(&rows))
            }
            Self::Drain { name, how, at } => drain::begin(DrainScope::Region(name), how, &at),
            Self::Undrain { name, at } => drain::lift(DrainScope::Region(name), &at),
        }
    }
}

fn rows(known: &Resources) -> Vec<Row> {
    let row = |stored: &Stored| {
        let Resource::Region(region) = &stored.resource else { return None };
        let is_there = |id: &&ResourceId| matches!(id, ResourceId::Node(node) if node.region == region.name);
        let drain = known.get(&ResourceId::Drain(DrainScope::Region(region.name.clone())));
        let drain = drain.and_then(|stored| match &stored.resource {
            Resource::Drain(drain) => Some(drain.clone()),
            _ => None,
        });
        Some(Row {
            name: region.name.clone(),
            latitude_e6: region.latitude_e6,
            longitude_e6: region.longitude_e6,
            nodes: known.keys().filter(is_there).count(),
            drain,
            revision: stored.revision.0,
        })
    };
    known.values().filter_map(row).collect()
}

fn shown(rows: &[Row]) -> String {
    let head = ["REGION", "NODES", "LATITUDE", "LONGITUDE", "DRAINED", "REASON"];
    let cells = |row: &Row| {
        let drained = match &row.drain {
            None => "no".to_owned(),
            Some(drain) => drain
                .until_unix_ms
                .map_or("until undrained".to_owned(), |until| format!("until {}", moment::shown(until))),
        };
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
    table(head.map(str::to_owned), rows.iter().map(cells))
}
