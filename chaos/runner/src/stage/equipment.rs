//! What a sandbox needs before it starts, so that faults can reach its clocks, disks, engines and services.

use super::cast::{Unable, possible_victims, processes};
use crate::faults;
use crate::site::{CLOCK, DISK, DRAIN_SECONDS, GPUS, REDIS, RESOLVER, equipment_of, instance};
use anyhow::Context;
use chaos::disk::Disk;
use chaos::equipment::{Equipment, Libraries, has_compiler, libfaketime};
use chaos::resolver::Resolver;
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
    Resolver,
    MisbehavingEngines,
    Redis,
    /// So that a run of a minute includes several snapshots and purges of the log.
    Snapshots,
    /// The deadline of production. That of a sandbox is short, so that Ctrl-C ends it soon.
    Drain,
    Gpus,
    Jobs,
    Cloud,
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
    if !is_new && (drill.load.history || drill.voters.is_some() || drill.certificate_life.is_some()) {
        return Err(Unable("`history`, `voters` and `certificate_life` need a new sandbox".to_owned()));
    }
    if !is_new && (drill.has_issuer() || drill.has_batches() || drill.has_tool() || drill.has_searches()) {
        return Err(Unable(
            "a tenant with `jwt`, `batch_lines`, `tool_responses` or `searches` needs a new sandbox"
                .to_owned(),
        ));
    }
    if drill.has_jobs() && !(has_compiler() && cfg!(feature = "gpu")) {
        return Err(Unable("a job needs a C compiler (cc), and a build with the feature `gpu`".to_owned()));
    }
    for fault in drill.steps.iter().map(|step| &step.fault) {
        let missing = match (need(fault), fault) {
            (Some(_), _) if !is_new => Some("a new sandbox"),
            (Some(Need::Clock), _) if libfaketime().is_none() => {
                Some("libfaketime; install the package faketime")
            }
            (Some(Need::Disk | Need::Resolver | Need::Gpus), _) if !has_compiler() => {
                Some("a C compiler (cc)")
            }
            (Some(Need::Gpus), _) if !cfg!(feature = "gpu") => Some("a build with the feature `gpu`"),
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
        Fault::ResolverOutage { .. } => Need::Resolver,
        Fault::Engine { .. } => Need::MisbehavingEngines,
        Fault::RedisOutage {} | Fault::RedisWipe {} => Need::Redis,
        Fault::Gpu { .. } => Need::Gpus,
        Fault::NoCapacity {} => Need::Cloud,
        Fault::SwapData { .. } | Fault::ReplaceMember {} | Fault::MoveLead {} => Need::NewSandbox,
        Fault::Damage { file: File::Weights, .. } => Need::NewSandbox,
        _ => return None,
    })
}

/// Returns the servers that it has started.
pub fn install(drill: &Drill, layout: &Layout, paths: &Paths) -> anyhow::Result<Vec<Child>> {
    let mut needs: BTreeMap<Instance, BTreeSet<Need>> = BTreeMap::new();
    let all = |role| Vec::from_iter(layout.instances().filter(|it| it.role == role));
    for step in &drill.steps {
        let instances = match need(&step.fault) {
            Some(Need::Redis) => all(Role::Edge),
            Some(Need::Gpus) => all(Role::RegionAgent),
            Some(Need::Cloud) => all(Role::ControlPlane),
            _ => Vec::from_iter(
                possible_victims(step, &processes(layout))?.iter().filter_map(Victim::process).map(instance),
            ),
        };
        instances.into_iter().for_each(|it| needs.entry(it).or_default().extend(need(&step.fault)));
    }
    for voter in layout.instances().filter(|it| drill.load.history && it.role == Role::ControlPlane) {
        needs.entry(voter).or_default().insert(Need::Snapshots);
    }
    for agent in all(Role::RegionAgent).into_iter().filter(|_| drill.has_jobs()) {
        needs.entry(agent).or_default().extend([Need::Gpus, Need::Jobs]);
    }
    for server in [Role::Edge, Role::RegionAgent].into_iter().flat_map(all) {
        needs.entry(server).or_default().insert(Need::Drain);
    }
    let is_needed = |need| needs.values().any(|needs| needs.contains(&need));
    let wanted = Equipment {
        clocks: is_needed(Need::Clock),
        disks: is_needed(Need::Disk),
        resolvers: is_needed(Need::Resolver),
    };
    let (libraries, mut servers) = (Libraries::prepare(wanted, paths.data())?, Vec::new());
    for (instance, needs) in &needs {
        let (home, mut added) = (equipment_of(paths, instance), Additions::default());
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
                Need::Resolver => {
                    preloaded.extend(&libraries.resolver);
                    added.environment.push((Resolver::VARIABLE, home.join(RESOLVER).display().to_string()));
                }
                Need::MisbehavingEngines => added.set("program", script(&home, "engine", ENGINE)?),
                Need::Redis => servers.push(redis(&home, &mut added)?),
                Need::Gpus => {
                    ["0", "1"]
                        .iter()
                        .try_for_each(|gpu| std::fs::create_dir_all(home.join(GPUS).join(gpu)))?;
                    added.environment.push(("FAKE_GPUS", home.join(GPUS).display().to_string()));
                    added.environment.push(("LD_LIBRARY_PATH", fake_driver(paths)?));
                    added.set("commands", BTreeMap::from([("vllm", vec![script(&home, "vllm", VLLM)?])]));
                }
                Need::Jobs => {
                    let count =
                        [&script(&home, "count", COUNT)?, "{output}", "{checkpoint}"].map(str::to_owned);
                    added.set("programs", BTreeMap::from([("count", count.to_vec())]));
                    added.set("job_idle_seconds", 1);
                }
                Need::Cloud => {
                    added.environment.push(("RHUMB_SECRET_DRILL", format!("whsec_{}", "A".repeat(32))));
                }
                Need::Snapshots => added.set("snapshot_every", 500),
                Need::Drain => added.set("drain_seconds", DRAIN_SECONDS),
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

impl Additions {
    fn set(&mut self, name: &str, value: impl Into<toml::Value>) {
        self.settings.insert(name.to_owned(), value.into());
    }
}

/// Returns its path. It finds the binary and its directory by that, so no path needs quotes.
fn script(home: &Path, name: &str, text: &str) -> anyhow::Result<String> {
    let (script, binary) = (home.join(name), home.join("rhumb"));
    if !binary.exists() {
        std::os::unix::fs::symlink(std::env::current_exe()?, binary)?;
    }
    std::fs::write(&script, format!("#!/bin/sh\nhome=${{0%/*}}\n{text}\n"))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script.display().to_string())
}

/// One for each region, as `docs/concepts/limits.md` says. Its file has its process id and its address.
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

/// The directory of its libraries.
fn fake_driver(paths: &Paths) -> anyhow::Result<String> {
    macro_rules! sources {
        ($($name:literal)*) => { [$(($name, include_str!(concat!("../../../../region-agent/gpu/tests/fake/", $name)))),*] };
    }
    let directory = paths.data().join("driver");
    if std::fs::create_dir(&directory).is_ok() {
        for (name, text) in sources!("build" "state.h" "nvml.c" "cuda.c") {
            std::fs::write(directory.join(name), text)?;
        }
        let built = std::process::Command::new("sh").args(["build", "."]).current_dir(&directory).output()?;
        anyhow::ensure!(
            built.status.success(),
            "cannot compile the fake NVML: {}",
            String::from_utf8_lossy(&built.stderr)
        );
    }
    Ok(directory.display().to_string())
}

/// Makes a second version of the sandbox's model, which differs only in white space. Returns its directory.
pub fn copy_weights(paths: &Paths) -> anyhow::Result<PathBuf> {
    let original =
        std::fs::read_dir(paths.models())?.next().context("the sandbox has no model of its own")??;
    let copy = paths.data().join(OTHER_WEIGHTS);
    chaos::disk::copy(&original.path(), &copy)?;
    std::fs::remove_file(copy.join("manifest.json"))?;
    let config = copy.join("config.json");
    std::fs::write(&config, std::fs::read_to_string(&config)? + "\n")?;
    Ok(copy)
}

fn is_installed(program: &str) -> bool {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join(program).exists())
}

const ENGINE: &str = r#"exec "$home/rhumb" "$@" --faults "$home""#;
/// Only stock engines get GPUs, so the built-in one stands in for vLLM.
const VLLM: &str = r#"while [ $# -gt 1 ]; do
    case $1 in --host) host=$2 ;; --port) port=$2 ;; --served-model-name) name=$2 ;; esac
    shift
done
exec "$home/rhumb" engine --model "$home"/../../../../models/* --listen "$host:$port" --served-name "$name" \
    --threads 1 --step-time 40ms --faults "$home""#;
/// Stands in for a trainer: `count {output} {checkpoint}` writes a checkpoint each second, and never ends.
const COUNT: &str = r#"step=0
if [ -n "$2" ]; then
    step=$(cat "$2/trainer_state.json")
    echo "it continues from checkpoint $step"
fi
while sleep 1; do
    step=$((step + 1))
    mkdir "$1/checkpoint-$step"
    echo "$step" >"$1/checkpoint-$step/trainer_state.json"
done"#;
pub const OTHER_WEIGHTS: &str = "other_weights";
