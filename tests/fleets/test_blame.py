"""Whom edges blame when engines crash, what they suspend, and how an operator ends that."""

import secrets
import struct
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, ask, eventually, throughout
from harness.lora import write_adapter

from .test_adapters import add, refusal
from .test_successors import LONG, args, serve


def crashes(host):
    return sum(log.read_text().count("SIGQUIT received") for log in host.root.rglob("*.log"))


def states(cluster):
    return {it["name"]: it["state"] for it in cluster.json("adapter", "list")}


def suspended(cluster):
    return [(it["kind"], it["tenant"]) for it in cluster.json("suspension", "list")["suspensions"] if it["kind"] != "request"]


@pytest.mark.short
def test_bad_adapters_are_found_when_they_are_added_and_end_few_engines(cluster: Cluster) -> None:
    host = serve(cluster, 5)
    tenant = cluster.tenant()
    weights = write_adapter(cluster.directory / "diverged") / "adapter_model.safetensors"
    for number, words in (float("nan"), "NaN"), (float("inf"), "infinite"), (-1e6, "overflow"):
        weights.write_bytes(weights.read_bytes()[:-4] + struct.pack("<f", number))
        assert words in refusal(cluster, tenant, weights.parent)
    good = add(cluster, tenant, write_adapter(cluster.directory / "good"))["name"]
    eventually("it was loaded without a client", lambda: states(cluster) == {good: "ready"})
    assert cluster.ask(good, LONG, tenant.key).is_done
    for width, expected in (9, 2), (10, 4), (11, 4):
        name = add(cluster, tenant, write_adapter(cluster.directory / f"a{width}", width), name=f"a{width}")["name"]
        eventually("it is suspended", lambda name=name: states(cluster)[name] == "suspended")
        assert (cluster.ask(name, LONG, tenant.key).error, crashes(host)) == ("adapter_unusable", expected)
    assert cluster.ask(good, LONG, tenant.key).is_done and cluster.ask().is_done


@pytest.mark.parametrize("count, most", [(1, 2), (50, 4)])
def test_a_burst_for_bad_adapters_ends_no_more_engines(cluster: Cluster, count: int, most: int) -> None:
    host = serve(cluster, 6)
    # So that nothing is tried before the burst.
    tenant = cluster.tenant("--regions", "eu-west")
    names = [add(cluster, tenant, write_adapter(cluster.directory / f"a{it}", 9), "--in-place", name=f"a{it}")["name"] for it in range(count)]
    cluster.run("tenant", "set", tenant.name, "--regions", "us-east")
    with ThreadPoolExecutor(50) as pool:
        errors = set(pool.map(lambda it: cluster.ask(names[it % count], {"prompt": f"text {it}"}, tenant.key).error, range(50)))
    assert "adapter_unusable" in errors and None not in errors and crashes(host) == most


def test_an_adapter_that_no_engine_loads_has_failed(cluster: Cluster) -> None:
    serve(cluster, 2, "vllm", adapter_loads="fail")
    tenant = cluster.tenant()
    name = add(cluster, tenant, write_adapter(cluster.directory / "otter"))["name"]
    cluster.until_said("load_lora_adapter with status", "adapter", "list")
    response = cluster.ask(name, LONG, tenant.key)
    assert (response.status, response.error, states(cluster)) == (400, "adapter_unusable", {name: "failed"})


@pytest.mark.short
def test_a_tenant_whose_prompts_crash_engines_is_suspended_at_all_edges_until_that_is_lifted(cluster: Cluster) -> None:
    host = serve(cluster, 5, dies_of=("kraken", 0))
    tenant = cluster.tenant()
    errors = {cluster.ask("m", {"prompt": f"kraken {number}"}, tenant.key).error for number in range(6)}
    assert (errors, crashes(host), suspended(cluster)) == ({"request_crashes_engines"}, 4, [("tenant", tenant.name)])
    new = cluster.join("e2", "us-east", "edge")
    new.configure("edge", listen=f"{new.address}:8080")
    new.start("edge")

    def errors_of(key):
        return {ask(edge, LONG | {"model": "m"}, key=key).error for edge in (cluster.edge, f"{new.address}:8080")}

    eventually("a new edge knows it", lambda: errors_of(tenant.key) == {"request_crashes_engines"} and errors_of(cluster.key) == {None})
    cluster.until_said("use of the model is suspended", "doctor")
    assert not cluster.json("suspension", "lift", "--tenant", "nobody")["suspensions"] and suspended(cluster)
    cluster.run("suspension", "lift", "--tenant", tenant.name)
    assert errors_of(tenant.key) == {None} and not cluster.json("suspension", "list")["suspensions"]


def test_a_request_that_was_at_both_crashes_of_another_tenant_is_not_rejected(cluster: Cluster) -> None:
    host = serve(cluster, 3, dies_of=("kraken", 0), step=0.05)
    tenant = cluster.tenant()
    with ThreadPoolExecutor(6) as pool:
        innocent = [pool.submit(cluster.ask, "m", {"prompt": f"tide {it}", "stream": False, "max_tokens": 60}) for it in range(6)]
        eventually("all run", lambda: sum(it["running"] for it in host.servers().values()) == 6)
        assert cluster.ask("m", {"prompt": "kraken"}, tenant.key).error == "request_crashes_engines"
    assert {it.result().error for it in innocent} == {None}
    assert {it["tenant"] for it in cluster.json("suspension", "list")["suspensions"]} == {tenant.name}


@pytest.mark.parametrize("tokens", [0, 20])
def test_two_culprits_beside_a_busy_tenant_are_suspended_and_it_is_never_rejected(cluster: Cluster, tokens: int) -> None:
    host = serve(cluster, 3, dies_of=("kraken", tokens), step=0.05)
    culprits = [cluster.tenant(), cluster.tenant()]
    is_over = threading.Event()
    errors = Counter()

    def error_of(text, key=None):
        return cluster.ask("m", {"prompt": f"{secrets.token_hex(4)} {text}", "stream": False, "max_tokens": 40}, key).error

    def keep_busy():
        while not is_over.wait(0.1):
            errors[error_of("tide")] += 1

    with ThreadPoolExecutor(10) as pool:
        clients = [pool.submit(keep_busy) for _ in range(10)]
        try:
            for tenant in culprits * 3:
                cluster.until(serving=3)
                before = errors[None]
                eventually("all engines are busy again", lambda before=before: errors[None] >= before + 10)
                error_of("kraken", tenant.key)
        finally:
            is_over.set()
    for client in clients:
        client.result()
    print(f"{crashes(host)} crashes; the busy tenant got {errors}")
    assert not errors.keys() & {"request_crashes_engines", "rejected_by_server"}
    assert set(suspended(cluster)) == {("tenant", it.name) for it in culprits}


def deploy_v1_and_add_a_fragile_v2(cluster, count):
    host = cluster.agent("n1", engine="sglang-imitation")
    (base := cluster.directory / "base").mkdir()
    (base / "config.json").write_text("{}")
    (base / "model.safetensors").write_text("1")
    for version, settings in ("v1", {}), ("v2", {"dies_of": ("kraken", 0)}):
        cluster.run("model", "add", "m", base, "--name", version, "--engine", "sglang", "--", *args(says=version, **settings))
    cluster.run("deployment", "apply", "--model", "m", "--version", "v1", "--regions", "us-east", "--min", count, "--max", 2 * count, "--yes")
    return host


def test_an_adapter_that_crashes_one_version_stays_on_the_other_also_at_a_new_edge(cluster: Cluster) -> None:
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    deploy_v1_and_add_a_fragile_v2(cluster, 2)
    tenant = cluster.tenant()
    model = add(cluster, tenant, write_adapter(cluster.directory / "otter"))["name"]
    eventually("it serves", lambda: cluster.ask(model, LONG, tenant.key).is_done)
    cluster.run("split", "set", "m", "v2=99")

    def is_suspended():
        cluster.ask(model, {"prompt": f"kraken {secrets.token_hex(4)}", "max_tokens": 2}, tenant.key)
        return ("adapter", tenant.name) in suspended(cluster)

    eventually("it is suspended", is_suspended, 90)
    cluster.run("split", "remove", "m")
    eventually("the first version serves it", lambda: cluster.ask(model, LONG, tenant.key).is_done)
    new = cluster.join("e2", "us-east", "edge")
    new.configure("edge", listen=f"{new.address}:8080")
    new.start("edge")
    eventually("a new edge serves", lambda: ask(f"{new.address}:8080", LONG, key=cluster.key).is_done)
    # A first request for the adapter would make it known there, so it must come after the news of the crashes.
    throughout("it stays suspended", lambda: ("adapter", tenant.name) in suspended(cluster), 4)
    assert ask(f"{new.address}:8080", LONG | {"model": model}, key=tenant.key).is_done


def test_a_version_that_crashes_for_several_tenants_is_avoided_unless_it_is_the_last(cluster: Cluster) -> None:
    host = deploy_v1_and_add_a_fragile_v2(cluster, 1)
    cluster.run("split", "set", "m", "v2=99")

    def served_by(text, key=None):
        return "v2" if "v2" in str(cluster.ask("m", {"messages": [{"role": "user", "content": text}], "max_tokens": 2, "stream": False}, key).chunks) else "v1"

    for number in range(3):
        assert not suspended(cluster)
        tenant = cluster.tenant()
        eventually("it crashes", lambda it=tenant, number=number: served_by(f"kraken {secrets.token_hex(4)}", it.key) and crashes(host) > number)
    eventually("it is blamed", lambda: suspended(cluster) == [("version", None)])
    eventually("its engine is back", lambda: all(it["state"] == "serving" for it in host.servers().values()))
    throughout("it is avoided", lambda: served_by(secrets.token_hex(4)) == "v1", 3)
    cluster.run("split", "remove", "m")
    cluster.run("deployment", "apply", "--model", "m", "--version", "v2", "--yes")
    eventually("it serves", lambda: served_by("tide") == "v2")


def test_streams_that_crash_engines_and_cannot_be_resumed_count_too(cluster: Cluster) -> None:
    host = serve(cluster, 3, dies_of=("kraken", 3), step=0.02)
    tenant = cluster.tenant("--resume", "off")
    for number in range(4):
        cluster.until(serving=3)
        assert cluster.ask("m", {"prompt": f"kraken {number}"}, tenant.key).error == "stream_interrupted"
    eventually("it is suspended", lambda: (crashes(host), suspended(cluster)) == (4, [("tenant", tenant.name)]))
