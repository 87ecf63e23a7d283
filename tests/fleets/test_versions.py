"""Rollouts, splits and fallback models."""

import collections
import json
import os
import uuid

import pytest
from harness import Clients, Cluster, Response, Sandbox, engines, eventually, kubernetes, tools

QUICKLY = ["--step-time", "1s", "--tolerance", "20"]
TOO_LONG = (400, "This model's maximum context length is 1024 tokens. However, you requested 2000 tokens.")
BROKEN = (500, "CUDA error: an illegal memory access was encountered")


def chat(opening: str | None = None, turns: int = 0, **more: object) -> dict:
    """By default, a new conversation."""
    later = [{"role": "assistant", "content": "Aye."}, {"role": "user", "content": "And then?"}] * turns
    return {"messages": [{"role": "user", "content": opening or uuid.uuid4().hex}, *later], "max_tokens": 8, "ignore_eos": True} | more


def server(cluster: Cluster, version: str | None, region: str = "us-east", model: str = "m") -> engines.Engine:
    engine, stated = cluster.engine(), ["--version", version] if version else []
    cluster.until_server(cluster.add(engine.address, "--region", region, "--model", f"{model}=m", *stated), state="serving")
    return engine


def rollout(cluster: Cluster, model: str = "m") -> dict:
    return cluster.json("rollout", "status", model)


def until(cluster: Cluster, seconds: int = 90, model: str = "m", **fields: object) -> None:
    def holds() -> bool:
        now = rollout(cluster, model)
        assert now["state"] in ("running", "paused", fields.get("state")), now
        return fields.items() <= now.items()

    eventually(f"the rollout has {fields}", holds, seconds)


def versions(answers: list[Response]) -> collections.Counter:
    assert all(one.is_done for one in answers), [(one.status, one.error) for one in answers if not one.is_done][:3]
    return collections.Counter(one.version for one in answers)


def billed(cluster: Cluster, requests: int, by: str = "version", *options: str) -> dict[str, dict]:
    eventually(f"{requests} requests are billed", lambda: cluster.json("usage", *options)["requests"] >= requests)
    usage = cluster.json("usage", "--by", by, *options)
    assert usage["requests"] == requests, usage
    return {row.get("version_name", row[by]): row for row in usage["by"]}


@pytest.mark.short
def test_a_failing_version_is_rolled_back_unnoticed(cluster: Cluster) -> None:
    server(cluster, "v1")
    cluster.run("model", "price", "m", "--input", "1", "--output", "1")
    new = server(cluster, "v2")
    assert "v2 of m, which gets no requests" in str(cluster.status()["findings"])
    cluster.run("rollout", "start", "m", "v2", "--steps", "25")
    until(cluster, percents={"us-east": 25})
    eventually("it waits for traffic", lambda: "has had no traffic" in rollout(cluster)["waits_for"])
    assert "in progress" in cluster.attempt("rollout", "start", "m", "v2").stderr, "its settings differ"
    assert "during a rollout" in cluster.attempt("deployment", "apply", "--model", "m", "--version", "v2").stderr

    eventually("the edge follows", lambda: cluster.ask(body=chat()).version == "v2")
    conversations = [{cluster.ask(body=chat(f"case {number}", turns)).version for turns in range(3)} for number in range(40)]
    assert all(len(seen) == 1 for seen in conversations) and 2 <= conversations.count({"v2"}) <= 20, conversations

    new.control(request_error=BROKEN)
    with Clients(cluster, 2, chat) as clients:
        until(cluster, state="rolled-back")
    cluster.show("rollout", "status", "m")
    assert "more attempts fail" in rollout(cluster)["timeline"][-1]["text"] and set(versions(clients.responses)) == {"v1"}
    assert any("other-version" in cluster.run("request", "explain", one.id) for one in clients.responses[:60])
    assert cluster.attempt("rollout", "status", "m", "--wait").returncode == 1
    assert all(row["cost"] != "0" for row in cluster.json("usage", "--by", "version")["by"]), "v2 has the price of v1"


def test_the_old_version_takes_over_from_one_that_hangs_or_is_full(cluster: Cluster) -> None:
    server(cluster, "v1")
    new = server(cluster, "v2")
    cluster.run("rollout", "start", "m", "v2", "--steps", "50")
    until(cluster, percents={"us-east": 50})
    eventually("both respond", lambda: len(versions([cluster.ask(body=chat()) for _ in range(8)])) == 2)

    def bad(measure: str) -> int:
        return sum(row["new_bad"] for row in rollout(cluster)["evidence"] if row["measure"] == measure)

    # After three failures in a row, the version gets only single trials.
    for fault, measure, count in [({"request_error": (429, "busy")}, "no-room", 5), ({"request_error": None, "hangs": True}, "failed", 3)]:
        new.control(**fault)
        with Clients(cluster, 3, lambda: chat(stream=False)):
            eventually(f"it counts as {measure}", lambda measure=measure, count=count: bad(measure) >= count)


@pytest.mark.short
def test_an_evaluation_comes_before_traffic_and_undo_goes_back(cluster: Cluster) -> None:
    for version, city in [(None, "Canberra"), ("worse", "Sydney"), ("v2", "CANBERRA")]:
        server(cluster, version).control(says=f"It is {city}.")
    cases = [{"messages": [{"role": "user", "content": f"Capital of Australia, n° {n}?"}], "expect": "Canberra" if n < 8 else "It is"} for n in range(12)]
    (file := cluster.directory / "cases.jsonl").write_bytes("".join(json.dumps(case, ensure_ascii=False) + "\r\n" for case in cases).encode("utf-16"))

    with Clients(cluster, 2, chat) as clients:
        cluster.run("rollout", "start", "m", "worse", "--eval", file, "--steps", "50", *QUICKLY)
        until(cluster, state="rolled-back")
    cluster.show("rollout", "status", "m")
    assert "worse" not in versions(clients.responses) and "evaluation" in rollout(cluster)["timeline"][-1]["text"]
    billed(cluster, len(clients.responses))

    with Clients(cluster, 2, chat):
        cluster.run("rollout", "start", "m", "v2", "--eval", file, "--steps", "50", *QUICKLY)
        until(cluster, state="promoted")
        cluster.run("rollout", "undo", "m")
        until(cluster, state="promoted")
        eventually("v2 serves no more", lambda: "v2" not in {cluster.ask(body=chat()).version for _ in range(20)})


def test_a_stream_is_resumed_on_its_own_version_or_not_at_all(cluster: Cluster) -> None:
    server(cluster, "v1")
    new = [server(cluster, "v2") for _ in range(2)]
    cluster.run("split", "set", "m", "v2=100")
    for engine in new:
        engine.control(step=0.02)

    def kill_its_server() -> None:
        for engine in [engine for engine in new if engine.running()] if next(once, False) else []:
            new.remove(engine)
            engine.kill()

    once = iter([True])
    answer = cluster.ask(body=chat(max_tokens=200), on_chunk=kill_its_server)
    assert (answer.version, answer.is_done, answer.resumed) == ("v2", True, "exact"), (answer.error, answer.resumed)
    eventually("the edge knows", lambda: [one["state"] for one in cluster.status()["servers"]].count("serving") == 2)
    once = iter([True])
    answer = cluster.ask(body=chat(max_tokens=500), on_chunk=kill_its_server)
    assert (answer.version, answer.error) == ("v2", "stream_interrupted"), (answer.version, answer.resumed)
    assert cluster.ask(body=chat()).version == "v1"


@pytest.mark.short
def test_shares_pins_and_shadows(cluster: Cluster) -> None:
    for region in "us-east", "eu-west":
        server(cluster, "v1", region)
    server(cluster, "v2")
    shadow = server(cluster, "v3")
    pinned, european = cluster.tenant(name="pinned").key, cluster.tenant("--regions", "eu-west", name="european").key
    cluster.run("split", "set", "m", "v2=50")
    cluster.run("split", "pin", "m", "pinned", "v2")
    cluster.run("split", "shadow", "m", "v3=100")
    cluster.show("split", "list")
    shadow.control()

    def ask(key: str | None, count: int) -> collections.Counter:
        return versions([cluster.ask(body=chat(), key=key) for _ in range(count)])

    assert ask(european, 20) == {"v1": 20} and not shadow.control(), "neither v2 nor v3 runs in its region"
    shared = ask(None, 60)
    assert 15 <= shared["v2"] <= 45 and ask(pinned, 20) == {"v2": 20}, shared
    copies = []
    eventually("all were copied", lambda: copies.extend(shadow.control()) or len(copies) == 80)
    usage = billed(cluster, 100)
    assert {name: row["requests"] for name, row in usage.items()} == {"v1": 20 + shared["v1"], "v2": 20 + shared["v2"]}

    cluster.run("split", "set", "m", "v2=50", "--by-tenant")
    assert len(ask(None, 20)) == 1
    cluster.run("split", "pin", "m", "european", "v2")
    assert cluster.ask(body=chat(), key=european).status == 503, "a pin does not give way"
    cluster.run("split", "remove", "m")
    assert ask(pinned, 5) == {"v1": 5}


@pytest.mark.short
def test_fallback_models_respond_at_their_own_price(cluster: Cluster) -> None:
    own, small, long = (server(cluster, None, model=name) for name in ["m", "small", "long"])
    server(cluster, None, "eu-west", "provider")
    for name, price in [("m", 1), ("small", 10), ("long", 100), ("provider", 1000)]:
        cluster.run("model", "price", name, "--input", 0, "--output", price * 1000)
    cluster.run("model", "set", "m", "--fallbacks", "small,provider", "--long-context", "long")
    key, american = cluster.tenant("--fallbacks", name="lenient").key, cluster.tenant("--fallbacks", "--regions", "us-east", name="american").key

    def model(key: str | None) -> str | int:
        answer = cluster.ask(body=chat(max_tokens=1), key=key)
        assert {chunk["model"] for chunk in answer.chunks} <= {answer.model or "m"}, answer
        return answer.model if answer.is_done else answer.status

    assert model(key) == "m"
    own.control(request_error=TOO_LONG)
    assert (model(key), model(None)) == ("long", 400)
    own.control(request_error=(400, "temperature must be non-negative"))
    assert model(key) == 400
    own.control(request_error=(500, "the template has failed"))
    assert model(key) == "small"
    own.kill()
    assert (model(key), model(None)) == ("small", 503)
    small.control(request_error=TOO_LONG)
    assert (model(key), model(american)) == ("provider", 503)
    small.kill()
    assert (model(key), model(american)) == ("provider", 503)
    costs = {name: row["cost"] for name, row in billed(cluster, 7, "model", "--tenant", "lenient").items()}
    assert costs == {"m": "0.001", "small": "0.02", "long": "0.1", "provider": "2"}, costs
    assert len(long.control()) == 1


def test_a_rollout_outlives_its_leader_and_stands_still_without_one(cluster: Cluster) -> None:
    cluster.add_two_voters()
    for version in None, "v2":
        server(cluster, version)
    cluster.run("freeze", "--reason", "INC-7")
    assert "INC-7" in cluster.attempt("rollout", "start", "m", "v2").stderr
    cluster.run("freeze", "--for", "1s")
    eventually("the freeze expires", lambda: not cluster.attempt("rollout", "start", "m", "v2", "--steps", "30,60", *QUICKLY).returncode)
    until(cluster, percents={"us-east": 30})
    voters = [cluster.hosts[name] for name in ["c1", "c2", "c3"]]
    for host in voters:
        host.kill("control-plane")
    with Clients(cluster, 2, chat) as clients:
        eventually("requests are served", lambda: len(clients.responses) > 200)
        assert 30 <= versions(clients.responses[:200])["v2"] <= 90
        for host in voters:
            host.start("control-plane")
        until(cluster, percents={"us-east": 60})
        cluster.leader().kill("control-plane")
        until(cluster, state="promoted")
    eventually("only v2 serves", lambda: {cluster.ask(body=chat()).version for _ in range(20)} == {"v2"})


def test_llama_cpp_in_a_sandbox(new_sandbox: Sandbox) -> None:
    """A good version and a bad one, whose context is too short for half of the prompts."""
    new_sandbox.export({"PATH": f"{tools.llama_server().parent}:{os.environ['PATH']}"})
    cluster = new_sandbox.start("--regions", "us-east,eu-west")
    flags = ["--threads", 1, "--parallel", 2, "--metrics"]
    cluster.run("model", "add", "m", tools.gguf(), "--name", "v1", "--engine", "llama.cpp", "--", *flags, "--ctx-size", 2048)
    for name, context in [("v2", 3072), ("short", 512)]:
        cluster.run("model", "add", "m", "--from", "v1", "--name", name, "--engine", "llama.cpp", "--", *flags, "--ctx-size", context)
    cluster.run("deployment", "apply", "--model", "m", "--version", "v1", "--regions", "us-east,eu-west", "--min", 2, "--max", 2, "--slots", 2)
    european = cluster.tenant("--regions", "eu-west", name="european").key
    for key in None, european:
        eventually("v1 serves", lambda key=key: cluster.ask(body=chat(), key=key).is_done)

    def mixed() -> dict:
        return chat(uuid.uuid4().hex + " tide" * (uuid.uuid4().int % 2) * 300)

    with Clients(cluster, 1, mixed) as clients, Clients(cluster, 1, mixed, european):
        cluster.run("rollout", "start", "m", "v2", "--steps", "25,50", *QUICKLY)
        until(cluster, 300, state="promoted")
        cluster.show("rollout", "status", "m")
        cluster.run("rollout", "start", "m", "short", "--steps", "25,50", *QUICKLY)
        until(cluster, 300, state="rolled-back")
        cluster.show("rollout", "status", "m")
        eventually("only v2 runs", lambda: len(cluster.json("plan", "explain")) == 1)
        cluster.show("model", "show", "m")
    assert {"v1", "v2", "short"} <= set(versions(clients.responses))


def test_llama_cpp_that_lists_its_model_and_completes_nothing(new_sandbox: Sandbox) -> None:
    new_sandbox.export({"PATH": f"{tools.llama_server().parent}:{os.environ['PATH']}"})
    cluster = new_sandbox.start("--regions", "us-east")
    cluster.run("model", "add", "m", tools.gguf(), "--name", "v1", "--engine", "llama.cpp", "--", "--threads", 1)
    cluster.run("model", "add", "m", "--from", "v1", "--name", "locked", "--engine", "llama.cpp", "--", "--threads", 1, "--api-key", "stray")
    cluster.run("deployment", "apply", "--model", "m", "--version", "v1", "--regions", "us-east", "--min", 1, "--max", 1)
    eventually("v1 serves", lambda: cluster.ask(body=chat()).is_done)
    with Clients(cluster, 1, chat) as clients:
        cluster.run("rollout", "start", "m", "locked")
        cluster.until_said("fails requests", "status")
        cluster.show("status")
        until(cluster, state="rolled-back")
        cluster.show("rollout", "status", "m")
    assert set(versions(clients.responses)) == {"v1"}


def test_a_version_that_never_starts_costs_nothing(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=2)
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    cluster.until(serving=1)
    cluster.run("model", "add", "m", "--name", "typo", "--engine", "vllm", "--", "--no-such-flag")
    with Clients(cluster, 1, chat):
        done = cluster.attempt("rollout", "start", "m", "typo", "--wait")
    assert done.returncode == 1 and "does not start in us-east" in done.stdout, done
    eventually("its GPU is free", lambda: cluster.json("capacity")["rows"][0]["free"] == 1)


@pytest.mark.isolated(needs=[kubernetes.install, engines.llama_cpp])
def test_pods_of_two_versions(new_cluster: Cluster) -> None:
    command = engines.llama_cpp()
    [program] = command.program
    with kubernetes.Cluster() as k8s:
        for name in "blue", "green":
            k8s.deployment(name, [program, *command.args, "--host", "0.0.0.0", "--port", 8000], [program.parents[1], tools.gguf()])
        cluster = new_cluster.start({"KUBECONFIG": str(k8s.kubeconfig)})
        scaler = {"kind": "kubernetes", "namespace": "default", "deployment": "blue", "port": 8000}
        cluster.deploy({"min": 2, "max": 2}, {"kind": "llama.cpp", "args": []}, {"us-east": {"scaler": scaler}})
        cluster.until(serving=2)
        cluster.run("model", "add", "m", "--name", "v2", "--engine", "llama.cpp", "--target", "green")
        with Clients(cluster, 2, chat):
            cluster.run("rollout", "start", "m", "v2", "--steps", "50", *QUICKLY)
            until(cluster, 180, state="promoted")
            green = set(k8s.pods("green"))
            eventually("the old pods are gone", lambda: not k8s.pods("blue"), 90)
        assert len(green) == 2 and set(k8s.pods("green")) == green
