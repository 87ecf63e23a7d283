"""Latency targets, with real agents and edges, and engines that slow down under load."""

import json
import random
import statistics
import threading
import time

import pytest
from harness import Clients, Cluster, engines, eventually, throughout

STREAM = {"max_tokens": 24, "ignore_eos": True}


def learned(cluster: Cluster) -> dict:
    kinds = [kind for plan in cluster.json("deployment", "explain") for kind in plan.get("targets", [])]
    return kinds[0] if kinds else {}


def deploy(cluster: Cluster, each_token_ms: int, **settings: object) -> None:
    """A token takes 10 ms alone, and 5 ms more for each other request."""
    engine = {"args": ["--settings", json.dumps({"step": 0.01, "slows_by": 0.005} | settings)], "slots": 32}
    cluster.agent("n1", gpus=4)
    cluster.deploy({"min": 1, "max": 4, "targets": {"each_token_ms": each_token_ms}}, engine, gpus=1)
    cluster.until(serving=1)


@pytest.mark.parametrize("group", [1, 4])
def test_replicas_are_added_for_a_target_and_a_new_leader_keeps_them(cluster: Cluster, group: int) -> None:
    """Twelve requests fit into the slots of one replica, but only seven into the target. Tokens may come in groups."""
    deploy(cluster, 45, group=group)
    with Clients(cluster, 12, lambda: STREAM | {"max_tokens": 48}):
        eventually("the target is met", lambda: (learned(cluster).get("each_token_met_percent") or 0) >= 95, 240)
        cluster.show("deployment", "explain", "m")
        assert 4 <= learned(cluster)["slots"] <= 10
        cluster.hosts["c1"].kill("control-plane")
        cluster.hosts["c1"].start("control-plane")
        assert eventually("it plans again", lambda: learned(cluster))["slots"] <= 10
        throughout("the replicas stay", lambda: cluster.region()["wanted"] >= 2, 10)


def test_a_target_of_1_ms_buys_nothing_and_is_a_finding(cluster: Cluster) -> None:
    deploy(cluster, 1)
    with Clients(cluster, 4, lambda: STREAM):
        cluster.until_said("even an idle replica misses the target of 1 ms for each token", "status")
        throughout("one replica is enough", lambda: cluster.region()["wanted"] == 1, 10)


def test_a_first_token_target_of_1_ms_buys_nothing_and_is_a_finding(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=4)
    engine = {"args": ["--settings", json.dumps({"step": 0.01})], "slots": 32}
    cluster.deploy({"min": 1, "max": 4, "targets": {"first_token_ms": 1}}, engine, gpus=1)
    cluster.until(serving=1)

    def is_a_finding() -> bool:
        assert cluster.region()["wanted"] == 1
        return "even an idle replica misses the target of 1 ms for the first token" in cluster.attempt("status").stdout

    with Clients(cluster, 4, lambda: STREAM):
        eventually("it is a finding", is_a_finding, 240)
        throughout("one replica is enough", lambda: cluster.region()["wanted"] == 1, 10)


def token_ms(cluster: Cluster) -> float:
    began = time.monotonic()
    assert cluster.ask("m", STREAM | {"max_tokens": SWEPT_TOKENS}).is_done
    return 1000 * (time.monotonic() - began) / SWEPT_TOKENS


def sweep(cluster: Cluster, load: int) -> float:
    """The time of a token at p95, while the replica has exactly this load."""
    times: list[float] = []
    threads = [threading.Thread(target=lambda: times.extend(token_ms(cluster) for _ in range(6))) for _ in range(load)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    return statistics.quantiles(times, n=20)[-1]


SWEPT_TOKENS = 200


def test_the_learned_load_of_llama_cpp_is_that_of_a_sweep(cluster: Cluster) -> None:
    """The target is what this machine needs at a load of 8, in the whole milliseconds that a target has."""
    print("seed", seed := random.randrange(2**32))
    rng = random.Random(seed)
    cluster.agent("n1", gpus=1, engine="llama.cpp")
    engine = {"kind": "llama.cpp", "args": list(map(str, engines.llama_cpp(slots=24).args)), "slots": 24}
    cluster.deploy({"min": 1, "max": 1}, engine, gpus=1)
    cluster.until(serving=1)
    swept = {load: sweep(cluster, load) for load in range(1, 17)}
    target_ms = round(swept[8] + 0.5)
    best = max(load for load, ms in swept.items() if ms <= target_ms)
    cluster.run("deployment", "set", "m", "--each-token", f"{target_ms}ms")
    with Clients(cluster, 0, lambda: STREAM | {"max_tokens": SWEPT_TOKENS}) as clients:
        for _ in range(60):
            clients.set(rng.randint(2, 14))
            ended = len(clients.responses) + 2 * clients.count
            eventually("each client has had two responses", lambda: len(clients.responses) >= ended)
        cluster.show("deployment", "explain", "m")
    slots = learned(cluster)["slots"]
    print(f"target {target_ms} ms; sweep {best}, learned {slots};", {load: round(ms, 1) for load, ms in swept.items()})
    assert abs(slots - best) <= best / 4
