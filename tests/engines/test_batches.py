"""Files and batches: each line has one result and one bill, whatever dies."""

import contextlib
import http.client
import random
import signal
import time
from argparse import Namespace

import pytest
from harness import Cluster, Sandbox, eventually, throughout
from harness.batches import Batches, customer, line, tokens
from harness.processes import send
from harness.web import metric


@pytest.mark.short
def test_a_batch_runs_is_billed_and_is_erased_with_its_tenant(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    (tenant, api), (_, other) = customer(sandbox, "--requests-per-minute", "5"), customer(sandbox)
    assert Batches(sandbox.edge, sandbox.key).call("GET", "files") == "files_not_allowed"

    file = api.upload(b"a secret\r\n--Xy", {"purpose": "batch", "expires_after[anchor]": "created_at", "expires_after[seconds]": 3600}, "../../x")
    assert (file["bytes"], file["filename"], file["expires_at"] - file["created_at"]) == (14, "../../x", 3600)
    assert api.send("GET", f"files/{file['id']}/content") == (200, b"a secret\r\n--Xy") and api.call("GET", "files")["data"] == [file]
    assert [other.call(method, f"files/{file['id']}") for method in ("GET", "DELETE")] == ["not_found"] * 2
    assert api.upload(b"a secret", {"purpose": "fine-tune"}) == "invalid_value"
    assert api.call("DELETE", f"files/{file['id']}")["deleted"] and not sandbox.files_with("a secret")

    faulty = api.until(api.create([line(1), "", "{", line(1), line(2, url="/v1/completions")]), "failed")
    assert [(one["line"], one["code"]) for one in faulty["errors"]["data"]] == [(3, "invalid_json_line"), (4, "duplicate_custom_id"), (5, "mismatched_url")]

    batch = api.until(api.create([*(line(f"private-{number}") for number in range(100)), line("lost", {"max_tokens": -1})]))
    results, errors = api.results(batch), api.results(batch, "error")
    assert len(results) == 100 and errors["lost"]["response"]["body"]["error"]["type"] == "invalid_request_error"
    assert tokens(results) == [batch["usage"]["input_tokens"], batch["usage"]["output_tokens"]]
    eventually("the ledger has each line", lambda: sandbox.billed(tenant) == tokens(results))
    assert [(it["mode"], it["requests"]) for it in sandbox.json("usage", "--tenant", tenant, "--by", "mode")["by"]] == [("batch", 100)]
    assert (other.call("GET", f"batches/{batch['id']}"), api.call("POST", f"batches/{batch['id']}/cancel")) == ("not_found", "batch_not_cancellable")
    first = api.call("GET", "batches?limit=1")
    rest = api.call("GET", f"batches?after={first['last_id']}")
    assert (first["data"], first["has_more"], rest["data"], rest["has_more"]) == ([batch], True, [faulty], False)
    assert [one["status"] for one in sandbox.json("batch", "list", "--tenant", tenant)] == ["completed", "failed"]

    assert sandbox.files_with("private-7")
    sandbox.run("key", "revoke", api.key.split("_")[1])
    sandbox.run("tenant", "delete", tenant, "--yes")
    eventually("nothing is left", lambda: not sandbox.files_with("private-7"))


@pytest.mark.short
def test_a_batch_outlives_the_expiry_of_its_key(sandbox: Sandbox) -> None:
    engine = sandbox.engine(step=0.2, slots=2)
    sandbox.offer({"m": [engine.address]})
    tenant, api = customer(sandbox)
    key = sandbox.json("key", "create", "--tenant", tenant)
    brief = Batches(sandbox.edge, key["key"])
    eventually("the key works", lambda: brief.send("GET", "files")[0] == 200)
    batch = brief.create(map(line, range(200)))
    sandbox.run("key", "set", key["id"], "--expires-in", "1s")
    eventually("the key has expired", lambda: brief.send("GET", "files")[0] == 401)
    assert api.completed(batch) < 200
    engine.control(step=0)
    assert len(api.results(api.until(batch))) == 200


@pytest.mark.short
def test_small_uploads_count_as_small(sandbox: Sandbox) -> None:
    _, api = customer(sandbox)
    form = b'--X\r\ncontent-disposition: form-data; name="purpose"\r\n\r\nbatch\r\n'
    form += b'--X\r\ncontent-disposition: form-data; name="file"; filename="a"\r\n\r\n{}\r\n--X--\r\n'
    headers = {"authorization": f"Bearer {api.key}", "content-type": "multipart/form-data; boundary=X", "content-length": len(form)}
    uploads = [sandbox.enter_context(contextlib.closing(http.client.HTTPConnection(sandbox.edge, timeout=60))) for _ in range(200)]
    for upload in uploads:
        upload.request("POST", "/v1/files", form[:-1], headers)
    eventually("all have begun", lambda: sandbox.metric("requests_in_flight") >= len(uploads), 20)
    for upload in uploads:
        upload.send(form[-1:])
    assert {upload.getresponse().status for upload in uploads} == {200}


def test_a_batch_waits_for_its_tenant_and_keeps_its_finished_lines_when_it_is_cancelled(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0.05, slots=4).address]})
    tenant, api = customer(sandbox)
    doomed = Batches(sandbox.edge, sandbox.json("key", "create", "--tenant", tenant)["key"])
    eventually("the key works", lambda: doomed.send("GET", "files")[0] == 200)
    batches = [client.create(map(line, range(2000))) for client in (api, api, doomed)]
    eventually("all three get slots", lambda: all(map(api.completed, batches)))

    sandbox.run("tenant", "suspend", tenant)
    sandbox.until_said("suspended", "batch", "show", batches[0])
    sandbox.run("tenant", "unsuspend", tenant)
    eventually("it may call again", lambda: api.send("GET", "files")[0] == 200)
    before = api.completed(batches[0])
    eventually("it goes on", lambda: api.completed(batches[0]) > before + 20)

    assert api.call("POST", f"batches/{batches[0]}/cancel")["status"] == "cancelling"
    sandbox.run("batch", "cancel", batches[1])
    sandbox.run("key", "revoke", doomed.key.split("_")[1])
    billed = {}
    for batch in (api.until(one, "cancelled") for one in batches):
        results, errors = api.results(batch), api.results(batch, "error")
        assert sorted(map(int, [*results, *errors])) == [*range(2000)] and {one["error"]["code"] for one in errors.values()} == {"batch_cancelled"}
        billed |= {one["id"]: one for one in results.values()}
    eventually("the ledger has the finished lines", lambda: sandbox.billed(tenant) == tokens(billed))


@pytest.mark.short
def test_each_line_has_one_result_and_one_bill_while_edges_die_and_freeze(cluster: Cluster, options: Namespace) -> None:
    """`--kills 20` makes it 50,000 lines."""
    print(f"--seed {options.seed}")
    dice, lines, hosts = random.Random(options.seed), 2500 * max(options.kills, 2), [cluster.hosts["c1"]]
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.until_server(cluster.add(cluster.engine(step=0.02, slots=32).address, "--region", "us-east"), state="serving")
    hosts.append(cluster.join("e2", "us-east", "edge"))
    hosts[1].configure("edge", listen=f"{hosts[1].address}:8080")
    hosts[1].start("edge")
    tenant, api = customer(cluster)
    clients = {host: Batches(f"{host.address}:8080", api.key) for host in hosts}
    eventually("both edges know the tenant", lambda: all(one.send("GET", "files")[0] == 200 for one in clients.values()))
    batch = api.create(map(line, range(lines)))
    hosts[0].kill("control-plane")

    def stored_by(host):
        return metric(f"{host.address}:9101", "rhumb_edge_batch_lines_total")

    runner, took = eventually("lines are stored", lambda: next(filter(stored_by, hosts), None)), []
    for fault in ["freeze"] + ["kill"] * options.kills:
        [other] = set(hosts) - {runner}
        goal, before = clients[other].completed(batch) + dice.randrange(1, 300), stored_by(other)
        eventually("it has made progress", lambda: clients[other].completed(batch) >= goal)
        began, pids = time.monotonic(), runner.processes["edge"].pids()
        send(signal.SIGSTOP, pids) if fault == "freeze" else runner.kill("edge")
        eventually("the other edge has taken over", lambda: stored_by(other) > before)
        took.append(time.monotonic() - began)
        send(signal.SIGCONT, pids) if fault == "freeze" else runner.start("edge")
        eventually("the former one runs nothing", lambda: metric(f"{runner.address}:9101", "rhumb_edge_batches") == 0)
        runner = other

    results = api.results(api.until(batch, seconds=60 + lines // 20))
    assert sorted(map(int, results)) == [*range(lines)]
    hosts[0].start("control-plane")

    def is_exact():
        return cluster.attempt("usage").returncode == 0 and cluster.billed(tenant) == tokens(results)

    eventually("the ledger equals the output", is_exact, 120)
    throughout("it stays so", is_exact, 5)
    print(f"{lines} lines, {len(took)} takeovers; the next results were stored after {min(took):.1f} to {max(took):.1f} s")
