//! One voter and its process.

use super::addresses::region;
use super::guardian::leftovers;
use super::{CLUSTER, page, wait};
use anyhow::Context;
use chaos::disk::Disk;
use client::VoterAddress;
use control_plane::{File, VoterEntry};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use std::ffi::OsString;
use std::fmt;
use std::fs::OpenOptions;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use types::RegionName;

pub struct Voter {
    id: u64,
    /// Its number in the control plane. A new member that takes its place has a new one.
    member: AtomicU64,
    address: VoterAddress,
    admin: SocketAddr,
    home: PathBuf,
    disk: Disk,
    run: Run,
    process: Mutex<Option<Child>>,
}

/// How to run the process of a voter.
pub(super) struct Run {
    pub program: PathBuf,
    /// Its process group.
    pub group: i32,
    /// Libraries that let faults reach its clock and its disk.
    pub preload: OsString,
}

/// What a voter says of itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    pub is_leader: bool,
    pub term: u64,
    pub revision: u64,
}

impl Voter {
    pub(super) fn new(
        id: u64,
        address: VoterAddress,
        admin: SocketAddr,
        home: PathBuf,
        disk: Disk,
        run: Run,
    ) -> Self {
        Self { id, member: id.into(), address, admin, home, disk, run, process: Mutex::default() }
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// Its number in the control plane.
    pub fn member(&self) -> u64 {
        self.member.load(Ordering::SeqCst)
    }

    /// Starts as a new member with an empty disk, as from the folder that `rhumb member replace` writes. `others` are the
    /// voters that it asks for the group.
    pub(crate) fn start_as<'a>(
        &self,
        member: u64,
        others: impl Iterator<Item = &'a Self>,
    ) -> anyhow::Result<()> {
        let path = self.home.join(CONFIG);
        let mut file: File = toml::from_str(&std::fs::read_to_string(&path)?)?;
        file.id = member;
        let entry = |id, voter: &Self| VoterEntry {
            id,
            region: voter.region(),
            address: voter.address.address.clone(),
            server_name: voter.address.server_name.clone(),
        };
        file.voters = others.map(|other| entry(other.member(), other)).collect();
        file.voters.push(entry(member, self));
        std::fs::write(&path, toml::to_string(&file)?)?;
        std::fs::remove_dir_all(self.data())?;
        self.disk.settle()?;
        control_plane::create_joining(&self.data(), CLUSTER, member)?;
        self.member.store(member, Ordering::SeqCst);
        self.start()
    }

    pub fn address(&self) -> &VoterAddress {
        &self.address
    }

    /// The name of this voter's end of its links.
    pub fn region(&self) -> RegionName {
        region(self.id)
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        self.disk.files().join(DATA)
    }

    /// Moves the wall clock of the voter, from the next second on. It stays so after a restart.
    pub fn move_clock(&self, hours: i32) -> std::io::Result<()> {
        // libfaketime must never see half of it.
        disk::write_unsynced(&self.clock(), format!("{hours:+}h\n"))
    }

    /// Starts the process, unless it runs.
    pub fn start(&self) -> anyhow::Result<()> {
        let mut process = self.process.lock();
        if let Some(running) = process.as_mut()
            && running.try_wait()?.is_none()
        {
            return Ok(());
        }
        let log = OpenOptions::new().append(true).create(true).open(self.log())?;
        let Run { program, group, preload } = &self.run;
        let mut command = Command::new(program);
        command.arg("control-plane").arg("--config").arg(self.home.join(CONFIG));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(*group);
        if !preload.is_empty() {
            command.env("LD_PRELOAD", preload).env("RHUMB_DRILL_DISK", self.disk.home());
            // With a faked monotonic clock, a process can wait for ever.
            command.env("FAKETIME_TIMESTAMP_FILE", self.clock()).env("DONT_FAKE_MONOTONIC", "1");
            command.env("FAKETIME_CACHE_DURATION", "1").env("NO_FAKE_STAT", "1");
        }
        let started = command.spawn().with_context(|| format!("cannot run {}", program.display()))?;
        std::fs::write(self.home.join("pid"), started.id().to_string())?;
        *process = Some(started);
        Ok(())
    }

    /// Sends a signal to the process, if it runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(process) = self.process.lock().as_mut()
            // Not reaped yet, so the id is still its own.
            && matches!(process.try_wait(), Ok(None))
        {
            let _ = kill(Pid::from_raw(process.id().cast_signed()), signal);
        }
    }

    /// Ends the process at once, and returns when it is gone.
    pub fn kill(&self) {
        if let Some(process) = self.process.lock().as_mut() {
            let _ = process.kill();
            let _ = process.wait();
            leftovers(process.id()).iter().for_each(|file| drop(std::fs::remove_file(file)));
        }
    }

    /// Lets the process shut down in order. Returns false if it had to be killed.
    pub fn stop(&self) -> bool {
        self.signal(Signal::SIGTERM);
        let ended = wait(STOP_MAX, || self.ended());
        self.kill();
        ended.is_some_and(|status| status.success())
    }

    /// How the process ended. `None` while it runs.
    pub fn ended(&self) -> Option<ExitStatus> {
        self.process.lock().as_mut()?.try_wait().ok()?
    }

    pub fn is_paused(&self) -> bool {
        let Some(process) = self.process.lock().as_ref().map(Child::id) else { return false };
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        stat.rsplit(") ").next().is_some_and(|state| state.starts_with('T'))
    }

    pub fn is_ready(&self) -> bool {
        page::get(self.admin, "/readyz").is_some_and(|response| response.status() == 200)
    }

    /// The difference between this voter's wall clock and that of this process, within a day.
    pub fn clock_error(&self) -> Option<Duration> {
        let page = page::get(self.admin, "/livez")?;
        let theirs = page::seconds_of_day(&page)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let ahead = (theirs + DAY - now.as_secs() % DAY) % DAY;
        Some(Duration::from_secs(ahead.min(DAY - ahead)))
    }

    /// `None` if the voter does not answer.
    pub fn standing(&self) -> Option<Standing> {
        let page = page::get(self.admin, "/metrics")?.into_body();
        let metric = |name: &str| page::metric(&page, &format!("rhumb_control_plane_{name}"));
        let is_leader = metric("leader")? == 1;
        Some(Standing { is_leader, term: metric("term")?, revision: metric("revision")? })
    }

    /// Whether the process runs, and the end of its log.
    pub fn last_words(&self) -> String {
        let state = match self.ended() {
            Some(status) => format!("ended with {status}"),
            None => "runs".to_owned(),
        };
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let last = log.lines().rev().take(LINES_SHOWN).collect::<Vec<_>>();
        let last: Vec<&str> = last.into_iter().rev().collect();
        format!("{state}; {} ends with:\n{}", self.log().display(), last.join("\n"))
    }

    fn clock(&self) -> PathBuf {
        self.home.join("clock")
    }

    fn log(&self) -> PathBuf {
        self.home.join("log")
    }
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voter {}", self.id)
    }
}

pub(super) const CONFIG: &str = "control-plane.toml";
pub(super) const DATA: &str = "data";
/// More than a voter takes to hand over leadership and close its connections.
const STOP_MAX: Duration = Duration::from_secs(15);
const LINES_SHOWN: usize = 5;
const DAY: u64 = 24 * 3600;
