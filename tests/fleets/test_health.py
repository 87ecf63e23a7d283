"""Replicas that are up and do not work, and requests that break them."""

import json
import os
import signal

import pytest
from harness import Clients, Cluster, engines, eventually, throughout
from harness.cluster import replicas

BROKEN = (500, "CUDA error: an illegal memory access was encountered")


def engine(**settings: object) -> dict:
    return {"args": ["--settings", json.dumps({"step": 0.01} | settings)], "slots": 8}


def says(text: str) -> dict:
    return {"messages": [{"role": "user", "content": text}], "max_tokens": 8}


@pytest.mark.short
def test_a_replica_that_begins_to_fail_is_replaced(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"min": 2, "max": 2}, engine())
    broken, stays = replicas(cluster.until(serving=2))
    with Clients(cluster, 2):
        engines.control(host.servers()[broken]["addr"], request_error=BROKEN)
        eventually("another has taken its place", lambda: len(now := replicas(cluster.region())) == 2 and broken not in now)
    assert stays in replicas(cluster.region())


@pytest.mark.parametrize("error", [BROKEN, (400, "This tokenizer has no chat template."), (503, "Busy")])
def test_settings_that_fail_every_request_replace_no_replica(cluster: Cluster, error: tuple[int, str]) -> None:
    cluster.agent("n1")
    cluster.deploy({"min": 2, "max": 3}, engine())
    before = replicas(cluster.until(serving=2))
    with Clients(cluster, 2, {"max_tokens": 8}):
        cluster.deploy({"min": 2, "max": 3}, engine(request_error=error))
        cluster.until_said("has not completed a test request" if error[0] == 503 else error[1], "plan", "explain", "m")
        cluster.show("plan", "explain", "m")
        throughout("the old replicas serve", lambda: before.keys() <= replicas(cluster.region()).keys(), 8)
    assert before.keys() <= {one["name"] for one in cluster.region()["replicas"]}


@pytest.mark.short
def test_a_fatal_prompt_ends_two_engines_and_no_more(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"min": 3, "max": 3}, engine(dies_of=("kraken", 0)))
    cluster.until(serving=3)
    before = {one["pid"] for one in host.servers().values()}
    for _ in range(3):
        fatal = cluster.ask(body=says("kraken"))
        assert (fatal.status, fatal.error) == (400, "request_crashes_engines"), fatal
    assert cluster.ask(body=says("tide")).is_done
    assert len(before & {one.get("pid") for one in host.servers().values()}) == 1


def test_crashes_add_up_over_repeats(cluster: Cluster) -> None:
    """With one replica, each request fails after one crash."""
    cluster.agent("n1")
    cluster.deploy({"min": 1, "max": 1}, engine(dies_of=("kraken", 0)))
    cluster.until(serving=1)
    errors = []
    for _ in range(3):
        eventually("the engine runs", lambda: cluster.ask(body=says("tide")).is_done)
        errors.append(cluster.ask(body=says("kraken")).error)
    assert errors[1:] == ["request_crashes_engines"] * 2 and cluster.ask(body=says("tide")).is_done, errors


def test_a_prompt_that_is_fatal_after_its_first_token_ends_two_idle_engines(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"min": 3, "max": 3}, engine(dies_of=("kraken", 3)))
    cluster.until(serving=3)
    before = {one["pid"] for one in host.servers().values()}
    # With a seed it is replayed, so the next engine gets the same text.
    fatal = cluster.ask(body=says("kraken") | {"seed": 1, "temperature": 1})
    assert fatal.error == "request_crashes_engines", fatal
    assert len(before & {one.get("pid") for one in host.servers().values()}) == 1


def test_engines_that_are_killed_from_outside_condemn_no_request(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"min": 3, "max": 3}, engine(step=0.05))
    cluster.until(serving=3)
    killed = set()
    with Clients(cluster, 1, lambda: {"max_tokens": 100, "stream": False}):
        for _ in range(2):
            [pid] = eventually("an engine has it", lambda: [one["pid"] for one in host.servers().values() if one["running"] and one["pid"] not in killed])
            os.kill(pid, signal.SIGKILL)
            killed.add(pid)
