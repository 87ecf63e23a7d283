//! `rhumb apply`: changes resources to what a file says, after showing the changes.

use crate::commands::adapter::files::move_after_change;
use crate::commands::{ClusterOptions, change};
use anyhow::Context;
use clap::Args;
use disk::files;
use operator::apply::{self, Options};
use operator::difference::{Action, Difference};
use operator::document::Document;
use operator::{Applied, Cluster, Plan, stores};
use std::path::{Path, PathBuf};
use terminal::confirm::confirm;
use terminal::failure::Problems;
use terminal::{say, stdout};
use types::intent::{CHANGES_MAX, Kind, Revision};

#[derive(Debug, Args)]
pub struct Apply {
    /// TOML file as `rhumb get` prints it; - reads standard input
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Show the changes and let the control plane check them, but make none
    #[arg(long)]
    dry_run: bool,
    /// Also remove resources that are missing in the file, if it has a section for their kind
    #[arg(long)]
    prune: bool,
    /// Allow removing more than 30 % of a kind
    #[arg(long)]
    expect_shrink: bool,
    /// Also bring back keys, tenants, policies, guards, issuers and tools that were removed after the file was written, and
    /// what those tenants have stored
    #[arg(long)]
    restore: bool,
    /// Allow more than 1,000 changes, in several writes; if one fails, those before it stay
    #[arg(long, conflicts_with = "dry_run")]
    in_parts: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

impl Apply {
    pub async fn run(self) -> anyhow::Result<()> {
        let (wanted, file) = (read(&self.file)?, name(&self.file));
        let cluster = self.at.connect().await?;
        let Self { prune, expect_shrink, restore, .. } = self;
        let plan = apply::plan(&cluster, &wanted, Options { prune, expect_shrink, restore }).await?;
        let (count, mut revision) = (plan.differences.len(), None);
        if count > CHANGES_MAX && !self.in_parts {
            let problem = format!("the file makes {count} changes, and one write takes {CHANGES_MAX}");
            return Err(Problems::one(
                problem,
                "nothing was changed; add `--in-parts` to make them in several writes",
            ));
        }
        // The changes are data for standard output, unless that has JSON.
        match count {
            0 if wanted.kinds.is_empty() => say!("nothing to do: {file} has no resources"),
            0 => say!("nothing to do: everything in {file} is up to date"),
            _ if self.at.output.json => say!("{plan}"),
            _ => drop(stdout::print(&format!("{plan}\n"))?),
        }
        if prune && !wanted.kinds.is_empty() {
            say_what_is_not_pruned(&wanted);
        }
        let stranded = change::review(&cluster, &plan).await;
        apply::check_losses(&wanted, &plan)?;
        if count > 0 && self.dry_run {
            cluster.check(&plan).await?;
            say!("dry run: the control plane would accept this; nothing was changed");
        } else if count > 0 {
            if !confirm(&question(&plan.differences), self.yes)? {
                return Ok(());
            }
            let restored =
                if restore { stores::owners_restored_by(&cluster, &plan).await? } else { Vec::new() };
            revision = Some(write(&cluster, &plan).await?);
            let adoptions = stores::plan_adopt_all(&cluster, restored).await?;
            if !adoptions.is_empty() {
                say!("the restored tenants get back what they have stored:\n{adoptions}");
                write(&cluster, &adoptions).await?;
            }
            move_after_change(&self.at, &cluster, &stranded).await;
        }
        let unconfirmed_edges = change::unconfirmed(&cluster, &plan, revision).await;
        let applied = Applied { changes: plan.differences, revision, unconfirmed_edges, stranded };
        self.at.output.print(&applied, String::new)
    }
}

/// Deleting the last key or issuer from a file also deletes its section, and so removes nothing.
fn say_what_is_not_pruned(wanted: &Document) {
    let is_left_out = |kind: &Kind| kind.is_right() && !wanted.kinds.contains(kind);
    let kinds = Vec::from_iter(Kind::managed_by_operators().filter(is_left_out).map(Kind::as_str));
    if let Some(first) = kinds.first() {
        say!(
            "not pruned, since the file has no such section: {}; to remove all of a kind, begin the file with a line like \
             `{first} = []`",
            kinds.join(", ")
        );
    }
}

async fn write(cluster: &Cluster, plan: &Plan) -> operator::Result<Revision> {
    let (count, mut revision) = (plan.differences.len(), Revision::default());
    for (number, part) in plan.parts().iter().enumerate() {
        revision = change::write(cluster, part).await.inspect_err(|_| {
            if count > CHANGES_MAX {
                say!("{} of {count} changes were made before this:", number * CHANGES_MAX);
            }
        })?;
    }
    say!("applied at revision {revision}");
    Ok(revision)
}

fn question(differences: &[Difference]) -> String {
    let count = |action| differences.iter().filter(|difference| difference.action == action).count();
    format!("Add {}, change {}, remove {}?", count(Action::Add), count(Action::Change), count(Action::Remove))
}

fn name(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

pub(super) fn read(path: &Path) -> anyhow::Result<Document> {
    let name = name(path);
    let text = files::read_text(path, FILE_BYTES_MAX).with_context(|| format!("cannot read {name}"))?;
    Document::parse(&text).map_err(|problems| {
        let problems = problems.into_iter().map(|problem| format!("{name}: {problem}")).collect();
        Problems { problems, next: vec!["nothing was changed; correct the file and try again".to_owned()] }
            .into()
    })
}

/// Much more than one write can hold.
const FILE_BYTES_MAX: u64 = 32 << 20;
