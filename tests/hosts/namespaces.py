"""Hosts as network namespaces, without systemd. The caller has its own mounts and processes, which end with it."""

import json
import os
import shlex
import signal
import subprocess
from pathlib import Path

from machines import call, eventually

ROLES = ("control-plane", "edge", "region-agent")


class World:
    """One switch. Names of namespaces begin with that of the folder, so that several worlds run side by side."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder, self.hosts = binary, folder, []
        self.switch = self.namespace("switch")

    def namespace(self, name: str) -> str:
        call("ip", "netns", "add", namespace := f"{self.folder.name}-{name}")
        call("ip", "-n", namespace, "link", "set", "lo", "up")
        call("ip", "-n", namespace, "link", "add", "name", "bridge0", "up", "type", "bridge")
        return namespace

    def plug(self, name: str, address: str, switch: str, gateway: list[str]) -> str:
        namespace = self.namespace(name)
        call("ip", "-n", switch, "link", "add", name, "up", "master", "bridge0", "type", "veth", "peer", "eth0", "netns", namespace)
        call("ip", "-n", namespace, "link", "set", "eth0", "up")
        call("ip", "-n", namespace, "address", "add", address, "dev", "eth0")
        call("ip", "-n", namespace, "route", "add", "default", *gateway, "dev", "eth0")
        return namespace

    def host(self, name: str, address: str) -> "Host":
        return Host(self, name, address, self.plug(name, f"{address}/8", self.switch, []))

    def cloud(self, number: int) -> str:
        """10.NUMBER.0.0/24, without peering. Its gateway does not hairpin."""
        gateway = self.plug(f"cloud{number}", f"203.0.113.{240 + number}/24", self.switch, [])
        call("ip", "-n", gateway, "route", "delete", "default")
        call("ip", "-n", gateway, "address", "add", f"10.{number}.0.1/24", "dev", "bridge0")
        call("ip", "netns", "exec", gateway, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        nft(gateway, "add table ip nat; add chain ip nat in { type nat hook prerouting priority -100; };"
                     "add chain ip nat out { type nat hook postrouting priority 100; }; add rule ip nat out oif eth0 masquerade")
        return gateway

    def instance(self, cloud: str, name: str, private: str, public: str | None = None) -> "Host":
        namespace = self.plug(name, f"{private}/24", cloud, ["via", private.rpartition(".")[0] + ".1"])
        if public:
            call("ip", "-n", cloud, "address", "add", f"{public}/32", "dev", "eth0")
            nft(cloud, f"add rule ip nat in iif eth0 ip daddr {public} dnat to {private};"
                       f"insert rule ip nat out oif eth0 ip saddr {private} snat to {public}")
        return Host(self, name, private, namespace)


class Host:
    def __init__(self, world: World, name: str, address: str, namespace: str) -> None:
        self.world, self.name, self.address, self.namespace, self.roles = world, name, address, namespace, {}
        self.root, self.env = world.folder / name, {}
        self.root.mkdir()
        world.hosts.append(self)

    def spawn(self, line: str, **options: object) -> subprocess.Popen:
        env = {"PATH": f"{self.world.binary.parent}:{os.environ['PATH']}", "HOME": str(self.root), "USER": "ada"} | self.env
        inside = ["nsenter", f"--net=/run/netns/{self.namespace}", "unshare", "--uts", "sh", "-c"]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | options
        return subprocess.Popen([*inside, f"hostname {self.name}; exec {line}"], cwd=self.root, env=env, text=True,
                                stdin=subprocess.DEVNULL, start_new_session=True, **options)

    def attempt(self, line: str) -> subprocess.CompletedProcess:
        process = self.spawn(line)
        out, err = process.communicate(timeout=120)
        return subprocess.CompletedProcess(line, process.returncode, out, err)

    def run(self, line: str, code: int = 0) -> str:
        done = self.attempt(line)
        assert done.returncode == code, f"{self.name}$ {line}\nexit {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def json(self, line: str) -> dict:
        done = self.attempt(f"{line} --json")
        assert done.stdout, f"{self.name}$ {line}\n{done.stderr}"
        return json.loads(done.stdout)

    def invite(self, options: str) -> str:
        return self.json(f"rhumb invite {options}")["token"]

    def init(self, options: str) -> str:
        """Returns the key of the tenant `demo`, if there is one."""
        done = self.json(f"rhumb init --root . {options}")
        self.start()
        eventually("the voter leads", lambda: self.attempt("rhumb get tenant").returncode == 0)
        return (done["api_key"] or {}).get("secret", "")

    def join(self, voter: str, token: str, options: str = "") -> str:
        """Returns its name."""
        done = self.json(f"rhumb join --root . {voter} {token} {options}")
        assert "host" in done, done
        self.start()
        return done["host"]

    def start(self, *roles: str) -> None:
        for role in roles or ROLES:
            if (self.root / f"etc/rhumb/{role}.toml").exists():
                with (self.root / f"{role}.log").open("a") as log:
                    self.roles[role] = self.spawn(f"rhumb {role} --config etc/rhumb/{role}.toml", stdout=log, stderr=log)

    def stop(self, *roles: str) -> None:
        """Pulls the plug."""
        for process in [self.roles.pop(role) for role in roles or list(self.roles)]:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def move(self, address: str) -> None:
        self.address = address
        call("ip", "-n", self.namespace, "address", "flush", "eth0")
        call("ip", "-n", self.namespace, "address", "add", f"{address}/8", "dev", "eth0")
        call("ip", "-n", self.namespace, "route", "replace", "default", "dev", "eth0")

    def request(self, key: str, edge: str, **more: object) -> subprocess.Popen:
        body = json.dumps({"model": "rhumb-house", "prompt": "a", "max_tokens": 2} | more)
        return self.spawn(f"curl -skiN -m 60 https://{edge}:8443/v1/completions -H 'authorization: Bearer {key}' --json {shlex.quote(body)}")

    def is_served(self, key: str, edge: str, **more: object) -> bool:
        return self.request(key, edge, **more).communicate()[0].startswith("HTTP/2 200")

    def until_well(self) -> None:
        found = []
        try:
            eventually("nothing is wrong", lambda: found.append(self.attempt("rhumb doctor")) or found[-1].returncode == 0)
        except TimeoutError as error:
            raise AssertionError(found[-1].stdout + found[-1].stderr) from error


def nft(namespace: str, rules: str) -> None:
    call("ip", "netns", "exec", namespace, "nft", rules)
