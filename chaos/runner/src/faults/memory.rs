//! A limit on memory, by a cgroup of version 1 or 2.

use super::making::{Bite, Making, PROCESSES, counted};
use super::processes;
use anyhow::Context;
use nix::unistd::{AccessFlags, Pid, access};
use std::fs;
use std::path::{Path, PathBuf};

/// Memory that a process has before it joins a cgroup stays charged to the old one, so the limit is on growth.
pub async fn limit(it: &Making<'_>, mib: u32) -> Bite {
    let pids = processes::find(it, None).await?;
    processes::revive_at_end(it);
    let mut groups = Vec::new();
    for pid in pids {
        let (old, is_unified) = cgroup_of(pid).context("cannot find the cgroup of a process")?;
        // In version 2, a cgroup with processes cannot have children with limits.
        let new = if is_unified { Path::new(ROOT) } else { &old }.join(format!("rhumb-drill-{pid}"));
        fs::create_dir(&new).with_context(|| format!("cannot create {}", new.display()))?;
        let (limit, events) = if is_unified {
            ("memory.max", "memory.events")
        } else {
            ("memory.limit_in_bytes", "memory.oom_control")
        };
        groups.push(new.join(events));
        let group = new.clone();
        it.undo(async move {
            for member in fs::read_to_string(group.join(MEMBERS))?.lines() {
                // It may have just been killed.
                let _ = fs::write(old.join(MEMBERS), member);
            }
            fs::remove_dir(&group).with_context(|| format!("cannot remove {}", group.display()))
        });
        fs::write(new.join(limit), format!("{mib}M"))?;
        fs::write(new.join(MEMBERS), pid.to_string())?;
    }
    it.hold().await;
    let killed = |events: &PathBuf| {
        let events = fs::read_to_string(events).ok()?;
        events.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse::<u64>().ok())
    };
    counted("the kernel killed", groups.iter().filter_map(killed).sum::<u64>(), PROCESSES)
}

pub fn can_limit_memory() -> bool {
    let is_writable = |path: &Path| access(path, AccessFlags::W_OK).is_ok();
    cgroup_of(Pid::this())
        .is_some_and(|(own, is_unified)| is_writable(if is_unified { Path::new(ROOT) } else { &own }))
}

/// Its directory, and whether that is of version 2.
fn cgroup_of(pid: Pid) -> Option<(PathBuf, bool)> {
    let lines = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let after = |marker| lines.lines().find_map(|line| Some(line.split_once(marker)?.1));
    let old = after(":memory:").map(|path| (format!("{ROOT}/memory{path}").into(), false));
    old.or_else(|| Some((format!("{ROOT}{}", after("0::")?).into(), true)))
}

const ROOT: &str = "/sys/fs/cgroup";
const MEMBERS: &str = "cgroup.procs";
