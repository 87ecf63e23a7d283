//! `rhumb get`: prints resources as a file that can be edited and applied.

use crate::commands::ClusterOptions;
use clap::Args;
use operator::apply::{self, Row, Selection};
use operator::document;
use terminal::stdout;

#[derive(Debug, Args)]
pub struct Get {
    /// Kinds, such as tenant, or single resources, such as tenant/acme [default: all]
    #[arg(value_name = "KIND[/NAME]")]
    what: Vec<String>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Get {
    pub async fn run(self) -> anyhow::Result<()> {
        let selection = Selection::new(self.what)?;
        let (revision, known) = apply::get(&self.at.connect().await?, &selection).await?;
        if self.at.output.json {
            let rows: Vec<Row> = known.values().map(Row::from).collect();
            stdout::print_json(&rows)?;
        } else {
            stdout::print(&document::write(revision, known.values().map(|stored| &stored.resource))?)?;
        }
        Ok(())
    }
}
