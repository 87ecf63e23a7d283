"""Starts a sandbox for each suite, runs them, and prints which cases pass with which client."""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import urlsplit

import gateway
import install
import puppet
import world as worlds

HERE = Path(__file__).resolve().parent
# Much longer than a suite takes, so that one that hangs fails.
SUITE_SECONDS_MAX = 900
# Small, and openly licensed.
CHAT_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
WITH_TOOL = [*worlds.ONE_REGION, "--tool"]
ENDED_BY = (signal.SIGTERM, signal.SIGHUP, signal.SIGINT)


@dataclass
class Suite:
    client: str
    # Installs what the suite needs and returns its command.
    command: Callable[[], list[str]]
    # What its sandbox is started with.
    options: list[str] = field(default_factory=lambda: worlds.ONE_REGION)
    # Whether it needs a model that calls tools.
    has_puppet: bool = False
    # Selects its cases, unless the command line does.
    wanted: list[str] = field(default_factory=list)
    # Per case: seconds, and the reason if it failed.
    outcomes: dict[str, tuple[float, str | None]] = field(default_factory=dict)
    # Why the whole suite failed.
    failure: str | None = None

    def run(self, wanted: list[str]) -> None:
        try:
            command = self.command() + (wanted or self.wanted)
        except Exception as error:
            self.failure = str(error)
            return
        data = tempfile.mkdtemp(prefix="rhumb-clients-")
        try:
            self.run_in(worlds.up(data, self.options), command)
        except Exception as error:
            self.failure = f"{type(error).__name__}: {error}"
        finally:
            down(data)

    def run_in(self, world: worlds.World, command: list[str]) -> None:
        if self.has_puppet:
            puppet.prepare(world)
        # Some clients call their makers. For all but the sandbox, they get a proxy that refuses connections.
        direct = ",".join(["127.0.0.1", "localhost", *(urlsplit(url).hostname for url in (world.endpoint, world.edge))])
        proxies = {f"{scheme}_proxy": f"http://127.0.0.1:{NO_PROXY.getsockname()[1]}" for scheme in ("http", "https", "all")}
        proxies |= {"no_proxy": direct}
        environment = os.environ | proxies | {name.upper(): value for name, value in proxies.items()} | {
            "LITELLM_LOCAL_MODEL_COST_MAP": "True",
            "RHUMB_CLIENTS_WORLD": world.data,
            "RHUMB_CLIENTS_GATEWAY": gateway.start(world.endpoint),
            "NODE_EXTRA_CA_CERTS": str(world.authority),
        }
        with tempfile.TemporaryFile("w+") as errors:
            process = subprocess.Popen(
                command, env=environment, stdout=subprocess.PIPE, stderr=errors, text=True
            )
            PROCESSES.append(process)
            if ENDING.is_set():
                process.kill()
            limit = threading.Timer(SUITE_SECONDS_MAX, process.kill)
            limit.start()
            complete = False
            for line in process.stdout:
                report = json.loads(line)
                complete |= "complete" in report
                if "case" in report:
                    self.outcomes[report["case"]] = (report["seconds"], report["why"])
            process.wait()
            limit.cancel()
            PROCESSES.remove(process)
            if not complete or process.returncode != 0:
                errors.seek(0)
                self.failure = f"ended early with {process.returncode}: {errors.read()[-2000:]}"


def python(script: str, versions: str = "newest") -> Callable[[], list[str]]:
    return lambda: [str(install.python(versions)), str(HERE / script)]


def node(script: str, versions: str = "newest") -> Callable[[], list[str]]:
    def command():
        node, modules = install.node(versions)
        # An ES module only finds packages in its own directory, and other checkouts share the cache.
        home = Path(tempfile.mkdtemp(dir=SCRATCH.name))
        (home / "node_modules").symlink_to(modules)
        for name in [script, "cases.mjs", "world.mjs"]:
            shutil.copy(HERE / name, home)
        return [str(node), str(home / script)]

    return command


def with_modules(script: str) -> Callable[[], list[str]]:
    """For a script in Python that needs packages from npm."""
    return lambda: ["env", f"RHUMB_CLIENTS_MODULES={install.node('newest')[1]}", sys.executable, str(HERE / script)]


def tool(script: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, str(HERE / script)]


def chat_model() -> list[str]:
    hub = os.environ.get("HF_ENDPOINT", "https://huggingface.co")
    try:
        urllib.request.urlopen(f"{hub}/{CHAT_MODEL}/resolve/main/config.json", timeout=30).close()
    except OSError as error:
        raise RuntimeError(f"{CHAT_MODEL} cannot be downloaded: {error}") from error
    return [sys.executable, str(HERE / "chat_model.py")]


def down(data: str) -> None:
    stopped = subprocess.run([worlds.RHUMB, "down", "--data", data], capture_output=True, text=True)
    if stopped.returncode:
        # Without its folder, the sandbox could not be stopped by hand.
        print(f"the sandbox in {data} does not stop: {stopped.stderr}", file=sys.stderr)
        return
    shutil.rmtree(data, ignore_errors=True)


def print_table(suites: list[Suite]) -> None:
    cases = list(dict.fromkeys(case for suite in suites for case in suite.outcomes))
    width = max(map(len, cases), default=0)
    print_row = lambda name, cells: print(f"{name:{width}}", *(f"{cell:>10}" for cell in cells))
    print_row("", [suite.client for suite in suites])
    for case in cases:
        print_row(case, [cell(suite, case) for suite in suites])


def cell(suite: Suite, case: str) -> str:
    if case not in suite.outcomes:
        return ""
    seconds, why = suite.outcomes[case]
    return "FAILED" if why else f"ok {seconds:.1f} s"


def main() -> int:
    # `finally` must also run when this process is stopped by a signal.
    for ended in ENDED_BY:
        signal.signal(ended, lambda number, _: sys.exit(128 + number))
    began = time.monotonic()
    if "--install" in sys.argv:
        # The run itself reports what cannot be installed.
        with contextlib.suppress(Exception):
            install.node("newest")
        return 0
    wanted = [word for word in sys.argv[1:] if word not in ("--oldest", "--short")]
    sdks = [Suite("python", python("sdk.py")), Suite("node", node("sdk.mjs"))]
    others = [
        Suite("python", python("frameworks.py"), has_puppet=True),
        Suite("node", node("frameworks.mjs"), has_puppet=True),
        Suite("agents", with_modules("agents.py"), WITH_TOOL),
        Suite("front", with_modules("front.py"), has_puppet=True),
        Suite("schemas", python("conformance.py"), WITH_TOOL, has_puppet=True),
        Suite("engine", python("engine.py"), wanted=["sdk_"] if "--short" in sys.argv else []),
        Suite("guards", python("guards.py")),
        Suite("sockets", python("sockets.py"), has_puppet=True),
        Suite("batches", python("batches.py")),
        Suite("tools", python("hosted.py"), WITH_TOOL, has_puppet=True),
    ]
    if "--oldest" in sys.argv:
        others.append(Suite("old python", python("frameworks.py", "oldest"), has_puppet=True))
        others.append(Suite("old node", node("frameworks.mjs", "oldest"), has_puppet=True))
    tools = [Suite("curl", tool("curl.py")), Suite("h2load", tool("h2load.py"))]
    tools.append(Suite("chat model", chat_model, ["--regions", "2", "--model", CHAT_MODEL]))
    # The tools make load, so each runs alone.
    groups = [sdks, others, *([suite] for suite in tools)]
    if "--short" in sys.argv:
        # Both languages, all three APIs, the schemas, a call whose engine is killed, embeddings, and the commands of the README.
        sdks, others, tools = sdks[:1], [others[1], others[2], others[4], others[5]], tools[:1]
        groups = [sdks + others + tools]
    with ThreadPoolExecutor(2) as together:
        try:
            # Before the first suite, so that it does not disturb their timing. Each suite reports its own result.
            with contextlib.suppress(Exception):
                install.node("newest")
            for group in groups:
                list(together.map(lambda suite: suite.run(wanted), group))
        finally:
            # Each suite stops its sandbox when its process has ended, so a second signal must wait.
            for ended in ENDED_BY:
                signal.signal(ended, signal.SIG_IGN)
            ENDING.set()
            for process in list(PROCESSES):
                process.kill()
    suites = sdks + tools + others
    print_table(sdks + tools)
    print_table(others)
    held, failures = 0, []
    for suite in suites:
        if suite.failure:
            failures.append(f"{suite.client}: {suite.failure}")
        for case, (_, why) in suite.outcomes.items():
            if why:
                failures.append(f"{suite.client}: {case}: {why}")
            else:
                held += 1
    for failure in failures:
        print(f"\nFAILED {failure}", file=sys.stderr)
    if not any(suite.outcomes or suite.failure for suite in suites):
        print(f"no case has {wanted[0]!r} in its name", file=sys.stderr)
        return 2
    print(f"{held} passed, {len(failures)} failed, in {time.monotonic() - began:.0f} s")
    return 1 if failures else 0


ENDING = threading.Event()
SCRATCH = tempfile.TemporaryDirectory(prefix="rhumb-clients-")
# A port that is taken, and where nothing listens.
NO_PROXY = socket.socket()
NO_PROXY.bind(("127.0.0.1", 0))
# The processes of the running suites.
PROCESSES: list[subprocess.Popen] = []

if __name__ == "__main__":
    sys.exit(main())
