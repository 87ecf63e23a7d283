"""Kinds of hardware, shared GPUs, and GPUs that go from one model to another, with real agents and edges."""

import json
import threading
import tomllib
from pathlib import Path

import pytest
from harness import Clients, Cluster, eventually, throughout
from harness.accelerators import made_up_host
from harness.cluster import Host

from .test_versions import QUICKLY, chat, rollout, until, versions


def settings(**changed: object) -> list[str]:
    return ["--settings", json.dumps({"step": 0.01, "slots": 2} | changed)]


def deploy(cluster: Cluster, model: str, *options: object, args: list[object] = []) -> None:
    cluster.run("deployment", "set", model, "--engine", "vllm", "--regions", "us-east", "--slots", 2, *options, "--", *settings(), *args)


def plan(cluster: Cluster, model: str = "m") -> dict:
    return next((it for it in cluster.json("deployment", "explain") if it["model"] == model), {"regions": [], "limit": None})


def states(cluster: Cluster, model: str = "m") -> list[tuple[str | None, str]]:
    return [(it.get("hardware"), one["state"]) for it in plan(cluster, model)["regions"] for one in it["replicas"]]


def until_states(cluster: Cluster, model: str, *wanted: tuple[str | None, str]) -> None:
    eventually(f"{model} has {wanted}", lambda: states(cluster, model) == list(wanted), 90)


def environments(host: Host) -> list[dict[str, str]]:
    texts = [Path(f"/proc/{server['pid']}/environ").read_text() for server in host.servers().values()]
    return [dict(pair.split("=", 1) for pair in text.split("\0") if pair) for text in texts]


def with_spot(cluster: Cluster, *spot_args: str) -> Host:
    """The cheap kind needs the only host that has a GPU."""
    cluster.agent("dear")
    spot = cluster.agent("spot", gpus=2)
    deploy(cluster, "m", "--max", 0, "--price", 3, "--scale-down", "3s")
    cluster.run("deployment", "hardware", "m", "spot", "--gpus", 1, "--price", 1, "--", *spot_args)
    cluster.run("deployment", "set", "m", "--min", 1, "--max", 3, "--regions", "us-east")
    until_states(cluster, "m", ("spot", "serving"))
    return spot


def test_streams_outlive_the_loss_of_the_cheap_kind_and_its_return(cluster: Cluster) -> None:
    """The kinds compute different numbers, so no stream can be replayed on the other."""
    spot = with_spot(cluster, *settings(rounding=1))
    cluster.run("deployment", "set", "m", "--hold", "90s")
    cluster.run("model", "set", "m", "--stall-timeout", "60s")
    with Clients(cluster, 1, lambda: {"max_tokens": 200, "ignore_eos": True}) as clients:
        eventually("a stream has ended", lambda: clients.responses)
        cluster.show("deployment", "explain", "m")
        spot.kill()
        eventually("the other kind serves", lambda: (None, "serving") in states(cluster))
        assert "spot is preferred, but cannot grow" in cluster.show("deployment", "explain", "m")
        cluster.show("status")
        spot.start("region-agent")
        until_states(cluster, "m", ("spot", "serving"))
        cluster.show("deployment", "explain", "m")
    assert clients.resumed == 1


def test_a_cheap_kind_that_fails_long_prompts_replaces_nothing(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=2)
    deploy(cluster, "m", "--min", 1, "--max", 3, "--price", 3, "--scale-down", "3s", args=[*settings(prefill=0, context=8000)])
    until_states(cluster, "m", (None, "serving"))
    with Clients(cluster, 1, lambda: chat("north by east " * 600)) as clients:
        eventually("the prompts have been served", lambda: len(clients.responses) > 3)
        flawed = settings(prefill=0, context=8000, fails_over=500)
        cluster.run("deployment", "hardware", "m", "spot", "--gpus", 1, "--price", 1, "--", *flawed)
        cluster.until_said("a prompt as long as those of clients", "deployment", "explain", "m")
        throughout("the dear kind stays", lambda: (None, "serving") in states(cluster), 5)


@pytest.mark.parametrize("flaw, words", [(["--no-such-flag"], "does not start in us-east on unused"),
                                         (settings(step=0.0005, says="wrong"), "golden prompts are missed"), ([], None)])
def test_a_rollout_proves_its_version_on_a_kind_that_is_not_in_use(cluster: Cluster, flaw: list[str], words: str | None) -> None:
    cluster.agent("n1")
    deploy(cluster, "m", "--min", 1, "--max", 4, "--price", 1, args=[*settings(step=0.0005, says="right")])
    cluster.run("deployment", "hardware", "m", "unused", "--price", 3, "--", *(flaw or settings(step=0.005, says="right")))
    until_states(cluster, "m", (None, "serving"))
    cluster.run("model", "add", "m", "--name", "v2", "--engine", "vllm", "--", *settings(step=0.0005, says="right"))
    with Clients(cluster, 1, chat) as clients:
        cluster.run("rollout", "start", "m", "v2", "--steps", "50", "--golden", cluster.file({"golden": [{"prompt": "Which?", "expect": "right"}]}), *QUICKLY)
        until(cluster, 180, state="rolled-back" if words else "promoted")
    cluster.show("rollout", "status", "m")
    if words:
        assert words in rollout(cluster)["timeline"][-1]["text"] and "v2" not in versions(clients.responses)


@pytest.mark.short
def test_small_models_share_a_gpu_and_one_that_takes_more_is_charged(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=1)
    options = "--min", 1, "--max", 1, "--env", f"FAKE_GPUS={host.gpus}", "--gpu-share-mib"
    for model in "a", "b":
        deploy(cluster, model, *options, 20_000, args=["--load-seconds", 1])
    deploy(cluster, "greedy", *options, 10_000, args=["--takes-mib", 25_000])
    for model in "a", "b", "greedy":
        until_states(cluster, model, (None, "serving"))
        assert cluster.ask(model, {"max_tokens": 2}).is_done
    assert [server["starts"] for server in host.servers().values()] == [1, 1, 1], "each has started alone"
    cluster.until_said("it takes 25000 MiB of its GPU, and its share is 10000", "status")
    deploy(cluster, "late", *options, 20_000)
    cluster.until_said("no GPU has 20000 MiB left to share")
    cluster.show("node", "capacity")


def test_models_that_become_private_say_that_they_still_share(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    for model in "a", "b":
        deploy(cluster, model, "--min", 1, "--max", 2, "--gpu-share-mib", 10_000)
        until_states(cluster, model, (None, "serving"))
    cluster.tenant(name="own")
    cluster.run("model", "restrict", "a", "--tenants", "own")
    cluster.until_said("still shares a GPU with its former group", "status")
    cluster.agent("n2", gpus=1)
    eventually("it has moved", lambda: [it["on"] for it in plan(cluster, "a")["regions"][0]["replicas"]] == [["n2"]], 60)


def test_agents_stand_in_for_a_service_of_keda_that_fails(cluster: Cluster) -> None:
    cluster.agent("n1")
    engine = cluster.engine()
    placements = [{"region": "us-east", "price_per_hour": "3"},
                  {"region": "us-east", "hardware": "spot", "price_per_hour": "1", "scaler": {"kind": "keda"}}]
    cluster.apply({"model": [{"name": "m"}], "deployment": [{
        "model": "m", "engine": {"kind": "vllm", "args": settings(), "slots": 2, "start_seconds": 10}, "hardware": [{"name": "spot"}],
        "scaling": {"min": 1, "max": 3}, "placements": placements}]})
    cluster.until_server(cluster.add(engine.address, "--name", "service", "--region", "us-east"), state="serving")
    throughout("the dear kind is not needed", lambda: states(cluster) == [], 12)
    engine.control(error=[503, "no healthy upstream"])
    eventually("requests are served again", lambda: cluster.ask(body={"max_tokens": 2}).is_done and states(cluster) == [(None, "serving")], 90)


@pytest.mark.parametrize("hands_over", [pytest.param(False, marks=pytest.mark.short), True])
def test_a_model_at_zero_takes_a_gpu_and_cuts_no_stream(cluster: Cluster, hands_over: bool) -> None:
    host = cluster.agent("n1", gpus=2)
    deploy(cluster, "m", "--max", 1, "--gpus", 1, "--priority", 1)
    until_states(cluster, "m", (None, "standby"))
    deploy(cluster, "other", "--min", 2, "--max", 2, "--gpus", 1)
    until_states(cluster, "other", (None, "serving"), (None, "serving"))
    [other] = tomllib.loads(cluster.run("get", "deployment/other"))["deployment"]
    cluster.apply({"deployment": [other | {"scaling": other["scaling"] | {"min": 0, "drain_seconds": 1}}]})

    streams: list = []
    long = {"max_tokens": 900, "ignore_eos": True}
    threads = [threading.Thread(target=lambda: streams.append(cluster.ask("other", long))) for _ in range(4)]
    for thread in threads:
        thread.start()
    eventually("both replicas have streams", lambda: all(it["running"] for it in plan(cluster, "other")["regions"][0]["replicas"]))
    threads.append(threading.Thread(target=lambda: streams.append(cluster.ask(body={"max_tokens": 2}))))
    threads[-1].start()
    if hands_over:
        cluster.until_said("gives way to m", "deployment", "explain", "m")
        host.start("region-agent")
        cluster.until_said("the previous agent finishes its requests", "deployment", "explain", "other")
    for thread in threads:
        thread.join()
    assert [(it.is_done, it.resumed) for it in streams] == [(True, None)] * 5
    cluster.until_said("other gave way to m on us-east/n1")
    cluster.show("deployment", "explain", "other")


def test_engines_are_told_the_devices_of_their_vendor(cluster: Cluster) -> None:
    own = {"HIP_VISIBLE_DEVICES": "0,1", "RCCL_MSCCL_ENABLE": "0", "TPU_SKIP_MDS_QUERY": "1"}
    amd = made_up_host(cluster.directory / "amd", "mi300x", 2)
    mixed = cluster.agent("mixed", gpus=1, env=amd.env | own)
    tpus = cluster.agent("tpus", env=made_up_host(cluster.directory / "tpu", "v6e", 4).env | own)
    deploy(cluster, "m", "--min", 4, "--max", 4, "--gpus", 1)
    deploy(cluster, "rocm", "--min", 1, "--max", 2, "--gpus", 1, "--gpu-type", "MI300X")
    until_states(cluster, "m", (None, "serving"), (None, "serving"))
    until_states(cluster, "rocm", (None, "serving"))
    throughout("the second vendor and the other TPUs stay unused", lambda: len(states(cluster)) == 2, 2)
    cuda, rocm = environments(mixed)
    assert cuda["CUDA_VISIBLE_DEVICES"] == "0" and rocm["RCCL_MSCCL_ENABLE"] == "0"
    assert [name for name in rocm if name.endswith("_VISIBLE_DEVICES")] == ["ROCR_VISIBLE_DEVICES"]
    assert environments(tpus)[0]["TPU_SKIP_MDS_QUERY"] == "1"

    amd.set_uncorrected_errors(0, 1)
    eventually("the replica has moved", lambda: [it["ROCR_VISIBLE_DEVICES"] != rocm["ROCR_VISIBLE_DEVICES"]
                                                 for it in environments(mixed) if "ROCR_VISIBLE_DEVICES" in it] == [True])
    assert "memory" in cluster.show("node", "capacity")
