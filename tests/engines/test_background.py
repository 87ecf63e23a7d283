"""Background responses: each has one stream of events and one bill, whatever dies."""

import contextlib
import http.client
import json
import random
import signal
import time
from argparse import Namespace

import pytest
from harness import Cluster, Sandbox, eventually, request, throughout
from harness.batches import Batches
from harness.issuer import Issuer
from harness.processes import send
from harness.web import metric


def question(tokens, **more):
    return {"model": "m", "input": "What is Rhumb?", "max_output_tokens": tokens, "ignore_eos": True, "temperature": 0} | more


def text(response):
    return "".join(part["text"] for item in response["output"] for part in item["content"])


def usage(response):
    return [response["usage"]["input_tokens"], response["usage"]["output_tokens"]]


def said(events):
    assert [event["sequence_number"] for event in events] == [*range(len(events))]
    return "".join(event["delta"] for event in events if event["type"] == "response.output_text.delta")


class Responses(Batches):
    def begin(self, tokens, **more):
        return self.call("POST", "responses", question(tokens, background=True, **more))

    def events(self, path, body=None):
        with request(self.edge, f"/v1/{path}", body, key=self.key) as response:
            assert response.status == 200, response.read()
            yield from (json.loads(line[6:]) for line in response if line.startswith(b"data: "))

    def after(self, name, number=None):
        return self.events(f"responses/{name}?stream=true" + ("" if number is None else f"&starting_after={number}"))

    def ended(self, name):
        return eventually(f"{name} has ended", lambda: (it := self.call("GET", f"responses/{name}"))["status"] not in ("queued", "in_progress") and it)


def customer(rhumb, *options):
    tenant = rhumb.tenant("--keep-files", "1d", *options)
    return tenant.name, Responses(rhumb.edge, tenant.key)


def two_edges(cluster):
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    hosts = [cluster.hosts["c1"], second := cluster.join("e2", "us-east", "edge")]
    second.configure("edge", listen=f"{second.address}:8080")
    second.start("edge")
    tenant, api = customer(cluster)
    clients = {host: Responses(f"{host.address}:8080", api.key) for host in hosts}
    eventually("both edges serve", lambda: all(one.send("POST", "responses", json.dumps(question(1)).encode())[0] == 200 for one in clients.values()), 300)
    return tenant, clients


def runs(host):
    return metric(f"{host.address}:9101", "rhumb_edge_background_responses")


@pytest.mark.short
def test_a_response_outlives_its_client_and_is_billed_once(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0.01).address]})
    (tenant, api), (_, other) = customer(sandbox), customer(sandbox)
    expected = other.call("POST", "responses", question(60))
    assert Responses(sandbox.edge, sandbox.key).begin(1) == "unsupported_parameter"
    assert [api.begin(1, model="missing"), api.begin(1, background_options={"completion_window": "1s"})] == ["model_not_found", "invalid_value"]

    first = [event for _, event in zip(range(6), api.events("responses", question(60, background=True, stream=True)))]
    assert [(it["type"], it["response"]["status"]) for it in first[:3]] == [
        ("response.created", "queued"), ("response.queued", "queued"), ("response.in_progress", "in_progress")]
    events = [*first, *api.after(name := first[0]["response"]["id"], 5)]
    whole = api.call("GET", f"responses/{name}")
    assert whole == events[-1]["response"] and whole["background"] and (said(events), usage(whole)) == (text(expected), usage(expected))
    assert all([*api.after(name, number)] == events[number + 1:] for number in (0, 1, 30, len(events) - 2, len(events), 2**64 - 1))
    assert api.call("POST", f"responses/{name}/cancel") == whole and api.call("GET", f"responses/{name}?stream=true&starting_after=x") == "invalid_value"
    assert [other.call(method, f"responses/{name}") for method in ("GET", "DELETE")] == ["not_found"] * 2

    more = {"previous_response_id": name, "input": "Go on."}
    later = [api.ended(api.begin(5, background_options={"completion_window": "2h"}, **more)["id"]), api.call("POST", "responses", question(5, **more))]
    assert text(later[0]) == text(later[1]) != text(api.call("POST", "responses", question(5, input="Go on.")))
    assert other.call("POST", "responses", question(5, **more)) == "unsupported_parameter"

    stream = api.events("responses", question(900, background=True, stream=True, input="a secret"))
    events = [event for _, event in zip(range(10), stream)]
    assert api.call("POST", f"responses/{(name := events[0]['response']['id'])}/cancel")["status"] == "cancelled"
    events += stream
    assert events[-1]["type"] == "response.incomplete" and events[-1]["response"]["status"] == "cancelled" and text(events[-1]["response"]) == said(events) and sandbox.files_with("a secret")
    assert api.call("DELETE", f"responses/{name}")["deleted"] and not sandbox.files_with("a secret")

    def modes():
        return {it["mode"]: it for it in sandbox.json("usage", "--tenant", tenant, "--by", "mode")["by"]}

    eventually("each has one record", lambda: sandbox.attempt("usage", "--tenant", tenant).returncode == 0 and sum(it["requests"] for it in modes().values()) == 5)
    assert modes()["batch"]["completion_tokens"] == 5 and 70 < modes()["online"]["completion_tokens"] < 70 + 900


def test_a_response_waits_for_its_limits_and_for_its_only_engine(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [(engine := sandbox.engine(step=0.01)).address]})
    tenant, api = customer(sandbox, "--concurrent-requests", "1")
    expected = api.call("POST", "responses", question(300))
    names = [api.begin(300)["id"] for _ in range(2)]
    eventually("one has begun", lambda: sorted(api.call("GET", f"responses/{it}")["status"] for it in names) == ["in_progress", "queued"])
    engine.kill()
    eventually("its try has failed", lambda: sandbox.metric("streams_broken_total"))
    engine.start()
    assert [said([*api.after(name)]) for name in names] == [text(expected)] * 2
    eventually("each is billed once", lambda: sandbox.billed(tenant) == [3 * count for count in usage(expected)])


@pytest.mark.short
def test_a_deleted_response_does_not_come_back_from_the_cache(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    _, api = customer(sandbox, "--cache", "10m")

    def status() -> str:
        with request(sandbox.edge, "/v1/responses", question(8), key=api.key) as response:
            return response.getheader("cache-status")

    name = api.call("POST", "responses", question(8, background=True))["id"]
    api.ended(name)
    assert status() == "rhumb; hit"
    assert api.call("DELETE", f"responses/{name}")["deleted"]
    assert status() == "rhumb; fwd=miss"


def test_a_response_keeps_to_the_limits_of_its_subject_and_to_its_cache_control(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [(engine := sandbox.engine(step=0)).address]})
    (tenant, api), issuer = customer(sandbox, "--cache", "10m"), sandbox.enter_context(Issuer())
    for header, calls in ("", 1), ("", 0), ("no-cache", 1):
        engine.control()
        with request(sandbox.edge, "/v1/responses", question(8, background=True), {"cache-control": header}, key=api.key) as response:
            api.ended(json.load(response)["id"])
        assert len(engine.control()) == calls
    issuer.admit(sandbox, tenant, "--requests-per-minute", 3)
    ann = Responses(sandbox.edge, issuer.token(sub="ann2"))
    names = [ann.begin(3)["id"] for _ in range(8)]

    def waiting():
        return sum(ann.call("GET", f"responses/{it}")["status"] == "queued" for it in names)

    eventually("three have run", lambda: waiting() <= 5)
    throughout("the others wait", lambda: waiting() >= 4, 2)
    assert ann.call("POST", "responses", question(3, previous_response_id=names[-1])) in ("invalid_value", "rate_limit_exceeded")


def test_a_response_that_loses_its_engine_ends_whatever_it_has_drawn_or_reserved(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [(engine := sandbox.engine(step=0.005)).address]})
    (_, api), (tenant, poor) = customer(sandbox), customer(sandbox, "--tokens-per-day", "800")
    sampled = [{"tools": [{"type": "function", "name": "f", "parameters": {}}]}, {"reasoning": {"effort": "low"}}]
    names, tight = [api.begin(600, temperature=1, **more)["id"] for more in sampled], poor.begin(600)["id"]
    assert len([*zip(range(300), poor.after(tight))]) == 300
    engine.kill()
    engine.start()
    assert [api.ended(it)["error"] for it in names] == [None, None] and usage(poor.ended(tight))[1] == 600
    eventually("it is billed once", lambda: sandbox.billed(tenant) == usage(poor.ended(tight)))


def test_a_response_ends_without_its_input_and_without_an_edge_in_its_regions(cluster: Cluster) -> None:
    for region in "us-east", "eu-west":
        cluster.run("region", "set", region, "--store", f"file://{cluster.directory}/{region}")
        cluster.until_server(cluster.add(cluster.engine(step=0.02).address, "--region", region), state="serving")
    (_, api), (_, far) = customer(cluster), customer(cluster, "--regions", "eu-west")
    name, untaken = api.begin(900)["id"], far.begin(3)["id"]
    assert len([*zip(range(20), api.after(name))]) == 20
    cluster.hosts["c1"].kill("edge")
    next(cluster.directory.glob(f"us-east/**/{name[5:]}/work/input")).unlink()
    cluster.hosts["c1"].start("edge")
    eventually("the edge is back", lambda: api.send("GET", "files")[0] == 200)
    assert far.call("POST", f"responses/{untaken}/cancel")["status"] == "cancelled" and far.call("DELETE", f"responses/{untaken}")["deleted"]
    assert "can no longer be read" in api.ended(name)["error"]["message"] and said([*api.after(name)])


def test_the_built_in_engine_draws_the_same_tokens_after_its_whole_region_is_lost(new_sandbox: Sandbox) -> None:
    sandbox = new_sandbox.start("--regions", "us-east,eu-west", "--rtt", "0")
    _, api = customer(sandbox)
    other = Responses(json.loads((sandbox.directory / "up.json").read_text())["regions"][1]["edge"].split("/")[2], api.key)
    body = question(200, model="rhumb-house", temperature=1, seed=7)
    expected = eventually("the other edge knows the key", lambda: isinstance(it := other.call("POST", "responses", body), dict) and it)
    stream = other.after(api.call("POST", "responses", body | {"background": True})["id"])
    events = [event for _, event in zip(range(20), stream)]
    send(signal.SIGKILL, [one["pid"] for one in sandbox.json("sandbox", "ps") if one["region"] == "us-east"])
    events += stream
    assert (said(events), usage(events[-1]["response"])) == (text(expected), usage(expected))


@pytest.mark.parametrize("kind", ["imitation", "guarded", "masked"])
def test_a_stream_has_no_gap_while_its_edges_die_freeze_and_leave(cluster: Cluster, options: Namespace, kind: str) -> None:
    print(f"--seed {options.seed}")
    dice, tokens = random.Random(options.seed), 1000
    cluster.until_server(cluster.add(cluster.engine(step=0.012).address, "--region", "us-east"), state="serving")
    tenant, clients = two_edges(cluster)
    if kind != "imitation":
        # Each `ship` is held until the word after it has come.
        rules = [{"name": "it", "pattern": r"ship \w+", "action": "mask"}] if kind == "masked" else []
        cluster.apply({"guard": [{"name": "g", "patterns": [r"ship.{12}SECRET"], "rules": rules}], "tenant": [{"name": tenant, "guards": ["g"], "policy": tenant}]})
        eventually("the edges have the guard", lambda: all(one.send("POST", "moderations", b'{"input": "a"}')[0] == 200 for one in clients.values()))
    api, took = next(iter(clients.values())), []
    body = question(tokens)
    expected = api.call("POST", "responses", body)
    assert ("[IT_2]" in text(expected)) == (kind == "masked")
    before = eventually("that is billed", lambda: (it := cluster.billed(tenant))[1] >= tokens + 2 and it)
    name, events = api.call("POST", "responses", body | {"background": True})["id"], []
    cluster.hosts["c1"].kill("control-plane")

    def read(host, count):
        with contextlib.suppress(http.client.IncompleteRead):
            events.extend(event for _, event in zip(range(count), clients[host].after(name, len(events) - 1 if events else None)))

    runner = eventually("it runs", lambda: next(filter(runs, clients), None))
    for fault in "kill", "freeze", "leave":
        [other] = set(clients) - {runner}
        read(other, dice.randrange(10, 30))
        began, pids = time.monotonic(), runner.processes["edge"].pids()
        send({"kill": signal.SIGKILL, "freeze": signal.SIGSTOP, "leave": signal.SIGTERM}[fault], pids)
        eventually("the other edge has continued it", lambda: runs(other) and metric(f"{other.address}:9101", "rhumb_edge_resumes_total"))
        took.append(f"{fault} {time.monotonic() - began:.1f} s")
        send(signal.SIGCONT, pids) if fault == "freeze" else (runner.kill("edge"), runner.start("edge"))
        eventually("the previous one runs nothing", lambda: not runs(runner))
        runner = other
    read(runner, 10_000)
    assert (said(events), usage(events[-1]["response"])) == (text(expected), usage(expected)) and text(events[-1]["response"]) == text(expected)
    assert [*clients[runner].after(name)] == events
    cluster.hosts["c1"].start("control-plane")

    def is_exact():
        return cluster.attempt("usage").returncode == 0 and cluster.billed(tenant) == [old + new for old, new in zip(before, usage(expected))]

    eventually("the ledger has it once", is_exact, 120)
    throughout("it stays so", is_exact, 3)
    print("takeovers:", ", ".join(took))
