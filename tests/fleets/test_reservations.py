"""Reserved capacity and service tiers, beside a flood at several edges."""

import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPException

import pytest
from harness import Cluster, eventually, throughout
from harness.web import ask, metric, request

# A response takes half a second, and a replica runs four.
ENGINE = {"args": ["--settings", json.dumps({"step": 0.01, "slots": 4})], "slots": 4}
CHAT = {"model": "m", "messages": [{"role": "user", "content": "north"}], "max_tokens": 50, "ignore_eos": True}
FIRST_TOKEN_SECONDS = 0.25
TARGETS = {"first_token_ms": round(1000 * FIRST_TOKEN_SECONDS)}


@contextmanager
def flood(edges: list[str], key: str, clients: int, **fields: object) -> Iterator[list]:
    """Its responses take two seconds, so whoever waits behind one is late."""
    responses, stop = [], threading.Event()

    def send(edge: str) -> None:
        try:
            while not stop.is_set():
                responses.append(ask(edge, CHAT | {"max_tokens": 200} | fields, key=key))
        except (OSError, HTTPException):
            # The last requests outlive the cluster.
            if not stop.is_set():
                raise

    for number in range(clients):
        threading.Thread(target=send, args=[edges[number % len(edges)]], daemon=True).start()
    yield responses
    stop.set()


def first_tokens(edge: str, key: str, clients: int, each: int) -> list[float]:
    times: list[float] = []

    def send() -> None:
        for _ in range(each):
            began, first = time.monotonic(), []
            response = ask(edge, CHAT | {"max_tokens": 20}, key=key, on_chunk=lambda: first.append(time.monotonic()))
            times.append(first[0] - began if response.is_done else float("inf"))

    threads = [threading.Thread(target=send) for _ in range(clients)]
    [thread.start() for thread in threads]
    [thread.join() for thread in threads]
    return times


def on_time(times: list[float]) -> float:
    share = sum(seconds <= FIRST_TOKEN_SECONDS for seconds in times) / len(times)
    print(f"{len(times)} requests, {share:.1%} on time, the latest after {max(times):.2f} s")
    return share


def reservation(cluster: Cluster) -> dict:
    return next((it for plan in cluster.json("deployment", "explain") for it in plan.get("reservations", [])), {})


def reserve(cluster: Cluster, requests: int, *options: str) -> str:
    key = cluster.tenant(*options, name="acme").key
    cluster.run("deployment", "set", "m", "--reserve", f"acme={requests}")
    eventually("it is kept", lambda: reservation(cluster).get("problem", "none yet") is None, 90)
    return key


def second_edge(cluster: Cluster, region: str) -> str:
    host = cluster.join("e2", region, "edge")
    host.configure("edge", listen=f"{host.address}:8080")
    host.start("edge")
    eventually("it serves", lambda: ask(f"{host.address}:8080", CHAT, key=cluster.key).is_done)
    return f"{host.address}:8080"


@contextmanager
def occupied_slot(cluster: Cluster, key: str) -> Iterator[None]:
    """A stream that runs until the block ends."""
    with request(cluster.edge, "/v1/chat/completions", CHAT | {"max_tokens": 3000, "stream": True}, key=key) as response:
        assert response.status == 200 and response.readline()
        yield
        response.close()


def edge_metric(cluster: Cluster, name: str) -> float:
    return metric(f"{cluster.hosts['c1'].address}:9101", f"rhumb_edge_{name}")


def reserve_one_of_two_slots(cluster: Cluster) -> str:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    key = reserve(cluster, 1, "--service-tiers")
    eventually("the edge knows it", lambda: ask(cluster.edge, CHAT, key=key).is_done and reservation(cluster)["in_use"])
    return key


@pytest.mark.parametrize("priority", ["interactive", "batch"])
def test_a_flood_at_two_edges_delays_no_request_within_a_reservation(cluster: Cluster, priority: str) -> None:
    cluster.agent("n1", gpus=2)
    cluster.deploy({"min": 2, "max": 2, "targets": TARGETS}, ENGINE, gpus=1)
    cluster.until(serving=2)
    edges, key = [cluster.edge, second_edge(cluster, "us-east")], reserve(cluster, 3)
    assert ask(cluster.edge, CHAT, key=key).is_done
    with flood(edges, cluster.tenant("--priority", priority).key, 24) as others:
        eventually("the flood is served too", lambda: len(others) >= 10)
        assert on_time(first_tokens(cluster.edge, key, 3, 100)) >= 0.99
        cluster.show("deployment", "explain", "m")
        assert all(it.is_done for it in others)
        if priority != "batch":
            cluster.run("deployment", "set", "m", "--reserve", "acme=0")
            eventually("without it, requests are late", lambda: on_time(first_tokens(cluster.edge, key, 3, 1)) < 1)


def test_a_flood_at_one_edge_leaves_unreserved_slots_to_another(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, ENGINE, gpus=1)
    cluster.until(serving=1)
    other = second_edge(cluster, "us-east")
    reserve(cluster, 2)
    with flood([cluster.edge], cluster.tenant().key, 8) as others:
        eventually("the flood is served", lambda: len(others) >= 4)
        assert max(first_tokens(other, cluster.key, 1, 3)) < 10


def test_one_request_after_the_other_stays_within_its_reservation_whatever_its_class(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, ENGINE, gpus=1)
    key = reserve(cluster, 1, "--service-tiers", "--priority", "batch")
    tiers = [ask(cluster.edge, CHAT | {"max_tokens": 1}, key=key).chunks[0]["service_tier"] for _ in range(2000)]
    assert [number for number, tier in enumerate(tiers) if tier != "scale"] == []


def test_a_request_that_takes_its_reservation_while_it_waits_names_that_tier(cluster: Cluster) -> None:
    key = reserve_one_of_two_slots(cluster)
    with ThreadPoolExecutor() as pool, occupied_slot(cluster, cluster.key):
        with occupied_slot(cluster, key):
            second = pool.submit(ask, cluster.edge, CHAT, key)
            eventually("the second request waits", lambda: edge_metric(cluster, "held_requests") == 1)
        assert {chunk["service_tier"] for chunk in second.result().chunks} == {"scale"}


def test_no_new_batch_request_borrows_a_slot_ahead_of_a_preempted_one(cluster: Cluster) -> None:
    """After three preemptions it needs an unreserved slot, and none is free while others borrow."""
    key = reserve_one_of_two_slots(cluster)
    jobs = cluster.tenant("--priority", "batch").key
    batch = CHAT | {"stream": False}
    eventually("the edge knows the key", lambda: ask(cluster.edge, batch, jobs).is_done)

    def preempt() -> bool:
        assert ask(cluster.edge, CHAT | {"max_tokens": 1}, key).is_done
        return edge_metric(cluster, "preempted_total") == 3

    with ThreadPoolExecutor() as pool:
        with occupied_slot(cluster, cluster.key):
            preempted = pool.submit(ask, cluster.edge, batch | {"max_tokens": 300}, jobs)
            eventually("it has been preempted three times", preempt)
            eventually("it waits", lambda: edge_metric(cluster, "held_requests") == 1)
            newer = pool.submit(ask, cluster.edge, batch | {"max_tokens": 1}, jobs)
            throughout("the newer one waits behind it", lambda: not newer.done(), 2)
        assert preempted.result().is_done and newer.result().is_done


def test_an_engine_with_fewer_slots_than_its_settings_still_keeps_a_reservation(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, ENGINE | {"slots": 12}, gpus=1)
    key = reserve(cluster, 2)
    with flood([cluster.edge], cluster.key, 12) as others:
        eventually("the first queue is gone", lambda: len(others) >= 16)
        assert on_time(first_tokens(cluster.edge, key, 2, 50)) >= 0.99


def test_a_reservation_outlives_a_region_beside_a_flood(cluster: Cluster) -> None:
    lost = cluster.agent("n1", gpus=2)
    cluster.agent("n2", "eu-west", gpus=2)
    cluster.deploy({"max": 4, "headroom": True, "targets": TARGETS}, ENGINE, {"us-east": {"min": 2}, "eu-west": {"min": 2}}, gpus=1)
    key = reserve(cluster, 3)
    with flood([cluster.edge], cluster.key, 30) as others:
        eventually("the flood is served", lambda: len(others) >= 20)
        threading.Timer(3, lost.kill).start()
        assert on_time(first_tokens(cluster.edge, key, 3, 120)) >= 0.99
        cluster.until_said("would not be met after the loss of eu-west", "status")
    [record] = cluster.json("usage", "--tenant", "acme")["reservations"]
    assert record["met_seconds"] >= 10
    with request(cluster.edge, "/v1/usage", key=key) as own:
        assert json.load(own)["reservations"][0]["requests"] == 3


def test_reservations_beyond_the_fleet_and_of_nobody_are_rejected(cluster: Cluster) -> None:
    cluster.deploy({"max": 2}, ENGINE)
    cluster.tenant(name="acme")
    cluster.run("deployment", "set", "m", "--reserve", "acme=5")
    cluster.fails("need 9 slots together", "deployment", "set", "m", "--reserve", "all=4")
    cluster.fails("allows at most 4", "deployment", "set", "m", "--max", 1)
    cluster.fails("tenant/nobody", "deployment", "set", "m", "--reserve", "nobody=1")
    cluster.fails("such as acme=20", "deployment", "set", "m", "--reserve", "acme=-1")
    cluster.until_said("reserved for acme: the replicas that serve have 0 of the 5 slots", "status")


@pytest.mark.short
def test_a_service_tier_sets_the_price_and_each_api_names_it(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, ENGINE, gpus=1)
    cluster.run("model", "price", "m", "--input", 0, "--output", 1_000_000)
    cluster.run("model", "set", "m", "--batch-price", 50)
    key = reserve(cluster, 1, "--service-tiers")
    short = CHAT | {"max_tokens": 2}

    def whole(path: str, body: dict, key: str = key) -> dict:
        with request(cluster.edge, path, body, key=key) as response:
            return json.load(response)

    for asked, served in [(None, "scale"), ("priority", "scale"), ("default", "default"), ("flex", "flex")]:
        assert {chunk["service_tier"] for chunk in ask(cluster.edge, short | {"service_tier": asked}, key=key).chunks} == {served}
    eventually("flex has cost half", lambda: cluster.json("usage", "--tenant", "acme")["cost"] == "7")
    assert whole("/v1/chat/completions", short | {"service_tier": "flex"})["service_tier"] == "flex"
    assert whole("/v1/responses", {"model": "m", "input": "north", "max_output_tokens": 16, "service_tier": "flex"})["service_tier"] == "flex"
    message = {"model": "m", "messages": CHAT["messages"], "max_tokens": 2, "service_tier": "standard_only"}
    assert whole("/v1/messages", message)["usage"]["service_tier"] == "standard"
    assert whole("/v1/chat/completions", short | {"service_tier": "gold"})["error"]["param"] == "service_tier"

    assert whole("/v1/chat/completions", short | {"service_tier": "flex"}, cluster.key).get("service_tier") is None
    eventually("others pay the whole price", lambda: cluster.json("usage", "--tenant", "all")["cost"] == "2")
    cluster.run("tenant", "set", "acme", "--requests-per-minute", 1)
    eventually("no tier lifts a limit", lambda: ask(cluster.edge, short | {"service_tier": "flex"}, key=key).status == 429)
