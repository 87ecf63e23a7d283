"""Each kind of thing that requests depend on: how a tenant uses it, and how it breaks, loudly and silently.

An instance has a tenant, a model and servers of its own, so that many can share a cluster.
"""

import contextlib
import http.client
import itertools
import json
import secrets
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from engines.sockets import open_socket
from harness import eventually, request
from harness.agent_model import AgentModel, plan
from harness.batches import CHAT, Batches, line
from harness.bucket import Bucket, reply
from harness.engines import control
from harness.issuer import Issuer, Signer
from harness.mcp import ToolServer
from harness.processes import send
from harness.rhumb import toml
from harness.servers import Stage, stream
from harness.vector_stores import SEARCH, Embedder, VectorStores
from harness.web import get

from .world import SHELL, allow_jobs

USAGE = {"prompt_tokens": 5, "completion_tokens": 5}
PATIENCE_SECONDS = 7
PAUSE_SECONDS = 0.4


class Expected(NamedTuple):
    kind: str
    subject: str
    # Whether an operator's change has caused it.
    is_after_change: bool = False
    # A deeper finding, of which it becomes an effect once that is known.
    cause: tuple[str, str] | None = None


class Site:
    """The cluster, its bucket, and clients that keep their pace whatever they get."""

    def __init__(self, cluster, bucket):
        self.cluster = cluster
        self.bucket = bucket
        self.has_ended = threading.Event()
        self.join_lock = threading.Lock()
        self.search_regions = []
        cluster.callback(self.has_ended.set)

    def hang(self, _):
        self.has_ended.wait()
        raise ConnectionResetError

    def start(self, things):
        """Returns when each of them has been used."""
        def start(thing):
            thing.create()
            eventually(f"{thing.name} works", lambda: thing.use() == 200, 120)
            threading.Thread(target=self.keep_using, args=[thing], daemon=True).start()

        each(start, things)
        # The requests that have failed until here take some seconds to reach the voter.
        eventually("nothing is wrong", lambda: all(it.statuses[200] >= 8 for it in things) and not self.findings(), 90)

    def keep_using(self, thing):
        def use():
            with contextlib.suppress(OSError, http.client.HTTPException):
                thing.statuses[thing.use()] += 1

        while not self.has_ended.wait(PAUSE_SECONDS):
            threading.Thread(target=use, daemon=True).start()

    def findings(self):
        return [it for it in self.cluster.status()["findings"] if it["kind"] != "few-voters"]


def start_site(new_cluster):
    bucket = new_cluster.enter_context(Bucket())
    return Site(new_cluster.start(bucket.env), bucket)


def each(function, things):
    with ThreadPoolExecutor(len(things)) as pool:
        return list(pool.map(function, things))


def generate(body):
    if "input" in body:
        return 200, {"data": [{"label": "toxic", "probs": [0.99 if "idiot" in text else 0.01]} for text in body["input"]]}
    if not body.get("stream"):
        return 200, {"choices": [{"index": 0, "message": {"role": "assistant", "content": "Hi"}, "finish_reason": "stop"}], "usage": USAGE}
    return 200, stream({"content": "Hi"}, id=f"chatcmpl-{secrets.token_hex(8)}", usage=USAGE)


def fails_with(status):
    return lambda _: (status, {"error": {"message": "no"}})


def reset(_):
    raise ConnectionResetError


class Dependency:
    """`loudly` and `silently` break it, and return the finding that they expect. `removal` is a command."""

    # The kinds of the graph that it stands for.
    kinds = []
    # Why neither a finding nor a review names its tenant.
    hurts_nobody = None

    def __init__(self, site, purpose):
        self.site = site
        self.cluster = site.cluster
        self.run = site.cluster.run
        self.edge = site.cluster.edge
        self.name = f"{type(self).__name__.lower()}-{purpose}"
        self.tenant = f"customer-{next(site.cluster.numbers):03}"
        self.model = self.name
        self.region = {"name": self.name, "latitude_e6": 0, "longitude_e6": 0}
        self.statuses = Counter()

    def file(self, resources):
        file = self.cluster.directory / f"{self.name}.toml"
        file.write_text(toml(resources))
        return file

    def apply(self, **resources):
        self.run("apply", "-f", self.file(resources), "--yes")

    def serve(self, model, node=None, server=None):
        server = self.cluster.enter_context(server or Stage(generate=generate))
        fields = {"zone": "a", "kind": "openai", "slots": 64, "base_url": f"http://{server.address}/v1"}
        self.apply(model=[{"name": model}], node=[fields | {"node": node or f"us-east/{model}", "models": [{"name": model, "served_as": "m"}]}])
        return server

    def add_region(self, **fields):
        self.apply(region=[self.region | fields], zone=[{"region": self.name, "name": "a"}])

    def add_tenant(self, *options):
        self.run("tenant", "create", self.tenant, *options)
        key = self.cluster.json("key", "create", "--tenant", self.tenant)
        self.key_id = key["id"]
        self.credential = key["key"]

    def create(self):
        self.server = self.serve(self.model)
        self.add_tenant()

    def use(self):
        prompt = secrets.token_hex(8) + " The ship holds her course." * 30
        body = {"model": self.model, "stream": True, "max_tokens": 5, "messages": [{"role": "user", "content": prompt}]}
        with request(self.edge, CHAT, body, key=self.credential, timeout=PATIENCE_SECONDS) as response:
            response.read()
            return response.status


class Model(Dependency):
    kinds = ["model"]

    def loudly(self):
        self.server.generate = fails_with(400)
        return Expected("model-outage", self.model, cause=("server", f"us-east/{self.model}"))

    def silently(self):
        self.server.generate = self.site.hang
        return Expected("model-outage", self.model, cause=("server", f"us-east/{self.model}"))

    def removal(self):
        return "node", "drain", f"us-east/{self.model}", "--yes"


class Node(Dependency):
    kinds = ["node"]

    def loudly(self):
        self.server.respond = reset
        return Expected("server", f"us-east/{self.name}")

    def silently(self):
        self.server.respond = self.site.hang
        return Expected("server", f"us-east/{self.name}")

    def removal(self):
        return "node", "remove", f"us-east/{self.name}", "--yes"


class Region(Dependency):
    kinds = ["region"]

    def create(self):
        self.add_region()
        self.servers = [self.serve(self.model, f"{self.name}/{node}") for node in "ab"]
        self.add_tenant("--regions", self.name)

    def loudly(self, respond=reset):
        for server in self.servers:
            server.respond = respond
        return Expected("region", self.name)

    def silently(self):
        return self.loudly(self.site.hang)

    def removal(self):
        return "region", "drain", self.name, "--yes"


class Guard(Dependency):
    kinds = ["guard"]
    on_failure = "allow"

    def create(self):
        self.model = f"guarded-{next(self.cluster.numbers)}"
        self.serve(self.model)
        self.server = self.serve(self.name)
        self.apply(guard=[{"name": self.name, "model": self.name, "on_failure": self.on_failure}])
        self.add_tenant("--guards", self.name)

    def loudly(self):
        self.run("guard", "set", self.name, "--pattern", ".")
        return Expected("guard-blocks", self.name, is_after_change=True)

    def silently(self):
        self.server.generate = lambda _: (200, {"another": "dialect"})
        return Expected("guard-fails", self.name)

    def removal(self):
        return "guard", "remove", self.name, "--yes"


class Classifier(Node, Guard):
    """The node of a guard's model."""

    on_failure = "refuse"


class Canary(Guard):
    """A guard whose model stops reading. Rhumb's own canary only warns; the operator's fails the guard."""

    def loudly(self):
        self.run("guard", "set", self.name, "--canary", "a text that it does not flag")
        return Expected("guard-fails", self.name, is_after_change=True)

    def silently(self):
        self.server.generate = lambda body: generate(body | {"input": [""] * len(body.get("input", []))})
        # Otherwise the next canary is up to 30 s away.
        self.run("guard", "set", self.name, "--timeout-ms", 3000)
        return Expected("guard-fails", self.name)


class Tokens(Dependency):
    kinds = ["issuer"]

    def create(self):
        super().create()
        self.issuer = self.cluster.enter_context(Issuer())
        self.key_id = self.issuer.admit(self.cluster, self.tenant, name=self.name)
        self.credential = self.issuer.token(exp=int(time.time()) + 86400)

    def loudly(self):
        self.run("issuer", "set", self.name, "--audience", "rumb")
        return Expected("tokens-rejected", self.name, is_after_change=True)

    def silently(self):
        self.issuer.instead = lambda exchange: exchange.send(200, "<html>Sign in to the proxy</html>")
        self.credential = self.issuer.token(Signer("second"))
        return Expected("issuer-keys", self.name)

    def removal(self):
        return "issuer", "remove", self.name, "--yes"


class Store(Dependency):
    kinds = ["store"]

    def create(self):
        self.add_region(store=f"s3://files/{self.name}?region=us-east-1")
        self.serve(self.model, f"{self.name}/a")
        self.add_tenant("--regions", self.name, "--keep-files", "1d")

    def use(self):
        with request(self.edge, "/v1/files", key=self.credential, timeout=PATIENCE_SECONDS) as response:
            return response.status

    def loudly(self, respond=lambda call: reply(call, 403, b"<Error><Code>AccessDenied</Code></Error>")):
        usual = self.site.bucket.respond
        self.site.bucket.respond = lambda call: (respond if self.name in call.path else usual)(call)
        return Expected("store-fails", self.name)

    def silently(self):
        return self.loudly(self.site.hang)

    def removal(self):
        return "apply", "-f", self.file({"region": [self.region]}), "--yes"


class Tool(Dependency):
    kinds = ["tool"]

    def create(self):
        self.serve(self.model, server=AgentModel())
        self.server = self.cluster.enter_context(ToolServer(note=lambda _: "noted"))
        self.apply(tool=[{"name": self.name, "url": self.server.url, "calls": ["note"]}])
        self.add_tenant("--tools", self.name)

    def use(self):
        body = {"model": self.model, "input": plan([("note", {})]), "tools": [{"type": "mcp", "server_label": self.name, "require_approval": "never"}]}
        with request(self.edge, "/v1/responses", body, key=self.credential, timeout=PATIENCE_SECONDS) as response:
            response.read()
            return response.status

    def loudly(self):
        self.server.respond = reset
        return Expected("tool-fails", self.name)

    def silently(self):
        """Its own backend is down, which it reports with the status 200."""
        self.server.functions["note"] = lambda _: {"content": [{"type": "text", "text": "no database"}], "isError": True}
        return Expected("tool-fails", self.name)

    def removal(self):
        return "tool", "remove", self.name, "--yes"


class Fallback(Dependency):
    kinds = ["fallbacks"]

    def create(self):
        self.server = self.serve(self.model)
        self.serve(f"{self.model}-hosted")
        self.run("model", "set", self.model, "--fallbacks", f"{self.model}-hosted")
        self.add_tenant("--fallbacks", "--models", f"{self.model},{self.model}-hosted")

    loudly = Node.loudly

    def silently(self):
        """Its refusals take seconds, so it always has requests that wait, like a server that hangs."""
        def refuse(body):
            self.site.has_ended.wait(2.5)
            return fails_with(429)(body)

        self.server.generate = refuse
        return Expected("fallback", self.model)

    def removal(self):
        return "node", "remove", f"us-east/{self.model}-hosted", "--yes"


class Prefill(Dependency):
    def create(self):
        self.decode = self.cluster.engine(transfers=True, prefill=0)
        self.prefill = self.cluster.engine(transfers=True, prefill=0)
        options = "--region", "us-east", "--model", f"{self.model}=m", "--role"
        self.cluster.add(self.decode.address, *options, "decode", "--name", f"{self.name}-decode")
        self.node = self.cluster.add(self.prefill.address, *options, "prefill", "--from-tokens", 100, "--name", self.name)
        self.add_tenant()

    def loudly(self):
        self.prefill.control(request_error=[400, "no"])
        return Expected("prefill", self.model, cause=("server", self.node))

    def silently(self):
        """It hands over blocks that the decode server does not find."""
        self.prefill.control(hands_over={"do_remote_prefill": True, "remote_host": "127.0.0.1", "remote_port": self.decode.port, "remote_request_id": 1})
        return Expected("prefill", self.model, cause=("server", self.node))

    def removal(self):
        return "node", "remove", self.node, "--yes"


class Decode(Prefill):
    """It computes prompts again, so that no call fails."""

    def loudly(self):
        self.decode.control(recomputes=True)
        return super().silently()._replace(cause=None)

    def silently(self):
        self.decode.control(transfers=False)
        return Expected("prefill", self.model)


class Agent(Dependency):
    kinds = ["agents"]

    def create(self):
        self.add_region(store=f"file://{self.cluster.directory}/store-{self.name}")
        with self.site.join_lock:
            self.host = self.cluster.agent(self.name, self.name)
        engine = {"kind": "vllm", "args": ["--enable-lora"], "slots": 64}
        deployment = {"model": self.name, "engine": engine, "placements": [{"region": self.name}], "scaling": {"min": 1, "max": 1}}
        self.apply(model=[{"name": self.name}], deployment=[deployment])
        self.add_tenant("--regions", self.name)

    def loudly(self, how=signal.SIGKILL):
        send(how, self.host.processes["region-agent"].pids())
        node = f"{self.name}/{self.name}"
        return Expected("agent", node, cause=("host", node))

    def silently(self):
        return self.loudly(signal.SIGSTOP)

    def removal(self):
        return "deployment", "remove", self.name, "--yes"


class Hardware(Agent):
    """The cheap kind has a host of its own."""

    kinds = ["hardware"]
    hurts_nobody = "the other kind stands in"

    def create(self):
        super().create()
        with self.site.join_lock:
            self.host = self.cluster.agent(f"spot-{self.name}", self.name, gpus=1)
        self.run("deployment", "set", self.name, "--max", 2, "--scale-down", "1s", "--price", 3)
        self.run("deployment", "hardware", self.name, "spot", "--gpus", 1, "--price", 1)

        def kinds():
            [plan] = self.cluster.json("deployment", "explain", self.name) or [{"regions": []}]
            return [(it.get("hardware"), one["state"]) for it in plan["regions"] for one in it["replicas"]]

        eventually("only the cheap kind serves", lambda: kinds() == [("spot", "serving")], 90)

    def loudly(self, how=signal.SIGKILL):
        send(how, self.host.processes["region-agent"].pids())
        node = f"{self.name}/{self.host.name}"
        return Expected("agent", node, cause=("host", node))


class Adapter(Agent):
    def create(self):
        super().create()
        self.add_adapter("first")

    def add_adapter(self, name):
        directory = self.cluster.directory / f"{self.name}-{name}"
        directory.mkdir()
        (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8}))
        (directory / "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}" + directory.name.encode())
        self.model = self.cluster.json("adapter", "add", name, directory, "--base", self.name, "--tenant", self.tenant)["name"]

    def loudly(self, loads="fail"):
        [replica] = self.host.servers().values()
        control(replica["addr"], adapter_loads=loads)
        self.add_adapter("second")
        return Expected("adapter", self.model, is_after_change=True)

    def silently(self):
        return self.loudly("hang")

    def removal(self):
        return "adapter", "remove", self.model, "--yes"


class Search(Dependency):
    """The search replicas of one region. All regions share one deployment."""

    kinds = ["search"]

    def create(self):
        self.store = self.cluster.directory / f"store-{self.name}"
        self.add_region(store=f"file://{self.store}")
        self.embedder = self.serve(self.model, f"{self.name}/a", Embedder())
        with self.site.join_lock:
            self.cluster.agent(self.name, self.name)
            # Only an edge in its tenant's region indexes.
            host = self.cluster.join(f"edge-{self.name}", self.name, "edge")
            host.configure("edge", listen=f"{host.address}:8080")
            host.start("edge")
            self.site.search_regions.append(self.name)
            self.run(*self.deployment(self.site.search_regions))
        self.add_tenant("--regions", self.name, "--keep-files", "1d", "--embedder", self.model)
        self.client = VectorStores(self.edge, self.credential)
        eventually("it has a store", lambda: isinstance(self.client.call("GET", "vector_stores"), dict))
        self.path = self.client.new(self.client.document("The ship holds her course."))

    def deployment(self, regions):
        return "deployment", "apply", "--model", SEARCH, "--regions", ",".join(f"{region}=1" for region in regions), "--yes"

    def use(self):
        return self.client.send("POST", f"{self.path}/search", b'{"query": "ship"}')[0]

    def loudly(self):
        for text in self.store.rglob("text.*"):
            text.unlink()
        return Expected("search-fails", self.name)

    def silently(self):
        """Its server has loaded other weights."""
        self.embedder.seed = 1
        return Expected("search-fails", self.name)

    def removal(self):
        return "deployment", "remove", SEARCH, "--yes"


class Job(Dependency):
    """A job on an idle GPU of its tenant's region. It writes a checkpoint when it is told to, or fails."""

    kinds = ["job"]
    hurts_nobody = "no request depends on a job"

    def create(self):
        self.store = self.cluster.directory / f"store-{self.name}"
        self.add_region(store=f"file://{self.store}")
        self.serve(self.model, f"{self.name}/a")
        self.add_tenant("--regions", self.name)
        with self.site.join_lock:
            allow_jobs(self.cluster.agent(self.name, self.name, gpus=1))
        self.order = self.cluster.directory / f"{self.name}.sh"
        script = f"until [ -s {self.order} ]; do sleep 0.5; done; cd {{output}}; . {self.order}"
        job = "job", "run", self.name, "--program", SHELL, "--region", self.name, "--", script
        eventually("an edge knows its store", lambda: self.cluster.attempt(*job).returncode == 0)
        eventually("it runs", lambda: self.cluster.json("job", "show", self.name)["state"] == "running")

    def loudly(self):
        self.order.write_text("exit 1")
        return Expected("gpu-job", self.name)

    def silently(self):
        """It goes on computing, but its store takes no checkpoints."""
        [head] = self.store.rglob("gpu_jobs/*/*/about")
        head.with_name("checkpoints").touch()
        self.order.write_text("mkdir checkpoint-1; echo {} > checkpoint-1/trainer_state.json; exec sleep 3600")
        return Expected("gpu-job", self.name)


class Limit(Dependency):
    kinds = ["tenant", "policy"]

    def loudly(self):
        self.run("tenant", "set", self.tenant, "--tokens-per-day", "1")
        return Expected("limited-tenant", self.tenant, is_after_change=True)

    def silently(self):
        self.run("tenant", "set", self.tenant, "--budget-per-month", "100")
        return Expected("unpriced", self.model)

    def removal(self):
        return "tenant", "set", self.tenant, "--regions", "eu-west", "--yes"


class Key(Dependency):
    kinds = ["key"]

    def loudly(self):
        self.run("key", "revoke", self.key_id)
        return Expected("tenant-outage", self.tenant, is_after_change=True)

    def silently(self):
        """One request takes 95 % of its budget."""
        costly = f"{self.model}-costly"
        self.serve(costly)
        self.run("model", "price", costly, "--input", "0", "--output", "950000")
        self.run("model", "price", self.model, "--input", "0", "--output", "0")
        eventually("it is spent", lambda: self.cluster.ask(costly, key=self.credential).is_done)
        self.run("key", "set", self.key_id, "--budget-per-month", "5")
        return Expected("budget", f"{self.tenant} for key {self.key_id}")

    def removal(self):
        return "key", "revoke", self.key_id


class Edge(Dependency):
    kinds = ["edges"]
    hurts_nobody = "DNS sends its clients to other edges"

    def create(self):
        self.add_region()
        self.serve(self.model, f"{self.name}/a")
        self.add_tenant()
        with self.site.join_lock:
            self.host = self.cluster.join(self.name, self.name, "edge")
        self.edge = f"{self.host.address}:8080"
        self.host.configure("edge", listen=self.edge)
        self.host.start("edge")
        eventually("it is ready", lambda: get(f"{self.host.address}:9101", "/readyz")[0] == 200)

    def loudly(self, how=signal.SIGKILL):
        send(how, self.host.processes["edge"].pids())
        return Expected("edges", self.name, cause=("host", f"{self.name}/{self.name}"))

    def silently(self):
        return self.loudly(signal.SIGSTOP)


class Busy(Tokens):
    """A tenant with the features that have no row: batches, WebSockets, the cache, stored responses, a large budget and some blocked prompts."""

    def create(self):
        super().create()
        self.run("model", "price", self.model, "--input", "1", "--output", "1")
        self.run("guard", "set", self.name, "--pattern", "forbidden")
        options = "--keep-files", "1d", "--keep-responses", "1h", "--cache", "1m", "--budget-per-month", "10000", "--guards", self.name
        self.run("tenant", "set", self.tenant, "--regions", "us-east", *options, "--yes")
        self.uses = itertools.count()

    def use(self):
        client = Batches(self.edge, self.credential)
        if next(self.uses) % 25 == 0:
            client.create([line(1, {"model": self.model})])
            client.call("POST", "responses", {"model": self.model, "input": "forbidden"})
            client.call("POST", "responses", {"model": self.model, "input": "Hello"})
            with open_socket(self.cluster, self.credential) as socket:
                self.statuses[socket.turn(model=self.model, input=secrets.token_hex(8))[-1]["type"]] += 1
        return self.cluster.ask(self.model, {}, self.credential).status


class Rollout(Dependency):
    """A model that moves to an equal version."""

    def create(self):
        for version in "v1", "v2":
            options = "--region", "us-east", "--model", f"{self.model}=m", "--version", version, "--name", f"{self.name}-{version}"
            self.cluster.until_server(self.cluster.add(self.cluster.engine(prefill=0).address, *options), state="serving")
        self.add_tenant()
        self.run("rollout", "start", self.model, "v2", "--step-time", "20m")

    def removal(self):
        return "key", "revoke", self.key_id


KINDS = [Adapter, Agent, Hardware, Edge, Prefill, Decode, Model, Node, Region, Guard, Classifier, Canary, Tokens, Store, Tool, Search, Job, Fallback, Limit, Key]
