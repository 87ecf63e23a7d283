//! `rhumb apply`: changes resources to what a file says, after showing the changes.

use crate::commands::ClusterOptions;
use crate::commands::cluster::Cluster;
use crate::commands::confirm::confirm;
use crate::commands::difference::{self, Action, Difference};
use crate::commands::document::Document;
use crate::commands::unconfirmed::{self, Confirmed, Unconfirmed};
use crate::failure::Problems;
use crate::files;
use crate::say::say;
use crate::stdout;
use anyhow::Context;
use clap::Args;
use serde::Serialize;
use state::check::CHANGES_MAX;
use std::path::{Path, PathBuf};
use types::intent::{Change, Kind, Operation, Resource, Revision};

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
    /// Allow removing a large part of a kind
    #[arg(long)]
    expect_shrink: bool,
    /// Also bring back keys, tenants and policies that were removed after the file was written
    #[arg(long)]
    restore: bool,
    /// Allow more than 1,000 changes, in several writes; if one fails, those before it stay
    #[arg(long, conflicts_with = "dry_run")]
    in_parts: bool,
    #[command(flatten)]
    at: ClusterOptions,
}

/// What `--json` prints.
#[derive(Debug, Serialize)]
struct Applied<'a> {
    changes: &'a [Difference],
    /// Revision of the write; null if nothing changed.
    revision: Option<u64>,
}

impl Apply {
    pub fn run(self) -> anyhow::Result<()> {
        let wanted = read(&self.file)?;
        let cluster = Cluster::open(&self.at)?;
        let kinds: Vec<&str> = wanted.kinds.iter().map(|kind: &Kind| kind.as_str()).collect();
        let differences = match kinds[..] {
            [] => Vec::new(),
            _ => {
                let known = cluster.read(&kinds)?;
                let mut differences = difference::between(&known, &wanted, self.prune);
                let removals = cluster.removals(&difference::added(&differences))?;
                let removed =
                    difference::restored(&mut differences, &removals, wanted.revision, self.restore);
                let changed = wanted.revision.map(|since| difference::overtaken(&known, &differences, since));
                not_overtaken(changed.unwrap_or_default(), removed)?;
                differences
            }
        };
        if differences.is_empty() {
            let file = shown(&self.file);
            match wanted.kinds.is_empty() {
                true => say!("nothing to do: {file} has no resources"),
                false => say!("nothing to do: everything in {file} is up to date"),
            }
            return self.print(&[], None, Vec::new());
        }
        if differences.len() > CHANGES_MAX && !self.in_parts {
            let problem =
                format!("the file makes {} changes, and one write takes {CHANGES_MAX}", differences.len());
            return Err(Problems::one(
                problem,
                "nothing was changed; add `--in-parts` to make them in several writes",
            ));
        }
        self.show(&differences.iter().map(|difference| format!("{difference}\n")).collect::<String>())?;
        let changes: Vec<Change> = differences.iter().cloned().map(Difference::into_change).collect();
        if self.dry_run {
            cluster.check(changes, self.expect_shrink)?;
            say!("dry run: the control plane would accept this; nothing was changed");
            return self.print(&differences, None, Vec::new());
        }
        if !confirm(&question(&differences), self.yes)? {
            return Ok(());
        }
        let revision = self.write(&cluster, changes)?;
        say!("applied at revision {revision}");
        let kinds: Vec<Kind> = differences.iter().map(|difference| difference.id.kind()).collect();
        let unconfirmed_edges = unconfirmed::named(&cluster, revision, &kinds, unconfirmed::FOLLOWS);
        self.print(&differences, Some(revision.0), unconfirmed_edges)
    }

    fn write(&self, cluster: &Cluster, mut changes: Vec<Change>) -> anyhow::Result<Revision> {
        if changes.len() <= CHANGES_MAX {
            return cluster.write(changes, self.expect_shrink);
        }
        changes.sort_by_key(place_in_order);
        let mut revision = Revision::default();
        for (number, part) in changes.chunks(CHANGES_MAX).enumerate() {
            revision = cluster.write(part.to_vec(), self.expect_shrink).inspect_err(|_| {
                say!("{} of {} changes were made before this:", number * CHANGES_MAX, changes.len());
            })?;
        }
        Ok(revision)
    }

    /// The changes are data for standard output; with `--json` they go to standard error.
    fn show(&self, text: &str) -> anyhow::Result<()> {
        match self.at.output.json {
            true => say!("{}", text.trim_end()),
            false => drop(stdout::print(text)?),
        }
        Ok(())
    }

    fn print(
        &self,
        changes: &[Difference],
        revision: Option<u64>,
        unconfirmed_edges: Vec<Unconfirmed>,
    ) -> anyhow::Result<()> {
        if self.at.output.json {
            stdout::print_json(&Confirmed { change: Applied { changes, revision }, unconfirmed_edges })?;
        }
        Ok(())
    }
}

/// A resource comes after those that it refers to, and goes before them.
fn place_in_order(change: &Change) -> isize {
    use Kind::{Deployment, Drain, Key, Model, Node, Policy, Region, Tenant, Version, Zone};
    let id = change.operation.id();
    let kinds = [Region, Zone, Model, Version, Node, Policy, Tenant, Key, Deployment, Drain];
    let place = 2 * kinds.iter().position(|kind| *kind == id.kind()).unwrap_or(0).cast_signed();
    match &change.operation {
        Operation::Put(Resource::Node(node)) if node.host().is_some() => place + 1,
        Operation::Put(_) => place,
        Operation::Delete(_) => isize::MAX - place,
    }
}

fn not_overtaken(changed: Vec<String>, removed: Vec<String>) -> anyhow::Result<()> {
    let mut next = vec!["nothing was changed; run `rhumb get` again and edit the new file".to_owned()];
    if !changed.is_empty() {
        next.push("or remove `revision` from the file, to overwrite the other changes".to_owned());
    }
    if !removed.is_empty() {
        next.push("or add `--restore`, to bring back what was removed".to_owned());
    }
    match [changed, removed].concat() {
        problems if problems.is_empty() => Ok(()),
        problems => Err(Problems { problems, next }.into()),
    }
}

fn question(differences: &[Difference]) -> String {
    let count = |action| differences.iter().filter(|difference| difference.action == action).count();
    format!("Add {}, change {}, remove {}?", count(Action::Add), count(Action::Change), count(Action::Remove))
}

fn shown(path: &Path) -> String {
    if path == Path::new("-") { "standard input".to_owned() } else { path.display().to_string() }
}

fn read(path: &Path) -> anyhow::Result<Document> {
    let shown = shown(path);
    let text = files::read_text(path, FILE_BYTES_MAX).with_context(|| format!("cannot read {shown}"))?;
    Document::parse(&text).map_err(|problems| {
        let problems = problems.into_iter().map(|problem| format!("{shown}: {problem}")).collect();
        Problems { problems, next: vec!["nothing was changed; correct the file and try again".to_owned()] }
            .into()
    })
}

/// Much more than one write can hold.
const FILE_BYTES_MAX: u64 = 32 << 20;
