"""Engines that a region agent starts or watches."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import engines
import peers
from rig import Answer, Rig, ask

LONG = {"max_tokens": 600, "ignore_eos": True, "stream_options": {"include_usage": True}}


class Host:
    """The agent of the sandbox, with a program for one kind of engine."""

    def __init__(self, rig: Rig, kind: str = "imitation") -> None:
        self.rig, self.command = rig, engines.COMMANDS[kind]()
        self.admin = rig.sandbox.edge.rsplit(":", 1)[0] + ":9102"
        self.workers = rig.folder / "workers"
        program = rig.programs / {"vllm": "vllm", "llama.cpp": "llama-server"}[self.command.kind]
        # `sleep` stands for a worker that does not notice the death of its engine.
        program.write_text(f'#!/bin/sh\nsleep 900 &\necho $! >> {self.workers}\n'
                           f'exec {shlex.join(map(str, self.command.program))} "$@"\n')
        program.chmod(0o755)
        self.args = list(map(str, self.command.args)) or ["--settings", '{"step": 0.005}']

    def put(self, name: str, **fields: object) -> str:
        """Adds or changes a node that serves the model `m`. Returns what `rhumb apply` complains of."""
        launch = {} if "address" in fields else {"kind": self.command.kind, "args": self.args}
        fields = {"node": f"us-east/{name}", "zone": "a", "agent": "n1", "models": ["m"]} | launch | fields
        lines = [f"{key} = {json.dumps(value)}" for key, value in fields.items()]
        lines += [f"env.{key} = {json.dumps(value)}" for key, value in self.command.env.items()]
        (file := self.rig.folder / "node.toml").write_text('[[model]]\nname = "m"\n[[node]]\n' + "\n".join(lines))
        applied = self.rig.attempt("apply", "-f", file, "--yes")
        return applied.stderr if applied.returncode else ""

    def start(self, *names: str, **fields: object) -> None:
        for name in names:
            assert not (refused := self.put(name, **fields)), refused
            self.rig.until(f"us-east/{name}", 600, state="serving")
        self.rig.until_in_use("m", [f"us-east/{name}" for name in names])

    def servers(self) -> dict[str, dict]:
        return {server["name"]: server for server in json.loads(peers.get(self.admin, "/replicas")[1])["servers"]}

    def during_a_stream(self, act: Callable[[dict], object], key: str | None = None) -> tuple[Answer, dict]:
        """Does something to the server that generates an answer. Returns the answer and that server."""
        has_begun = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            answer = pool.submit(self.rig.ask, "m", LONG, key, on_chunk=has_begun.set)
            assert has_begun.wait(60)
            server = max(self.servers().values(), key=lambda server: server["running"])
            act(server)
            return answer.result(), server

    def until_restarted(self, server: dict) -> None:
        def is_back() -> bool:
            now = self.servers().get(server["name"], {})
            return now.get("state") == "serving" and now["pid"] != server["pid"]

        peers.eventually(f"{server['name']} runs again", is_back, 600)

    def living_workers(self) -> int:
        return sum(map(is_alive, self.workers.read_text().split()))


def is_alive(pid: str | int) -> bool:
    try:
        return peers.stat(pid)[0] != "Z"
    except OSError:
        return False


def run(rig: Rig, kind: str) -> None:
    """An engine dies in a stream. The answer and its bill stay the same, and nothing of the engine is left behind."""
    host = Host(rig, kind)
    host.start("one", "two")
    rig.until("us-east/one", engine=host.command.kind, running=0)
    expected, (tenant, key) = ask(host.servers()["one"]["addr"], LONG).joined(), rig.tenant()
    answer, victim = host.during_a_stream(lambda server: os.kill(server["pid"], signal.SIGKILL), key)
    assert (answer.resumed, answer.joined()) == ("exact", expected), answer.error
    print(f"    the stream paused for {answer.longest_pause:.2f} s")
    usage = ("usage", "--tenant", tenant, "--json")
    peers.eventually("it is billed once", lambda: expected["usage"] == [
        json.loads(rig.run(*usage))[f"{part}_tokens"] for part in ("prompt", "completion")])
    host.until_restarted(victim)
    assert host.living_workers() == 2

    pids = [server["pid"] for server in host.servers().values()]
    [agent] = [one["pid"] for one in json.loads(rig.run("sandbox", "ps", "--json")) if one["role"] == "region-agent"]
    os.kill(agent, signal.SIGKILL)
    peers.eventually("engines end with their agent", lambda: not host.living_workers() and not any(map(is_alive, pids)))
    rig.until("us-east/one", state="agent-down")


def an_agent_restarts_an_engine_that_hangs(rig: Rig) -> None:
    host = Host(rig)
    host.start("one", "two", hang_seconds=3)
    answer, victim = host.during_a_stream(lambda server: engines.control(server["addr"], hangs=True))
    assert answer.is_done and answer.resumed == "exact", answer.error
    host.until_restarted(victim)
    assert sorted(server["starts"] for server in host.servers().values()) == [1, 2]


def an_agent_lets_requests_finish_before_it_changes_an_engine(rig: Rig) -> None:
    host = Host(rig)
    host.start("one")
    answer, old = host.during_a_stream(lambda _: host.put("one", args=["--settings", '{"waiting": 7}']))
    assert answer.is_done and not answer.resumed, answer.error
    host.until_restarted(old)
    rig.until("us-east/one", queued=7)
    rig.run("node", "drain", "us-east/n1")
    peers.eventually("the agent's drain holds for its server", lambda: rig.ask("m").status == 503)
    assert "node/us-east/one" in rig.attempt("node", "remove", "us-east/n1", "--yes").stderr
    rig.run("node", "remove", "us-east/one", "--yes")
    peers.eventually("the engine has ended", lambda: not host.servers() and not host.living_workers())


def an_engine_that_cannot_start_says_why(rig: Rig) -> None:
    host = Host(rig)
    for name, fields, state, detail in [
        ("flag", {"args": ["--no-such-flag"]}, "stopped", "exit status: 2"),
        ("missing", {"kind": "llama.cpp", "args": [], "env.PATH": "/nowhere"}, "stopped", "cannot run `llama-server`"),
        ("slow", {"args": ["--settings", '{"error": [503, "x"]}']}, "loading", "server-slow.log"),
        ("late", {"args": ["--settings", '{"error": [503, "x"]}'], "start_seconds": 1}, "stopped", "start_seconds (1)"),
    ]:
        assert not host.put(name, **fields)
        peers.eventually(f"{name} is {state}: {detail}", lambda name=name, state=state, detail=detail: (
            (server := rig.server(f"us-east/{name}"))["state"] == state and detail in server["detail"]))
    for fields, message in [
        ({"args": ["--port=1"]}, "must not have --port"),
        ({"agent": "n9"}, "node/us-east/n9"),
        ({"agent": "flag"}, "not a region agent"),
        ({"base_url": "http://127.0.0.1:1/v1"}, "kind vllm has no field `base_url`"),
        ({"kind": "attach", "address": "192.0.2.1:8000"}, "must be a loopback address"),
    ]:
        assert message in host.put("refused", **fields), fields


def an_attached_engine_is_watched_and_left_alone(rig: Rig) -> None:
    host, attached = Host(rig), {name: rig.engine(step=0.005, key="sk-1") for name in ("one", "two")}
    for name, engine in attached.items():
        host.start(name, kind="attach", address=engine.address, secret="RHUMB_SECRET_TEST")
    answer, victim = host.during_a_stream(lambda server: attached[server["name"]].kill())
    assert answer.is_done and answer.resumed == "exact", answer.error
    rig.until(f"us-east/{victim['name']}", state="stopped")
    attached[victim["name"]].start()
    rig.until(f"us-east/{victim['name']}", state="serving")
    rig.run("node", "remove", "us-east/one", "--yes")
    peers.eventually("the agent has let go of it", lambda: "one" not in host.servers())
    assert attached["one"].process.child.poll() is None


def an_agent_that_takes_over_keeps_the_engine(rig: Rig) -> None:
    host, config = Host(rig), next(rig.folder.rglob("region-agent.toml"))
    config.write_text(f'handover = "{rig.folder}/agent.sock"\n{config.read_text()}')
    [first] = [one["pid"] for one in json.loads(rig.run("sandbox", "ps", "--json")) if one["role"] == "region-agent"]
    os.kill(first, signal.SIGKILL)
    peers.eventually("the sandbox's agent has ended", lambda: not is_alive(first))
    environment = os.environ | {"PATH": f"{rig.programs}:{os.environ['PATH']}", "RHUMB_LIFELINE": "stdin"}
    with contextlib.ExitStack() as stack:

        def agent() -> subprocess.Popen[bytes]:
            command = [rig.sandbox.binary, "region-agent", "--config", config]
            return stack.enter_context(subprocess.Popen(command, env=environment, stdin=subprocess.PIPE,
                                                        stderr=subprocess.DEVNULL))

        agents = [agent()]
        host.start("one")
        answer, server = host.during_a_stream(lambda _: agents.append(agent()))
        assert answer.is_done and not answer.resumed, answer.error
        assert agents[0].wait(60) == 0 and host.servers()["one"]["pid"] == server["pid"] and rig.ask("m").is_done
        os.kill(server["pid"], signal.SIGKILL)
        host.until_restarted(server)
        assert host.living_workers() == 1
        agents.append(agent())
        assert agents[1].wait(60) == 0
        agents[2].kill()
        peers.eventually("an adopted engine ends with its agent", lambda: not host.living_workers())


CASES = [
    an_agent_that_takes_over_keeps_the_engine,
    an_agent_restarts_an_engine_that_hangs,
    an_agent_lets_requests_finish_before_it_changes_an_engine,
    an_engine_that_cannot_start_says_why,
    an_attached_engine_is_watched_and_left_alone,
]
