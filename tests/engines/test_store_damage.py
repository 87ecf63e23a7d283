"""A store that is gone never looks empty, and a damaged object neither stalls a job unseen nor reaches a client."""

import json

import pytest
from harness import Cluster, Sandbox, eventually
from harness.batches import customer, line, tokens
from harness.bucket import URL, Bucket


@pytest.mark.short
def test_a_bucket_that_is_gone_is_unavailable(new_sandbox: Sandbox) -> None:
    bucket = new_sandbox.enter_context(Bucket())
    new_sandbox.export(bucket.env)
    sandbox = new_sandbox.start()
    sandbox.run("region", "set", "us-east", "--store", URL)
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    _, api = customer(sandbox)
    response = api.call("POST", "responses", {"model": "m", "input": "Hi", "background": True})["id"]
    paths = [f"files/{api.upload(b'kept')['id']}", f"batches/{api.until(api.create([line(1)]))['id']}", f"responses/{response}"]
    bucket.exists = False
    assert [api.call("GET", path) for path in paths] == ["store_unavailable"] * 3
    sandbox.run("region", "set", "us-east", "--store", "none")
    assert api.call("GET", f"files/{api.upload(b'new')['id']}")["bytes"] == 3
    assert [api.call("GET", path) for path in paths] == ["store_unavailable"] * 3
    bucket.exists = True
    assert [api.send("GET", path)[0] for path in paths] == [200] * 3


@pytest.mark.short
def test_a_directory_without_its_mount_takes_no_files_and_ends_no_erasure(cluster: Cluster) -> None:
    disk = cluster.directory / "disk"
    cluster.run("region", "set", "us-east", "--store", f"file://{disk}")
    tenant, api = customer(cluster)
    file = api.upload(b"a secret")["id"]
    away = disk.rename(cluster.directory / "away")
    disk.mkdir()
    assert api.call("GET", f"files/{file}") == api.upload(b"new") == "store_unavailable"
    cluster.hosts["c1"].kill("edge")
    cluster.hosts["c1"].start("edge")
    eventually("a restart does not forget it", lambda: api.call("GET", f"files/{file}") == api.upload(b"new") == "store_unavailable")
    cluster.run("tenant", "set", tenant, "--keep-files", "0", "--yes")
    cluster.until_said("mount its disk", "status")
    away.rename(disk)
    eventually("the erasure has ended", lambda: cluster.json("store", "list")["erasures"][0]["ended_unix_ms"])
    assert not list(disk.rglob("data"))


@pytest.mark.parametrize("damage", ["missing", pytest.param("overwritten", marks=pytest.mark.short), "truncated"])
def test_a_batch_delivers_its_intact_results_and_names_the_loss(sandbox: Sandbox, damage: str) -> None:
    sandbox.offer({"m": [(engine := sandbox.engine(step=0.02, slots=4)).address]})
    _, api = customer(sandbox)
    batch = api.create(map(line, range(300)))
    eventually("it has stored results", lambda: api.completed(batch))
    stored = (part := min(sandbox.data.rglob("*.output"))).read_bytes()
    part.unlink()
    if damage != "missing":
        part.write_bytes(stored[:-20] if damage == "truncated" else bytes(20) + stored[20:])
    engine.control(step=0)
    batch = api.until(batch)
    assert [one["code"] for one in batch["errors"]["data"]] == ["results_lost"]
    results = [json.loads(text) for text in api.send("GET", f"files/{batch['output_file_id']}/content")[1].splitlines()]
    assert len(results) == 300 - (len(stored.splitlines()) if damage == "missing" else 1)


@pytest.mark.short
def test_a_damaged_job_ends_with_an_exact_bill_or_is_a_finding(cluster: Cluster) -> None:
    engine = cluster.engine(step=0.05, slots=16)
    cluster.until_server(cluster.add(engine.address, "--region", "us-east"), state="serving")
    disk = cluster.directory / "disk"
    cluster.run("region", "set", "us-east", "--store", f"file://{disk}")
    tenant, api = customer(cluster)
    _, other = customer(cluster)

    def objects(job, pattern):
        return sorted(disk.glob(f"**/{job.split('_', 1)[1]}/{pattern}"))

    question = {"model": "m", "input": "Hi", "background": True, "max_output_tokens": 900}
    responses = [other.call("POST", "responses", question)["id"] for _ in range(3)]
    lost, stuck = (client.create(map(line, range(1_000))) for client in (api, other))
    eventually("all have stored something", lambda: api.completed(lost) and all(objects(one, "log/00000004") for one in responses))
    cluster.hosts["c1"].kill("edge")
    [order] = objects(stuck, "order")
    intact = order.read_bytes()
    for job, pattern in zip([stuck, lost, *responses], ["order", "log/????????", "log/????????", "log/00000003", "work/input"]):
        objects(job, pattern)[-1].write_bytes(b"{}" if job == lost else b"{")
    cluster.hosts["c1"].start("edge")

    eventually("it is a finding", lambda: [it["subject"] for it in cluster.status()["findings"] if it["kind"] == "damaged-job"] == [stuck])
    assert "order is damaged" in cluster.attempt("batch", "list").stderr
    eventually("the responses fail", lambda: [other.call("GET", f"responses/{one}")["status"] for one in responses] == ["failed"] * 3)
    batch = api.until(lost)
    assert [one["code"] for one in batch["errors"]["data"]] == ["progress_lost"]
    eventually("the ledger equals the output", lambda: cluster.billed(tenant) == tokens(api.results(batch)))
    order.write_bytes(intact)
    before = other.completed(stuck)
    eventually("a restored job goes on", lambda: other.completed(stuck) > before)
