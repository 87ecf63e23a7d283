"""A tenant at its bounds: in the memory of an edge, in a store, and on a disk that a voter needs too."""

import contextlib
import http.client
import json
import shutil
import socket
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import Sandbox, eventually, throughout
from harness.batches import CHAT, line
from harness.servers import Server, stream

from .test_stores import added_mib, customer, edge_pid

# The manual's bound for one tenant, and what parsing may add.
TENANT_MIB = 256
PARSING_MIB = 128


def large_responses(sandbox, mib):
    """Offers the model `m` on a server whose chats and embeddings have this size. Returns the requests that it has had."""
    usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
    message = {"role": "assistant", "content": "a" * (mib << 20)}
    bodies = {CHAT: json.dumps({"id": "c", "created": 1, "model": "m", "choices": [{"index": 0, "message": message, "finish_reason": "stop"}], "usage": usage}),
              "/v1/embeddings": json.dumps({"data": [{"index": 0, "embedding": [0.25] * ((mib << 20) // 6)}], "usage": usage}),
              "/v1/models": json.dumps({"data": [{"id": "m"}]})}
    seen = []

    def respond(exchange):
        seen.extend([exchange.path] * (b"What is" in exchange.body))
        exchange.send(*((200, bodies[exchange.path]) if exchange.path in bodies else (404, "{}")))

    node = {"node": "us-east/large", "zone": "a", "kind": "openai", "slots": 64, "dialect": "generic", "models": ["m"],
            "base_url": f"http://{sandbox.enter_context(Server(respond)).address}/v1"}
    sandbox.apply({"model": [{"name": "m"}], "node": [node]})
    sandbox.until_server(node["node"], state="serving")
    return seen


def unread(sandbox, key, path, body):
    """Returns the status of a response, and reads none of its body."""
    connection = sandbox.enter_context(contextlib.closing(http.client.HTTPConnection(sandbox.edge, timeout=60)))
    connection.connect()
    connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
    connection.request("POST", path, json.dumps(body), {"authorization": f"Bearer {key}"})
    return sandbox.enter_context(connection.getresponse()).status


def test_copies_that_are_edited_for_a_server_stay_within_the_bound(sandbox: Sandbox) -> None:
    """Its messages are rewritten, so each request takes twice its 22 MiB. The sixth fits only without its copy."""
    may_respond = threading.Event()

    def generate(body):
        if "seed" in body:
            may_respond.wait(60)
        return 200, stream({"content": "Hi"})

    server = sandbox.stage(generate=generate)
    sandbox.until_server(sandbox.add(server.address, "--quirk", "no-developer-role"), state="serving")
    body = {"seed": 7, "messages": [{"role": "developer", "content": "a" * (22 << 20)}, {"role": "user", "content": "Hi"}]}
    with ThreadPoolExecutor(6) as pool:
        sent = []
        for count in range(1, 7):
            sent.append(pool.submit(sandbox.ask, "m", body))
            eventually("it has arrived or ended", lambda: sent[-1].done() or sum("seed" in it for it in server.bodies) == count)
        held = sandbox.metric("tenant_memory_bytes")
        may_respond.set()
    assert [it.result().status for it in sent] == [200] * 5 + [429] and held <= TENANT_MIB << 20, held


def test_a_slow_reader_of_many_large_responses_holds_only_its_own_bound(sandbox: Sandbox) -> None:
    large_responses(sandbox, 8)
    (_, slow), (_, other) = customer(sandbox), customer(sandbox)
    chat = json.loads(line(1))["body"]

    def read_nothing():
        vectors = [unread(sandbox, slow.key, "/v1/embeddings", {"model": "m", "input": "a"}) for _ in range(30)]
        return vectors, [unread(sandbox, slow.key, CHAT, chat) for _ in range(40)]

    (vectors, chats), added = added_mib(edge_pid(sandbox), read_nothing)
    print(f"70 unread responses of 8 MiB add {added:.0f} MiB; {chats.count(429)} are rejected")
    assert set(vectors) == {200}, "what is passed through stays at its server"
    assert set(chats) == {200, 429} and added <= TENANT_MIB + PARSING_MIB
    assert other.send("POST", "chat/completions", json.dumps(chat).encode())[0] == 200


@pytest.mark.isolated()
def test_results_wait_in_bounded_memory_for_their_store_and_a_batch_ends_before_its_disk_is_full(new_sandbox: Sandbox) -> None:
    sandbox = new_sandbox.start()
    disk = small_disk(Path("/run/store"), 3000)
    sandbox.run("region", "set", "us-east", "--store", f"file://{disk}")
    seen = large_responses(sandbox, 2)
    _, api = customer(sandbox)
    lines = [line(number, {"input": "What is it?"}, "/v1/embeddings") for number in range(400)]
    batch = api.create(lines, "/v1/embeddings")
    eventually("it runs", lambda: seen)

    def stall():
        # This fails while a file is being written.
        eventually("the store takes no writes", lambda: subprocess.run(["mount", "-o", "remount,ro", disk]).returncode == 0)
        eventually("no further line runs", lambda: sandbox.metric("tenant_memory_bytes") > 120 << 20)
        throughout("the rest waits", lambda: len(seen) < 300)

    _, added = added_mib(edge_pid(sandbox), stall)
    assert added <= TENANT_MIB + PARSING_MIB
    subprocess.run(["mount", "-o", "remount,rw", disk], check=True)
    assert api.until(batch, seconds=180)["request_counts"] == {"total": 400, "completed": 400, "failed": 0}
    assert len(seen) < 600, "lines must not run again and again for lack of memory"

    # 600 MiB must stay free, and the end of a batch copies its results.
    subprocess.run(["fallocate", "--length", str(shutil.disk_usage(disk).free - (1100 << 20)), disk / "ballast"], check=True)
    ended = api.until(api.create(lines, "/v1/embeddings"), seconds=180)
    assert 100 < ended["request_counts"]["completed"] < 400 and ended["output_file_id"], ended


@pytest.mark.short
def test_files_batches_and_responses_of_a_tenant_count_against_one_bound(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.stage().address]})
    (tenant, api), (_, other) = customer(sandbox), customer(sandbox)

    def respond(client):
        return client.call("POST", "responses", {"model": "m", "input": "hi", "instructions": "a" * (1 << 20), "background": True})

    ballast = api.upload(b"ballast")
    # A sparse file leaves 12 MiB. The edge counts again after it has added 1/32 of the files that a tenant may have.
    [data] = sandbox.data.glob(f"stores/**/{ballast['id'].removeprefix('file-')}/data")
    with open(data, "r+b") as file:
        file.truncate((10 << 30) - (12 << 20))
    for _ in range(10_000 // 32):
        api.upload(b"small")

    created = [respond(api) for _ in range(6)]
    accepted = [one["id"] for one in created if one != "storage_full"]
    assert 1 <= len(accepted) <= 4, "each takes more than 3 MiB"
    eventually("they have ended", lambda: not list(sandbox.data.glob(f"stores/*/*/*/active/{tenant}.*")))
    again = {"input_file_id": ballast["id"], "endpoint": CHAT, "completion_window": "24h"}
    assert api.upload(b"x" * (10 << 20)) == api.call("POST", "batches", again) == "storage_full"
    assert isinstance(respond(other), dict)
    for name in accepted:
        assert api.call("DELETE", f"responses/{name}")["deleted"]
    assert api.upload(b"x" * (10 << 20))["bytes"] == 10 << 20


def small_disk(path, mib):
    path.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", path], check=True)
    return path


@pytest.mark.isolated()
def test_the_files_of_a_tenant_do_not_fill_the_disk_of_a_voter(new_sandbox: Sandbox) -> None:
    disk = small_disk(new_sandbox.data, 200)
    sandbox = new_sandbox.start()
    sandbox.offer({"m": [sandbox.stage().address]})
    tenant, api = customer(sandbox)
    body = {"model": "m", "input": "hi", "instructions": "a" * (1 << 20), "background": True}
    for size in 20 << 20, 1 << 20:
        eventually("uploads are rejected", lambda: api.upload(b"x" * size) == "store_unavailable")
    assert {api.call("POST", "responses", body) for _ in range(3)} == {"store_unavailable"}
    assert sandbox.files_with("MiB must stay free"), "the log says why"
    assert api.call("DELETE", f"files/{api.call('GET', 'files')['data'][-1]['id']}")["deleted"]
    assert isinstance(api.call("POST", "responses", body), dict)
    sandbox.run("tenant", "suspend", tenant)
    assert sandbox.ask().is_done
    sandbox.close()
    subprocess.run(["umount", "--lazy", disk], check=True)
