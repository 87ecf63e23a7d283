"""A sandbox with engines behind it, and a client that joins a stream as SDKs do."""

import contextlib
import http.client
import itertools
import json
import os
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from unittest import mock

import peers
from cutter import Cutter, Plan
from engines import Engine


@dataclass
class Answer:
    status: int
    chunks: list[dict] = field(default_factory=list)
    is_done: bool = False
    error: str | None = None
    # `exact` or `approximate`, if it was resumed.
    resumed: str | None = None
    longest_pause: float = 0
    retry_after: str | None = None
    id: str | None = None
    # Only if the model has named versions, or fallbacks.
    model: str | None = None
    version: str | None = None

    def joined(self) -> dict:
        """All that a client makes of the chunks, without what differs between any two answers."""
        joined: dict = {"names": {len({(chunk["id"], chunk["object"], chunk["model"]) for chunk in self.chunks})}}

        def add(key: str, value: str | list | None) -> None:
            if value:
                joined[key] = joined[key] + value if key in joined else value

        for chunk in self.chunks:
            add("prompt ids", chunk.get("prompt_token_ids"))
            add("usage", chunk.get("usage") and [chunk["usage"][f"{part}_tokens"] for part in ("prompt", "completion")])
            for choice in chunk["choices"]:
                for key in ("text", "finish_reason", "token_ids", "prompt_token_ids"):
                    add(key, choice.get(key))
                for key in ("role", "content", "reasoning", "reasoning_content"):
                    add(key, choice.get("delta", {}).get(key))
                add("logprobs", [entry["token"] for entry in (choice.get("logprobs") or {}).get("content", [])])
                for call in choice.get("delta", {}).get("tool_calls") or []:
                    add(f"call {call['index']} id", call.get("id") and "some")
                    for key in ("name", "arguments"):
                        add(f"call {call['index']} {key}", call["function"].get(key))
        return joined


def ask(address: str, body: dict, key: str = "none", on_chunk: Callable[[], object] = lambda: None) -> Answer:
    path = "/v1/completions" if "prompt" in body else "/v1/chat/completions"
    question = {} if "prompt" in body else {"messages": [{"role": "user", "content": "What is Rhumb?"}]}
    body = {"model": "m", "stream": True, "temperature": 0, "max_tokens": 24} | question | body
    body = {name: value for name, value in body.items() if value is not None}
    headers = {"authorization": f"Bearer {key}", "content-type": "application/json"}
    with contextlib.closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        connection.request("POST", path, json.dumps(body), headers)
        response = connection.getresponse()
        answer, last = Answer(response.status, retry_after=response.getheader("retry-after")), None
        answer.id, answer.model, answer.version = map(response.getheader, ["x-request-id", "rhumb-model", "rhumb-version"])
        for line in filter(None, (line.decode().strip() for line in response)):
            if line.startswith(": rhumb-resume "):
                answer.resumed = line.split()[-1]
            elif line == "data: [DONE]":
                answer.is_done = True
            elif line.startswith(":"):
                continue
            elif "error" in (chunk := json.loads(line.removeprefix("data: "))):
                answer.error = chunk["error"]["code"]
            else:
                now = time.monotonic()
                answer.longest_pause, last = max(answer.longest_pause, now - (last or now)), now
                answer.chunks.append(chunk)
                answer.is_done = not body.get("stream")
                on_chunk()
        return answer


class Rig(contextlib.ExitStack):
    """As a context manager, it stops the sandbox and the engines."""

    def __init__(self, binary: Path, folder: Path) -> None:
        super().__init__()
        self.folder, self.numbers = folder, itertools.count(1)
        # Tests put the programs here that the agent starts.
        self.programs = folder / "bin"
        self.programs.mkdir()
        path = f"{self.programs}:{os.environ['PATH']}"
        self.enter_context(mock.patch.dict(os.environ, PATH=path, RHUMB_SECRET_TEST="sk-1"))
        self.sandbox = peers.Sandbox(folder / "data", "--regions", "us-east", "--rtt", "0", binary=binary)
        self.callback(self.sandbox.end)
        self.run, self.key = self.sandbox.run, self.sandbox.facts["api_key"]

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess:
        """Runs a command that may fail."""
        where = [] if "--context" in arguments else ["--data", self.sandbox.data]
        command = [self.sandbox.binary, *map(str, arguments), *where]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def engine(self, kind: str = "imitation", **settings: object) -> Engine:
        engine = Engine(kind, self.folder)
        self.callback(engine.kill)
        if settings:
            engine.control(**settings)
        return engine

    def add(self, address: str, *options: object) -> str:
        return json.loads(self.run("node", "add", f"http://{address}", "--json", *options))["node"]

    def model(self, *servers: Engine | Cutter) -> tuple[str, list[str]]:
        """Offers a new model on these servers. Returns its name and their nodes."""
        name = f"model-{next(self.numbers)}"
        nodes = [self.add(server.address, "--model", f"{name}=m") for server in servers]
        for node in nodes:
            self.until(node, state="serving")
        return name, nodes

    def offer(self, models: dict[str, list[str]]) -> None:
        """Offers many models in one change, each on the servers with these addresses."""
        lines = []
        for model, addresses in models.items():
            lines.append(f'[[model]]\nname = "{model}"')
            lines += [f'[[node]]\nnode = "us-east/{model}-{number}"\nzone = "a"\nkind = "openai"\n'
                      f'base_url = "http://{address}/v1"\nmodels = [{{ name = "{model}", served_as = "m" }}]'
                      for number, address in enumerate(addresses)]
        (file := self.folder / "nodes.toml").write_text("\n".join(lines))
        self.run("apply", "-f", file, "--yes")
        nodes = {f"us-east/{model}-{number}" for model, addresses in models.items() for number in range(len(addresses))}
        peers.eventually("the servers serve", lambda: nodes <= {
            one["name"] for one in json.loads(self.attempt("status", "--json").stdout)["servers"] if one["state"] == "serving"})

    def model_with_cuts(self, *engines: Engine) -> tuple[str, Plan]:
        plan = Plan()
        cutters = [self.enter_context(Cutter(engine.address, plan)) for engine in engines]
        for cutter in cutters:
            self.callback(cutter.shutdown)
        return self.model(*cutters)[0], plan

    def tenant(self, *options: str) -> tuple[str, str]:
        """Creates a tenant. Returns its name and a key."""
        name = f"t{next(self.numbers)}"
        self.run("tenant", "create", name, *options)
        key = json.loads(self.run("key", "create", "--tenant", name, "--json"))["key"]
        peers.eventually("the key works", lambda: self.ask("missing", key=key).status == 404)
        return name, key

    def ask(self, model: str, body: dict | None = None, key: str | None = None, **options: Callable) -> Answer:
        return ask(self.sandbox.edge, {"model": model} | (body or {}), key or self.key, **options)

    def ask_cut(self, model: str, plan: Plan, cuts: list[int], body: dict | None = None, key: str | None = None) -> Answer:
        plan.cuts, plan.requests = list(cuts), []
        plan.has_begun.clear()
        return self.ask(model, body, key, on_chunk=plan.has_begun.set)

    def server(self, node: str) -> dict:
        return next(one for one in json.loads(self.attempt("status", "--json").stdout)["servers"] if one["name"] == node)

    def until(self, node: str, seconds: int = 60, **expected: object) -> None:
        peers.eventually(f"{node} has {expected}", lambda: expected.items() <= self.server(node).items(), seconds)

    def until_in_use(self, model: str, nodes: list[str]) -> None:
        """A server that was down gets requests again after ten good probes and one trial."""
        explain = ("route", "explain", "--model", model, "--from", "us-east")
        peers.eventually("the servers are in use", lambda: self.ask(model).is_done and not any(
            node in self.run(*explain).split("EXCLUDED")[-1] for node in nodes))

    def metric(self, name: str) -> float:
        admin = self.sandbox.facts["regions"][0]["admin"].removeprefix("http://")
        lines = peers.get(admin, "/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"rhumb_edge_{name}"))
