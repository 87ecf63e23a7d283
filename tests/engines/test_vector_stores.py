"""Vector stores, with a mock of an embedder: their API, bad input, and what must fail rather than be wrong."""

import json
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from harness import eventually, get, tools
from harness.agent_model import AgentModel, plan
from harness.vector_stores import Embedder, deploy_search, reader

from .hosted_tools import Customer, add_tool, items, said, until_edge_follows

pytestmark = pytest.mark.xdist_group("vector stores")
TIDES = "High water is at noon."
LIGHTS = "The lighthouse flashes twice."


@pytest.fixture(scope="module")
def site(shared_cluster):
    """Two edges that share a store."""
    cluster = shared_cluster.start()
    cluster.store = cluster.directory / "store"
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.store}")
    second = cluster.join("e2", "us-east", "edge")
    second.configure("edge", listen=f"{second.address}:8080")
    second.start("edge")
    cluster.embedder = cluster.enter_context(Embedder())
    deploy_search(cluster, cluster.embedder)
    cluster.model = cluster.enter_context(AgentModel())
    cluster.until_server(cluster.add(cluster.model.address, "--region", "us-east"), state="serving")
    return cluster


def at_second_edge(site, api):
    other = replace(api, edge=f"{site.hosts['e2'].address}:8080")
    eventually("it knows the key", lambda: get(f"{site.hosts['e2'].address}:9101", "/readyz")[0] == 200 and isinstance(other.call("GET", "vector_stores"), dict))
    return other


def objects_of(site, path, pattern="*"):
    """Without the links of files to it, which end with their files."""
    return [file for file in site.store.rglob(pattern) if file.is_file() and path.rpartition("_")[2] in str(file) and file.parent.name != "in"]


def with_own_embedder(site, *options):
    """For a case that changes the embedder."""
    embedder, model = site.enter_context(Embedder()), f"own-{next(site.numbers)}"
    site.until_server(node := site.add(embedder.address, "--region", "us-east", "--model", f"{model}=m"), state="serving")
    name, api = reader(site, *options)
    site.run("tenant", "set", name, "--embedder", model)
    until_edge_follows(site)
    embedder.model, embedder.node = model, node
    return embedder, api


@pytest.mark.short
def test_each_change_shows_at_once_at_another_edge(site):
    _, api = reader(site)
    other = at_second_edge(site, api)
    tides, lights = api.document(TIDES), api.document(LIGHTS)
    path = api.new(tides, name="pilot book")
    assert api.attach(path, lights, attributes={"year": 2027})["status"] == "completed"
    assert other.search(path, "lighthouse") == [LIGHTS, TIDES]
    recent = {"type": "gte", "key": "year", "value": 2020}
    assert other.search(path, "high water", filters=recent) == [LIGHTS]
    api.call("POST", f"{path}/files/{tides}", {"attributes": {"year": 2021}})
    assert other.search(path, "high water", filters=recent, max_num_results=1) == [TIDES]
    assert other.call("GET", f"{path}/files/{tides}/content")["data"][0]["text"] == TIDES
    assert api.call("DELETE", f"{path}/files/{lights}")["deleted"]
    assert other.search(path, "lighthouse") == [TIDES]
    assert api.call("DELETE", f"files/{tides}")["deleted"]
    assert other.search(path, "high water") == []
    assert not objects_of(site, path, "text.*") + objects_of(site, path, "segment.*")
    assert other.call("DELETE", path)["deleted"]
    assert api.search(path, "anything") == "not_found"
    assert not objects_of(site, path)


@pytest.mark.short
def test_every_bad_file_reaches_an_end_that_names_the_cause(site):
    _, api = reader(site)
    text = "Größe: 5 €. Das Café öffnet früh."
    files = {
        "empty": (b"", "has no text"),
        "blank": (b" \n\t\n", "has no text"),
        "pdf": (b"%PDF-1.4\n1 0 obj", "no converter"),
        "huge": (b"x" * (21 << 20), "larger than 20 MiB"),
        "without a space": (b"x" * 100_000, None),
        **{encoding: (text.encode(encoding), None) for encoding in ("utf-8-sig", "utf-16", "cp1252")},
    }
    ids = {name: api.document(content) for name, (content, _) in files.items()}
    path = api.new(*ids.values())
    for name, (_, cause) in files.items():
        file = api.call("GET", f"{path}/files/{ids[name]}")
        assert cause in file["last_error"]["message"] if cause else file["status"] == "completed", (name, file)
    assert api.search(path, "café", max_num_results=3) == [text] * 3


@pytest.mark.short
def test_a_search_fails_rather_than_being_wrong(site):
    embedder, api = with_own_embedder(site)
    path = api.new(api.document(TIDES))
    embedder.seed = 1
    assert api.search(path, "water") == "embedder_changed"
    assert "embedder has changed" in api.attach(path, api.document(LIGHTS))["last_error"]["message"]
    embedder.seed = 0
    assert api.search(path, "water") == [TIDES]
    [text] = objects_of(site, path, "text.*")
    text.write_text(TIDES.replace("noon", "dusk"))
    assert api.search(path, "water") == "store_unavailable"
    unread = api.new(file := api.document(LIGHTS))
    [segment] = objects_of(site, unread, "segment.*")
    segment.write_bytes(segment.read_bytes()[:-1] + b"?")
    assert api.search(unread, "lighthouse") == "store_unavailable"
    api.call("DELETE", f"{unread}/files/{file}")
    api.attach(unread, file)
    assert api.search(unread, "lighthouse") == [LIGHTS]
    embedder.vector = lambda _: [float("nan")] * 64
    assert api.search(unread, "lighthouse") == "search_unavailable"
    assert "no valid vectors" in api.attach(unread, api.document(TIDES))["last_error"]["message"]


@pytest.mark.short
def test_file_search_has_its_item_and_cites_only_what_it_has_found(site):
    name, api = reader(site)
    path = api.new(api.document(f"{TIDES} [almanac.txt]", "tides.txt"))
    tool = {"type": "file_search", "vector_store_ids": [path.partition("/")[2]]}
    body = {"model": "m", "input": plan([("file_search", {"query": "water"})]), "tools": [tool], "include": ["file_search_call.results"]}
    for more in {}, {"background": True}:
        response = api.call("POST", "responses", body | more)
        if more:
            response = eventually("it has ended", lambda: (it := api.call("GET", f"responses/{response['id']}"))["status"] == "completed" and it)
        [call] = items(response, "file_search_call")
        assert (call["status"], call["queries"], [it["filename"] for it in call["results"]]) == ("completed", ["water"], ["tides.txt"])
        assert TIDES in said(response)
        assert {it["filename"] for it in items(response, "message")[0]["content"][0]["annotations"]} == {"tides.txt"}
    api.call("POST", "responses", body | {"input": [*response["output"], {"role": "user", "content": "And tomorrow?"}]})
    assert any(TIDES in message["content"] for message in site.model.chats[-2]["messages"] if message["role"] == "tool")
    assert reader(site)[1].call("POST", "responses", body) == "not_found"
    without = Customer(site, "--keep-files", "1d")
    assert [without.call("POST", *call) for call in [("responses", body), ("vector_stores", {})]] == ["unsupported_parameter", "vector_stores_not_allowed"]
    eventually("each search is billed", lambda: site.json("usage", "--tenant", name, "--model", "tool:file_search")["requests"] == 3)


def test_no_id_of_another_tenant_works_in_ones_own_vector_store(site):
    (_, owner), (_, api) = reader(site), reader(site)
    file = owner.document(TIDES)
    batch = owner.call("POST", f"{owner.new()}/file_batches", {"file_ids": [file]})["id"]
    path = api.new()
    calls = [("POST", "vector_stores", {"file_ids": [file]}), ("POST", f"{path}/files", {"file_id": file}),
             ("POST", f"{path}/file_batches", {"files": [{"file_id": file}]}), ("GET", f"{path}/files/{file}/content"),
             ("GET", f"{path}/file_batches/{batch}"), ("GET", f"{path}/file_batches/{batch}/files"), ("POST", f"{path}/file_batches/{batch}/cancel")]
    assert {api.call(*call) for call in calls} == {"not_found"}
    assert [it["id"] for it in api.call("GET", "vector_stores")["data"]] == [path.partition("/")[2]]


def test_bad_requests_name_their_field(site):
    _, api = reader(site)
    path = api.new(api.document(TIDES))
    nested = {"type": "eq", "key": "a", "value": 1}
    for _ in range(40):
        nested = {"type": "and", "filters": [nested]}
    for field, value in [("filters", nested), ("filters", {"type": "like", "key": "a", "value": 1}), ("max_num_results", 51), ("query", ""),
                         ("query", "word " * 300), ("rewrite_query", True), ("ranking_options", {"score_threshold": 2})]:
        status, body = api.send("POST", f"{path}/search", json.dumps({"query": "water", field: value}).encode())
        assert status == 400 and json.loads(body)["error"]["param"].startswith(field), (field, body)


def test_a_chunk_that_the_embedder_rejects_is_halved_and_loses_no_word(site):
    embedder, api = with_own_embedder(site)
    embedder.text_bytes_max = 200
    words = [f"word{number}" for number in range(500)]
    path = api.new(api.document(" ".join(words)))
    assert sorted(word for text in embedder.texts for word in text.split() if word.startswith("word")) == sorted(words)
    assert "word499" in api.search(path, "word499", ranking_options={"hybrid_search": {"embedding_weight": 0, "text_weight": 1}})[0]


def test_a_file_that_is_attached_twice_or_deleted_while_it_is_indexed_leaves_nothing_behind(site):
    embedder, api = with_own_embedder(site)
    other, path = at_second_edge(site, api), api.new()
    has_begun, may_end = threading.Event(), threading.Event()
    embedder.before = lambda _: has_begun.set() or may_end.wait(60)
    kept, deleted = api.document(TIDES), api.document(LIGHTS)
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda client, file: client.call("POST", f"{path}/files", {"file_id": file}), [api, other] * 2, [kept, kept, deleted, deleted]))
    assert has_begun.wait(60)
    api.call("DELETE", f"files/{deleted}")
    may_end.set()
    assert api.ended(path)["file_counts"] == {"in_progress": 0, "completed": 1, "failed": 0, "cancelled": 0, "total": 1}
    assert (api.search(path, "lighthouse"), embedder.texts[TIDES]) == ([TIDES], 1)
    eventually("only one file has objects", lambda: [len(objects_of(site, path, f"{it}.*")) for it in ("text", "segment", "description")] == [1] * 3)


def test_after_the_restore_of_a_store_no_edge_or_replica_shows_what_it_has_lost(site):
    _, api = reader(site)
    path = api.new(api.document(TIDES))
    saved = {file: file.read_bytes() for file in objects_of(site, path)}
    api.attach(path, api.document(LIGHTS))
    assert len(api.search(path, "lighthouse")) == 2
    for file in objects_of(site, path):
        file.unlink()
    for file, content in saved.items():
        file.write_bytes(content)
    # So that the log has as many entries as before.
    at_second_edge(site, api).attach(path, api.document("The buoy is red."))
    assert api.search(path, "buoy lighthouse") == ["The buoy is red.", TIDES]


def test_a_secret_that_lies_across_chunks_is_masked(site):
    site.run("guard", "set", "secrets", "--mask", "secrets")
    embedder, api = with_own_embedder(site, "--guards", "secrets")
    lines = [f"MIIEvQ{number:058}" for number in range(25)]
    path = api.new(api.document("\n".join(["Our key:", "-----BEGIN PRIVATE KEY-----", *lines, "-----END PRIVATE KEY-----"])))
    found = api.search(path, "key")
    assert "Our key" in found[0] and "MIIEvQ" not in "".join([*found, *embedder.texts])


def test_an_embedder_that_is_down_gets_no_fallback(site):
    embedder, api = with_own_embedder(site, "--fallbacks")
    model, node = embedder.model, embedder.node
    site.run("model", "set", model, "--fallbacks", "embedder")
    path = api.new(api.document(TIDES))
    site.run("node", "drain", node, "--yes")
    eventually("clients get the fallback", lambda: api.call("POST", "embeddings", {"model": model, "input": "fallen"}) and "fallen" in site.embedder.texts)
    assert api.search(path, "water") == "no_capacity"


def test_a_search_fits_into_one_concurrent_request_and_a_key_at_its_limit_stops_no_other(site):
    name, api = reader(site)
    limited = replace(api, key=site.json("key", "create", "--tenant", name, "--tokens-per-day", 40)["key"])
    until_edge_follows(site)
    stuck = limited.new()
    limited.call("POST", f"{stuck}/file_batches", {"file_ids": [api.document(f"{number} {LIGHTS}") for number in range(40)]})
    path = api.new(api.document(TIDES))
    assert api.call("GET", stuck)["status"] == "in_progress" and api.call("DELETE", stuck)["deleted"]
    site.run("tenant", "set", name, "--concurrent-requests", 1)
    until_edge_follows(site)
    eventually("a search is served", lambda: api.search(path, "water") == [TIDES], 20)


def test_a_file_that_is_deleted_while_the_log_is_damaged_does_not_come_back(site):
    _, api = reader(site)
    path = api.new(file := api.document(TIDES))
    last = max(it for it in objects_of(site, path) if it.parent.name == "log")
    intact = last.read_bytes()
    last.write_bytes(b"{")
    assert api.call("DELETE", f"files/{file}")["deleted"] and not objects_of(site, path, "text.*")
    last.write_bytes(intact)
    assert api.search(path, "water") == "store_unavailable"


def test_changes_go_to_the_copy_in_a_new_store(cluster):
    former, cluster.store = cluster.directory / "former", cluster.directory / "store"
    cluster.run("region", "set", "us-east", "--store", f"file://{former}")
    deploy_search(cluster, cluster.enter_context(Embedder()))
    _, api = reader(cluster)
    path = api.new(file := api.document(TIDES))
    shutil.copytree(former, cluster.store)
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.store}", "--yes")
    eventually("the edge has the new store", lambda: api.document("new") and any(b"new" == it.read_bytes() for it in cluster.store.rglob("data")))
    api.call("DELETE", f"{path}/files/{file}")
    api.attach(path, api.document(LIGHTS))
    shutil.rmtree(former)
    assert api.search(path, "water") == "store_unavailable"
    cluster.run("store", "forget", "us-east", f"file://{former}", "--yes")
    eventually("only the new file is found", lambda: api.search(path, "water") == [LIGHTS])


def test_a_converter_gets_what_is_no_text(site):
    converter = add_tool(site, "converter", "--serves", "convert", "--repeatable", convert=lambda _: TIDES)
    _, api = reader(site, "--tools", "converter")
    path = api.new(api.document(b"%PDF-1.4", "tides.pdf"), api.document(LIGHTS))
    assert api.search(path, "water") == [TIDES, LIGHTS]
    assert [call.arguments for call in converter.calls] == [{"uri": "data:application/pdf;base64,JVBERi0xLjQ="}]


def test_a_vector_store_lasts_while_it_is_used(cluster):
    cluster.store = cluster.directory / "store"
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.store}")
    deploy_search(cluster, cluster.enter_context(Embedder()))
    name, api = reader(cluster)
    cluster.run("tenant", "set", name, "--keep-files", "3h", "--yes")
    until_edge_follows(cluster)
    used, idle = (api.new(api.document(TIDES)) for _ in range(2))
    host = cluster.hosts["c1"]
    for hours in 2, 4:
        host.kill()
        host.env = tools.shifted_clock(f"+{hours}h")
        host.start("control-plane")
        host.start("edge")
        eventually("the used one is searched", lambda: api.search(used, "water") == [TIDES])
    assert api.call("GET", idle) == "not_found"
    eventually("the idle one is erased", lambda: not objects_of(cluster, idle), 120)
    assert api.search(used, "water") == [TIDES]


def test_a_tenant_whose_searches_never_end_leaves_room_for_a_quiet_one(site):
    (_, noisy), (_, quiet) = reader(site), reader(site)
    stuck, small = (api.new(api.document(TIDES)) for api in (noisy, quiet))
    # A replica that reads it waits for its writer.
    [segment] = objects_of(site, stuck, "segment.*")
    segment.unlink()
    os.mkfifo(segment)
    with ThreadPoolExecutor(32) as pool:
        floods = [pool.submit(noisy.search, stuck, f"flood{number}") for number in range(32)]
        try:
            eventually("all have arrived", lambda: all(f"flood{number}" in site.embedder.texts for number in range(32)))
            assert [quiet.search(small, "water") for _ in range(10)] == [[TIDES]] * 10
            assert not any(flood.done() for flood in floods)
        finally:
            writer = os.open(segment, os.O_RDWR)
            segment.unlink()
            os.close(writer)
