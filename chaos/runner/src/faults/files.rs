//! Faults that are made by changing a file: a damaged one, or one that tells equipment what to do.

use super::making::{Bite, Making, PROCESSES, counted};
use crate::misbehave::{self, Plan};
use crate::site::{CLOCK, RESOLVER, instance};
use anyhow::Context;
use chaos::resolver::Resolver;
use scenario::fault::{Damage, File, Misbehaviour};
use scenario::target::Process;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::intent::Kind;

pub async fn move_clock(it: &Making<'_>, by: Duration, back: bool) -> Bite {
    for process in it.processes() {
        let clock = it.site.equipment(process).join(CLOCK);
        let restored = clock.clone();
        it.undo(async move { Ok(disk::write_unsynced(&restored, "+0\n")?) });
        disk::write_unsynced(&clock, format!("{}{}\n", if back { '-' } else { '+' }, by.as_secs()))?;
    }
    let mut moved = BTreeSet::new();
    while it.lasts_after(Duration::from_millis(500)).await {
        for process in it.processes() {
            if !moved.contains(process) && has_faked_clock(it, process).await {
                moved.insert(process);
            }
        }
    }
    counted("moved the clock of", moved.len(), PROCESSES)
}

/// libfaketime cannot reach a binary that is linked statically.
async fn has_faked_clock(it: &Making<'_>, process: &Process) -> bool {
    let maps = |pid| fs::read_to_string(format!("/proc/{pid}/maps")).unwrap_or_default();
    it.site.pids(process).await.is_ok_and(|pids| pids.iter().any(|pid| maps(*pid).contains("libfaketime")))
}

pub async fn fail_lookups(it: &Making<'_>, hangs: bool) -> Bite {
    let resolvers =
        || it.processes().map(|process| Resolver { outage: it.site.equipment(process).join(RESOLVER) });
    for resolver in resolvers() {
        resolver.fail(hangs)?;
        it.undo(async move { Ok(resolver.restore()?) });
    }
    it.hold().await;
    counted("failed", resolvers().map(|it| it.failed_lookups()).sum::<u64>(), ("lookup", "lookups"))
}

pub async fn misbehave(it: &Making<'_>, does: Misbehaviour, percent: u8, version: Option<&str>) -> Bite {
    let homes = Vec::from_iter(it.processes().map(|process| it.site.equipment(process)));
    let version = match version {
        Some(name) => Some(digest(it, name).await?),
        None => None,
    };
    let plan = Plan { does, percent, version, address: None, seed: it.order.seed };
    let before: u64 = homes.iter().map(|home| misbehave::hits(home)).sum();
    for home in homes.clone() {
        let path = home.join(misbehave::PLAN);
        disk::write_unsynced(&path, serde_json::to_vec(&plan)?)?;
        it.undo(async move { Ok(fs::remove_file(path)?) });
    }
    it.hold().await;
    counted(
        "affected",
        homes.iter().map(|home| misbehave::hits(home)).sum::<u64>() - before,
        ("request", "requests"),
    )
}

async fn digest(it: &Making<'_>, name: &str) -> anyhow::Result<String> {
    let known = operator::context::open(&it.site.context())?.read(&[Kind::Version]).await?;
    let mut versions = operator::resources::all::<types::intent::Version>(&known);
    let found = versions.find(|(it, _)| it.name.as_ref().is_some_and(|it| it.as_str() == name));
    Ok(found.with_context(|| format!("no version is named {name:?}"))?.0.version.to_string())
}

/// The file is replaced and not changed, because engines map theirs into memory.
pub async fn damage(it: &Making<'_>, file: File, how: Damage) -> Bite {
    let mut paths = BTreeSet::new();
    for process in it.processes() {
        paths.extend(find(it, process, file)?);
    }
    for path in paths.clone() {
        let original = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let half = original.len() / 2;
        let damaged = match how {
            Damage::Emptied => Vec::new(),
            Damage::Halved => original[..half].to_vec(),
            Damage::Doubled => original.repeat(2),
            Damage::Garbled => original
                .iter()
                .enumerate()
                .map(|(at, byte)| byte ^ u8::from((half..half + 64).contains(&at)))
                .collect(),
        };
        disk::write_unsynced(&path, &damaged)?;
        it.undo(async move {
            // Its process may have written a new one meanwhile.
            let is_damaged = fs::read(&path).is_ok_and(|content| content == damaged);
            if is_damaged { Ok(disk::write_unsynced(&path, original)?) } else { Ok(()) }
        });
    }
    it.hold().await;
    counted("damaged", paths.len(), ("file", "files"))
}

fn find(it: &Making<'_>, process: &Process, file: File) -> anyhow::Result<Vec<PathBuf>> {
    let (paths, instance) = (it.site.paths(), instance(process));
    Ok(match file {
        File::Certificate => vec![paths.identity(&instance).join("cert.pem").canonicalize()?],
        File::PublicCertificate => vec![paths.public_certificate(&instance).join("cert.pem").canonicalize()?],
        File::Snapshot => last_in_each(&paths.role_data(&instance), "picture")?,
        File::Weights => last_in_each(&paths.models(), "safetensors")?,
    })
}

/// The file of this kind that sorts last, in each directory of `parent`.
fn last_in_each(parent: &Path, extension: &str) -> std::io::Result<Vec<PathBuf>> {
    let last = |directory: fs::DirEntry| {
        let files = fs::read_dir(directory.path()).ok()?.flatten().map(|file| file.path());
        let same_kind = files.filter(|file| file.extension().is_some_and(|it| it == extension));
        // Snapshots have their state before their number.
        same_kind.max_by_key(|file| {
            file.file_name().map(|name| name.to_string_lossy().rsplit('-').next().map(str::to_owned))
        })
    };
    Ok(fs::read_dir(parent)?.flatten().filter_map(last).collect())
}
