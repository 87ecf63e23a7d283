//! How much memory this process may really use: the least that the host and each of its cgroups allow.
//!
//! An allocation says nothing about it, because Linux grants addresses and kills the process when it uses them.

use std::path::Path;

/// In bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// If nothing else ran.
    pub total: u64,
    /// Now, including the page cache, which the kernel gives up.
    pub available: u64,
}

/// The files of one version of cgroups.
struct Controller {
    /// In `/proc/self/cgroup`.
    name: &'static str,
    mount: &'static str,
    limits: &'static [&'static str],
    usage: &'static str,
    /// In `memory.stat`.
    page_cache: [&'static str; 2],
}

impl Memory {
    pub const UNLIMITED: Self = Self { total: u64::MAX, available: u64::MAX };

    /// `root` has `proc` and `sys`. What cannot be read sets no limit.
    pub fn read(root: &Path) -> Self {
        let host = text(&root.join("proc/meminfo"));
        let bytes = |name| field(&host, name).map_or(u64::MAX, |kib| kib.saturating_mul(1024));
        let mut least = Self { total: bytes("MemTotal:"), available: bytes("MemAvailable:") };
        for line in text(&root.join("proc/self/cgroup")).lines() {
            let [_, names, path] = line.splitn(3, ':').collect::<Vec<_>>()[..] else { continue };
            for controller in CONTROLLERS.iter().filter(|it| names.split(',').any(|name| name == it.name)) {
                // A container may see its own cgroup at the mount point, and none of the path.
                for group in Path::new(path.trim_start_matches('/')).ancestors() {
                    let Self { total, available } = controller.read(&root.join(controller.mount).join(group));
                    least = Self { total: least.total.min(total), available: least.available.min(available) };
                }
            }
        }
        least
    }

    /// What remains beside `bytes`.
    #[must_use]
    pub fn without(self, bytes: u64) -> Self {
        Self { total: self.total.saturating_sub(bytes), available: self.available.saturating_sub(bytes) }
    }
}

impl Controller {
    fn read(&self, group: &Path) -> Memory {
        let number = |name: &&str| text(&group.join(name)).trim().parse::<u64>().ok();
        let Some(total) = self.limits.iter().filter_map(number).min() else { return Memory::UNLIMITED };
        let statistics = text(&group.join("memory.stat"));
        let page_cache = self.page_cache.iter().filter_map(|name| field(&statistics, name));
        let used = page_cache.fold(number(&self.usage).unwrap_or(0), u64::saturating_sub);
        Memory { total, available: total.saturating_sub(used) }
    }
}

fn text(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next()? == name).then(|| words.next()?.parse().ok())?)
}

const CONTROLLERS: [Controller; 2] = [
    Controller {
        name: "memory",
        mount: "sys/fs/cgroup/memory",
        limits: &["memory.limit_in_bytes"],
        usage: "memory.usage_in_bytes",
        page_cache: ["total_active_file", "total_inactive_file"],
    },
    Controller {
        name: "",
        mount: "sys/fs/cgroup",
        // Above the second, the kernel slows a process almost to a halt.
        limits: &["memory.max", "memory.high"],
        usage: "memory.current",
        page_cache: ["active_file", "inactive_file"],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cgroup: &str, files: &[(&str, &str)]) -> (u64, u64) {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("proc/meminfo", "MemTotal:  8 kB\nMemFree:  1 kB\nMemAvailable:  4 kB\n");
        write("proc/self/cgroup", cgroup);
        files.iter().for_each(|(name, text)| write(&format!("sys/fs/cgroup/{name}"), text));
        let Memory { total, available } = Memory::read(root.path());
        (total, available)
    }

    #[test]
    fn the_tightest_limit_of_the_host_and_all_cgroups_counts() {
        assert_eq!(read("0::/\n", &[]), (8192, 4096));
        let unified = [
            ("a/b/memory.max", "max\n"),
            ("a/b/memory.high", "2000\n"),
            ("a/memory.max", "3000\n"),
            ("a/memory.current", "2900\n"),
            ("a/memory.stat", "anon 9\nfile 900\ninactive_file 300\nactive_file 100\n"),
        ];
        assert_eq!(read("0::/a/b\n", &unified), (2000, 500));
        let container = [
            ("memory/memory.limit_in_bytes", "1000\n"),
            ("memory/memory.usage_in_bytes", "800\n"),
            ("memory/memory.stat", "inactive_file 1\ntotal_inactive_file 50\n"),
        ];
        assert_eq!(read("5:cpu:/\n4:blkio,memory:/docker/a:b\n0::/\n", &container), (1000, 250));
        assert_eq!(Memory::read(Path::new("/nonexistent")), Memory::UNLIMITED);
    }
}
