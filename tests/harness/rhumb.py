"""What an operator and a client can do with a running Rhumb, be it a sandbox or a cluster of hosts."""

import contextlib
import itertools
import json
import os
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple
from unittest import mock

from .engines import Engine
from .processes import Process
from .waiting import eventually
from .web import Json, Response, ask


class Tenant(NamedTuple):
    name: str
    key: str


class Rhumb(contextlib.ExitStack):
    """As a context manager, it ends all that was started through it."""

    edge: str
    key: str
    # The options that tell a command where the cluster is.
    at: list[object]
    default_body: Json = {}

    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__()
        self.binary, self.directory, self.numbers = binary, directory, itertools.count(1)

    def export(self, env: dict[str, str]) -> None:
        """Sets variables for all commands and processes that start later."""
        self.enter_context(mock.patch.dict(os.environ, env))

    def spawn(self, name: str, command: Iterable[object], env: dict[str, str] = {}, stdout: Path | None = None) -> Process:
        process = Process(command, self.directory / f"{name}.log", env, stdout=stdout)
        self.callback(process.end)
        return process

    def engine(self, kind: str = "imitation", **settings: object) -> Engine:
        """Starts an engine, which Rhumb does not know yet. `imitation.Settings` has the settings of the mock."""
        engine = Engine(kind, self.spawn, self.directory)
        if settings:
            engine.control(**settings)
        return engine

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail."""
        at, end = [] if arguments[0] == "join" or "--context" in arguments else self.at, [*arguments, "--"].index("--")
        command = [self.binary, *arguments[:end], *at, *arguments[end:]]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True, check=False)

    def run(self, *arguments: object) -> str:
        done = self.attempt(*arguments)
        assert done.returncode == 0, f"rhumb {' '.join(map(str, arguments))}: {done.stderr}"
        return done.stdout

    def json(self, *arguments: object) -> Any:
        return json.loads(self.run(*arguments, "--json"))

    def fails(self, words: str, *arguments: object) -> None:
        """Runs a command that must fail, with these words in its output."""
        done = self.attempt(*arguments)
        assert done.returncode and words in done.stdout + done.stderr, done

    def show(self, *arguments: object) -> str:
        """Prints a command and all its output, which it returns too."""
        done = self.attempt(*arguments)
        print(f"$ rhumb {' '.join(map(str, arguments))}\n{done.stderr}{done.stdout}")
        return done.stderr + done.stdout

    def file(self, intent: str | Json) -> Path:
        """Writes a file for `rhumb apply`."""
        (file := self.directory / "intent.toml").write_text(intent if isinstance(intent, str) else toml(intent))
        return file

    def apply(self, intent: str | Json) -> None:
        self.run("apply", "-f", self.file(intent), "--yes")

    def add(self, address: str, *options: object) -> str:
        """Adds a server. Returns its node."""
        return str(self.json("node", "add", f"http://{address}", *options)["node"])

    def tenant(self, *options: str, name: str | None = None) -> Tenant:
        name = name or f"t{next(self.numbers)}"
        self.run("tenant", "create", name, *options)
        key = self.json("key", "create", "--tenant", name)["key"]
        eventually("the key works", lambda: self.ask("missing", {}, key).status == 404)
        return Tenant(name, key)

    def billed(self, tenant: str) -> list[int]:
        """Its tokens of prompts and of completions."""
        usage = self.json("usage", "--tenant", tenant)
        return [usage["prompt_tokens"], usage["completion_tokens"]]

    def status(self) -> Any:
        return json.loads(self.attempt("status", "--json").stdout)

    def server(self, node: str) -> Json:
        return next((one for one in self.status()["servers"] if one["name"] == node), {})

    def until_server(self, node: str, seconds: int = 60, **expected: object) -> None:
        eventually(f"{node} has {expected}", lambda: expected.items() <= self.server(node).items(), seconds)

    def until_said(self, words: str, *command: str) -> None:
        command = command or ("plan", "explain")
        eventually(f"`rhumb {' '.join(command)}` says {words!r}", lambda: words in self.attempt(*command).stdout)

    def ask(self, model: str = "m", body: Json | None = None, key: str | None = None, **options: Callable[..., object]) -> Response:
        return ask(self.edge, {"model": model} | (self.default_body if body is None else body), key or self.key, **options)


def toml(fields: Json) -> str:
    def value(it: object) -> str:
        if isinstance(it, dict):
            return "{" + ", ".join(f"{json.dumps(name)} = {value(inner)}" for name, inner in it.items()) + "}"
        return f"[{', '.join(map(value, it))}]" if isinstance(it, list | tuple) else json.dumps(it, default=str)

    return "".join(f"{name} = {value(it)}\n" for name, it in fields.items())
