"""Transcripts: what is kept of a tenant's chats, where, and what is made of them."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, Sandbox, eventually, request
from harness.agent_model import plan
from harness.bucket import Bucket
from harness.web import metric

from .hosted_tools import Customer, add_model, add_tool, mcp


def says(text, **more):
    return {"messages": [{"role": "user", "content": text}], "max_tokens": 8} | more


def export(rhumb, tenant, *options):
    """Returns its name and its chats."""
    file = rhumb.directory / "export.jsonl"
    name = rhumb.run("transcript", "export", "--tenant", tenant, "--truncated", "--local-copy", file, *options).strip()
    return name, [json.loads(line) for line in file.read_text().splitlines()]


def kept(sandbox):
    files = sandbox.data.glob("**/transcripts/*/*/data")
    return {it["id"]: it for file in files for it in map(json.loads, file.read_text().splitlines())}


def text_of(response):
    return response.joined()["content"]


@pytest.mark.short
def test_chats_are_kept_as_delivered_exported_and_erased_for_one_user(sandbox: Sandbox) -> None:
    model, cuts = sandbox.model_with_cuts(sandbox.engine(), sandbox.engine())
    reply = {"choices": [{"index": 0, "message": {"role": "assistant", "content": "A cat."}, "finish_reason": "stop"}]}
    seeing, _ = sandbox.model(sandbox.stage(generate=lambda _: (200, reply)))
    sandbox.run("guard", "create", "private", "--mask", "card", "--pattern", "forbidden", "--allow-unreadable=images")
    acme, other = sandbox.tenant("--keep-transcripts", "1d", "--guards", "private"), sandbox.tenant()
    masked = sandbox.ask(model, says("Charge 4111 1111 1111 1111", user="ann"), acme.key)
    resumed = sandbox.ask_cut(model, cuts, [3], says("bob's question", user="bob", max_tokens=24), acme.key)
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64,c2VjcmV0IGltYWdl"}}
    pictured = sandbox.ask(seeing, says([{"type": "text", "text": "Look"}, image], stream=False), acme.key)
    assert resumed.resumed and pictured.status == 200
    assert sandbox.ask(model, says("not stored", store=False), acme.key).is_done
    assert sandbox.ask(model, says("not switched on"), other.key).is_done
    assert sandbox.ask(model, says("forbidden words"), acme.key).status == 400

    name, chats = export(sandbox, acme.name, "--model", model)
    assert [(it["prompt"][0]["content"], it["completion"][0]["content"]) for it in chats[:2]] == [
        ("Charge [CARD_1]", text_of(masked)), ("bob's question", text_of(resumed))]
    assert kept(sandbox).keys() == {masked.id, resumed.id, pictured.id} and kept(sandbox)[pictured.id]["media_omitted"]
    assert not [it for it in ("4111 1111", "not stored", "not switched on", "forbidden words", "c2VjcmV0") if sandbox.files_with(it)]
    with request(sandbox.edge, "/v1/usage", key=acme.key) as response:
        assert json.load(response)["transcripts"]["keep_seconds"] == 86400
    assert f"copy {name} out of its store" in sandbox.run("audit", "export")

    sandbox.run("transcript", "erase", "--tenant", acme.name, "--user", "bob", "--yes")
    eventually("his chat and the export are gone", lambda: not sandbox.files_with("bob's question"))
    assert kept(sandbox).keys() == {masked.id, pictured.id}
    sandbox.fails("does not exist", "transcript", "download", name, "--local-copy", sandbox.directory / "gone")


def test_only_an_admin_switches_them_on_and_an_export_takes_its_own_scope(sandbox: Sandbox) -> None:
    acme = sandbox.tenant()
    operator = sandbox.admin_api("operator", "--level", "operator", "--scope", "tenants")
    assert operator.call("PATCH", f"/tenants/{acme.name}", {"transcripts": {"keep_seconds": 3600}})[0] == 403
    sandbox.run("tenant", "set", acme.name, "--keep-transcripts", "1h", "--transcript-sample", "50")
    assert "transcripts" in sandbox.run("audit", "export")
    model, _ = sandbox.model(sandbox.engine())
    assert all(sandbox.ask(model, says(f"question {number}", max_tokens=1), acme.key).is_done for number in range(100))
    assert 25 < len(export(sandbox, acme.name)[1]) < 75
    wanted = {"tenant": acme.name, "truncated": True}
    assert sandbox.admin_api("admin", "--level", "admin", "--scope", "cluster").call("POST", "/exports", wanted)[0] == 403
    assert sandbox.admin_api("trainer", "--level", "admin", "--scope", "transcripts").ok("POST", "/exports", wanted)["name"]
    sandbox.fails("no complete chat matches", "transcript", "export", "--tenant", acme.name, "--until", "1h")


def test_an_abandoned_stream_is_kept_as_far_as_it_went_and_not_exported(sandbox: Sandbox) -> None:
    model, _ = sandbox.model(sandbox.engine(step=0.05))
    acme = sandbox.tenant("--keep-transcripts", "1d")
    with request(sandbox.edge, "/v1/chat/completions", says("left", model=model, stream=True, max_tokens=500, ignore_eos=True), key=acme.key) as response:
        response.read(1000)
    eventually("it is kept", lambda: [it["outcome"] for it in kept(sandbox).values()] == ["client_gone"])
    sandbox.fails("1 are incomplete", "transcript", "export", "--tenant", acme.name)


def test_an_erasure_covers_a_response_that_waits_for_a_tool(sandbox: Sandbox) -> None:
    has_begun, may_end = threading.Event(), threading.Event()
    add_model(sandbox)
    add_tool(sandbox, "kit", slow=lambda _: has_begun.set() or may_end.wait(25) and "done")
    acme = Customer(sandbox, "--keep-transcripts", "1d", "--tools", "kit")
    with ThreadPoolExecutor(1) as pool:
        response = pool.submit(acme.respond, f"ann's secret {plan([('slow', {})])}", mcp("kit"), user="ann")
        assert has_begun.wait(20)
        sandbox.run("transcript", "erase", "--tenant", acme.name, "--user", "ann", "--yes")
        may_end.set()
        response.result()
    acme.respond(f"bob's question {plan([])}", mcp("kit"), user="bob")
    eventually("only his is kept", lambda: ["bob's" in json.dumps(it) for it in kept(sandbox).values()] == [True])


def test_an_export_is_the_cases_of_an_evaluation(sandbox: Sandbox) -> None:
    old, new = sandbox.engine(), sandbox.engine()
    sandbox.add(old.address, "--model", "chat=m", "--version", "v1")
    sandbox.add(new.address, "--model", "chat=m", "--version", "v2")
    acme = sandbox.tenant("--keep-transcripts", "1d")
    eventually("it serves", lambda: sandbox.ask("chat", says("first"), acme.key).is_done)
    assert all(sandbox.ask("chat", says(f"question {number}"), acme.key).is_done for number in range(40))
    name, _ = export(sandbox, acme.name)
    sandbox.run("rollout", "start", "chat", "v2", "--eval", name, "--yes")
    assert f"evaluate rollout/chat on {name}" in sandbox.run("audit", "export")
    eventually("it has passed", lambda: any("evaluation" in it["text"] and "passed" in it["text"] for it in sandbox.json("rollout", "show", "chat")["timeline"]))


def test_an_edge_outside_of_the_tenants_regions_writes_only_to_its_store_and_a_slow_store_delays_nothing(new_cluster: Cluster) -> None:
    bucket = new_cluster.enter_context(Bucket())
    cluster = new_cluster.start(bucket.env)
    cluster.run("region", "set", "eu-west", "--store", "s3://files/eu?region=us-east-1")
    cluster.add(cluster.engine(step=0).address, "--region", "eu-west", "--model", "m")
    acme = cluster.tenant("--regions", "eu-west", "--keep-transcripts", "1d")

    def ask(text):
        return cluster.ask(body=says(text.ljust(1000), max_tokens=1), key=acme.key).is_done

    def counted(fate):
        return metric(f"{cluster.hosts['c1'].address}:9101", f'rhumb_edge_transcripts_total{{outcome="{fate}"}}')

    eventually("it serves", lambda: ask("a European secret"))
    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(ask, ["a European secret"] * 9_999))
    # The edge writes what it holds for an export, but must not make that itself.
    cluster.fails("no edge of the tenant's regions", "transcript", "export", "--tenant", acme.name)
    eventually("all are kept", lambda: counted("stored") == 10_000)
    writes = bucket.counts(about=acme.name)["PUT"]
    print(f"10,000 chats of 1 KB: {writes} writes")
    assert writes <= 100
    assert not [file for file in cluster.hosts["c1"].root.rglob("*") if file.is_file() and b"European secret" in file.read_bytes()]

    bucket.latency = 30
    began = time.monotonic()
    assert all(ask("late") for _ in range(20)) and time.monotonic() - began < 30
    bucket.latency = 0
