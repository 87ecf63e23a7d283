"""Background responses with hosted tools, while their engines and edges are killed."""

import contextlib
import http.client
import random
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import eventually, free_port, get
from harness.agent_model import AgentModel, plan
from harness.tools import ROOT

from .hosted_tools import Customer, add_tool, items, mcp, said, tokens

FIVE_CALLS = plan(*[[("count", {"query": str(number)})] for number in range(5)])
ENGINE_KILLS, EDGE_KILLS = 100, 20
# A server that was down stays out of use for some seconds, so the others must suffice.
SERVERS = 10


class Engine:
    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.start()

    def start(self):
        command = [sys.executable, "-m", "harness.agent_model", self.port, 0.1]
        self.process = self.cluster.spawn(f"model-{self.port}", command, {"PYTHONPATH": f"{ROOT}/tests:{ROOT}/scripts"})
        eventually("the engine is up", lambda: get(self.address, "/v1/models")[0] == 200)


def with_store(cluster):
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")


def restart_edge(host):
    host.kill("edge")
    host.start("edge")
    eventually("the edge is back", lambda: get(f"{host.address}:9101", "/readyz")[0] == 200)


@pytest.mark.parametrize("repeatable", [False, True])
def test_an_edge_that_takes_over_repeats_only_a_repeatable_call(cluster, repeatable):
    with_store(cluster)
    cluster.until_server(cluster.add(cluster.enter_context(AgentModel()).address, "--region", "us-east"), state="serving")
    began, timeline = time.monotonic(), []

    def tell(what):
        timeline.append(f"{time.monotonic() - began:5.1f} s  {what}")

    def count(call):
        tell(f"the tool gets call {call.id[-1]}")
        if len(tool.calls) == 3:
            tell("the edge is killed, and started again")
            restart_edge(cluster.hosts["c1"])
            is_back.set()
        return f"counted {call.arguments['query']}"

    is_back = threading.Event()
    tool = add_tool(cluster, "counter", *["--repeatable"] * repeatable, count=count)
    api = Customer(cluster, "--tools", "counter", "--keep-files", "1d")
    began = time.monotonic()
    name = api.call("POST", "responses", {"model": "m", "input": FIVE_CALLS, "tools": [mcp("counter")], "background": True})["id"]
    assert is_back.wait(60)
    response = api.ended(name)
    tell(f"the response is {response['status']}: {[it['output'] or it['error']['content'][0]['text'] for it in items(response)]}")
    print(*timeline, cluster.run("request", "explain", name), sep="\n")
    assert [call.id[-1] for call in tool.calls] == list("012234" if repeatable else "01234")
    assert [it["status"] for it in items(response)] == ["completed", "completed", "completed" if repeatable else "failed", "completed", "completed"]
    events = api.events(f"responses/{name}?stream=true")
    assert [it["sequence_number"] for it in events] == [*range(len(events))] and events[-1]["response"] == response
    api.until_billed({"m": [6, *tokens(response)], "tool:counter": [5 + repeatable, 4 + repeatable, 0]})


def test_no_call_runs_twice_while_engines_are_killed_100_times_and_edges_20_times(cluster, options):
    print(f"--seed {options.seed}")
    dice, is_over = random.Random(options.seed), threading.Event()
    cluster.callback(is_over.set)
    with_store(cluster)
    engines = [Engine(cluster) for _ in range(SERVERS)]
    for engine in engines:
        cluster.until_server(cluster.add(engine.address, "--region", "us-east"), state="serving")
    hosts = [cluster.hosts["c1"], second := cluster.join("e2", "us-east", "edge")]
    second.configure("edge", listen=f"{second.address}:8080")
    second.start("edge")
    tool = add_tool(cluster, "counter", count=lambda _: is_over.wait(0.5) and "late" or "counted")
    api = Customer(cluster, "--tools", "counter", "--keep-files", "1d")
    # An edge that dies before its response may have created one that no client knows, so none is killed meanwhile.
    creating, names = threading.Lock(), []

    def keep_running():
        body = {"model": "m", "input": FIVE_CALLS, "tools": [mcp("counter")], "background": True}
        while not is_over.wait(0.4):
            with creating, contextlib.suppress(OSError, http.client.HTTPException):
                api.edge = f"{hosts[len(names) % 2].address}:8080"
                if isinstance(created := api.call("POST", "responses", body), dict):
                    names.append(created["id"])

    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(keep_running)
        for kill in range(ENGINE_KILLS):
            calls = len(tool.calls)
            eventually("calls go on", lambda: len(tool.calls) >= calls + 12)
            (engine := engines[kill % SERVERS]).process.end()
            engine.start()
            if kill % (ENGINE_KILLS // EDGE_KILLS) == 0:
                with creating:
                    restart_edge(dice.choice(hosts))
        is_over.set()
        load.result()

    responses = [api.ended(name, 120) for name in names]
    calls = [call for response in responses for call in items(response)]
    succeeded = sum(call["status"] == "completed" for call in calls)
    print(f"{Counter(it['status'] for it in responses)}; {len(calls)} calls, of which {len(calls) - succeeded} have an unknown outcome")
    assert max(Counter(call.id for call in tool.calls).values()) == 1
    assert max(Counter((call.id.rpartition("-")[0], call.arguments["query"]) for call in tool.calls).values()) == 1
    assert all(it["status"] == "completed" and len(items(it)) == 5 and said(it).count("Results") == 1 for it in responses), [it["error"] for it in responses if it["error"]]
    assert 0 < succeeded <= len(tool.calls) <= len(calls) > succeeded
    api.until_billed({"m": [6 * len(responses), *map(sum, zip(*map(tokens, responses)))], "tool:counter": [len(calls), succeeded, 0]})
