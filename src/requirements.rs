//! `rhumb host requirements`: what each feature needs of the network, buckets, engines and hosts around a role.
//!
//! [`features`] has the rows, and [`requirement`] their types. `tests/terraform/requirements.py` holds the Terraform
//! modules, the locks of engines and the Helm chart against the JSON, so a new row fails until they provide it.

mod features;
mod requirement;
#[cfg(test)]
mod tests;

use clap::Args;
use features::Feature;
use requirement::Requirement;
use serde::Serialize;
use terminal::options::Output;
use terminal::table::table;
use types::access::Role;

#[derive(Debug, Args)]
pub struct Requirements {
    /// Only these features; every cluster needs `cluster`
    #[arg(long, value_name = "FEATURE", value_delimiter = ',')]
    feature: Vec<Feature>,
    /// Only what control-plane, edge, region-agent, dns or operator needs, with the ports that it connects to
    #[arg(long, value_name = "ROLE")]
    role: Option<Role>,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Serialize)]
struct Row {
    feature: Feature,
    role: Role,
    #[serde(flatten)]
    requirement: Requirement,
}

impl Requirements {
    pub fn run(&self) -> anyhow::Result<()> {
        let rows = self.rows();
        let cells = |row: &Row| [row.feature.to_string(), row.role.to_string(), row.requirement.to_string()];
        self.output.print(&rows, || table(["FEATURE", "ROLE", "NEEDS"], rows.iter().map(cells)))
    }

    fn rows(&self) -> Vec<Row> {
        let mut rows = Vec::new();
        for feature in Feature::ALL {
            let row = |(role, requirement)| Row { feature, role, requirement };
            rows.extend(feature.requirements().into_iter().map(row));
        }
        rows.retain(|row| self.feature.is_empty() || self.feature.contains(&row.feature));
        if let Some(role) = self.role {
            rows.retain(|row| row.role == role || row.requirement.is_port_for(role));
        }
        rows
    }
}
