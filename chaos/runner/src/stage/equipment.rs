//! What a sandbox needs before it starts, so that faults can reach its clocks, disks, engines and services.

use super::{Unable, instance, possible_victims, processes};
use crate::faults;
use anyhow::Context;
use chaos::disk::Disk;
use chaos::equipment::{Equipment, Libraries, has_compiler, libfaketime};
use sandbox::layout::{Instance, Layout, Role};
use sandbox::paths::Paths;
use scenario::fault::File;
use scenario::target::Victim;
use scenario::{Drill, Fault};
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    Clock,
    Disk,
    MisbehavingEngines,
    Redis,
    /// Nothing is installed, but the fault is too much for a sandbox that is in use.
    NewSandbox,
}

/// What is added to a process.
#[derive(Default)]
struct Additions {
    environment: Vec<(&'static str, String)>,
    settings: toml::Table,
}

/// Fails with [`Unable`] unless all faults can be made here.
pub fn check(drill: &Drill, is_new: bool) -> Result<(), Unable> {
    if !is_new && !drill.setup.is_empty() {
        return Err(Unable("its `setup` needs a new sandbox".to_owned()));
    }
    for fault in drill.steps.iter().map(|step| &step.fault) {
        let missing = match (need(fault), fault) {
            (Some(_), _) if !is_new => Some("a new sandbox"),
            (Some(Need::Clock), _) if libfaketime().is_none() => {
                Some("libfaketime; install the package faketime")
            }
            (Some(Need::Disk), _) if !has_compiler() => Some("a C compiler (cc)"),
            (Some(Need::Redis), _) if !cfg!(feature = "redis") => Some("a build with the feature `redis`"),
            (Some(Need::Redis), _) if !is_installed("redis-server") => Some("redis-server"),
            (_, Fault::ObjectStoreOutage {}) if !cfg!(feature = "export") => {
                Some("a build with the feature `export`")
            }
            (_, Fault::MemoryLimit { .. }) if !faults::can_limit_memory() => {
                Some("root, and a cgroup for memory")
            }
            _ => None,
        };
        if let Some(missing) = missing {
            return Err(Unable(format!("{} needs {missing}", fault.kind())));
        }
    }
    Ok(())
}

fn need(fault: &Fault) -> Option<Need> {
    Some(match fault {
        Fault::Clock { .. } => Need::Clock,
        Fault::DiskFull {} | Fault::DiskSlow { .. } | Fault::DiskFailing {} | Fault::PowerLoss {} => {
            Need::Disk
        }
        Fault::Engine { .. } => Need::MisbehavingEngines,
        Fault::RedisOutage {} | Fault::RedisWipe {} => Need::Redis,
        Fault::Damage { file: File::Weights, .. } => Need::NewSandbox,
        _ => return None,
    })
}

/// Returns the servers that it has started.
pub fn install(drill: &Drill, layout: &Layout, paths: &Paths) -> anyhow::Result<Vec<Child>> {
    let mut needs: BTreeMap<Instance, BTreeSet<Need>> = BTreeMap::new();
    for step in &drill.steps {
        let instances = match need(&step.fault) {
            Some(Need::Redis) => layout.instances().filter(|it| it.role == Role::Edge).collect(),
            _ => Vec::from_iter(
                possible_victims(step, &processes(layout))?.iter().filter_map(Victim::process).map(instance),
            ),
        };
        instances.into_iter().for_each(|it| needs.entry(it).or_default().extend(need(&step.fault)));
    }
    let is_needed = |need| needs.values().any(|needs| needs.contains(&need));
    let wanted =
        Equipment { clocks: is_needed(Need::Clock), disks: is_needed(Need::Disk), small_disks: false };
    let (libraries, mut servers) = (Libraries::prepare(wanted, paths.data())?, Vec::new());
    for (instance, needs) in &needs {
        let (home, mut added) = (directory(paths, instance), Additions::default());
        std::fs::create_dir_all(&home)?;
        let mut preloaded = Vec::new();
        for need in needs {
            match need {
                Need::Clock => {
                    std::fs::write(home.join(CLOCK), "+0\n")?;
                    preloaded.extend(&libraries.clock);
                    added
                        .environment
                        .push(("FAKETIME_TIMESTAMP_FILE", home.join(CLOCK).display().to_string()));
                    // With a faked monotonic clock, a process can wait for ever.
                    let switches = ["DONT_FAKE_MONOTONIC", "FAKETIME_CACHE_DURATION", "NO_FAKE_STAT"];
                    added.environment.extend(switches.map(|name| (name, "1".to_owned())));
                }
                Need::Disk => {
                    Disk::create_for(home.join(DISK), &paths.role_data(instance))?;
                    preloaded.extend(&libraries.disk);
                    added.environment.push(("RHUMB_DRILL_DISK", home.join(DISK).display().to_string()));
                }
                Need::MisbehavingEngines => added.set("program", engine_script(&home)?),
                Need::Redis => servers.push(redis(&home, &mut added)?),
                Need::NewSandbox => {}
            }
        }
        let preloaded = std::env::join_paths(preloaded)?.display().to_string();
        added.environment.extend((!preloaded.is_empty()).then_some(("LD_PRELOAD", preloaded)));
        let lines = added.environment.iter().map(|(name, value)| format!("{name}={value}\n"));
        std::fs::write(paths.environment(instance), String::from_iter(lines))?;
        std::fs::write(paths.overrides(instance), added.settings.to_string())?;
    }
    Ok(servers)
}

pub fn directory(paths: &Paths, instance: &Instance) -> PathBuf {
    paths.role_dir(instance).join("drill")
}

impl Additions {
    fn set(&mut self, name: &str, value: impl Into<toml::Value>) {
        self.settings.insert(name.to_owned(), value.into());
    }
}

/// Starts engines with `--faults`. It finds binary and directory by its own path, so no path needs quotes.
fn engine_script(home: &Path) -> anyhow::Result<String> {
    let script = home.join("engine");
    std::os::unix::fs::symlink(std::env::current_exe()?, home.join("rhumb"))?;
    std::fs::write(&script, "#!/bin/sh\nexec \"${0%/*}/rhumb\" \"$@\" --faults \"${0%/*}\"\n")?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script.display().to_string())
}

/// One for each region, as `docs/limits.md` says. Its file has its process id and its address.
fn redis(home: &Path, added: &mut Additions) -> anyhow::Result<Child> {
    let address = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let mut server = Command::new("redis-server");
    server
        .args(["--bind", "127.0.0.1", "--save", "", "--port", &address.port().to_string()])
        .current_dir(home);
    // SAFETY: the closure makes one system call, and neither allocates nor takes a lock.
    unsafe { server.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(nix::sys::signal::SIGKILL)?)) };
    let server = server
        .stdout(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .context("cannot start Redis")?;
    std::fs::write(home.join(REDIS), serde_json::to_vec(&(server.id(), address))?)?;
    added.set("quota", BTreeMap::from([("redis", format!("redis://{address}"))]));
    Ok(server)
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).exists())
}

/// Files in the [`directory`] of a process.
pub const CLOCK: &str = "clock";
pub const DISK: &str = "disk";
pub const REDIS: &str = "redis.json";
