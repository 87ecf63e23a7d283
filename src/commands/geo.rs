//! `rhumb domain geo`: where name servers send a client, and why.

use crate::commands::ClusterOptions;
use clap::Subcommand;
use operator::domain;
use std::net::IpAddr;
use std::path::PathBuf;
use terminal::say;
use terminal::table::printable;
use types::RegionName;
use types::admin::dns::{DomainLookup, Lookup, OnMap};

#[derive(Debug, Subcommand)]
pub enum Geo {
    /// Explain where a client is sent
    ///
    /// Asks a name server. Without one, it shows what the built-in map says.
    Lookup {
        /// IP address of the client, or of its resolver if that sends no client subnet
        address: IpAddr,
        /// Ask the name server in this region [default: the first]
        #[arg(long, value_name = "REGION")]
        from: Option<RegionName>,
        /// Only look it up in this mmdb file
        #[arg(long, value_name = "FILE", conflicts_with = "from")]
        database: Option<PathBuf>,
        #[command(flatten)]
        at: ClusterOptions,
    },
}

impl Geo {
    pub async fn run(self) -> anyhow::Result<()> {
        let Self::Lookup { address, from, database, at } = self;
        let address = address.to_canonical();
        let lookup = match database {
            Some(path) => dns::on_map(&dns::read_map(&path)?, address),
            None => {
                let ask = async { domain::look_up(&at.connect().await.ok()?, address, from.as_ref()).await };
                match (ask.await, &from) {
                    (Some((host, lookup)), _) => {
                        say!("asked the name server on {host}");
                        lookup
                    }
                    (None, Some(region)) => {
                        anyhow::bail!("no name server in {region} responds; `rhumb host list` shows all")
                    }
                    (None, None) => {
                        say!("note: no name server responds, so this is only the built-in map");
                        dns::on_map(&geo::Atlas::embedded(), address)
                    }
                }
            }
        };
        at.output.print(&lookup, || render(&lookup))
    }
}

fn render(Lookup { address, map, found, round_trips_ms, domains }: &Lookup) -> String {
    let place = found.as_ref().map_or("is not on the map".to_owned(), |OnMap { network, country, place }| {
        let country = country.as_deref().unwrap_or("an unknown country");
        format!("is in {network}: {country}, near {:.0}, {:.0}", place.latitude, place.longitude)
    });
    let mut lines = vec![format!("{address} {place}"), format!("map: {map}")];
    lines.extend(round_trips_ms.iter().map(|(region, ms)| format!("measured: {ms:.1} ms to {region}")));
    for DomainLookup { domain, by, nearest, scope, answers } in domains {
        let by = match &**by {
            "override" => "the domain's `networks`",
            "measured" => "measured round trips",
            "map" => "the map",
            _ => "the name server's own region",
        };
        let nearest = Vec::from_iter(nearest.iter().map(RegionName::as_str)).join(", ");
        lines.extend([
            String::new(),
            format!("{domain}: nearest is {nearest}, by {by}; the same for its /{scope}"),
        ]);
        for (name, shares) in answers {
            let shares =
                Vec::from_iter(shares.iter().map(|(address, percent)| format!("{address} ({percent} %)")));
            lines.push(format!(
                "  {name}  {}",
                if shares.is_empty() { "no address".to_owned() } else { shares.join(", ") }
            ));
        }
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
