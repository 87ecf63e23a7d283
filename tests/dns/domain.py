"""A cluster with one host in each of three regions, and the servers of other people around it."""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import peers
from peers import cache, eventually

NAME = "api.rhumb.test"
# The address of each region's host. Clients in its /24 are near it.
HOSTS = {"us-east": "127.0.1.1", "eu-west": "127.0.2.1", "ap-south": "127.0.3.1"}
US, EU, AP = HOSTS.values()
PARENT, RESOLVER = "127.0.0.10", "127.0.0.53"
# Unpacked with their libraries, since installing the package would start a service.
UNBOUND = ["unbound", "libevent-2.1-7", "libprotobuf-c1", "libpython3.11", "libnghttp2-14"]


def needs(*installs: Callable) -> Callable:
    def mark(case: Callable) -> Callable:
        case.needs = installs
        return case

    return mark


def unbound() -> Path:
    return cache.debian("unbound", UNBOUND)


def output(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    return done.stdout


def show(*command: object) -> str:
    text = output(*command)
    print("$", *command, "\n" + text, flush=True)
    return text


def addresses(server: str, near: str, name: str = NAME, port: int = 53) -> set[str]:
    """What a name server answers for clients in the /24 of `near`."""
    lines = output("dig", f"@{server}", "-p", port, name, f"+subnet={near}/24", "+short", "+time=1", "+tries=1").splitlines()
    return {line for line in lines if line[:1].isdigit()}


def until_answered(near: str, *expected: str, name: str = NAME, servers: tuple = (US, EU, AP)) -> float:
    """Returns the seconds until all servers give that answer."""
    began = time.monotonic()
    for server in servers:
        eventually(f"{server} leads {near} to {expected} for {name}",
                   lambda: all(addresses(server, near, name) == set(expected) for _ in range(3)))
    return time.monotonic() - began


class World(contextlib.ExitStack):
    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__()
        self.binary, self.folder, self.processes, self.env = binary, folder, {}, {}
        self.at = ["--context", folder / "context.toml"]
        (folder / "resolv.conf").write_text(f"nameserver {RESOLVER}\n")
        cache.run("ip", "link", "set", "lo", "up")
        cache.run("mount", "--bind", folder / "resolv.conf", "/etc/resolv.conf")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        self.callback(lambda: [self.kill(*key) for key in list(self.processes)])

    def found(self, roles: str = "control-plane,edge,dns", *settings: str) -> None:
        """The settings are for the name server in us-east."""
        for region, address in HOSTS.items():
            own = ["--name", "h1", "--address", address, "--root", self.folder / region, "--set", f"edge.tls.listen={address}:443"]
            if address == US:
                more = [word for setting in settings for word in ("--set", setting)]
                self.run("init", "--regions", ",".join(HOSTS), "--roles", roles, *own, *more)
            else:
                self.run("join", US, self.json("invite", "--region", region, "--roles", roles)["token"], *own)
            for role in roles.split(","):
                self.start(region, role)
            eventually("its voter is ready", lambda: peers.get(f"{address}:9103", "/readyz")[0] == 200)
        eventually("all three vote", lambda: len(json.loads(self.attempt("status", "--json").stdout)["voters"]) == 3)

    def set_up(self, *options: object) -> dict:
        networks = [f"--network={address}/24={region}" for region, address in HOSTS.items()]
        self.run("domain", "setup", NAME, "--no-check", "--shift=0s", "--network=127.0.0.0/24=us-east", *networks, *options)
        eventually("all edges are listed", lambda: len(self.domain()["edges"]) == 3)
        return self.domain()

    def domain(self) -> dict:
        return self.json("domain", "show")["domain"]

    def start(self, region: str, role: str) -> None:
        self.spawn((region, role), self.binary, role, "--config", self.folder / region / f"etc/rhumb/{role}.toml")

    def spawn(self, key: tuple, *command: object, env: dict = {}) -> None:
        if key in self.processes:
            self.kill(*key)
        self.processes[key] = peers.Process(command, self.folder / f"{'-'.join(key)}.log", self.env | env)

    def signal(self, how: signal.Signals, *key: str) -> None:
        for pid in self.processes[key].pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, how)

    def kill(self, *key: str) -> None:
        self.signal(signal.SIGKILL, *key)
        self.processes.pop(key).end()

    def delegate(self, records: list[str]) -> None:
        """Serves the zone `test` with these records, and a resolver that validates by their DS record."""
        zone = self.folder / "test.zone"
        zone.write_text("\n".join(["$TTL 60", "test. IN SOA ns.test. ops.test. 1 60 60 60 60", "test. IN NS ns.test.",
                                   f"ns.test. IN A {PARENT}", *records, ""]))
        anchors = "".join(f'trust-anchor: "{record}"\n' for record in records if " DS " in record)
        self.unbound("parent", PARENT, f'auth-zone:\nname: "test."\nzonefile: "{zone}"\nfor-upstream: no')
        self.unbound("resolver", RESOLVER, f'{anchors}stub-zone:\nname: "test."\nstub-addr: {PARENT}')

    def unbound(self, name: str, address: str, more: str) -> None:
        home, file = cache.entry_of("unbound", UNBOUND), self.folder / f"{name}.conf"
        file.write_text(f'server:\ninterface: {address}\nusername: ""\nchroot: ""\npidfile: ""\nuse-syslog: no\ndo-ip6: no\n'
                        f'directory: "{self.folder}"\ndo-not-query-localhost: no\nlocal-zone: "test." nodefault\n{more}\n')
        libraries = {"LD_LIBRARY_PATH": str(next(home.glob("usr/lib/*-linux-gnu")))}
        self.spawn((name,), home / "usr/sbin/unbound", "-d", "-c", file, env=libraries)
        eventually(f"the {name} responds", lambda: "ops.test." in output("dig", f"@{address}", "test", "SOA", "+time=1"))

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess:
        command = [self.binary, *arguments, *self.at * (arguments[0] != "join")]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)

    def run(self, *arguments: object) -> str:
        done = self.attempt(*arguments)
        assert done.returncode == 0, f"rhumb {' '.join(map(str, arguments))}: {done.stdout}{done.stderr}"
        return done.stdout

    def json(self, *arguments: object) -> dict:
        return json.loads(self.run(*arguments, "--json"))

    def show(self, *arguments: object) -> str:
        done = self.attempt(*arguments)
        print("$ rhumb", *arguments, f"\n{done.stderr}{done.stdout}", flush=True)
        return done.stderr + done.stdout

    def fails(self, words: str, *arguments: object) -> None:
        done = self.attempt(*arguments)
        assert done.returncode and words in done.stdout + done.stderr, done

    def until_doctor_says(self, words: str) -> None:
        eventually(f"doctor says {words!r}", lambda: words in self.attempt("doctor").stdout)
        self.show("doctor")

    def assert_hidden(self, *secrets: str) -> None:
        """No command and no log has the secrets."""
        shown = [self.run("get", kind, *json) for kind in ("dnskey", "certificate", "acme") for json in ([], ["--json"])]
        shown += [self.run("audit", "list"), self.attempt("status", "--json").stdout]
        shown += [log.read_text() for log in self.folder.glob("*.log")]
        # The first bytes of a P-256 key in PKCS #8, as Base64.
        for secret in ["MIGHAgEAMBMG", "PRIVATE KEY", *secrets]:
            assert not any(secret in text for text in shown), secret

    def report(self) -> None:
        for log in sorted(self.folder.glob("*.log")):
            print(f"-- {log.name}", *log.read_text().splitlines()[-4:], sep="\n")
