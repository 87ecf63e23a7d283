"""A game day: `rhumb drill run --context` against three hosts with systemd, from a laptop."""

import json
import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from machines import USER, Host, Network, call, eventually
from manual import Manual

ADDRESSES = {"us1": "10.0.0.4", "eu1": "10.1.0.4", "ap1": "10.2.0.4", "laptop": "10.9.0.2"}
CONTEXT = ".config/rhumb/context.toml"
RUN = f"rhumb drill run --context {CONTEXT} --model rhumb-house --rate 5"
KINDS = ["kill", "terminate", "pause", "cpu-limit", "crash-loop", "slow-start", "partition", "black-hole", "reset"]
UNITS = "rhumb-edge rhumb-region-agent rhumb-control-plane"
PASSED, WRONG_USAGE, ABORTED, SKIPPED, NOT_REVERTED = 0, 2, 3, 5, 6


class GameDay:
    def __init__(self, root: Path, packages: Path, folder: Path) -> None:
        self.packages, self.network = packages, Network()
        self.hosts = {name: Host(name, root, folder) for name in ADDRESSES}
        self.us1, self.eu1, self.ap1, self.laptop = self.hosts.values()
        self.servers = self.us1, self.eu1, self.ap1

    def run(self) -> None:
        steps = [self.set_up, self.refused, self.too_wide, self.region_loss, self.processes, self.links, self.operators,
                 self.interrupted, self.runner_killed, self.injector_killed, self.host_decides, self.all_voters,
                 self.approval]
        try:
            for name, host in self.hosts.items():
                self.network.plug(name, ADDRESSES[name])
                # nftables needs the capability. With it, roles would wait for networkd, which has nothing to set up.
                (host.disk / "etc/systemd/system/systemd-networkd-wait-online.service").symlink_to("/dev/null")
                host.boot("--capability=CAP_NET_ADMIN")
                shutil.copy(next(self.packages.glob("*.deb")), host.disk / f"home/{USER}")
            for host in self.hosts.values():
                host.until_booted()
            for step in steps:
                began = time.monotonic()
                print(f"\n--- {step.__name__.replace('_', ' ')}", flush=True)
                step()
                self.until_reverted()
                print(f"--- {time.monotonic() - began:.0f} s", flush=True)
        except BaseException:
            for host in self.servers:
                print(f"\n--- log of {host.name}\n{host.log()}")
            raise
        finally:
            for host in self.hosts.values():
                host.power_off()

    def allow(self, host: Host, longest: str = "10m", wide: bool = False) -> None:
        (host.disk / "etc/rhumb/drills.toml").write_text(f"faults = {KINDS}\n{longest = }\nwide = {json.dumps(wide)}\n")

    def file(self, *faults: tuple[str, str, int], together: bool = False) -> str:
        """Writes a drill. Each fault is a kind with its settings, its targets, and its seconds."""
        text, at = 'title = "Game day"\npromise = "no-stream-lost"\nhypothesis = "Nothing fails."\n', 1
        for kind, target, seconds in faults:
            name, _, settings = kind.partition(" ")
            text += f'[[fault]]\nkind = "{name}"\n{settings}\ntargets = {target.split(",") if target else []}\n'
            text += f'at = "{at}s"\nfor = "{seconds}s"\n'
            at += 0 if together else seconds + 2
        (self.laptop.disk / f"home/{USER}/day.toml").write_text(text)
        return "day.toml"

    def expect(self, line: str, status: int, *words: str) -> str:
        done = self.laptop.attempt(line)
        print(f"laptop$ {line}\n{done.stdout}", flush=True)
        assert done.returncode == status and all(it in done.stdout for it in words), (done.returncode, status, words)
        return done.stdout

    @contextmanager
    def drill(self, file: str, status: int, *words: str) -> Iterator[int]:
        """Yields the process id of its runner."""
        command = self.laptop.command(f"exec {RUN} {file} --yes")
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as entered:
            children = Path(f"/proc/{entered.pid}/task/{entered.pid}/children")
            eventually("the runner starts", children.read_text)
            runner = int(children.read_text())
            try:
                yield runner
                print(printed := entered.communicate(timeout=120)[0], flush=True)
            except BaseException:
                if entered.poll() is None:
                    os.kill(runner, signal.SIGKILL)
                print(entered.communicate()[0])
                raise
        assert entered.returncode == status and all(it in printed for it in words), (entered.returncode, status, words)

    def states(self, host: Host) -> list[str]:
        return host.attempt(f"systemctl is-active {UNITS}").stdout.split()

    def is_paused(self, host: Host) -> bool:
        return "(stopped)" in host.attempt("cat /proc/$(systemctl show --value --property MainPID rhumb-edge)/status").stdout

    def until_down(self, host: Host) -> None:
        eventually(f"nothing runs on {host.name}", lambda: set(self.states(host)) <= {"inactive", "failed"})

    def until_reverted(self, seconds: float = 60) -> None:
        def is_clean(host: Host) -> bool:
            left = host.run("sudo nft list tables; systemctl list-units --plain --no-legend 'rhumb-fault@*'")
            return self.states(host) == ["active"] * 3 and not self.is_paused(host) and not left

        eventually("all is reverted", lambda: all(map(is_clean, self.servers)), seconds)
        eventually("the cluster is well", lambda: self.laptop.attempt("rhumb doctor").returncode == 0)

    def audit(self) -> str:
        return self.laptop.run("rhumb audit list --last 1000")

    def login(self, name: str, level: str) -> str:
        line = self.laptop.run(f"rhumb operator invite {name} --level {level}").splitlines()[-1]
        self.laptop.run(f"{line} --context {name}.toml")
        return f"{name}.toml"

    def set_up(self) -> None:
        manual = Manual(self.hosts)
        manual.follow("Set up three hosts")
        manual.follow("Operators")
        # The hosts' Debian has no nftables, and no network to get it from.
        for path in ["/usr/sbin/nft", *re.findall(r"=> (\S+)", call("ldd", "/usr/sbin/nft"))]:
            for host in self.servers:
                if not (copy := host.disk / os.path.realpath(Path(path).parent)[1:] / Path(path).name).exists():
                    shutil.copy(path, copy)

    def refused(self) -> None:
        self.expect(f"{RUN} region-loss --dry-run", PASSED, "control-plane/us-east/us1", "engine/us-east/us1",
                    "us-east/us1 refuses: it has no readable /etc/rhumb/drills.toml")
        self.expect(f"{RUN} region-loss", SKIPPED, "us-east/us1 refuses")
        self.allow(self.us1, longest="1s")
        self.expect(f"{RUN} region-loss", SKIPPED, "at most 1s")
        self.allow(self.us1)
        self.expect(f"{RUN} region-loss", SKIPPED, "rhumb-drill.path is not enabled")
        for host in self.servers:
            self.allow(host)
            host.run("sudo systemctl enable --now rhumb-drill.path")
        assert "will not run" not in self.expect(f"{RUN} region-loss --dry-run", PASSED)
        self.expect(f"{RUN} region-loss </dev/null", WRONG_USAGE, "confirm with --yes")
        self.expect(f"{RUN} {self.file(('memory-limit mib = 1', 'edge/us-east', 1))}", SKIPPED, "hosts cannot make")
        self.expect(f"{RUN} {self.file(('kill', 'edge/us-east/us9', 1))}", WRONG_USAGE, "matches nothing")
        self.expect(f"{RUN.replace(CONTEXT, self.login('otto', 'operator'))} region-loss", ABORTED, "needs level admin")
        assert "us1" not in self.expect(f"RHUMB_CONTEXT={CONTEXT} rhumb drill run region-loss --dry-run", PASSED)
        entries = [line for line in self.audit().splitlines() if "drill " in line]
        assert len(entries) == 1 and "refused: running a drill needs level admin" in entries[0], entries

    def too_wide(self) -> None:
        file = self.file(("pause", "edge/us-east", 1), ("kill", "engine/eu-west", 1), together=True)
        self.expect(f"{RUN} {file}", WRONG_USAGE, "it hits eu-west and us-east at the same time")
        self.expect(f"{RUN} {file} --wide", SKIPPED, "lacks `wide = true`")
        self.expect(f"{RUN} {self.file(('drain', 'region-agent/*', 1))}", WRONG_USAGE, "blast radius")

    def region_loss(self) -> None:
        file = self.file(("kill", "engine/us-east,region-agent/us-east,control-plane/us-east", 5))
        self.expect(f"{RUN} {file}", PASSED, "[y/N]", "us-east/us1: killed 3 processes")
        assert 'start "Game day"' in (audit := self.audit())
        assert len(re.findall(r'grace .*fault \d+ for 5s: {"kind":"kill"} .*control-plane/us-east/us1', audit)) == 1
        assert "drill-" not in self.laptop.run("rhumb tenant list")

    def processes(self) -> None:
        file = self.file(("terminate", "region-agent/eu-west", 2), ("pause", "control-plane/leader", 2),
                         ("cpu-limit percent = 50", "engine/any", 2), ("crash-loop", "region-agent/ap-south", 3),
                         ("slow-start", "control-plane/eu-west", 2))
        self.expect(f"{RUN} {file}", PASSED, "stopped 1 process", "paused 1 process", "end of cpu-limit: ",
                    "end of crash-loop: ap-south/ap1: killed", "end of slow-start: eu-west/eu1: throttled 1")

    def links(self) -> None:
        file = self.file(("partition", "us-east <-> *", 8), ("partition", "eu-west -> ap-south", 2),
                         ("reset", "eu-west <-> *", 2), ("black-hole", "ap-south <-> *", 2))
        with self.drill(file, PASSED, "us-east/us1: dropped", "eu-west/eu1: rejected", "black-hole: ap-south/ap1: dropped"):
            eventually("the rules expire", lambda: "expires" in self.us1.run("sudo nft list ruleset"))
            reach = f"curl --silent --insecure --max-time 1 https://{ADDRESSES['us1']}:8443/readyz"
            assert self.eu1.attempt(reach).returncode != 0 and self.laptop.attempt(reach).returncode == 0

    def operators(self) -> None:
        file = self.file(("drain", "region-agent/eu-west", 3), ('command run = "tenant list"', "", 1),
                         ('flood of = "reads"\nrate = 20', "control-plane/us-east", 1))
        self.expect(f"{RUN} {file}", PASSED, "drained 1 region", "accepted", "reads")
        assert all(f'"kind":"{kind}"' in self.audit() for kind in ("drain", "command", "flood"))
        self.laptop.run("rhumb region drain eu-west")
        self.expect(f"{RUN} {file}", ABORTED, "eu-west is already drained")
        assert "eu-west" in self.laptop.run("rhumb get drain")
        self.laptop.run("rhumb region undrain eu-west")

    def interrupted(self) -> None:
        """No role is left on the host to hear of it."""
        with self.drill(self.file(("kill", "*/us-east", 600)), ABORTED, "killed 4 processes") as runner:
            self.until_down(self.us1)
            self.expect(f"{RUN} {self.file(('pause', 'edge/eu-west', 1))}", ABORTED, "another drill is running")
            time.sleep(8)  # Longer than RestartSec, and than the lease.
            assert "active" not in self.states(self.us1)
            os.kill(runner, signal.SIGINT)

    def runner_killed(self) -> None:
        file = self.file(("kill", "*/us-east", 600), ("partition", "us-east <-> *", 600), together=True)
        with self.drill(file, -signal.SIGKILL) as runner:
            self.until_down(self.us1)
            eventually("the links are cut", lambda: self.us1.run("sudo nft list tables"))
            os.kill(runner, signal.SIGKILL)
        self.until_reverted(30)

    def injector_killed(self) -> None:
        """One is killed, and the watchdog finds one that hangs."""
        for how in ("KILL", "STOP"):
            file = self.file(("pause", "edge/eu-west", 600), ("kill", "region-agent/eu-west", 600),
                             ("partition", "eu-west <-> *", 600), together=True)
            with self.drill(file, NOT_REVERTED, "it no longer reports"):
                eventually("all three are made", lambda: self.is_paused(self.eu1) and self.states(self.eu1)[1] != "active"
                           and self.eu1.run("sudo nft list tables"))
                self.eu1.run(f"sudo sh -c 'kill -{how} $(systemctl show --value --property MainPID rhumb-fault@*)'")
                self.until_reverted(25)

    def host_decides(self) -> None:
        """The runner only knows what the roles tell it."""
        (self.ap1.disk / "etc/rhumb/drills.toml").chmod(0o666)
        self.expect(f"{RUN} {self.file(('pause', 'edge/ap-south', 1))}", ABORTED, "others than root can change")
        (self.ap1.disk / "etc/rhumb/drills.toml").chmod(0o644)
        for bad in ("echo ../1 >", "echo 7 >", "ln --symbolic /etc/rhumb/drills.toml", "mkfifo", "mkdir"):
            self.ap1.run(f"sudo --user rhumb-edge sh -c '{bad} /run/rhumb/edge/fault'")
            eventually("it is taken", lambda: "fault" not in self.ap1.run("sudo ls /run/rhumb/edge"))

    def all_voters(self) -> None:
        for host in self.servers:
            self.allow(host, wide=True)
        printed = self.expect(f"{RUN} {self.file(('kill', 'control-plane/*', 8))} --wide", PASSED, "no limit on its blast")
        assert printed.count("killed 1 process") >= 3

    def approval(self) -> None:
        second = self.login("hedy", "admin")
        self.laptop.run("rhumb approval require deployment")
        file = self.file(("pause", "engine/ap-south", 1), ("pause", "engine/eu-west", 1))
        before = self.audit().count('"kind":"pause"')

        def requests() -> list[str]:
            return re.findall(r"request approval (\w+)", self.audit())

        with self.drill(file, PASSED, "waiting for a second operator"):
            eventually("it asks", requests)
            assert self.audit().count('"kind":"pause"') == before
            self.expect(f"rhumb approval give {requests()[0]} --context {second}", PASSED, "engine/ap-south/ap1", "for 1s")
        assert len(requests()) == 1
