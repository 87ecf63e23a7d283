"""Engines that complete a greeting, and fail what clients really send."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Clients, Cluster, eventually, throughout, tools
from harness.batches import Batches, line
from harness.cluster import replicas
from harness.engines import control
from harness.lora import RANK, write_adapter

from .test_adapters import add, refusal, save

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
                                          ({"fails_over": 256}, "as long as those of clients"), ({"fails_transfers": True}, "a transfer"),
                                          ({"adapter_loads": "hang"}, "too late")], ids=["adapter", "length", "transfer", "hang"])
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
        assert cluster.ask(model, LONG, tenant.key).is_done and cluster.ask("m", {"max_tokens": 1}).is_done
        return words in cluster.run("plan", "explain")

    until_replaced(change("--prefill-min", 1, "--prefill-max", 2) if "fails_transfers" in fault else set())
    old = change("--", *args(**fault))
    eventually("the plan says why", is_told, 90)
    assert {it["name"] for it in all_replicas() if it["state"] == "serving"} == old
    until_replaced(change("--", *args(step=0.002)))


@pytest.mark.parametrize("field, words", [("stream", "with a stream"), ("tools", "with tools")])
def test_a_successor_must_take_the_streams_and_tools_that_clients_send(cluster: Cluster, field: str, words: str) -> None:
    serve(cluster)
    [old] = replicas(cluster.region())
    body = LONG | {"stream": True, "tools": [{"type": "function", "function": {"name": "f"}}]}
    assert cluster.ask("m", body).is_done
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args(rejects_field=field))
    cluster.until_said(words, "plan", "explain")
    assert cluster.ask("m", body).is_done and old in replicas(cluster.region())
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args(step=0.002))
    eventually("a sound one replaces it", lambda: old not in replicas(cluster.region()), 90)


@pytest.mark.parametrize("fault, words", [({"adapter_loads": "fail"}, "with the adapter ft:m:"), ({"rejects_field": "tools"}, "with tools"),
                                          ({"rejects_field": "stream"}, "with a stream"), ({"fails_over": 256}, "a prompt of 1024 words")],
                         ids=["adapter", "tools", "stream", "length"])
def test_an_edge_that_restarts_during_a_change_still_tests_the_successor(cluster: Cluster, fault: dict, words: str) -> None:
    host = serve(cluster, kind="vllm")
    [old] = replicas(cluster.region())
    tenant = cluster.tenant()
    model = add(cluster, tenant, save(cluster, "otter"))["name"]
    eventually("the adapter serves", lambda: cluster.ask(model, LONG, tenant.key).is_done)
    cluster.hosts["c1"].kill("edge")
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args("vllm", **fault))
    eventually("the successor is up", lambda: [it["state"] for it in host.servers().values()] == ["serving"] * 2)
    # The adapter must look older than ten minutes, or the edge would try it by itself and so learn of it.
    cluster.env = tools.shifted_clock("+11m")
    cluster.hosts["c1"].start("edge")
    cluster.env = {}

    def is_told():
        assert cluster.ask("m", small).is_done
        return words in cluster.run("plan", "explain")

    small = {"max_tokens": 1, "stream": False}
    eventually("the edge is back", lambda: cluster.ask("m", small).is_done)
    eventually("the plan says why", is_told)
    assert old in replicas(cluster.region())
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args("vllm", step=0.002))
    eventually("a sound one replaces it", lambda: old not in replicas(cluster.region()), 90)


def test_a_replica_that_fails_only_long_prompts_is_replaced_for_one_tenant(cluster: Cluster) -> None:
    [(first, server)] = serve(cluster, kind="vllm").servers().items()
    assert cluster.ask("m", LONG).is_done
    control(server["addr"], fails_over=256)
    assert cluster.ask().is_done and not cluster.ask("m", LONG).is_done
    eventually("another serves", lambda: cluster.ask("m", LONG).is_done and first not in replicas(cluster.region()))


@pytest.mark.parametrize("fault, words", [({"says": "!!!!"}, "no word and no number"), ({"fails_over": 256}, "a prompt of 1024 words"),
                                          ({"says": "I cannot judge that"}, "with a call of the guard g")], ids=["text", "length", "guard"])
def test_without_clients_a_successor_must_respond_like_its_predecessor(cluster: Cluster, fault: dict, words: str) -> None:
    old = serve(cluster, kind="vllm", says="safe").servers().keys()
    if "guard" in words:
        cluster.run("guard", "set", "g", "--model", "m", "--speaks", "llama-guard")
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args("vllm", **fault))
    cluster.until_said(words, "plan", "explain")
    assert replicas(cluster.region()).keys() == old


def test_a_flaw_that_its_predecessor_has_too_holds_no_successor_back(cluster: Cluster) -> None:
    [old] = serve(cluster, kind="vllm", says="!", fails_over=256).servers()
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args("vllm", says="?", fails_over=256))
    eventually("it is replaced", lambda: old not in replicas(cluster.until(serving=1)))


def test_a_replica_that_is_much_slower_than_its_peers_is_replaced(cluster: Cluster) -> None:
    (slow, server), *others = serve(cluster, 3, "vllm", step=0.005).servers().items()
    control(server["addr"], step=0.05)
    with Clients(cluster, 5, {"max_tokens": 12}):
        eventually("it is replaced", lambda: slow not in replicas(cluster.region()))
    assert dict(others).keys() < replicas(cluster.region()).keys()
    assert "speed:  on cpu, each token takes" in cluster.run("plan", "explain")


def test_an_adapter_that_loads_slowly_everywhere_holds_no_change_up(cluster: Cluster) -> None:
    [old] = serve(cluster, kind="vllm", adapter_load_seconds=33).servers()
    tenant = cluster.tenant()
    model = add(cluster, tenant, save(cluster, "otter"))["name"]
    eventually("it serves", lambda: cluster.ask(model, LONG, tenant.key).is_done, 90)
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", *args("vllm", adapter_load_seconds=33, step=0.002))
    eventually("it is replaced", lambda: old not in replicas(cluster.region()), 90)


def test_the_built_in_engine_has_a_speed_too(cluster: Cluster) -> None:
    cluster.agent("n1")
    cluster.run("model", "add", "m", tools.MODEL / "house")
    cluster.run("deployment", "apply", "--model", "m", "--regions", "us-east", "--min", 2, "--max", 2, "--yes")
    cluster.until(serving=2)
    with Clients(cluster, 6, lambda: {"max_tokens": 12}):
        cluster.until_said("speed:  on cpu, each token takes", "plan", "explain")


@pytest.mark.parametrize("has_room", [True, False])
def test_a_fresh_replica_is_tried_if_all_requests_fail_and_there_is_room(cluster: Cluster, has_room: bool) -> None:
    [(first, server)] = serve(cluster, kind="vllm").servers().items()
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--max", 4 if has_room else 1)
    control(server["addr"], fails_over=256)
    if has_room:
        eventually("another serves", lambda: cluster.ask("m", LONG).is_done and first not in replicas(cluster.region()))
    else:
        eventually("the plan says so", lambda: not cluster.ask("m", LONG).is_done and "a fresh replica" in cluster.run("plan", "explain"))
        throughout("it stays", lambda: first in replicas(cluster.region()), 5)
    assert len(replicas(cluster.region())) == 1


def test_a_replica_can_be_tested_and_drained_by_its_name(cluster: Cluster) -> None:
    drained, stays = serve(cluster, 2, "vllm").servers()
    report = json.loads(cluster.attempt("node", "test", f"us-east/{drained}", "--json").stdout)
    assert (report["model"], report["checks"][0]["result"]) == ("m", "works")
    with Clients(cluster, 2):
        cluster.run("node", "drain", f"us-east/{drained}", "--wait")
        eventually("the drain ends with it", lambda: not cluster.status()["drains"])
    assert {drained, stays} & replicas(cluster.until(serving=2)).keys() == {stays}
    cluster.fails(drained, "node", "test", f"us-east/{drained}")


def test_prefill_replicas_of_sglang_pass_their_test_and_the_drain_of_the_last_is_an_outage(cluster: Cluster) -> None:
    cluster.agent("n1", engine="sglang-imitation")
    cluster.deploy({"min": 1, "max": 2}, {"kind": "sglang", "args": ["--load-seconds", "8", *args()], "slots": 8})
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--prefill-min", 2, "--prefill-max", 3)

    def prefill():
        return [name for plan in cluster.json("plan", "explain") if plan.get("role") == "prefill" for name in replicas(plan["regions"][0])]

    eventually("two serve", lambda: len(prefill()) == 2 and not any(it["is_outdated"] for it in cluster.region()["replicas"]), 90)
    first, second = prefill()
    assert [it for it in cluster.json("node", "test", f"us-east/{first}")["checks"] if it["fix"]] == []
    assert "nothing else serves" not in cluster.attempt("node", "drain", f"us-east/{first}").stderr
    eventually("its successor starts", lambda: prefill() == [second])
    assert "nothing else serves m," in cluster.attempt("node", "drain", f"us-east/{second}").stderr


@pytest.mark.parametrize("fault, status", [("fail", 400), ("errno", 503)])
def test_a_load_that_fails_for_a_moment_loses_no_line_of_a_batch(cluster: Cluster, fault: str, status: int) -> None:
    [server] = serve(cluster, kind="vllm", adapter_loads=fault).servers().values()
    tenant = cluster.tenant("--keep-files", "1d")
    model = add(cluster, tenant, save(cluster, "otter"))["name"]
    client = Batches(cluster.edge, tenant.key)
    eventually("the load fails", lambda: cluster.ask(model, LONG, tenant.key).status == status)

    def tries():
        return len(cluster.run("request", "list", "--model", model, "--last", 100).splitlines())

    before = tries()
    batch = client.create([line(1, {"model": model})])
    eventually("the line is tried", lambda: tries() > before)
    control(server["addr"], adapter_loads="work")
    done = client.until(batch)
    assert client.results(done).keys() == {"1"}, str(client.results(done, "error"))


def test_a_batch_waits_only_once_for_an_adapter_that_does_not_load(cluster: Cluster) -> None:
    serve(cluster, kind="vllm", adapter_loads="fail")
    tenant = cluster.tenant("--keep-files", "1d")
    model = add(cluster, tenant, save(cluster, "otter"))["name"]
    client = Batches(cluster.edge, tenant.key)
    batch = client.create([line(number, {"model": model}) for number in range(300)])
    eventually("all lines fail", lambda: client.call("GET", f"batches/{batch}")["request_counts"]["failed"] == 300, 90)


def test_flags_with_which_an_engine_cannot_start_or_load_adapters_are_named(cluster: Cluster) -> None:
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.deploy({"max": 1}, {"kind": "sglang", "args": [*LORA, "--dp-size", "2"]})
    assert "set --dp-size 1" in refusal(cluster, cluster.tenant(), write_adapter(cluster.directory / "otter"))
    cluster.fails("without --lora-target-modules", "deployment", "apply", "--model", "m", "--yes", "--", *LORA[:3])
    warned = cluster.attempt("model", "add", "m", tools.gguf(), "--engine", "sglang@9.9", "--", *LORA, "--dp-size", 2)
    assert warned.returncode == 0 and "does not know the release 9.9" in warned.stderr and "set --dp-size 1" in warned.stderr, warned.stderr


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


@pytest.mark.short
def test_a_restart_replaces_all_replicas_once_and_fails_no_request(cluster: Cluster) -> None:
    serve(cluster, count=2, kind="vllm")
    old, file = set(replicas(cluster.region())), cluster.run("get", "deployment/m")
    with Clients(cluster, 2):
        cluster.run("deployment", "restart", "m")
        eventually("all are new", lambda: not old & set(replicas(cluster.region())), 90)
        cluster.until(serving=2)
    assert "restarts" not in cluster.run("apply", "-f", cluster.file(file), "--yes")
