"""A stream that moves between engines of two releases is called exact only if they compute the same bits."""

import contextlib
import itertools
import json
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest
from harness import Response, ask, eventually, get
from harness.web import metric

from .cluster import HOUSE, Edge, MixedCluster
from .releases import since
from .roles import REGIONS, Role, start

pytestmark = [pytest.mark.upgrade, pytest.mark.alone]

# It takes eight seconds, so that the first of five is still running when a slow host has begun the last.
STREAM = {"model": HOUSE, "prompt": "Rhumb is", "temperature": None, "seed": 7, "max_tokens": 400, "ignore_eos": True}
ATTEMPTS_MAX = 50


class Elsewhere(Exception):
    """The stream has begun in another region."""


@pytest.mark.parametrize("release", since(10))
def test_a_resume_is_exact_only_between_engines_of_one_arithmetic(mixed: MixedCluster) -> None:
    """In two turns, an edge of each release sees engines of each release die."""
    mixed.replace([*mixed.voters, mixed.edges[2], *mixed.agents[1:]], mixed.new)
    new_arithmetic = engine_metric(mixed.agents[1], "rhumb_engine_arithmetic") / len(engines(mixed.agents[1]))
    arithmetics = {mixed.old.binary: mixed.release.arithmetic, mixed.new.binary: new_arithmetic}

    def kill_each_agent() -> None:
        by_region = {agent.region: arithmetics[agent.binary] for agent in mixed.agents}
        for edge, agent in zip(mixed.edges, mixed.agents):
            kill_under_streams(mixed, edge, agent, expected_outcomes(mixed, edge.region, by_region))

    kill_each_agent()
    mixed.replace([mixed.edges[0]], mixed.new)
    mixed.replace([mixed.edges[2], mixed.agents[2]], mixed.old)
    kill_each_agent()


def expected_outcomes(cluster: MixedCluster, region: str, arithmetics: dict[str, float]) -> dict[str, str]:
    """Creates tenants that may move from the region to one or both others. Returns how the stream of each key must end."""
    others = [other for other in REGIONS if other != region]
    expected = {}
    for allowed, resume in [*itertools.product([others[:1], others[1:]], ["exact", "approximate"]), (others, "exact")]:
        key = cluster.key_of_new_tenant(cluster.new, "--regions", ",".join([region, *allowed]), "--resume", resume)
        if any(arithmetics[other] == arithmetics[region] for other in allowed):
            expected[key] = "exact"
        else:
            expected[key] = "stream_interrupted" if resume == "exact" else "approximate"
    return expected


def kill_under_streams(cluster: MixedCluster, edge: Edge, agent: Role, expected: dict[str, str]) -> None:
    newest_key = list(expected)[-1]
    eventually(f"{edge} accepts the keys", lambda: edge.accepts(newest_key, HOUSE))
    with cluster.out_of_rotation(cluster.edges), ThreadPoolExecutor(len(expected)) as pool:
        undisturbed = begin_at(agent, edge, newest_key, 0, pool).result().joined()["text"]
        streams = {key: begin_at(agent, edge, key, running, pool) for running, key in enumerate(expected)}
        assert not any(stream.done() for stream in streams.values()), "a stream has ended before its engine"
        agent.process.end()
        for key, stream in streams.items():
            response = stream.result()
            outcome = response.error or response.resumed
            assert outcome == expected[key], f"a resume from {agent}, which ran {agent.binary}"
            assert outcome != "exact" or response.joined()["text"] == undisturbed
        start([agent], agent.binary)
    # Only the requests of the balancer can show the edges that the agent serves again.
    cluster.until_routed()


def begin_at(agent: Role, edge: Edge, key: str, running: int, pool: ThreadPoolExecutor) -> Future[Response]:
    """Returns a stream that has begun at this agent. All regions are equally near, so the edge may choose another."""
    has_begun = threading.Event()

    def on_chunk() -> None:
        if not has_begun.is_set() and engine_metric(agent, "vllm:num_requests_running") != running + 1:
            raise Elsewhere
        has_begun.set()

    def stream() -> Response:
        try:
            for _ in range(ATTEMPTS_MAX):
                with contextlib.suppress(Elsewhere):
                    return ask(edge.address, STREAM, key, on_chunk)
            raise AssertionError(f"{edge} does not send {running + 1} streams to its own region")
        finally:
            has_begun.set()

    future = pool.submit(stream)
    has_begun.wait()
    return future


def engines(agent: Role) -> list[str]:
    return [replica["addr"] for replica in json.loads(get(agent.admin, "/replicas")[1])["replicas"]]


def engine_metric(agent: Role, name: str) -> float:
    """The sum over the agent's engines."""
    return sum(metric(engine, name) for engine in engines(agent))
