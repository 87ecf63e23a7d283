"""Files and batches in a real S3 server, and in stores that fail.

Each bucket gets static credentials and an endpoint on loopback, so that nothing asks a metadata service.
"""

import contextlib
import hashlib
import http.client
import json
import os
import random
import re
import signal
import subprocess
from pathlib import Path

import pytest
from harness import Sandbox, eventually, request, throughout, tools
from harness.batches import customer, line, tokens
from harness.processes import send
from harness.seaweedfs import CREDENTIALS, SeaweedFS
from harness.servers import Exchange, Server


def with_bucket(sandbox, address):
    sandbox.export(CREDENTIALS | {"AWS_ENDPOINT": f"http://{address}", "AWS_ALLOW_HTTP": "true"})
    sandbox.start().run("region", "set", "us-east", "--store", "s3://files/a/prefix?region=us-east-1")
    return customer(sandbox)


def edge_pid(sandbox):
    return next(one["pid"] for one in sandbox.json("sandbox", "ps") if one["role"] == "edge")


def added_mib(pid, act):
    """Returns what `act` does, and by how much the peak of resident memory has exceeded the start."""
    def mib(field):
        return int(re.search(rf"{field}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) / 1024

    # This resets the peak.
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    before = mib("VmRSS")
    return act(), mib("VmHWM") - before


def round_trip_of_200_mb(sandbox, api):
    pid, content = edge_pid(sandbox), random.Random(0).randbytes(200 << 20)
    file, up = added_mib(pid, lambda: api.upload(content))
    (status, read), down = added_mib(pid, lambda: api.send("GET", f"files/{file['id']}/content"))
    print(f"200 MiB add {up:.1f} MiB to the edge's memory on their way up, and {down:.1f} MiB on their way down")
    assert (status, hashlib.sha256(read).digest()) == (200, hashlib.sha256(content).digest()) and max(up, down) <= 32
    assert api.upload(content + b"x") == "request_too_large" and api.call("GET", "files")["data"][0] == file
    assert api.call("DELETE", f"files/{file['id']}")["deleted"]


@pytest.mark.isolated(needs=[tools.seaweedfs])
def test_s3_streams_200_mb_and_a_batch_outlives_its_outage(new_sandbox: Sandbox) -> None:
    sandbox, store = new_sandbox, SeaweedFS(new_sandbox)
    tenant, api = with_bucket(sandbox, store.address)
    sandbox.offer({"m": [(engine := sandbox.engine(step=0.02, slots=8)).address]})
    assert len(api.results(api.until(first := api.create(map(line, range(20)))))) == 20
    round_trip_of_200_mb(sandbox, api)

    batch = api.create(map(line, range(2500)))
    eventually("it has stored results", lambda: api.completed(batch))
    # The writes that time out meanwhile are carried out afterwards.
    send(signal.SIGSTOP, store.process.pids())
    assert api.call("GET", f"batches/{batch}") == "store_unavailable"
    eventually("a write has timed out too", lambda: sandbox.metric('store_requests_total{outcome="failed"') > 1)
    send(signal.SIGCONT, store.process.pids())
    stored = api.completed(batch)
    eventually("it goes on", lambda: api.completed(batch) > stored)
    store.process.end()
    assert api.call("GET", f"batches/{batch}") == api.upload(b"{}") == "store_unavailable" and sandbox.ask().is_done
    engine.control(step=0)
    store.start()
    eventually("the store is in use again", lambda: api.send("GET", f"batches/{batch}")[0] == 200)
    results = api.results(api.until(batch, seconds=180))
    assert sorted(map(int, results)) == [*range(2500)]
    results |= {f"first {name}": one for name, one in api.results(api.until(first)).items()}
    eventually("the ledger equals the outputs", lambda: sandbox.billed(tenant) == tokens(results))


def test_a_directory_streams_200_mb(sandbox: Sandbox) -> None:
    _, api = customer(sandbox)
    api.upload(b"The first upload opens the store.")
    round_trip_of_200_mb(sandbox, api)


def test_a_store_that_ignores_conditions_gets_no_files(new_sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch) -> None:
    def accept(exchange):
        written.add(exchange.path.rsplit("/", 1)[1])
        exchange.begin(200, {"etag": '"1"', "content-length": 0})

    written = set()
    monkeypatch.setattr(Exchange, "do_PUT", Exchange.do_GET, raising=False)
    _, api = with_bucket(new_sandbox, new_sandbox.enter_context(Server(accept)).address)
    assert api.upload(line(1).encode()) == "store_unavailable" and written == {"probe"}
    assert new_sandbox.files_with("ignores `If-None-Match`"), "the log says why"


@pytest.mark.isolated()
def test_a_batch_waits_while_its_disk_is_full(new_sandbox: Sandbox) -> None:
    sandbox, disk = new_sandbox.start(), Path("/run/store")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", disk], check=True)
    sandbox.run("region", "set", "us-east", "--store", f"file://{disk}")
    sandbox.offer({"m": [sandbox.engine(step=0.02, slots=8).address]})
    tenant, api = customer(sandbox)
    assert api.upload(b"x" * (17 << 20)) == "store_unavailable"
    batch = api.create(map(line, range(300)))
    eventually("it has stored results", lambda: api.completed(batch))
    subprocess.run(["dd", "if=/dev/zero", f"of={disk}/ballast"], capture_output=True, check=False)
    stored = api.completed(batch)
    throughout("nothing more counts", lambda: api.completed(batch) == stored < 300)
    (disk / "ballast").unlink()
    results = api.results(api.until(batch))
    assert len(results) == 300
    eventually("the ledger equals the output", lambda: sandbox.billed(tenant) == tokens(results))


@pytest.mark.parametrize("left", [None, b"", b"junk\n" * 300], ids=["missing", "empty", "damaged"])
def test_a_batch_ends_with_its_results_so_far_if_its_store_loses_the_input(sandbox: Sandbox, left: bytes | None) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0.02, slots=4).address]})
    tenant, api = customer(sandbox)
    batch = api.create(map(line, range(3_000)))
    eventually("it has stored results", lambda: api.completed(batch))
    [path] = sandbox.data.rglob("work/input")
    path.unlink()
    if left is not None:
        path.write_bytes(left)
    assert api.call("POST", f"batches/{batch}/cancel")
    batch = api.until(batch, "cancelled")
    assert [one["code"] for one in batch["errors"]["data"]] == ["input_lost"]
    results = api.results(batch)
    eventually("the ledger equals the output", lambda: results and sandbox.billed(tenant) == tokens(results))


def test_an_upload_that_breaks_off_leaves_nothing(sandbox: Sandbox) -> None:
    def begin_upload():
        connection = http.client.HTTPConnection(api.edge)
        headers = {"authorization": f"Bearer {api.key}", "content-type": "multipart/form-data; boundary=X", "content-length": str(20 << 20)}
        connection.request("POST", "/v1/files", b'--X\r\ncontent-disposition: form-data; name="file"\r\n\r\n' + b"a secret" * (1 << 20), headers)
        eventually("a part is on the disk", lambda: sandbox.files_with("a secret"))
        return sandbox.enter_context(contextlib.closing(connection))

    tenant, api = customer(sandbox)
    begin_upload().close()
    eventually("the edge has removed it", lambda: not sandbox.files_with("a secret"))

    begin_upload()
    os.kill(edge_pid(sandbox), signal.SIGKILL)
    eventually("the edge runs again", lambda: sandbox.attempt("sandbox", "start", "edge", "us-east").returncode == 0)
    assert api.call("GET", "files")["data"] == []
    sandbox.run("tenant", "set", tenant, "--keep-files", "0s", "--yes")
    eventually("it is erased with the tenant's files", lambda: not sandbox.files_with("a secret"), 30)


def test_200_lines_on_llama_cpp(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine("llama.cpp").address]})
    tenant, api = customer(sandbox)
    results = api.results(api.until(api.create(line(number, {"temperature": 0}) for number in range(200)), seconds=240))
    assert sorted(map(int, results)) == [*range(200)]
    for name in "0", "199":
        with request(api.edge, "/v1/chat/completions", json.loads(line(name, {"temperature": 0}))["body"], key=sandbox.key) as alone:
            assert json.load(alone)["choices"][0]["message"]["content"] == results[name]["response"]["body"]["choices"][0]["message"]["content"]
    eventually("the ledger equals the output", lambda: sandbox.billed(tenant) == tokens(results))
