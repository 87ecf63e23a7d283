"""A cluster with a global name and one host in each of three regions, and the servers of other people around it."""

import os
import subprocess
import time
from pathlib import Path

from harness import Cluster, Process, eventually, get, kubernetes, tools
from harness.cluster import Host
from harness.web import Json

NAME = "api.rhumb.test"
# The address of each region's host. Clients in its /24 are near it.
HOSTS = {"us-east": "127.0.1.1", "eu-west": "127.0.2.1", "ap-south": "127.0.3.1"}
US, EU, AP = HOSTS.values()
PARENT, RESOLVER = "127.0.0.10", "127.0.0.53"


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


def use_own_resolver(directory: Path) -> None:
    """Makes all processes in the namespaces of this case ask `RESOLVER`, and no proxy."""
    assert kubernetes.ISOLATED in os.environ, "the case needs the marker `isolated`"
    own = directory / "resolv.conf"
    own.write_text(f"nameserver {RESOLVER}\n")
    system = Path("/etc/resolv.conf").resolve()
    # With systemd-resolved it links into /run, which is empty here.
    if system.is_relative_to("/run"):
        system.parent.mkdir(parents=True, exist_ok=True)
        system.touch()
    subprocess.run(["mount", "--bind", own, system], check=True)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]


def found(cluster: Cluster, roles: str = "control-plane,edge,dns", *settings: str, env: dict[str, str] = {}) -> None:
    """Each host has the name of its region. The settings are for the host in us-east, and `env` is for all roles."""
    use_own_resolver(cluster.directory)
    cluster.env = env
    for region, address in HOSTS.items():
        host = Host(cluster, region, address)
        own = [*host.options, "--set", f"edge.tls.listen={address}:443"]
        if address == US:
            more = [word for setting in settings for word in ("--set", setting)]
            cluster.run("init", "--regions", ",".join(HOSTS), "--roles", roles, *own, *more)
        else:
            cluster.run("join", US, cluster.json("invite", "--region", region, "--roles", roles)["token"], *own)
        for role in roles.split(","):
            host.start(role)
        eventually("its voter is ready", lambda: get(f"{address}:9103", "/readyz")[0] == 200)
    eventually("all three vote", lambda: len(cluster.status()["voters"]) == 3)


def set_up(cluster: Cluster, *options: object) -> Json:
    """Gives the cluster its name, and returns the domain."""
    networks = [f"--network={address}/24={region}" for region, address in HOSTS.items()]
    cluster.run("domain", "setup", NAME, "--no-check", "--shift=0s", "--network=127.0.0.0/24=us-east", *networks, *options)
    eventually("all edges are listed", lambda: len(domain(cluster)["edges"]) == 3)
    return domain(cluster)


def domain(cluster: Cluster) -> Json:
    return cluster.json("domain", "show")["domain"]


def until_doctor_says(cluster: Cluster, words: str) -> None:
    cluster.until_said(words, "doctor")
    cluster.show("doctor")


def assert_hidden(cluster: Cluster, *secrets: str) -> None:
    """No command and no log has the secrets."""
    shown = [cluster.run("get", kind, *json) for kind in ("dnskey", "certificate", "acme") for json in ([], ["--json"])]
    shown += [cluster.run("audit", "list"), cluster.attempt("status", "--json").stdout]
    shown += [log.read_text() for pattern in ("*.log", "*/*.log") for log in cluster.directory.glob(pattern)]
    # The first bytes of a P-256 key in PKCS #8, as Base64.
    for secret in ["MIGHAgEAMBMG", "PRIVATE KEY", *secrets]:
        assert not any(secret in text for text in shown), secret


class ParentZone:
    """Two Unbounds: one serves the zone `test`, and the other resolves through it."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.processes: list[Process] = []

    def delegate(self, records: list[str]) -> None:
        """Starts both again, with these records in the zone. The resolver validates by their DS record."""
        while self.processes:
            self.processes.pop().end()
        zone = self.cluster.directory / "test.zone"
        zone.write_text("\n".join(["$TTL 60", "test. IN SOA ns.test. ops.test. 1 60 60 60 60", "test. IN NS ns.test.",
                                   f"ns.test. IN A {PARENT}", *records, ""]))
        anchors = "".join(f'trust-anchor: "{record}"\n' for record in records if " DS " in record)
        self.start("parent", PARENT, f'auth-zone:\nname: "test."\nzonefile: "{zone}"\nfor-upstream: no')
        self.start("resolver", RESOLVER, f'{anchors}stub-zone:\nname: "test."\nstub-addr: {PARENT}')

    def start(self, name: str, address: str, more: str) -> None:
        file = self.cluster.directory / f"{name}.conf"
        file.write_text(f'server:\ninterface: {address}\nusername: ""\nchroot: ""\npidfile: ""\nuse-syslog: no\ndo-ip6: no\n'
                        f'directory: "{file.parent}"\ndo-not-query-localhost: no\nlocal-zone: "test." nodefault\n{more}\n')
        home = tools.unbound()
        libraries = {"LD_LIBRARY_PATH": str(next(home.glob("usr/lib/*-linux-gnu")))}
        self.processes.append(self.cluster.spawn(name, [home / "usr/sbin/unbound", "-d", "-c", file], libraries))
        eventually(f"the {name} responds", lambda: "ops.test." in output("dig", f"@{address}", "test", "SOA", "+time=1"))
