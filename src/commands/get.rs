//! `rhumb get`: prints resources as a file that can be edited and applied.

use crate::commands::ClusterOptions;
use clap::Args;
use operator::apply::{self, Row, Selection};
use operator::document;
use terminal::stdout;
use types::intent::Kind;

#[derive(Debug, Args)]
pub struct Get {
    /// Kinds, such as tenant, or single resources, such as tenant/acme or tenant acme [default: all]
    #[arg(value_name = "KIND[/NAME]")]
    what: Vec<String>,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Get {
    pub async fn run(self) -> anyhow::Result<()> {
        let selection = Selection::new(with_name_attached(self.what))?;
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

/// Reads `tenant acme` as `tenant/acme`, as kubectl does. `tenant key` stays two kinds, and so does `domain acme`: only
/// beside a domain or a certificate does `acme` mean the kind.
fn with_name_attached(words: Vec<String>) -> Vec<String> {
    let kind = |word: &str| Kind::ALL.into_iter().find(|kind| kind.as_str() == word);
    let [first, second] = &words[..] else { return words };
    let is_name = match kind(second) {
        Some(Kind::Acme) => !matches!(kind(first), Some(Kind::Domain | Kind::Certificate)),
        Some(_) => false,
        None => second.split_once('/').is_none_or(|(start, _)| kind(start).is_none()),
    };
    if kind(first).is_some() && is_name { vec![format!("{first}/{second}")] } else { words }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_follow_its_kind() {
        let read = |line: &str| with_name_attached(line.split(' ').map(str::to_owned).collect()).join(" ");
        assert_eq!(read("tenant acme"), "tenant/acme");
        assert_eq!(read("node us-east/n1"), "node/us-east/n1");
        for same in ["tenant key", "domain acme", "model tenant/acme", "tenant/acme key", "tenant"] {
            assert_eq!(read(same), same);
        }
    }
}
