//! Which faults a host accepts: `/etc/rhumb/drills.toml`.

use anyhow::{Context, ensure};
use client::drill::{POLICY, POLICY_BYTES_MAX};
use scenario::validate::FAULT_MAX;
use scenario::{Fault, Time};
use serde::Deserialize;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Policy {
    /// Their kinds.
    faults: Vec<String>,
    longest: Time,
    /// Whether it takes part in drills that run with `--wide`.
    #[serde(default)]
    pub wide: bool,
}

impl Policy {
    /// Reads the policy of this host.
    pub fn read() -> anyhow::Result<Self> {
        let path = Path::new(POLICY);
        let is_of_root = |file: std::fs::Metadata| file.uid() == 0 && file.mode() & 0o022 == 0;
        ensure!(path.metadata().map_or(true, is_of_root), "others than root can change its {POLICY}");
        Self::parse(disk::files::read_text(path, POLICY_BYTES_MAX).ok().as_deref())
    }

    pub fn parse(text: Option<&str>) -> anyhow::Result<Self> {
        let parsed = toml::from_str(text.with_context(|| format!("it has no readable {POLICY}"))?);
        parsed.map_err(|bad| anyhow::anyhow!("its {POLICY} is invalid: {}", bad.message()))
    }

    pub fn allows(&self, fault: &Fault, lasts: Time, is_wide: bool) -> anyhow::Result<()> {
        let (kind, longest) = (fault.kind(), self.longest.min(FAULT_MAX));
        ensure!(is_for_hosts(fault), "hosts cannot make {}", fault.describe());
        ensure!(self.faults.contains(&kind), "its {POLICY} does not list {kind}");
        ensure!(lasts <= longest, "its {POLICY} allows faults of at most {longest}");
        ensure!(self.wide || !is_wide, "its {POLICY} lacks `wide = true`");
        Ok(())
    }
}

/// Root runs no other part of the library, whatever the file lists.
pub fn is_for_hosts(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Kill { .. }
            | Fault::Terminate {}
            | Fault::Pause {}
            | Fault::CpuLimit { percent: 1..=99 }
            | Fault::CrashLoop {}
            | Fault::SlowStart {}
            | Fault::Partition {}
            | Fault::BlackHole {}
            | Fault::Reset {}
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_accepts_only_what_it_lists_and_can_make() {
        let policy =
            Policy::parse(Some("faults = ['pause', 'command', 'cpu-limit']\nlongest = '1m'")).unwrap();
        let allows = |fault: &str, seconds, is_wide| {
            policy.allows(&toml::from_str(fault).unwrap(), Time::seconds(seconds), is_wide).is_ok()
        };
        assert!(allows("kind = 'pause'", 60, false));
        assert!(!allows("kind = 'pause'", 61, false) && !allows("kind = 'pause'", 1, true));
        for fault in
            ["kind = 'kill'", "kind = 'command'\nrun = 'status'", "kind = 'cpu-limit'\npercent = 200"]
        {
            assert!(!allows(fault, 1, false), "{fault}");
        }
        assert!(Policy::parse(None).is_err() && Policy::parse(Some("faults = ['pause']")).is_err());
    }
}
