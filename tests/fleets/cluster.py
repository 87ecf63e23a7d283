"""A cluster of hosts on loopback addresses, with fake GPUs, and clients that check each stream."""

import contextlib
import json
import os
import random
import re
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

import engines
import peers
from rig import Answer, ask

STREAM = {"max_tokens": 100, "ignore_eos": True}
# So that a test sees the end.
QUICK = {"scale_down_seconds": 3, "idle_seconds": 6}


class Host:
    """Its roles run until the cluster is left."""

    def __init__(self, cluster: "Cluster", name: str) -> None:
        self.cluster, self.name, self.root = cluster, name, cluster.folder / name
        self.address, self.gpus, self.processes = f"{cluster.subnet}.{len(cluster.hosts) + 1}", self.root / "gpus", {}
        cluster.hosts[name] = self
        self.options = ["--name", name, "--address", self.address, "--root", self.root]

    def configure(self, role: str, **settings: object) -> None:
        file = self.root / f"etc/rhumb/{role}.toml"
        file.write_text(toml(settings) + file.read_text())

    def start(self, role: str) -> None:
        env = self.cluster.env | ({"FAKE_GPUS": str(self.gpus), "LD_LIBRARY_PATH": str(fake_driver())} if self.gpus.exists() else {})
        command = [self.cluster.binary, role, "--config", self.root / f"etc/rhumb/{role}.toml"]
        self.processes[role] = peers.Process(command, self.root / f"{role}.log", env)

    def kill(self, *roles: str) -> None:
        """With the engines, as if the host had lost power."""
        for process in [self.processes.pop(role) for role in roles or list(self.processes)]:
            for pid in process.pids():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            process.end()

    def servers(self) -> dict[str, dict]:
        return {one["name"]: one for one in json.loads(peers.get(f"{self.address}:9102", "/replicas")[1])["servers"]}


class Cluster(contextlib.ExitStack):
    """`start` founds it, with a voter and an edge on the host `c1` in us-east. Its only model is `m`."""

    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__()
        self.binary, self.folder, self.hosts, self.env = binary, folder, {}, {}
        self.at = ["--context", folder / "context.toml"]
        self.subnet = f"127.{random.randrange(64, 250)}.{random.randrange(256)}"
        self.callback(lambda: [host.kill() for host in self.hosts.values()])

    def start(self, env: dict[str, str] = {}, **voter: object) -> None:
        self.env, host = env, Host(self, "c1")
        self.run("init", "--regions", "us-east,eu-west", "--empty", "--roles", "control-plane,edge", *host.options)
        self.edge = f"{host.address}:8080"
        host.configure("edge", listen=self.edge)
        if voter:
            host.configure("control-plane", **voter)
        host.start("control-plane")
        host.start("edge")
        self.key = self.tenant("all")

    def start_sandbox(self, programs: Path, *options: str) -> None:
        """In place of `start`. Its agents find their engines in `programs`."""
        path = {"PATH": f"{programs}:{os.environ['PATH']}"}
        sandbox = peers.Sandbox(self.folder / "sandbox", *options, environment=path, binary=self.binary)
        self.callback(sandbox.end)
        self.at, self.edge, self.key = ["--data", sandbox.data], sandbox.edge, sandbox.facts["api_key"]

    def add_two_voters(self) -> None:
        for name in "c2", "c3":
            self.join(name, "us-east", "control-plane").start("control-plane")
        peers.eventually("they vote", lambda: len(self.status()["voters"]) == 3)
        # It would take up to a minute to learn of them.
        self.hosts["c1"].kill("edge")
        self.hosts["c1"].start("edge")
        peers.eventually("the edge knows them", (self.hosts["c1"].root / "var/lib/rhumb/edge/data/voters").exists)

    def agent(self, name: str, region: str = "us-east", gpus: int = 0, zone: str = "a", engine: str = "imitation", dials_out: bool = False) -> Host:
        host, command = self.join(name, region, "region-agent", "--zone", zone, dials_out=dials_out), engines.COMMANDS[engine]()
        file = host.root / "etc/rhumb/region-agent.toml"
        program = json.dumps([*map(str, command.program), *command.first])
        file.write_text(re.sub(r'(?m)^"(llama.cpp|sglang|vllm)" = .*\n', "", file.read_text()).replace(
            "[commands]\n", f'[commands]\n"{command.kind}" = {program}\n'))
        for index in range(gpus):
            (host.gpus / str(index)).mkdir(parents=True)
        host.start("region-agent")
        return host

    def join(self, name: str, region: str, role: str, *options: str, dials_out: bool = False) -> Host:
        host, token = Host(self, name), self.json("invite", "--region", region, "--roles", role, *options)["token"]
        self.run("join", self.hosts["c1"].address, token, *host.options, *["--dial-out"] * dials_out)
        return host

    def tenant(self, name: str, *options: str) -> str:
        """Returns its key."""
        self.run("tenant", "create", name, *options)
        key = self.json("key", "create", "--tenant", name)["key"]
        peers.eventually("the key works", lambda: ask(self.edge, {"model": "missing"}, key).status == 404)
        return key

    def deploy(self, scaling: dict, engine: dict = {}, regions: dict = {"us-east": {}}, **needs: object) -> None:
        """By default, with an imitation of vLLM that runs two requests of a second at once."""
        engine = {"kind": "vllm", "args": ["--settings", '{"step": 0.01, "slots": 2}'], "slots": 2} | engine
        placements = [{"region": region} | more for region, more in regions.items()]
        deployment = {"model": "m", "engine": engine, "needs": needs, "placements": placements, "scaling": QUICK | scaling}
        (file := self.folder / "m.toml").write_text('[[model]]\nname = "m"\n[[deployment]]\n' + toml(deployment))
        self.run("apply", "-f", file, "--yes")

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess:
        context, end = self.at * (arguments[0] != "join"), [*arguments, "--"].index("--")
        command = [self.binary, *arguments[:end], *context, *arguments[end:]]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)

    def run(self, *arguments: object) -> str:
        done = self.attempt(*arguments)
        assert done.returncode == 0, f"rhumb {' '.join(map(str, arguments))}: {done.stderr}"
        return done.stdout

    def json(self, *arguments: object) -> dict:
        return json.loads(self.run(*arguments, "--json"))

    def status(self) -> dict:
        return json.loads(self.attempt("status", "--json").stdout)

    def show(self, *arguments: object) -> None:
        print(f"    $ rhumb {' '.join(map(str, arguments))}", *self.attempt(*arguments).stdout.splitlines(), sep="\n    ")

    def region(self, name: str = "us-east") -> dict:
        """The plan for `m` there."""
        regions = [region for plan in self.json("plan", "explain") if plan["model"] == "m" for region in plan["regions"]]
        return next((region for region in regions if region["region"] == name), {"replicas": [], "problems": []})

    def until(self, region: str = "us-east", seconds: int = 60, **counts: int) -> dict:
        seen = {}
        peers.eventually(f"{region} has {counts}", lambda: seen.update(self.region(region)) or counts.items() <= seen.items(), seconds)
        return seen

    def until_said(self, words: str, *command: str, seconds: int = 60) -> None:
        command = command or ("plan", "explain")
        peers.eventually(f"`rhumb {' '.join(command)}` says {words!r}", lambda: words in self.attempt(*command).stdout, seconds)

    def ask(self, key: str | None = None, body: dict = STREAM, **options: Callable) -> Answer:
        return ask(self.edge, body, key or self.key, **options)

    def report(self) -> None:
        """After a failure."""
        self.show("plan", "explain", "m")
        for log in sorted(self.folder.glob("*/*.log")):
            print(f"--- {log.relative_to(self.folder)}", *(line[:260] for line in log.read_text(errors="replace").splitlines()[-6:]), sep="\n")


class Clients:
    """A context manager. Each client sends one stream after the other, and all must be whole.

    With one `body` they must also be the same. A function makes a new one each time.
    """

    def __init__(self, cluster: Cluster, count: int, body: dict | Callable[[], dict] = STREAM, key: str | None = None) -> None:
        self.cluster, self.body, self.key, self.answers, self.count, self.threads = cluster, body, key, [], 0, []
        self.set(count)

    def set(self, count: int) -> None:
        self.count, before = count, self.count
        for number in range(before, count):
            self.threads.append(thread := threading.Thread(target=self.send, args=[number], daemon=True))
            thread.start()

    def send(self, number: int) -> None:
        while number < self.count:
            try:
                self.answers.append(self.cluster.ask(self.key, self.body() if callable(self.body) else self.body))
            except Exception as error:
                self.answers.append(Answer(0, error=repr(error)))
            if not self.answers[-1].is_done:
                time.sleep(0.2)

    def __enter__(self) -> "Clients":
        return self

    def __exit__(self, error: type | None, *_: object) -> None:
        self.count = 0
        if error:
            return
        for thread in self.threads:
            thread.join()
        failed = [(one.status, one.error) for one in self.answers if one.status != 200]
        whole = {callable(self.body) or one.joined()["content"] for one in self.answers if one.is_done}
        broken = [one.error for one in self.answers if one.status == 200 and (one.error or not one.is_done)]
        self.resumed = sum(one.resumed is not None for one in self.answers)
        print(f"    {len(self.answers)} streams: {len(failed)} failed, {len(broken)} broken, {self.resumed} resumed")
        assert (failed, broken, len(whole)) == ([], [], 1), (failed[:3], broken[:3], whole)


def replicas(region: dict, state: str = "serving") -> dict[str, list[str]]:
    """The nodes of each replica in this state."""
    return {one["name"]: one["on"] for one in region["replicas"] if one["state"] == state}


def fake_driver() -> Path:
    fake = peers.ROOT / "region-agent/gpu/tests/fake"
    sources = [file.read_text() for file in sorted(fake.iterdir())]
    return peers.cache.cached("fake-nvidia", sources, lambda directory: peers.cache.run(fake / "build", directory))


def toml(fields: dict) -> str:
    def value(it: object) -> str:
        if isinstance(it, dict):
            return "{" + ", ".join(f"{json.dumps(name)} = {value(inner)}" for name, inner in it.items()) + "}"
        return f"[{', '.join(map(value, it))}]" if isinstance(it, list) else json.dumps(str(it) if isinstance(it, Path) else it)

    return "".join(f"{name} = {value(it)}\n" for name, it in fields.items())
