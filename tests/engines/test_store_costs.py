"""What a bucket is asked, which is what it costs. `-s` prints the counts that the manual shows."""

import math
import re
import time

import pytest
from harness import Sandbox, eventually, throughout
from harness.batches import Batches, line
from harness.bucket import URL, Bucket


def start(sandbox, latency=0.0):
    bucket = sandbox.enter_context(Bucket(latency))
    sandbox.export(bucket.env)
    sandbox.start().run("region", "set", "us-east", "--store", URL)
    sandbox.offer({"m": [sandbox.engine(step=0).address]})
    eventually("an edge has swept it", lambda: sandbox.attempt("store", "list").returncode == 0 and current(sandbox)["items"] == 0)
    return bucket


def current(sandbox):
    return next(store for store in sandbox.json("store", "list")["stores"] if not store["is_former"])


def customer(sandbox):
    tenant = sandbox.tenant("--keep-files", "30d")
    return tenant.name, Batches(sandbox.edge, tenant.key)


def respond(api, bucket):
    """Returns the id of a background response that has ended, and whose runner has left."""
    response = api.call("POST", "responses", {"model": "m", "input": "a secret", "background": True})["id"]
    eventually("it has ended", lambda: not bucket.named("active/t"))
    return response


def copies(bucket, item, count, step_ms=0, only=""):
    """Stores earlier copies of an item. Returns their ids, newest first."""
    digits = re.search("[0-9a-f]{32}", item)[0]
    own = {name: content for name, content in bucket.named(digits).items() if only in name}
    ids = [f"{int(digits[:12], 16) - 1 - at * step_ms:012x}{count - at:020x}" for at in range(count)]
    bucket.add({name.replace(digits, new): content.replace(digits.encode(), new.encode()) if only else content
                for new in ids for name, content in own.items()})
    return [item.replace(digits, new) for new in ids]


@pytest.mark.short
def test_each_call_keeps_to_its_budget_however_much_its_tenant_has(new_sandbox: Sandbox) -> None:
    bucket = start(new_sandbox)
    idle = len(bucket.requests)
    throughout("no tenant keeps files, so nothing is asked", lambda: len(bucket.requests) == idle, 3)
    tenant, api = customer(new_sandbox)

    def within(what, act, each_second=0, **budget):
        """A job also reads and writes for as long as it runs."""
        before, began = len(bucket.requests), time.monotonic()
        result = act()
        for kind in "PUT", "GET", "HEAD":
            budget[kind] = budget.get(kind, 0) + each_second * math.ceil(time.monotonic() - began)
        counts = bucket.counts(before, tenant)
        print(f"{what}: {dict(counts)}")
        assert all(count <= budget.get(kind, 0) for kind, count in counts.items()), (what, counts)
        return result

    def run_batch(file):
        batch = api.call("POST", "batches", {"input_file_id": file, "endpoint": "/v1/chat/completions", "completion_window": "24h"})["id"]
        eventually("it has ended", lambda: not bucket.named("active/t"))
        return batch

    first = api.upload(line(1).encode())["id"]
    batch = run_batch(first)
    copies(bucket, respond(api, bucket), 20_000, only="index/")
    older = copies(bucket, batch, 8_000, step_ms=60_000, only="jobs")

    file = within("upload", lambda: api.upload(line(1).encode()), PUT=3)["id"]
    newest = within("a batch of one line", lambda: run_batch(file), each_second=1, PUT=18, GET=8, HEAD=10, LIST=5, DELETE=4)
    within("show a batch", lambda: api.call("GET", f"batches/{newest}"), GET=1)
    page = within("list 20 of 8,000 batches", lambda: api.call("GET", "batches"), LIST=5, GET=37)
    assert [one["id"] for one in page["data"]] == [newest, batch, *older[:18]] and page["has_more"]
    for at in 900, 4_000, 7_990:
        page = within("a later page", lambda: api.call("GET", f"batches?after={older[at]}"), LIST=5, GET=37)
        assert [one["id"] for one in page["data"]] == older[at + 1:at + 21] and page["has_more"] == (at < 7_990)
    within("list 4 files", lambda: api.call("GET", "files"), LIST=1, GET=4)
    within("delete a file", lambda: api.call("DELETE", f"files/{file}"), GET=1, LIST=1, DELETE=3)
    response = within("a short background response", lambda: respond(api, bucket), each_second=4, PUT=12, GET=4, HEAD=5, LIST=4, DELETE=3)
    within("show it", lambda: api.call("GET", f"responses/{response}"), GET=1, HEAD=1)

    bucket.add(dict.fromkeys(bucket.named(f"{first.removeprefix('file-')}/about"), b""))
    assert len(api.call("GET", "files")["data"]) == 2, "a damaged file fails no list"
    assert api.call("DELETE", f"files/{first}")["deleted"] and not bucket.named(first.removeprefix("file-"))


@pytest.mark.parametrize("responses", [pytest.param(2_000, marks=pytest.mark.short), 100_000])
def test_an_erasure_goes_on_past_a_held_object_and_says_when_it_has_ended(new_sandbox: Sandbox, responses: int) -> None:
    sandbox = new_sandbox
    bucket = start(sandbox, latency=0.03)
    tenant, api = customer(sandbox)
    held = copies(bucket, respond(api, bucket), responses - 1)[7].removeprefix("resp_")
    objects = len(bucket.objects)
    bucket.held = f"{held}/data"
    bucket.throttled_each = 50
    began, before = time.monotonic(), len(bucket.requests)
    sandbox.run("tenant", "set", tenant, "--keep-files", "0", "--yes")

    def erasure():
        [one] = sandbox.json("store", "list")["erasures"]
        return one

    eventually("only the held item is left", lambda: erasure()["items_left"] == 1 and len(bucket.objects) < 5, 300)
    print(f"{responses} responses in {objects} objects: {time.monotonic() - began:.0f} s, {dict(bucket.counts(before))}")
    assert erasure()["ended_unix_ms"] is None
    eventually("it is a finding", lambda: any(it["kind"] == "store" for it in sandbox.status()["findings"]))
    sandbox.run("tenant", "set", tenant, "--keep-files", "30d")
    kept = eventually("it may upload again", lambda: isinstance(file := api.upload(b"later"), dict) and file)
    bucket.held = None
    eventually("it has ended", lambda: erasure()["ended_unix_ms"])
    assert not bucket.named(held) and api.send("GET", f"files/{kept['id']}/content") == (200, b"later")
