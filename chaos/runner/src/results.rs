//! Prints reports, and saves them in the other formats.

use anyhow::Context;
use clap::Args;
use scenario::Report;
use scenario::report::{CheckResult, Counts};
use std::fs::{self, File};
use std::path::PathBuf;
use terminal::failure::WrongUsage;
use terminal::options::Output;
use terminal::stdout;
use terminal::table::{aligned, printable};

#[derive(Debug, Args)]
pub struct Results {
    /// Write a page with plots
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the checks as JUnit XML, for CI
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    #[command(flatten)]
    pub output: Output,
}

impl Results {
    /// Finds a wrong path before the first drill, and changes no file. `drills` are the names and paths of all.
    pub fn check(&self, drills: &[String]) -> Result<(), WrongUsage> {
        let (mut created, mut problem) = (Vec::new(), None);
        let mut taken = Vec::from_iter(drills.iter().filter_map(|it| fs::canonicalize(it).ok()));
        for path in self.html.iter().chain(&self.junit) {
            created.extend(path.symlink_metadata().is_err().then_some(path));
            let opened = File::options().append(true).create(true).open(path);
            match opened.map(|_| fs::canonicalize(path).unwrap_or_else(|_| path.clone())) {
                Ok(real) if !taken.contains(&real) => taken.push(real),
                Ok(_) => problem = Some(format!("{} is a drill or another report", path.display())),
                Err(error) => problem = Some(format!("cannot write {}: {error}", path.display())),
            }
        }
        created.iter().for_each(|path| drop(fs::remove_file(path)));
        problem.map_or(Ok(()), |problem| Err(WrongUsage(problem)))
    }

    /// Called after each drill, so that no result is lost.
    pub fn save(&self, reports: &[Report]) -> anyhow::Result<()> {
        let formats = [(&self.html, report::html as fn(&[Report]) -> String), (&self.junit, report::junit)];
        for (path, format) in formats {
            let Some(path) = path else { continue };
            fs::write(path, format(reports)).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    pub fn print_one(&self, report: &Report) -> anyhow::Result<()> {
        if !self.output.json {
            stdout::print(&text(report))?;
        }
        Ok(())
    }

    pub fn print_all(&self, reports: &[Report]) -> anyhow::Result<()> {
        let row = |it: &Report| {
            vec![
                printable(&it.name),
                it.verdict.to_string(),
                it.reason.as_deref().map(printable).unwrap_or_default(),
            ]
        };
        let summary = || aligned(&Vec::from_iter(reports.iter().map(row)), usize::MAX);
        self.output.print(&reports, || if reports.len() > 1 { summary() } else { String::new() })
    }
}

pub fn counts(&Counts { served, limited, tolerated, edge_lost, failed }: &Counts) -> String {
    let others =
        [(limited, "limited"), (tolerated, "failed as allowed"), (edge_lost, "lost with their edge")];
    let others =
        others.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
    format!("{served} served, {failed} failed{}", String::from_iter(others))
}

fn text(report: &Report) -> String {
    let row = |it: &scenario::report::Check| {
        let mark = match it.result {
            CheckResult::Passed => "  ok",
            CheckResult::Failed => "  FAILED",
            CheckResult::Invalid => "  invalid",
            CheckResult::NotApplicable => "  n/a",
        };
        vec![mark.to_owned(), printable(&it.name), printable(&it.detail)]
    };
    let mut text = aligned(&Vec::from_iter(report.checks.iter().map(row)), usize::MAX);
    for (cause, count) in &report.causes {
        text += &format!("  {count} × {}\n", printable(cause));
    }
    let resumed = report
        .resumed
        .filter(|count| *count > 0)
        .map(|count| format!("; {count} resumed"))
        .unwrap_or_default();
    let detail = report.reason.as_deref().map_or_else(|| counts(&report.requests) + &resumed, printable);
    format!("{text}{} {}: {detail} (seed {})\n\n", printable(&report.name), report.verdict, report.seed)
}
