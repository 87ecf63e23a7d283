"""`rhumb node test`, on real engines and on servers with one fault each."""

import json
import os
import signal
import time
from collections.abc import Callable

import pytest
from harness import Agent, Sandbox, free_port
from harness.servers import stream

CALL = {"index": 0, "id": "c1", "type": "function", "function": {"name": "get_weather", "arguments": '{"city":"Paris"}'},
        "extra_content": {"signature": "s"}}


def report(sandbox: Sandbox, node: str, *options: object) -> tuple[int, dict[str, dict]]:
    done = sandbox.attempt("node", "test", node, "--json", *options)
    assert done.stdout, done.stderr
    return done.returncode, {check["check"]: check for check in json.loads(done.stdout)["checks"]}


def other_than_works(checks: dict[str, dict]) -> dict[str, str]:
    return {name: check["result"] for name, check in checks.items() if check["result"] != "works"}


def kind_of(body: dict) -> str:
    if len([message for message in body["messages"] if message["role"] != "system"]) > 1:
        return "second"
    if "image_url" in json.dumps(body):
        return "image"
    return "tools" if body.get("tools") else "reasoning" if "reasoning_effort" in body else "plain"


def provider(**faults: object) -> Callable[[dict], tuple[int, object]]:
    """One that can do all. A fault replaces its turn for one kind of request, or is a status and a message."""
    turns = {"plain": {"content": "Sunny."}, "second": {"content": "Sunny."}, "tools": {"tool_calls": [CALL]},
             "image": {"content": "Red."}, "reasoning": {"reasoning_content": "17 x 23", "content": "No."}} | faults

    def generate(body: dict) -> tuple[int, object]:
        turn = turns[kind_of(body)]
        calls = [call for message in body["messages"] for call in message.get("tool_calls", [])]
        if isinstance(turn, tuple):
            return turn[0], {"error": {"message": turn[1]}}
        if "tools" not in faults and any("extra_content" not in call for call in calls):
            return 400, {"error": {"message": "a call lacks its signature"}}
        prompt = 20 + 50 * ("tools" in body and faults.get("renders_tools", True))
        usage = {"usage": {"prompt_tokens": prompt, "completion_tokens": 3}} if faults.get("counts", True) else {}
        if body.get("stream"):
            return 200, stream(turn, **usage)
        return 200, {"choices": [{"index": 0, "message": turn, "finish_reason": "stop"}]} | usage

    return generate


def test_a_test_tells_the_faults_of_a_server_from_those_of_its_model(sandbox: Sandbox) -> None:
    garbled = CALL | {"function": {"name": "functions.weather", "arguments": "{}"}}
    for faults, code, expected, words in [
        ({}, 0, {}, "with the result of a tool"),
        ({"tools": (400, "tools are not supported")}, 0, {"tools": "unsupported"}, "400: tools are not supported"),
        ({"tools": {"content": "Sunny."}}, 0, {"tools": "unproven"}, "the model called none"),
        ({"tools": {"content": "Sunny."}, "renders_tools": False}, 0, {"tools": "unsupported"}, "out of the prompt"),
        ({"tools": {"content": '<tool_call>{"name": "get_weather"}'}}, 1, {"tools": "fails"}, "arrives as text"),
        ({"tools": {"tool_calls": [garbled]}}, 1, {"tools": "fails"}, "a wrong name"),
        ({"second": (500, "the template has failed")}, 1, {"second-turn": "fails"}, "the template has failed"),
        ({"image": (500, "image input is not supported")}, 0, {"images": "unsupported"}, "vision"),
        ({"image": {"content": "Blue."}}, 0, {"images": "unsupported"}, "out of the prompt"),
        ({"image": (429, "slow down")}, 0, {"images": "unproven"}, "slow down"),
        ({"reasoning": {"content": "17 x 23</think>No."}}, 1, {"reasoning": "fails"}, "arrives as text"),
        ({"reasoning": {"content": "17 x 23</seed:think>No."}}, 1, {"reasoning": "fails"}, "arrives as text"),
        ({"reasoning": (400, "m does not support thinking")}, 0, {"reasoning": "unsupported"}, "edges leave it out"),
        ({"counts": False}, 0, {"usage": "unsupported"}, "bills are estimates"),
    ]:
        server = sandbox.stage(generate=provider(**faults))
        model, [node] = sandbox.model(server)
        result, checks = report(sandbox, node)
        assert (result, other_than_works(checks)) == (code, expected | {"resume": "unsupported"}), (faults, checks)
        assert words in json.dumps(checks), (faults, checks)
        assert sum(body.get("max_completion_tokens") or body["max_tokens"] for body in server.bodies if server.generate(body)[0] == 200) <= 2000
        if "thinking" in str(faults):
            route = sandbox.run("route", "explain", "--model", model, "--from", "us-east", "--json")
            assert [(lesson["node"], lesson["tenants"]) for lesson in json.loads(route)["learned"]] == [(node, 1)]
    assert [report(sandbox, node, "--require", checks)[0] for checks in ("tools,images", "usage")] == [0, 1]


def test_a_test_needs_an_operator_and_costs_tenants_nothing(sandbox: Sandbox) -> None:
    server = sandbox.stage(generate=provider(plain=(502, "\x1b[2Jbad gateway")))
    (model, [node]), requests = sandbox.model(server), sandbox.metric("requests_total")
    for _ in range(6):
        done = sandbox.attempt("node", "test", node)
        assert done.returncode == 1 and "bad gateway" in done.stdout and "\x1b" not in done.stdout, done
    assert sandbox.metric("requests_total") == requests
    assert f"test model {model} of node/{node}" in sandbox.run("audit", "list")
    server.generate = provider()
    assert sandbox.ask(model).is_done, "its circuit breaker is closed"

    login = sandbox.run("operator", "invite", "guest", "--level", "viewer").split("rhumb login ")[1].split()[:2]
    context, asked = sandbox.directory / "guest/context.toml", len(server.bodies)
    assert sandbox.attempt("login", *login, "--context", context).returncode == 0
    assert "needs level operator" in sandbox.attempt("node", "test", node, "--context", context).stderr
    assert len(server.bodies) == asked


def test_a_test_says_why_it_cannot_run(sandbox: Sandbox) -> None:
    engine = sandbox.engine()
    node = sandbox.add_unasked("two", engine.address, "m", "other")
    for arguments, message in [
        (["us-east/none"], "node/us-east/none: not found"),
        (["us-east/n1"], "is a region agent"),
        ([node], "name one with `--model`: m, other"),
        ([node, "--model", "third"], "does not serve third"),
        ([node, "--model", "m", "--from", "mars"], "no such edge"),
        ([sandbox.add_unasked("dead", f"127.0.0.1:{free_port()}", "m")], "the server is down (cannot connect"),
    ]:
        done = sandbox.attempt("node", "test", *arguments)
        assert (done.returncode, done.stdout) == (1, "") and message in done.stderr, done
    assert "`served_as`" in report(sandbox, node, "--model", "other")[1]["streams"]["fix"]
    engine.control(hangs=True)
    began, (code, checks) = time.monotonic(), report(sandbox, node, "--model", "m")
    assert (code, checks["streams"]["result"]) == (1, "fails") and time.monotonic() - began < 60, checks
    os.kill(engine.process.pid, signal.SIGSTOP)
    assert "the server is down" in sandbox.attempt("node", "test", node, "--model", "m").stderr
    os.kill(engine.process.pid, signal.SIGCONT)


@pytest.mark.short
def test_a_test_of_llama_cpp_under_an_agent(sandbox: Sandbox) -> None:
    Agent(sandbox, "llama.cpp").start("one", "two")
    code, checks = report(sandbox, "us-east/one")
    assert (code, other_than_works(checks)) == (0, {"tools": "unsupported", "images": "unsupported", "reasoning": "unproven"}), checks
    assert checks["resume"]["detail"] == "by token ids and by replay" and "--mmproj" in checks["images"]["fix"], checks


def test_a_test_of_ollama(sandbox: Sandbox) -> None:
    code, checks = report(sandbox, sandbox.add(sandbox.engine("ollama").address))
    assert (code, other_than_works(checks).keys()) == (0, {"tools", "images", "reasoning", "resume"}), checks
    assert "does not support tools" in checks["tools"]["detail"] and "ollama show" in checks["tools"]["fix"], checks
