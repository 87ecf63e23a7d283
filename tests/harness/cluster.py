"""A cluster of hosts on loopback addresses, with fake GPUs."""

import json
import random
import re
from pathlib import Path

from . import tools
from .engines import COMMANDS
from .processes import Process
from .rhumb import Rhumb, toml
from .waiting import eventually
from .web import Json, get

# So that a test sees the end.
QUICK = {"scale_down_seconds": 3, "idle_seconds": 6}


class Host:
    def __init__(self, cluster: "Cluster", name: str, address: str | None = None) -> None:
        self.cluster, self.name, self.root = cluster, name, cluster.directory / name
        self.address = address or f"{cluster.subnet}.{len(cluster.hosts) + 1}"
        self.gpus = self.root / "gpus"
        self.options = ["--name", name, "--address", self.address, "--root", self.root]
        self.processes: dict[str, Process] = {}
        self.env: dict[str, str] = {}
        cluster.hosts[name] = self

    def config(self, role: str) -> Path:
        return self.root / f"etc/rhumb/{role}.toml"

    def configure(self, role: str, **settings: object) -> None:
        self.config(role).write_text(toml(settings) + self.config(role).read_text())

    def start(self, role: str) -> None:
        gpus = {"FAKE_GPUS": str(self.gpus), "LD_LIBRARY_PATH": str(tools.fake_driver())} if self.gpus.exists() else {}
        command = [self.cluster.binary, role, "--config", self.config(role)]
        self.processes[role] = self.cluster.spawn(f"{self.name}/{role}", command, self.cluster.env | gpus | self.env)

    def kill(self, *roles: str) -> None:
        """Kills these roles or all, with their engines."""
        for role in roles or list(self.processes):
            self.processes.pop(role).end()

    def servers(self) -> dict[str, Json]:
        return {one["name"]: one for one in json.loads(get(f"{self.address}:9102", "/replicas")[1])["servers"]}


class Cluster(Rhumb):
    """`start` founds it, with a voter and an edge on the host `c1` in us-east. Its only model is `m`."""

    default_body = {"max_tokens": 100, "ignore_eos": True}

    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__(binary, directory)
        self.at = ["--context", directory / "context.toml"]
        self.subnet = f"127.{random.randrange(64, 250)}.{random.randrange(256)}"
        self.hosts: dict[str, Host] = {}

    def start(self, env: dict[str, str] = {}, **voter: object) -> "Cluster":
        """All roles get `env`, and commands do not. `voter` has settings of the first one."""
        self.env, host = env, Host(self, "c1")
        self.run("init", "--regions", "us-east,eu-west", "--empty", "--roles", "control-plane,edge", *host.options)
        self.edge = f"{host.address}:8080"
        host.configure("edge", listen=self.edge)
        host.configure("control-plane", **voter)
        host.start("control-plane")
        host.start("edge")
        self.key = self.tenant(name="all").key
        return self

    def add_two_voters(self, last_region: str = "us-east") -> None:
        for name, region in ("c2", "us-east"), ("c3", last_region):
            self.join(name, region, "control-plane").start("control-plane")
        eventually("they vote", lambda: len(self.status()["voters"]) == 3)
        # It would take up to a minute to learn of them.
        self.hosts["c1"].kill("edge")
        self.hosts["c1"].start("edge")
        eventually("the edge knows them", (self.hosts["c1"].root / "var/lib/rhumb/edge/data/voters").exists)

    def leader(self) -> Host:
        [name] = [one["name"] for one in self.status()["voters"] if one["leads_intent"]]
        return self.hosts[name.split("/")[1]]

    def agent(self, name: str, region: str = "us-east", gpus: int = 0, zone: str = "a", engine: str = "imitation",
              dials_out: bool = False, env: dict[str, str] = {}, **settings: object) -> Host:
        host, command = self.join(name, region, "region-agent", "--zone", zone, dials_out=dials_out), COMMANDS[engine]()
        file, program = host.config("region-agent"), json.dumps([*map(str, command.program), *command.first])
        file.write_text(re.sub(r'(?m)^"(llama.cpp|sglang|vllm)" = .*\n', "", file.read_text()).replace(
            "[commands]\n", f'[commands]\n"{command.kind}" = {program}\n'))
        for index in range(gpus):
            (host.gpus / str(index)).mkdir(parents=True)
        host.env = env
        host.configure("region-agent", **settings)
        host.start("region-agent")
        return host

    def join(self, name: str, region: str, role: str, *options: str, dials_out: bool = False) -> Host:
        host, token = Host(self, name), self.json("invite", "--region", region, "--roles", role, *options)["token"]
        self.run("join", self.hosts["c1"].address, token, *host.options, *["--dial-out"] * dials_out)
        return host

    def deploy(self, scaling: Json, engine: Json = {}, regions: Json = {"us-east": {}}, **needs: object) -> None:
        """By default, with an imitation of vLLM that runs two requests of a second at once."""
        engine = {"kind": "vllm", "args": ["--settings", '{"step": 0.01, "slots": 2}'], "slots": 2} | engine
        placements = [{"region": region} | more for region, more in regions.items()]
        deployment = {"model": "m", "engine": engine, "needs": needs, "placements": placements, "scaling": QUICK | scaling}
        self.apply({"model": [{"name": "m"}], "deployment": [deployment]})

    def region(self, name: str = "us-east") -> Json:
        """The plan for `m` there."""
        regions = [region for plan in self.json("plan", "explain") if plan["model"] == "m" for region in plan["regions"]]
        return next((region for region in regions if region["region"] == name), {"replicas": [], "problems": []})

    def until(self, region: str = "us-east", seconds: int = 60, **counts: int) -> Json:
        """Returns the plan that has these counts."""
        return eventually(f"{region} has {counts}",
                          lambda: plan if counts.items() <= (plan := self.region(region)).items() else None, seconds)


def replicas(region: Json, state: str = "serving") -> dict[str, list[str]]:
    """The nodes of each replica in this state."""
    return {one["name"]: one["on"] for one in region["replicas"] if one["state"] == state}
