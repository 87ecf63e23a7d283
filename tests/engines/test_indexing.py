"""What the indexing of many files costs, and that kills of edges neither repeat nor lose any of it."""

import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import eventually
from harness.bucket import URL, Bucket
from harness.vector_stores import Embedder, deploy_search, reader

from .test_tool_kills import restart_edge, with_store

FILES, KILLS = 1_000, 20
CHUNKS = 3


def upload(api, count):
    def text(file):
        return "\n\n".join(f"file{file} chunk{file}x{chunk} " + "and so on " * 50 for chunk in range(CHUNKS))

    with ThreadPoolExecutor(8) as pool:
        return list(pool.map(lambda file: api.document(text(file)), range(count)))


def test_each_chunk_is_indexed_and_billed_once_while_edges_are_killed_20_times(cluster, options):
    print(f"--seed {options.seed}")
    dice = random.Random(options.seed)
    with_store(cluster)
    embedder = cluster.enter_context(Embedder())
    deploy_search(cluster, embedder)
    tenant, api = reader(cluster)
    path, files = api.new(), upload(api, FILES)
    # Each kill comes at a random moment of a burst of work.
    allowed = threading.Semaphore(0)
    embedder.before = lambda _: allowed.acquire(timeout=300)
    batch = api.call("POST", f"{path}/file_batches", {"file_ids": files})["id"]
    for _ in range(KILLS):
        target = len(embedder.texts) + CHUNKS * dice.randrange(10, 35)
        while len(embedder.texts) < target:
            before = embedder.texts.total()
            allowed.release(4)
            eventually("the embedder is used", lambda: embedder.texts.total() > before, 120)
        restart_edge(cluster.hosts["c1"])
    allowed.release(10 * FILES)
    assert api.ended(f"{path}/file_batches/{batch}", 180)["file_counts"]["completed"] == FILES
    print(f"{sum(count > 1 for count in embedder.texts.values()) - 1} chunks were embedded again")
    # Each request has the sentence of the fingerprint.
    eventually("each file is billed", lambda: cluster.billed(tenant)[0] >= FILES * (CHUNKS + 1))
    assert cluster.billed(tenant)[0] == FILES * (CHUNKS + 1)
    by_words = {"hybrid_search": {"embedding_weight": 0, "text_weight": 1}}
    for file in range(FILES):
        found = sorted(text.split()[1] for text in api.search(path, f"file{file}", ranking_options=by_words))
        assert found == [f"chunk{file}x{chunk}" for chunk in range(CHUNKS)]


def test_ten_times_the_files_take_at_most_eleven_times_the_requests(new_cluster):
    bucket = new_cluster.enter_context(Bucket())
    cluster = new_cluster.start(bucket.env)
    cluster.run("region", "set", "us-east", "--store", URL)
    embedder = cluster.enter_context(Embedder())
    deploy_search(cluster, embedder)
    [process] = [Path(f"/proc/{pid}") for pid in cluster.hosts["c1"].processes["edge"].pids()]

    def now():
        ticks = sum(map(int, (process / "stat").read_text().split()[13:15]))
        return len(bucket.requests), ticks * 10, int(re.search(r"VmHWM:\s+(\d+)", (process / "status").read_text())[1])

    def cost(count):
        _, api = reader(cluster)
        path, files = api.new(), upload(api, count)
        (process / "clear_refs").write_text("5")
        embedder.texts.clear()
        before = now()
        for first in range(0, count, 2_000):
            api.call("POST", f"{path}/file_batches", {"file_ids": files[first:first + 2_000]})
        # Each poll counts all files, which is no cost of indexing.
        eventually("all is embedded", lambda: len(embedder.texts) > count * CHUNKS, 600)
        assert api.ended(path)["file_counts"]["completed"] == count
        return [after - it for after, it in zip(now(), before)]

    few, many = cost(400), cost(4_000)
    print("requests, CPU ms and added KiB:", few, many, [round(more / max(less, 1), 1) for less, more in zip(few, many)])
    assert many[0] <= 11 * few[0]
