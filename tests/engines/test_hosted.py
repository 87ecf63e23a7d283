"""Engines that a region agent starts or watches."""

import os
import signal
import subprocess

import pytest
from harness import Agent, Sandbox, ask, engines, eventually
from harness.processes import is_alive
from harness.sandbox import LONG


@pytest.mark.engines("imitation", "llama.cpp", "vllm", "sglang-imitation", "sglang", short="imitation")
def test_an_engine_dies_under_an_agent(sandbox: Sandbox, kind: str) -> None:
    """It dies in a stream. The answer and its bill stay the same, and nothing of the engine is left behind."""
    agent = Agent(sandbox, kind)
    agent.start("one", "two")
    sandbox.until_server("us-east/one", engine=agent.command.kind, running=0)
    expected, (tenant, key) = ask(agent.servers()["one"]["addr"], LONG).joined(), sandbox.tenant("--resume", engines.best_resume(kind))
    answer, victim = agent.during_a_stream(lambda server: os.kill(server["pid"], signal.SIGKILL), key)
    assert (answer.resumed, answer.joined()) == (engines.best_resume(kind), expected), answer.error
    print(f"the stream paused for {answer.longest_pause:.2f} s")
    eventually("it is billed once", lambda: expected["usage"] == sandbox.billed(tenant))
    agent.until_restarted(victim)
    assert agent.living_workers() == 2

    pids = [server["pid"] for server in agent.servers().values()]
    os.kill(agent.pid(), signal.SIGKILL)
    eventually("engines end with their agent", lambda: not agent.living_workers() and not any(map(is_alive, pids)))
    sandbox.until_server("us-east/one", state="agent-down")


@pytest.mark.engines("imitation", "sglang-imitation", "sglang", short="sglang-imitation")
def test_a_request_that_has_crashed_its_engine_twice_is_rejected(sandbox: Sandbox, kind: str) -> None:
    """After a crash, SGLang sends SIGKILL to itself. The real one crashes on a seed, whose kernel is not installed."""
    agent = Agent(sandbox, kind)
    agent.start("one", args=agent.args if kind == "sglang" else ["--settings", '{"dies_of": ["kraken", 0]}'])
    fatal = {"messages": [{"role": "user", "content": "kraken"}], "temperature": 1, "seed": 7}
    server = agent.servers()["one"]
    first = sandbox.ask("m", fatal)
    assert first.error, first
    agent.until_restarted(server)
    eventually("it serves others", lambda: sandbox.ask("m").is_done)
    second = sandbox.ask("m", fatal)
    assert (second.status, second.error) == (400, "request_crashes_engines"), second


def test_an_agent_restarts_an_engine_that_hangs(sandbox: Sandbox) -> None:
    agent = Agent(sandbox)
    agent.start("one", "two", hang_seconds=3)
    answer, victim = agent.during_a_stream(lambda server: engines.control(server["addr"], hangs=True))
    assert answer.is_done and answer.resumed == "exact", answer.error
    agent.until_restarted(victim)
    assert sorted(server["starts"] for server in agent.servers().values()) == [1, 2]


def test_an_agent_lets_requests_finish_before_it_changes_an_engine(sandbox: Sandbox) -> None:
    agent = Agent(sandbox)
    agent.start("one")
    answer, old = agent.during_a_stream(lambda _: agent.put("one", args=["--settings", '{"waiting": 7}']))
    assert answer.is_done and not answer.resumed, answer.error
    agent.until_restarted(old)
    sandbox.until_server("us-east/one", queued=7)
    sandbox.run("node", "drain", "us-east/n1")
    eventually("the agent's drain holds for its server", lambda: sandbox.ask("m").status == 503)
    assert "node/us-east/one" in sandbox.attempt("node", "remove", "us-east/n1", "--yes").stderr
    sandbox.run("node", "remove", "us-east/one", "--yes")
    eventually("the engine has ended", lambda: not agent.servers() and not agent.living_workers())


def test_an_engine_that_cannot_start_says_why(sandbox: Sandbox) -> None:
    agent = Agent(sandbox)
    for name, fields, state, detail in [
        ("flag", {"args": ["--no-such-flag"]}, "stopped", "exit status: 2"),
        ("missing", {"kind": "llama.cpp", "args": [], "env": {"PATH": "/nowhere"}}, "stopped", "cannot run `llama-server`"),
        ("slow", {"args": ["--settings", '{"error": [503, "x"]}']}, "loading", "server-slow.log"),
        ("late", {"args": ["--settings", '{"error": [503, "x"]}'], "start_seconds": 1}, "stopped", "start_seconds (1)"),
    ]:
        assert not agent.put(name, **fields)
        eventually(f"{name} is {state}: {detail}", lambda name=name, state=state, detail=detail: (
            (server := sandbox.server(f"us-east/{name}"))["state"] == state and detail in server["detail"]))
    for fields, message in [
        ({"args": ["--port=1"]}, "must not have --port"),
        ({"agent": "n9"}, "node/us-east/n9"),
        ({"agent": "flag"}, "not a region agent"),
        ({"base_url": "http://127.0.0.1:1/v1"}, "kind vllm has no field `base_url`"),
        ({"kind": "attach", "address": "192.0.2.1:8000"}, "must be a loopback address"),
    ]:
        assert message in agent.put("refused", **fields), fields


def test_an_attached_engine_is_watched_and_left_alone(sandbox: Sandbox) -> None:
    agent, attached = Agent(sandbox), {name: sandbox.engine(step=0.005, key="sk-1") for name in ("one", "two")}
    for name, engine in attached.items():
        agent.start(name, kind="attach", address=engine.address, secret="RHUMB_SECRET_TEST")
    answer, victim = agent.during_a_stream(lambda server: attached[server["name"]].kill())
    assert answer.is_done and answer.resumed == "exact", answer.error
    sandbox.until_server(f"us-east/{victim['name']}", state="stopped")
    attached[victim["name"]].start()
    sandbox.until_server(f"us-east/{victim['name']}", state="serving")
    sandbox.run("node", "remove", "us-east/one", "--yes")
    eventually("the agent has let go of it", lambda: "one" not in agent.servers())
    assert attached["one"].process.child.poll() is None


def test_an_agent_that_takes_over_keeps_the_engine(sandbox: Sandbox) -> None:
    agent, config = Agent(sandbox), next(sandbox.directory.rglob("region-agent.toml"))
    config.write_text(f'handover = "{sandbox.directory}/agent.sock"\n{config.read_text()}')
    os.kill(first := agent.pid(), signal.SIGKILL)
    eventually("the sandbox's agent has ended", lambda: not is_alive(first))

    def start() -> subprocess.Popen:
        return sandbox.spawn("agent", [sandbox.binary, "region-agent", "--config", config], sandbox.env).child

    agents = [start()]
    agent.start("one")
    answer, server = agent.during_a_stream(lambda _: agents.append(start()))
    assert answer.is_done and not answer.resumed, answer.error
    assert agents[0].wait(60) == 0 and agent.servers()["one"]["pid"] == server["pid"] and sandbox.ask("m").is_done
    os.kill(server["pid"], signal.SIGKILL)
    agent.until_restarted(server)
    assert agent.living_workers() == 1
    agents.append(start())
    assert agents[1].wait(60) == 0
    agents[2].kill()
    eventually("an adopted engine ends with its agent", lambda: not agent.living_workers())
