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
