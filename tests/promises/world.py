"""The cluster that both tables run on: a voter and an edge in us-east, a store in each region, and servers."""

import contextlib
import json
import os
import secrets
import threading
from dataclasses import replace
from pathlib import Path

from harness import Cluster, eventually
from harness.cluster import Host
from harness.engines import control
from harness.issuer import Issuer
from harness.mcp import Call, ToolServer
from harness.vector_stores import SEARCH
from harness.web import Json, metric

from .client import Caller
from .server import REPLY, WAIT, ModelServer

# The model of `Cluster.deploy`, which adapters have as their base.
BASE = "m"
# It runs beside the base, on a named kind of hardware that is a share of a GPU.
SHARING = "sharing"
KEPT_SECONDS = 86400
# Every tenant has this tool, which is in eu-west.
TOOL = "gated"
# Less than the time of a call.
HELD_SECONDS = 55
# The program of jobs on idle GPUs. Its first argument is a script.
SHELL = "shell"


def new_text(word: str) -> str:
    """A text that no other request has. Its length is fixed, since some prices depend on it."""
    return f"{word}-{secrets.token_hex(8)}"


def allow_jobs(host: Host) -> None:
    """Restarts its agent with the program `SHELL`."""
    host.kill("region-agent")
    host.configure("region-agent", programs={SHELL: ["/bin/sh", "-ec"]}, job_idle_seconds=1)
    host.start("region-agent")


class World:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster.start()
        self.edges = [cluster.edge]
        self.stores = {region: cluster.directory / f"store-{region}" for region in ("us-east", "eu-west")}
        # What the servers of each region have been sent.
        self.received: dict[str, list[bytes]] = {region: [] for region in self.stores}
        self.servers: dict[str, ModelServer] = {}
        self.issuer = cluster.enter_context(Issuer())
        self.agent: Host | None = None
        # That of each tenant, unless it is given another.
        self.embedder = "none"
        self.replica_lock = threading.Lock()
        self.apply_lock = threading.Lock()
        self.issuer_lock = threading.Lock()
        # An edge rejects a third export while two run.
        self.export_slots = threading.Semaphore(2)
        # Running jobs on GPUs end once this file exists.
        self.end_of_jobs = cluster.directory / "end-of-jobs"
        for region, store in self.stores.items():
            cluster.run("region", "set", region, "--store", f"file://{store}")
        cluster.run("issuer", "set", "corp", "--url", self.issuer.url, "--audience", "rhumb")
        # Calls of the tool wait for the gate that they name.
        self.gates: dict[str, threading.Event] = {}
        self.tool = cluster.enter_context(ToolServer(**{WAIT: self.hold}))
        cluster.run("tool", "create", TOOL, "--url", self.tool.url, "--calls", WAIT, "--regions", "eu-west", "--price", 1)

    def hold(self, call: Call) -> str:
        if gate := call.arguments.get("gate"):
            self.gates[gate].wait(HELD_SECONDS)
        return "done"

    def add_edge(self, name: str, region: str) -> Host:
        host = self.cluster.join(name, region, "edge")
        host.configure("edge", listen=f"{host.address}:8080")
        host.start("edge")
        self.edges.append(f"{host.address}:8080")
        return host

    def node(self, node: str) -> Json:
        """Starts the server `REGION/MODEL`, and returns its resource."""
        region, model = node.split("/")
        server = self.cluster.enter_context(ModelServer(self.received[region]))
        self.servers[node] = server
        return {"node": node, "zone": "a", "kind": "openai", "base_url": f"http://{server.address}/v1", "models": [{"name": model, "served_as": "m"}]}

    def deploy_base(self, region: str, gpus_for_jobs: int = 0) -> None:
        """Starts the model that serves adapters, under an agent."""
        self.agent = self.cluster.agent("n1", region, gpus=1 + gpus_for_jobs)
        if gpus_for_jobs:
            allow_jobs(self.agent)
        args = ["--enable-lora", "--max-loras", "64", "--settings", json.dumps({"step": 0, "says": REPLY})]
        self.cluster.deploy({"min": 1, "max": 1}, {"args": args, "slots": 16}, {region: {}})

    def deploy_sharing(self, region: str) -> None:
        engine = {"kind": "vllm", "args": ["--settings", json.dumps({"step": 0, "says": REPLY})], "slots": 16}
        self.apply({"deployment": [{
            "model": SHARING, "engine": engine, "needs": {"gpus": 1, "gpu_share_mib": 9000, "gpu_group": "all"},
            "hardware": [{"name": "small", "needs": {"gpu_share_mib": 4000}}],
            "scaling": {"min": 1, "max": 1, "priority": 3, "targets": {"first_token_ms": 5000, "each_token_ms": 500}},
            "schedule": [{"from": "08:00", "to": "18:00", "time_zone": "Europe/Berlin", "min": 1}],
            "placements": [{"region": region, "hardware": "small", "price_per_hour": "1"}, {"region": region, "price_per_hour": "2"}]}]})

    def deploy_search(self, embedder: str, *regions: str) -> None:
        """Each of these regions needs an agent."""
        self.embedder = embedder
        self.cluster.run("deployment", "create", SEARCH, "--regions", ",".join(f"{region}=1" for region in regions))

    def until_serving(self, *nodes: str) -> None:
        def are_serving() -> bool:
            return set(nodes) <= {server["name"] for server in self.cluster.status()["servers"] if server["state"] == "serving"}

        eventually(f"{nodes} serve", are_serving)

    def requests_of_replica(self) -> list[bytes]:
        """What the replicas under the agent have been sent since the last call."""
        assert self.agent
        with self.replica_lock:
            replicas = [one for one in self.agent.servers().values() if one["state"] == "serving"]
            return [json.dumps(request).encode() for one in replicas for request in control(one["addr"])]

    def tenant(self, name: str, regions: list[str] | None = None, policy: Json = {}, **fields: object) -> tuple[Json, Json]:
        """The resources of a tenant that has every feature but transcripts, and of its policy."""
        features = {"keep_files_seconds": KEPT_SECONDS, "keep_responses_seconds": KEPT_SECONDS, "cache_seconds": KEPT_SECONDS, "fallbacks": True}
        features |= {"embedder": self.embedder} | policy
        return {"name": name, "policy": name, "tools": [TOOL]} | fields, {"name": name} | features | ({"regions": regions} if regions else {})

    def apply(self, resources: Json) -> None:
        # The cluster has only one file for this.
        with self.apply_lock:
            self.cluster.apply(resources)

    def create(self, tenants: list[tuple[Json, Json]]) -> None:
        self.apply({"tenant": [tenant for tenant, _ in tenants], "policy": [policy for _, policy in tenants]})

    def caller(self, tenant: str) -> Caller:
        """Creates a key. Edges may not know it yet."""
        key = self.cluster.json("key", "create", "--tenant", tenant)
        return Caller(tenant, key["key"], key["id"], self.cluster.edge)

    def rotated(self, caller: Caller, *options: object) -> Caller:
        """The caller with a new secret for its key. Edges may not know it yet."""
        return replace(caller, credential=self.cluster.json("key", "rotate", caller.key_id, *options)["key"])

    def allow_tokens(self, caller: Caller, *limits: object, group: str | None = None) -> None:
        """Lets the tokens of a group stand for the caller's key. By default, the group has the name of the tenant."""
        with self.issuer_lock:
            self.cluster.run("issuer", "allow", "corp", f"groups={group or caller.tenant}", "--key", caller.key_id, *limits)

    def signed_in(self, caller: Caller, subject: str, group: str | None = None) -> Caller:
        return replace(caller, credential=self.issuer.token(sub=subject, groups=[group or caller.tenant]))

    def operators_directory(self) -> Path:
        """A new directory on the operator's machine, which `files` leaves out."""
        directory = self.cluster.directory / "originals" / new_text("directory")
        directory.mkdir(parents=True)
        return directory

    def add_adapter(self, tenant: str, weights: str) -> str:
        """Returns its name. Its file contains the text `weights`."""
        directory = self.operators_directory()
        (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8}))
        (directory / "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}" + weights.encode())
        return str(self.cluster.json("adapter", "add", "otter", directory, "--base", BASE, "--tenant", tenant)["name"])

    def resources(self, kind: str) -> dict[str, Json]:
        """The resources of a kind, by their ids."""
        return {one["id"]: one["resource"] for one in self.cluster.json("get", kind)}

    def until_edges_follow(self) -> None:
        """Returns when all edges have every change so far of what decides who is let in. They get changes in order."""
        latest = self.caller("all")
        for edge in self.edges:
            eventually(f"{edge} knows the latest key", lambda: replace(latest, edge=edge).send("GET", "/v1/models").error is None)

    def until_edges_route_by(self, kind: str) -> None:
        """The same for the resources of a kind that routing depends on. Those come on another stream."""
        newest = max(one["revision"] for one in self.cluster.json("get", kind))
        for edge in self.edges:
            admin = f"{edge.partition(':')[0]}:9101"
            eventually(f"{edge} has the latest {kind}", lambda: metric(admin, 'rhumb_edge_intent_revision{interest="routing"}') >= newest)

    def files(self, *directories: Path) -> dict[Path, bytes]:
        """All that Rhumb has written in these directories, or on any host and in any store."""
        contents = {}
        for directory in directories or [one for one in self.cluster.directory.iterdir() if one.is_dir() and one.name != "originals"]:
            # Files come and go meanwhile.
            for file in walk(directory):
                with contextlib.suppress(OSError):
                    contents[file.relative_to(self.cluster.directory)] = file.read_bytes()
        return contents


def walk(directory: Path) -> list[Path]:
    return [Path(parent, name) for parent, _, names in os.walk(directory) for name in names]


def files_with(text: str, files: dict[Path, bytes]) -> list[str]:
    return [str(file) for file, content in files.items() if text.encode() in content]
