"""Engines that complete a greeting, and fail what clients really send."""

import json
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, eventually
from harness.cluster import replicas
from harness.engines import control
from harness.lora import RANK, write_adapter

from .test_adapters import add, refusal

LORA = ["--enable-lora", "--max-lora-rank", str(RANK), "--lora-target-modules", "o_proj"]
LONG = {"messages": [{"role": "user", "content": "word " * 480}], "max_tokens": 2}


def args(kind="sglang", **settings):
    return [*(LORA if kind == "sglang" else LORA[:3]), "--settings", json.dumps({"prefill": 0} | settings)]


def serve(cluster, count=1, kind="sglang", **settings):
    host = cluster.agent("n1", engine="sglang-imitation" if kind == "sglang" else "imitation")
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.deploy({"min": count, "max": count + 1}, {"kind": kind, "args": args(kind, **settings), "slots": 8})
    cluster.until(serving=count)
    return host


@pytest.mark.parametrize("fault, words", [pytest.param({"adapter_loads": "fail"}, "with the adapter ft:m:", marks=pytest.mark.short),
                                          ({"fails_over": 256}, "as long as those of clients"), ({"fails_transfers": True}, "a transfer")],
                         ids=["adapter", "length", "transfer"])
def test_new_flags_replace_no_replica_until_they_do_what_its_clients_ask(cluster: Cluster, fault: dict, words: str) -> None:
    serve(cluster)
    # It has no clients, and so finds every successor good.
    idle = cluster.join("e2", "us-east", "edge")
    idle.configure("edge", listen=f"{idle.address}:8080")
    idle.start("edge")
    tenant = cluster.tenant()
    model = add(cluster, tenant, write_adapter(cluster.directory / "otter"))["name"]

    def all_replicas():
        return [it for plan in cluster.json("plan", "explain") for region in plan["regions"] for it in region["replicas"]]

    def change(*options):
        old = {it["name"] for it in all_replicas()}
        cluster.run("deployment", "apply", "--model", "m", "--yes", *options)
        return old

    def until_replaced(old):
        eventually("they are replaced", lambda: all(it["name"] not in old and it["state"] == "serving" for it in all_replicas()), 90)
        eventually("it serves", lambda: cluster.ask(model, LONG, tenant.key).is_done)

    def is_told():
        assert cluster.ask(model, LONG, tenant.key).is_done
        return words in cluster.run("plan", "explain")

    until_replaced(change("--prefill-min", 1, "--prefill-max", 2) if "fails_transfers" in fault else set())
    old = change("--", *args(**fault))
    eventually("the plan says why", is_told)
    assert {it["name"] for it in all_replicas() if it["state"] == "serving"} == old
    until_replaced(change("--", *args(step=0.002)))


def test_a_replica_that_fails_only_long_prompts_is_replaced_for_one_tenant(cluster: Cluster) -> None:
    [(first, server)] = serve(cluster, kind="vllm").servers().items()
    assert cluster.ask("m", LONG).is_done
    control(server["addr"], fails_over=256)
    assert cluster.ask().is_done and not cluster.ask("m", LONG).is_done
    eventually("another serves", lambda: cluster.ask("m", LONG).is_done and first not in replicas(cluster.region()))


@pytest.mark.short
def test_bad_adapters_get_a_typed_error_and_end_few_engines(cluster: Cluster) -> None:
    host = serve(cluster, 5)
    engines = {it["pid"] for it in host.servers().values()}
    tenant = cluster.tenant()
    weights = write_adapter(cluster.directory / "diverged") / "adapter_model.safetensors"
    for number, words in (float("nan"), "NaN"), (float("inf"), "infinite"), (-1e6, "overflow"):
        weights.write_bytes(weights.read_bytes()[:-4] + struct.pack("<f", number))
        assert words in refusal(cluster, tenant, weights.parent)
    good, *wrong = (add(cluster, tenant, write_adapter(cluster.directory / f"a{width}", width), name=f"a{width}")["name"] for width in (0, 9, 10, 11))
    assert cluster.ask(good, LONG, tenant.key).is_done

    def crashes():
        return sum(log.read_text().count("SIGQUIT received") for log in host.root.rglob("*.log"))

    for name, expected in zip(wrong, [2, 4, 4]):
        errors = {cluster.ask(name, {"prompt": f"text {number}"}, tenant.key).error for number in range(4)}
        assert (errors, crashes()) == ({"adapter_unusable"}, expected)
    assert cluster.ask(good, LONG, tenant.key).is_done and cluster.ask().is_done
    assert engines & {it["pid"] for it in host.servers().values()}


def test_an_adapter_that_no_engine_loads_is_a_typed_error(cluster: Cluster) -> None:
    serve(cluster, 2, "vllm", adapter_loads="fail")
    tenant = cluster.tenant()
    response = cluster.ask(add(cluster, tenant, write_adapter(cluster.directory / "otter"))["name"], LONG, tenant.key)
    assert (response.status, response.error) == (400, "adapter_unusable")


def test_flags_with_which_an_engine_cannot_start_or_load_adapters_are_named(cluster: Cluster) -> None:
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.deploy({"max": 1}, {"kind": "sglang", "args": [*LORA, "--dp-size", "2"]})
    assert "set --dp-size 1" in refusal(cluster, cluster.tenant(), write_adapter(cluster.directory / "otter"))
    cluster.fails("without --lora-target-modules", "deployment", "apply", "--model", "m", "--yes", "--", *LORA[:3])


def test_the_first_test_goes_before_the_requests_that_have_woken_its_replica(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"max": 1}, {"args": args("vllm", step=0.1, slots=1), "slots": 8})
    eventually("it serves", lambda: cluster.ask("m", {"max_tokens": 1}).is_done)
    cluster.until(serving=0, starting=0, draining=0, seconds=120)
    with ThreadPoolExecutor() as pool:
        asked = [pool.submit(cluster.ask, "m", {"stream": False, "max_tokens": 300}) for _ in range(3)]
        cluster.until(serving=1)
        assert [it.result() for it in asked if it.done()] == []
        for server in host.servers().values():
            control(server["addr"], step=0)
