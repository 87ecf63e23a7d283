"""Processes that never outlive the test that has started them."""

import contextlib
import fcntl
import os
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping
from pathlib import Path

# Below those that Linux, Kubernetes and jobs on GPUs assign.
PORTS = range(20_000, 29_000)


class Process:
    """A program and its child processes, in their own session so that they can be found."""

    def __init__(self, command: Iterable[object], log: Path, env: Mapping[str, str] = {}, cwd: Path | None = None,
                 stdout: Path | None = None) -> None:
        # Its pipe closes when this interpreter ends, even by SIGKILL.
        self.guard = subprocess.Popen(["/bin/sh", "-c", "read pid && { read _; kill -s KILL -- -$pid; }"], stdin=subprocess.PIPE,
                                      stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        pipe = self.guard.stdin
        assert pipe

        def tell_guard() -> None:
            """The child does this itself, so that it never runs unguarded."""
            os.write(pipe.fileno(), b"%d\n" % os.getpid())

        try:
            with open(log, "ab") as errors, open(stdout or log, "ab") as output:
                self.child = subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=output, stderr=errors,
                                              start_new_session=True, preexec_fn=tell_guard, cwd=cwd, env={**os.environ, **env})
        except OSError:
            self.guard.communicate()
            raise
        self.log, self.pid = log, self.child.pid

    def pids(self) -> list[int]:
        return [pid for pid in map(int, filter(str.isdigit, os.listdir("/proc"))) if is_alive(pid, session=self.pid)]

    def assert_running(self) -> None:
        assert self.child.poll() is None, f"it has exited:\n{self.log.read_text(errors='replace')[-2000:]}"

    def end(self) -> None:
        """Kills all of them, as if the host had lost power."""
        if self.guard.returncode is not None:
            return
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        while pids := self.pids():
            send(signal.SIGKILL, pids)
        self.guard.kill()
        self.guard.communicate()
        self.child.wait()


def send(number: signal.Signals, pids: Iterable[int]) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def stat(pid: int) -> list[str]:
    """The fields of /proc/PID/stat, beginning with the state."""
    return Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()


def is_alive(pid: int, session: int | None = None) -> bool:
    try:
        return session in (None, os.getsid(pid)) and stat(pid)[0] != "Z"
    except (OSError, IndexError):
        return False


def cpu_seconds(pids: Iterable[int]) -> float:
    """User and system time, including threads that have ended, from the CPU clock of each process."""
    total = 0.0
    for pid in pids:
        with contextlib.suppress(OSError):
            # The clock id for a process's CPUCLOCK_SCHED, as clock_getcpuclockid(3) builds it.
            total += time.clock_gettime((~pid) << 3 | 2)
    return total


def free_port() -> int:
    """A port that stays free until its server starts, and while a case restarts that server.

    All of a user's test processes take ports in turn, through a counter in a file. A port from the kernel would be
    offered to the next caller too, and to any outgoing connection."""
    path = Path(tempfile.gettempdir(), f"rhumb-ports-{os.getuid()}")
    with open(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600), "r+b") as counter:
        fcntl.flock(counter, fcntl.LOCK_EX)
        first = int.from_bytes(counter.read(), "big")
        for number in range(first, first + len(PORTS)):
            port = PORTS[number % len(PORTS)]
            # Without an address, so that a server on any address of the host counts.
            with contextlib.suppress(OSError), socket.socket() as probe:
                probe.bind(("", port))
                counter.seek(0)
                counter.write((number + 1).to_bytes(8, "big"))
                return port
    raise OSError(f"all ports from {PORTS[0]} to {PORTS[-1]} are in use")
