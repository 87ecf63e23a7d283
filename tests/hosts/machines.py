"""Debian hosts with a real systemd, in network namespaces of their own. Their disks outlast a reboot."""

import inspect
import os
import pty
import shlex
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
sys.path += [str(REPOSITORY / name) for name in ["tests", "scripts"]]

import cache
from harness import eventually

# A minimal Debian, and what the documentation's commands and the tests call.
RELEASE = "bookworm"
PACKAGES = "systemd,dbus,ca-certificates,curl,sudo,faketime"
TOOLS = ["debootstrap", "systemd-nspawn=systemd-container", "ip=iproute2", "apt-ftparchive=apt-utils", "gpg",
         "gpg-agent", "buildah", "faketime", "openssl", "nft=nftables"]
USER = "ada"


def call(*command: object, **options: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False, **options)  # type: ignore[call-overload]
    assert done.returncode == 0, f"{shlex.join(map(str, command))}\n{done.stdout}{done.stderr}"
    return str(done.stdout)


def clean_root(name: str = "debian", packages: str = PACKAGES) -> Path:
    """Installs the tools and Debian once."""

    def install(root: Path) -> None:
        call("debootstrap", "--variant=minbase", f"--include={packages}", RELEASE, root)
        # Hosts have their own names, and no network but the test's.
        for path in ("etc/hostname", "etc/machine-id", "etc/apt/sources.list"):
            (root / path).unlink(missing_ok=True)
        call("chroot", root, "apt-get", "clean")
        call("chroot", root, "useradd", "--create-home", USER)
        (root / "etc/sudoers.d/test").write_text(f"Defaults !fqdn\n{USER} ALL=(ALL) NOPASSWD: ALL\n")

    subprocess.run([REPOSITORY / "scripts/prepare", *TOOLS], check=True)
    return cache.cached(name, (RELEASE, packages, inspect.getsource(install)), install)


def overlay(root: Path, folder: Path) -> Path:
    """A writable copy of a root."""
    for name in ("upper", "work", "disk"):
        (folder / name).mkdir(parents=True)
    call("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={root},upperdir={folder}/upper,workdir={folder}/work",
         folder / "disk")
    return folder / "disk"


class Network:
    """One switch. The caller has its own mounts, so all namespaces end with it."""

    def __init__(self) -> None:
        Path("/run/netns").mkdir(exist_ok=True)
        call("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        call("ip", "netns", "add", "switch")
        call("ip", "-n", "switch", "link", "add", "name", "bridge0", "up", "type", "bridge")

    def plug(self, name: str, address: str) -> None:
        call("ip", "netns", "add", name)
        call("ip", "-n", "switch", "link", "add", name, "type", "veth", "peer", "eth0", "netns", name)
        call("ip", "-n", "switch", "link", "set", name, "master", "bridge0", "up")
        for link in ("lo", "eth0"):
            call("ip", "-n", name, "link", "set", link, "up")
        self.move(name, address)

    def move(self, name: str, address: str) -> None:
        call("ip", "-n", name, "address", "flush", "eth0")
        call("ip", "-n", name, "address", "add", f"{address}/8", "dev", "eth0")
        call("ip", "-n", name, "route", "replace", "default", "dev", "eth0")


class Host:
    def __init__(self, name: str, root: Path, folder: Path) -> None:
        self.name, self.folder = name, folder / name
        self.disk = overlay(root, self.folder)
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost {name}\n")
        # A disk of its own, which can be filled and lost.
        (state := self.disk / "var/lib/rhumb").mkdir()
        call("mount", "-t", "tmpfs", "-o", "size=4g,mode=755", "tmpfs", state)
        self.state, self.init = state, 0
        self.machine: subprocess.Popen[bytes] | None = None

    def boot(self, *options: str) -> None:
        with (self.folder / "console").open("ab") as console:
            self.machine = subprocess.Popen(
                ["systemd-nspawn", "--directory", self.disk, f"--machine={self.name}", "--register=no", "--keep-unit",
                 f"--network-namespace-path=/run/netns/{self.name}", "--console=pipe", "--link-journal=no",
                 "--resolv-conf=off", *options, "--boot"],
                stdin=subprocess.DEVNULL, stdout=console, stderr=console, env=os.environ | {"SYSTEMD_NSPAWN_LOCK": "0"},
                preexec_fn=self.enter_cgroup,  # noqa: PLW1509
            )

    def enter_cgroup(self) -> None:
        """Without one for each host, their service managers would take each other's processes for their own."""
        for cgroup in self.cgroups():
            cgroup.mkdir(exist_ok=True)
            (cgroup / "cgroup.procs").write_text("0")

    def cgroups(self) -> list[Path]:
        top, own = Path("/sys/fs/cgroup"), f"{self.folder.parent.name}-{self.name}"
        return [tree / own for tree in (top, top / "systemd", top / "unified") if (tree / "cgroup.procs").exists()]

    def until_booted(self) -> None:
        def is_booted() -> bool:
            assert self.machine and self.machine.poll() is None, (self.folder / "console").read_text()
            children = Path(f"/proc/{self.machine.pid}/task/{self.machine.pid}/children").read_text().split()
            self.init = int(children[-1]) if children else 0
            return bool(self.init) and self.attempt("systemctl is-system-running").stdout.strip() in ("running", "degraded")

        eventually(f"{self.name} has booted", is_booted)

    def power_off(self) -> None:
        """Pulls the plug."""
        if self.machine and self.machine.poll() is None:
            os.kill(self.init or self.machine.pid, 9)
            self.machine.wait()
        for cgroup in self.cgroups():
            subprocess.run(["find", cgroup, "-depth", "-type", "d", "-delete"], check=False, capture_output=True)

    def shut_down(self, how: str) -> None:
        """In good order. After `reboot` too, it stays off until `boot`."""
        self.attempt(f"sudo systemctl {how}")
        self.machine.wait(120)
        self.power_off()

    def command(self, line: str) -> list[str]:
        enter = ["nsenter", "--target", str(self.init), "--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup"]
        user = ["setpriv", "--reuid", USER, "--regid", USER, "--init-groups", "--reset-env"]
        return [*enter, *user, "bash", "-o", "pipefail", "-c", f"cd; {line}"]

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a line as a user who answers yes at a terminal. Standard error is part of the output."""
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, b"y\n")
            return subprocess.run(self.command(line), stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                                  text=True, check=False, timeout=300)
        finally:
            os.close(keyboard)
            os.close(terminal)

    def run(self, line: str) -> str:
        done = self.attempt(line)
        assert done.returncode == 0, f"{self.name}$ {line}\n{done.stdout}"
        return done.stdout

    def log(self) -> str:
        return self.attempt("sudo journalctl --no-pager --lines 40 --unit 'rhumb-*'").stdout
