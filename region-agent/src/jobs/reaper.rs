//! A small process between an agent and a job, so that nothing of the job outlives it.
//!
//! Killing a process group is not enough: `torchrun` starts its workers in new sessions. The agent's unit forbids cgroups
//! and namespaces. So this is a subreaper, which inherits every orphan, and kills its descendants until it has no child.
//! It does that when the program ends, and when its standard input closes, as it also does if the agent is killed.

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, getpid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How a program has ended. The reaper prints it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Exit {
    Succeeded,
    Failed(String),
    /// It was killed for a reason outside of it. Its status says nothing: TRL exits with 0 after SIGTERM.
    Preempted(String),
}

/// Runs a program to its end. Its output goes to this process's standard error.
pub fn run(program: &OsString, args: &[OsString], memory_gib: u32) -> io::Result<()> {
    nix::sys::prctl::set_child_subreaper(true)?;
    let stops = stops()?;
    let exit = match start(program, args) {
        Ok(first) => watch(first, &stops, memory_gib),
        Err(error) => Exit::Failed(format!("cannot start {}: {error}", program.display())),
    };
    loop {
        for pid in descendants() {
            // It may have ended by itself.
            let _ = kill(pid, Signal::SIGKILL);
        }
        if !reap(|_| {}) {
            break;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    // Nobody reads it if the agent has died, and an error would end up in the job's log.
    let _ = writeln!(io::stdout(), "{}", proto::json::text(&exit));
    Ok(())
}

/// Receives when the lifeline closes, or a signal arrives. A service manager may send one to all processes of the agent.
fn stops() -> io::Result<mpsc::Receiver<()>> {
    let signals = SigSet::from_iter([Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM]);
    signals.thread_block()?;
    let (on_signal, stops) = mpsc::channel();
    let on_close = on_signal.clone();
    std::thread::Builder::new().spawn(move || signals.wait().map(|_| on_signal.send(())))?;
    std::thread::Builder::new().spawn(move || {
        // An error closes it too.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        on_close.send(())
    })?;
    Ok(stops)
}

fn start(program: &OsString, args: &[OsString]) -> io::Result<Pid> {
    let mut command = Command::new(program);
    // In a group of its own, because some programs signal their whole group.
    command
        .args(args)
        .stdin(Stdio::null())
        .stdout(io::stderr().as_fd().try_clone_to_owned()?)
        .process_group(0);
    // SAFETY: the closure only makes system calls, and neither allocates nor takes a lock.
    unsafe { command.pre_exec(lower_priority) };
    Ok(Pid::from_raw(command.spawn()?.id().cast_signed()))
}

/// Engines come first for memory, CPU and disk. A job also runs where one of these calls is forbidden.
fn lower_priority() -> io::Result<()> {
    let adjustment = nix::fcntl::open(
        c"/proc/self/oom_score_adj",
        nix::fcntl::OFlag::O_WRONLY,
        nix::sys::stat::Mode::empty(),
    );
    let _ = adjustment.and_then(|file| nix::unistd::write(file, b"1000"));
    let _ = rustix::process::setpriority_process(None, 19);
    // SAFETY: the call takes three numbers.
    unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IOPRIO_LOWEST) };
    Ok(SigSet::empty().thread_set_mask()?)
}

fn watch(first: Pid, stops: &mpsc::Receiver<()>, memory_gib: u32) -> Exit {
    let mut measured_at = Instant::now();
    loop {
        let mut exit = None;
        reap(|status| match status {
            WaitStatus::Exited(pid, 0) if pid == first => exit = Some(Exit::Succeeded),
            WaitStatus::Exited(pid, code) if pid == first => {
                exit = Some(Exit::Failed(format!("its program exited with {code}")));
            }
            WaitStatus::Signaled(pid, signal, _) if pid == first => {
                exit = Some(Exit::Failed(format!("its program got {signal}")));
            }
            _ => {}
        });
        // Also after an exit, which the same signal may have caused.
        if stops.recv_timeout(CHECK_EVERY).is_ok() {
            return Exit::Preempted("its agent was stopped".to_owned());
        }
        if let Some(exit) = exit {
            return exit;
        }
        if memory_gib > 0 && measured_at.elapsed() >= MEASURE_EVERY {
            measured_at = Instant::now();
            if takes_more_than(u64::from(memory_gib) << 20) {
                return Exit::Failed(format!("its program took more than its {memory_gib} GiB of memory"));
            }
        }
    }
}

/// Returns whether any child is left.
fn reap(mut ended: impl FnMut(WaitStatus)) -> bool {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG | WaitPidFlag::__WALL)) {
            Ok(WaitStatus::StillAlive) => return true,
            Ok(status) => ended(status),
            Err(Errno::ECHILD) => return false,
            // Such as a child that has got a real-time signal, which has no name.
            Err(_) => return true,
        }
    }
}

/// Mapped files do not count, since the kernel can drop them. The exact sum counts pages that forks share only once, and
/// takes long.
fn takes_more_than(kib: u64) -> bool {
    let all = descendants();
    let sum = |file: &str, fields: [&str; 2]| {
        let of_line = |line: &str| {
            fields
                .iter()
                .find_map(|it| line.strip_prefix(it))?
                .trim_end_matches("kB")
                .trim()
                .parse::<u64>()
                .ok()
        };
        let texts = all.iter().filter_map(|pid| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok());
        texts.map(|text| text.lines().filter_map(of_line).sum::<u64>()).sum::<u64>()
    };
    sum("status", ["RssAnon:", "RssShmem:"]) > kib && sum("smaps_rollup", ["Pss_Anon:", "Pss_Shmem:"]) > kib
}

fn descendants() -> Vec<Pid> {
    let mut children = BTreeMap::<Pid, Vec<Pid>>::new();
    for pid in all_processes() {
        if let Some(parent) = std::fs::read(format!("/proc/{pid}/stat")).ok().as_deref().and_then(parent_in) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = children.remove(&getpid()).unwrap_or_default();
    let mut next = 0;
    while let Some(pid) = found.get(next).copied() {
        found.extend(children.remove(&pid).unwrap_or_default());
        next += 1;
    }
    found
}

/// The name of the program comes first, in parentheses, and may have any bytes.
fn parent_in(stat: &[u8]) -> Option<Pid> {
    let after_name = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    after_name.split_whitespace().nth(1)?.parse().ok().map(Pid::from_raw)
}

fn all_processes() -> impl Iterator<Item = Pid> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw))
}

/// Kills the processes of the attempt with this directory, in case their reaper was killed. They are known by [`MARK`].
pub(super) fn kill_strays(directory: &Path) {
    let mark = [MARK.as_bytes(), b"=", directory.as_os_str().as_bytes()].concat();
    let is_marked = |pid: &Pid| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|variable| variable == mark)
    };
    for _ in 0..STRAY_ROUNDS_MAX {
        if all_processes().filter(is_marked).filter(|pid| kill(*pid, Signal::SIGKILL).is_ok()).count() == 0 {
            return;
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// The variable with the directory of a process's attempt.
pub(super) const MARK: &str = "RHUMB_JOB_DIRECTORY";
const CHECK_EVERY: Duration = Duration::from_millis(50);
const MEASURE_EVERY: Duration = Duration::from_millis(500);
const STRAY_ROUNDS_MAX: u32 = 100;
const IOPRIO_WHO_PROCESS: libc::c_int = 1;
/// The last level of the usual class. In the idle class, a job could hold a lock that an engine waits for.
const IOPRIO_LOWEST: libc::c_int = (2 << 13) | 7;
