"""Batches with bad input, and with all that applies to other requests: limits, guards, regions, rollouts and scaling."""

import json
import signal

import pytest
from harness import Cluster, Sandbox, eventually, throughout
from harness.batches import CHAT, Batches, customer, line, tokens
from harness.issuer import Issuer
from harness.processes import send
from harness.web import metric


def batch_from(api, content):
    return api.call("POST", "batches", {"input_file_id": api.upload(content)["id"], "endpoint": CHAT, "completion_window": "24h"})["id"]


def codes(errors):
    return {one["response"]["body"]["error"]["code"] for one in errors.values()}


def test_each_spelling_of_a_file_gives_the_same_results_or_an_error_with_its_line(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    _, api = customer(sandbox)
    # Only a line feed ends a line, though Python's `splitlines` knows more.
    names = ["café", "../東京\u2028\x85🧭", 'a "b"\n']
    lines = [json.dumps(json.loads(line(name, {"temperature": 0})), ensure_ascii=False) for name in names]
    plain = "\n".join(lines)
    same = [plain, "".join(f"{json.dumps(json.loads(text))}\n" for text in lines), "\ufeff" + "\r\n".join(lines) + "\r\n", "\n \n" + "\t\n\n\ufeff".join(lines) + "\n\n"]
    outputs = [api.results(api.until(batch)) for batch in [batch_from(api, text.encode()) for text in same]]
    said = [{name: one["response"]["body"]["choices"] for name, one in output.items()} for output in outputs]
    assert said == said[:1] * len(same) and said[0].keys() == set(names)

    def second(text):
        return f"{lines[2]}\n{text}\n".encode()

    faulty = {
        b"": (None, "empty_file"),
        b"\xef\xbb\xbf\r\n": (None, "empty_file"),
        plain.encode("utf-16"): (1, "invalid_json_line"),
        f"{lines[2]}\n{lines[0]}".encode("cp1252"): (2, "invalid_json_line"),
        second(line(1)).replace(b"is 1", b"is \xff"): (2, "invalid_json_line"),
        "\r".join(lines).encode(): (1, "invalid_json_line"),
        f"[{','.join(lines)}]".encode(): (1, "invalid_json_line"),
        second(json.dumps(json.loads(line(1)), indent=1)): (2, "invalid_json_line"),
        second(line(1)[:-1]): (2, "invalid_json_line"),
        second(line(1, {"stream": True})): (2, "invalid_value"),
        second(line(1, {"model": None})): (2, "missing_required_parameter"),
        second(line(1, {"user": "x" * (199 << 20)})): (2, "line_too_long"),
        "\n".join(map(line, range(50_001))).encode(): (50_001, "too_many_lines"),
    }
    found = [api.until(batch_from(api, content), "failed")["errors"]["data"][0] for content in faulty]
    assert [(fault["line"], fault["code"]) for fault in found] == [*faulty.values()], found
    assert len(api.until(batch_from(api, b"x\n" * 1000), "failed")["errors"]["data"]) == 100


@pytest.mark.short
def test_lines_have_their_guards_price_and_budget(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0, slots=4).address]})
    sandbox.apply({"guard": [{"name": "g", "patterns": [r"ACME-\d{6}"]}]})
    # One unit for each token of a completion, and half as much in a batch.
    sandbox.run("model", "price", "m", "--input", "0", "--output", "1000000")
    sandbox.run("model", "set", "m", "--batch-price", "50")
    tenant, api = customer(sandbox, "--guards", "g", "--budget-per-month", "400")
    batch = api.until(api.create([*(line(number, {"ignore_eos": True}) for number in range(10)), line("ACME-123456")]))
    assert (len(api.results(batch)), [*api.results(batch, "error")]) == (10, ["ACME-123456"])
    eventually("it is billed", lambda: sandbox.billed(tenant)[1] == 80)
    assert sandbox.json("usage", "--tenant", tenant)["cost"] == "40"

    batch = api.until(api.create(line(number, {"ignore_eos": True}) for number in range(300)))
    assert codes(api.results(batch, "error")) == {"insufficient_quota"} and 80 <= batch["request_counts"]["completed"] <= 90


def test_lines_wait_for_the_daily_tokens_of_their_subject(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    (tenant, _), issuer = customer(sandbox), sandbox.enter_context(Issuer())
    issuer.admit(sandbox, tenant, "--tokens-per-day", 400, "--requests-per-minute", 10_000)
    ann, bob = (Batches(sandbox.edge, issuer.token(sub=subject)) for subject in ("ann", "bob"))
    batch = ann.create(map(line, range(100)))
    assert len(bob.results(bob.until(bob.create(map(line, range(3)))))) == 3
    sandbox.until_said("per day", "batch", "show", batch)
    throughout("it waits", lambda: 0 < ann.completed(batch) <= 25)
    ann.call("POST", f"batches/{batch}/cancel")
    assert ann.until(batch, "cancelled")["usage"]["total_tokens"] <= 400


@pytest.mark.short
def test_regions_that_are_narrowed_in_mid_batch_get_no_more_lines(cluster: Cluster) -> None:
    engines = {region: cluster.engine(step=0.05, slots=4) for region in ("us-east", "eu-west")}
    for region, engine in engines.items():
        cluster.until_server(cluster.add(engine.address, "--region", region), state="serving")
    tenant, api = customer(cluster)
    batch = api.create(line(f"private-{number}") for number in range(5000))
    eventually("both regions run lines", lambda: all([engine.control() for engine in engines.values()]))

    def goes_on_without(region):
        before = [engines[region].control(), api.completed(batch)][1]
        eventually("it goes on", lambda: api.completed(batch) > before + 20)
        return not engines[region].control()

    cluster.run("tenant", "set", tenant, "--regions", "us-east", "--yes")
    eventually("eu-west gets none", lambda: goes_on_without("eu-west"), 15)
    cluster.run("tenant", "set", tenant, "--regions", "eu-west", "--yes")
    eventually("the edge has given it up", lambda: metric(f"{cluster.hosts['c1'].address}:9101", "rhumb_edge_batches") == 0)
    cluster.run("store", "erase", tenant, "--yes")
    eventually("the store of us-east has no prompts", lambda: not any(
        file.is_file() and b"private-" in file.read_bytes() for file in cluster.hosts["c1"].root.rglob("*")), 30)


def test_lines_name_their_version_in_a_rollout(cluster: Cluster) -> None:
    engines = {version: cluster.engine(step=0.02, slots=4) for version in ("v1", "v2")}
    for version, engine in engines.items():
        cluster.until_server(cluster.add(engine.address, "--region", "us-east", "--model", "m=m", "--version", version), state="serving")
    _, api = customer(cluster)
    batch = api.create(map(line, range(400)))
    eventually("it has begun", lambda: api.completed(batch))
    cluster.run("rollout", "start", "m", "v2", "--steps", "50")
    results = api.results(api.until(batch))
    for version, engine in engines.items():
        asked = {request["messages"][0]["content"] for request in engine.control() if "messages" in request}
        named = {f"What is {name}?" for name, one in results.items() if one["response"]["rhumb_version"] == version}
        assert named and named <= asked, version
    assert len(results) == 400


def test_a_batch_wakes_one_replica_which_goes_away_afterwards(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=3)
    cluster.deploy({"max": 3}, gpus=1)
    cluster.until(serving=0, starting=0)
    _, api = customer(cluster)
    batch = api.create(line(number, {"max_tokens": 50, "ignore_eos": True}) for number in range(80))

    def has_ended():
        plan = cluster.region()
        assert plan["serving"] + plan["starting"] <= 1, plan
        return api.call("GET", f"batches/{batch}")["status"] == "completed"

    eventually("it has ended", has_ended, 120)
    assert api.completed(batch) == 80
    cluster.until(serving=0, draining=0)


def test_a_batch_that_would_be_late_gets_replicas_only_if_its_tenant_may_scale(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=3)
    cluster.deploy({"max": 3}, gpus=1)
    tenant, api = customer(cluster)
    # One replica would need 35 hours.
    batch = api.create(line(number, {"max_tokens": 500, "ignore_eos": True}) for number in range(50_000))
    eventually("it has begun", lambda: api.completed(batch) > 2)
    throughout("one replica is wanted", lambda: cluster.region()["wanted"] == 1, 8)
    cluster.run("tenant", "set", tenant, "--scale-for-batches")
    cluster.until(serving=3, seconds=120)


def test_an_edge_that_shuts_down_hands_its_batch_over(cluster: Cluster) -> None:
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.until_server(cluster.add(cluster.engine(step=0.02, slots=8).address, "--region", "us-east"), state="serving")
    tenant, api = customer(cluster)
    batch = api.create(map(line, range(600)))
    eventually("it has begun", lambda: api.completed(batch))
    other, edge = cluster.join("e2", "us-east", "edge"), cluster.hosts["c1"].processes["edge"]
    other.configure("edge", listen=(address := f"{other.address}:8080"))
    other.start("edge")
    send(signal.SIGTERM, [edge.pid])
    assert edge.child.wait(60) == 0
    api = Batches(address, api.key)
    eventually("the other edge knows the tenant", lambda: api.send("GET", "files")[0] == 200)
    results = api.results(api.until(batch))
    assert len(results) == 600 and metric(f"{other.address}:9101", "rhumb_edge_batch_lines_total")
    assert metric(f"{other.address}:9101", "rhumb_edge_batch_takeovers_total") == 0, "it has not waited for a silence"
    eventually("the ledger equals the output", lambda: cluster.billed(tenant) == tokens(results))
