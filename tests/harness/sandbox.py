"""`rhumb up`, with servers behind it and engines under its agent."""

import json
import os
import shlex
import signal
import threading
from collections.abc import Callable, Collection
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from .admin_api import AdminApi
from .engines import COMMANDS, Engine
from .processes import is_alive, send
from .rhumb import Rhumb
from .servers import Cutter, Plan, Server, Stage
from .waiting import eventually
from .web import Json, Response, get, metric

LONG = {"max_tokens": 600, "ignore_eos": True, "stream_options": {"include_usage": True}}


class Sandbox(Rhumb):
    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__(binary, directory)
        # Cases put the programs here that the agent starts.
        self.data, self.programs = directory / "data", directory / "bin"
        self.programs.mkdir()
        self.at = ["--data", self.data]
        self.authority = self.data / "ca/ca.pem"
        self.operator_context = self.data / "operator.toml"

    def start(self, *options: str) -> "Sandbox":
        """By default, with the one region us-east."""
        def is_ready() -> bool:
            up.assert_running()
            return report.read_text().endswith("}\n")

        self.env = {"PATH": f"{self.programs}:{os.environ['PATH']}", "RHUMB_SECRET_TEST": "sk-1"}
        options, report = options or ("--regions", "us-east", "--rtt", "0"), self.directory / "up.json"
        up = self.spawn("up", [self.binary, "up", "--json", "--subnet", "auto", *self.at, *options], self.env, report)
        eventually("the sandbox is ready", is_ready, 300)
        self.facts: Json = json.loads(report.read_text())
        self.edge, self.admin = (self.facts["regions"][0][name].split("/")[2] for name in ("edge", "admin"))
        self.key = self.facts["api_key"]
        return self

    def pids(self, *roles: str, regions: Collection[str] = ("us-east",)) -> list[int]:
        return [one["pid"] for one in self.json("sandbox", "ps") if one["role"] in roles and one["region"] in regions]

    def kill(self, *roles: str, regions: Collection[str] = ("us-east",), how: signal.Signals = signal.SIGKILL) -> None:
        """Sends the signal, and does not wait for its effect."""
        pids = self.pids(*roles, regions=regions)
        assert pids, f"none of {roles} runs in {regions}"
        send(how, pids)

    def admin_api(self, name: str, *options: str) -> AdminApi:
        """A client with a new token, which has these options of `rhumb access api-token create`."""
        return AdminApi(self.run("api-token", "create", name, *options).strip(), self.facts, self.authority)

    def stage(self, *arguments: Any, **options: Any) -> Stage:
        return self.enter_context(Stage(*arguments, **options))

    def add_unasked(self, name: str, address: str, *models: str) -> str:
        """Adds a server by a file, so that nothing asks it first. Returns its node."""
        node = {"node": f"us-east/{name}", "zone": "a", "kind": "openai", "base_url": f"http://{address}/v1", "models": models}
        self.apply({"model": [{"name": model} for model in models], "node": [node]})
        return f"us-east/{name}"

    def model(self, *servers: Engine | Server) -> tuple[str, list[str]]:
        """Offers a new model on these servers. Returns its name and their nodes."""
        name = f"model-{next(self.numbers)}"
        nodes = [self.add(server.address, "--model", f"{name}=m") for server in servers]
        for node in nodes:
            self.until_server(node, state="serving")
        return name, nodes

    def offer(self, models: dict[str, list[str]]) -> list[str]:
        """Offers many models in one change, each on the servers with these addresses. Returns their nodes."""
        nodes = {f"us-east/{model}-{number}": {"base_url": f"http://{address}/v1", "models": [{"name": model, "served_as": "m"}]}
                 for model, addresses in models.items() for number, address in enumerate(addresses)}
        self.apply({"model": [{"name": model} for model in models],
                    "node": [{"node": name, "zone": "a", "kind": "openai"} | node for name, node in nodes.items()]})
        eventually("the servers serve", lambda: nodes.keys() <= {
            one["name"] for one in self.status()["servers"] if one["state"] == "serving"})
        return list(nodes)

    def model_with_cuts(self, *engines: Engine) -> tuple[str, Plan]:
        plan = Plan()
        return self.model(*(self.enter_context(Cutter(engine.address, plan)) for engine in engines))[0], plan

    def ask_cut(self, model: str, plan: Plan, cuts: list[int], body: Json | None = None, key: str | None = None) -> Response:
        plan.cuts, plan.requests, plan.paths = list(cuts), [], []
        plan.has_begun.clear()
        return self.ask(model, body, key, on_chunk=plan.has_begun.set)

    def until_in_use(self, model: str, nodes: list[str]) -> None:
        """A server that was down gets requests again after ten good probes and one trial."""
        explain = ("route", "explain", "--model", model, "--from", "us-east")
        eventually("the servers are in use", lambda: self.ask(model).is_done and not any(
            node in self.run(*explain).split("EXCLUDED")[-1] for node in nodes))

    def metric(self, name: str) -> float:
        return metric(self.admin, f"rhumb_edge_{name}")

    def files_with(self, secret: str) -> list[Path]:
        """Searches all that Rhumb has written."""
        files = [self.directory / "up.log", *self.data.rglob("*")]
        return [file for file in files if file.is_file() and secret.encode() in file.read_bytes()]


class Agent:
    """The agent of a sandbox, with a program for one kind of engine."""

    def __init__(self, sandbox: Sandbox, kind: str = "imitation") -> None:
        self.sandbox, self.command, self.workers = sandbox, COMMANDS[kind](), sandbox.directory / "workers"
        self.admin = sandbox.edge.rsplit(":", 1)[0] + ":9102"
        program = sandbox.programs / {"vllm": "vllm", "llama.cpp": "llama-server", "sglang": "python3"}[self.command.kind]
        # `sleep` stands for a worker that does not notice the death of its engine.
        program.write_text(f'#!/bin/sh\nsleep 900 &\necho $! >> {self.workers}\n'
                           f'exec {shlex.join(map(str, self.command.program))} "$@"\n')
        program.chmod(0o755)
        self.args = list(map(str, self.command.args)) or ["--settings", '{"step": 0.005}']

    def put(self, name: str, **fields: object) -> str:
        """Adds or changes a node that serves the model `m`. Returns what `rhumb apply` complains of."""
        launch: Json = {} if "address" in fields else {"kind": self.command.kind, "args": self.args}
        node = {"node": f"us-east/{name}", "zone": "a", "agent": "n1", "models": ["m"], **launch, **fields}
        intent = {"model": [{"name": "m"}], "node": [{"env": self.command.env, **node} if self.command.env else node]}
        applied = self.sandbox.attempt("apply", "-f", self.sandbox.file(intent), "--yes")
        return applied.stderr if applied.returncode else ""

    def start(self, *names: str, **fields: object) -> None:
        for name in names:
            assert not (refused := self.put(name, **fields)), refused
            self.sandbox.until_server(f"us-east/{name}", 600, state="serving")
        self.sandbox.until_in_use("m", [f"us-east/{name}" for name in names])

    def pid(self) -> int:
        [pid] = [one["pid"] for one in self.sandbox.json("sandbox", "ps") if one["role"] == "region-agent"]
        return int(pid)

    def servers(self) -> dict[str, Json]:
        return {server["name"]: server for server in json.loads(get(self.admin, "/replicas")[1])["servers"]}

    def during_a_stream(self, act: Callable[[Json], object], key: str | None = None) -> tuple[Response, Json]:
        """Does something to the server that generates a response. Returns the response and that server."""
        has_begun = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            response = pool.submit(self.sandbox.ask, "m", LONG, key, on_chunk=has_begun.set)
            assert has_begun.wait(60)
            server = max(self.servers().values(), key=lambda server: server["running"])
            act(server)
            return response.result(), server

    def until_restarted(self, server: Json) -> None:
        def is_back() -> bool:
            now = self.servers().get(server["name"], {})
            return now.get("state") == "serving" and now["pid"] != server["pid"]

        eventually(f"{server['name']} runs again", is_back, 600)

    def living_workers(self) -> int:
        return sum(is_alive(int(pid)) for pid in self.workers.read_text().split())
