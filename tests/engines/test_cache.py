"""The response cache, before a server that numbers its responses, so that each shows which call has made it."""

import contextlib
import json
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest
from harness import Cluster, Sandbox, eventually, request
from harness.issuer import Issuer
from harness.servers import Stage, stream

CHAT, RESPONSES, MESSAGES, EMBEDDINGS = "/v1/chat/completions", "/v1/responses", "/v1/messages", "/v1/embeddings"
USAGE = {"prompt_tokens": 5, "completion_tokens": 2, "total_tokens": 7}
CALL = {"id": "call_1", "type": "function", "function": {"name": "f", "arguments": '{"a":1}'}}


class Counter(Stage):
    """The vector of a text is its length. Like vLLM, it sends vectors in any order."""

    def __init__(self, name="call"):
        self.name, self.calls, self.awake, self.item = name, [], threading.Event(), lambda index: {"index": index}
        self.awake.set()
        super().__init__(generate=self.count)

    def count(self, body):
        if "input" in body:
            self.calls.append(texts := body["input"] if isinstance(body["input"], list) else [body["input"]])
            if "too long" in texts:
                return 400, {"error": {"message": "no", "type": "invalid_request_error", "param": f"input[{texts.index('too long')}]"}}
            data = [{"object": "embedding", "embedding": [len(text)]} | self.item(at) for at, text in enumerate(texts)]
            return 200, {"model": "m", "data": sorted(data, key=lambda it: -it.get("index", 0)), "usage": {"prompt_tokens": 3 * len(texts)}}
        if "question" in str(body):
            self.calls.append(body)
        text, calls = f"{self.name}-{len(self.calls)}.", [CALL] * bool(body.get("tools"))
        self.awake.wait(60)
        if body.get("stream"):
            return 200, stream({"content": text}, *({"tool_calls": [call | {"index": 0}]} for call in calls), usage=USAGE)
        message = {"role": "assistant", "content": text} | ({"tool_calls": calls} if calls else {})
        return 200, {"choices": [{"index": 0, "message": message, "finish_reason": "stop"}], "usage": USAGE}


class Reply(NamedTuple):
    status: int
    cache: str
    text: str

    @property
    def call(self):
        return re.search(r"(\w+-\d+)\.\"", self.text)[1]


def question(path=CHAT, text="question", **more):
    asked = {"input": text} if path == RESPONSES else {"max_tokens": 9, "messages": [{"role": "user", "content": text}]}
    return {"model": "m", "temperature": 0} | asked | more


def post(edge, key, body=None, path=CHAT, control=None):
    headers = {"anthropic-version": "2023-06-01"} | ({"cache-control": control} if control else {})
    with request(edge, path, body or question(path), headers, key) as raw:
        return Reply(raw.status, re.sub("rhumb; (fwd=)?", "", raw.getheader("cache-status", "off")), raw.read().decode())


def cached(sandbox, *options):
    engine = sandbox.enter_context(Counter())
    sandbox.offer({"m": [engine.address]})
    return engine, *sandbox.tenant("--cache", "10m", *options)


@pytest.mark.short
def test_one_entry_serves_both_forms_of_each_api_and_a_hit_is_free(sandbox: Sandbox) -> None:
    engine, tenant, key = cached(sandbox)
    schema = {"type": "object"}
    tools = {CHAT: {"type": "function", "function": {"name": "f", "parameters": schema}},
             RESPONSES: {"type": "function", "name": "f", "parameters": schema}, MESSAGES: {"name": "f", "input_schema": schema}}
    for path, tool in tools.items():
        for first in True, False:
            miss, *hits = (post(sandbox.edge, key, question(path, f"question {path} {first}", stream=it, tools=[tool]), path)
                           for it in (first, True, False))
            assert [(it.status, it.cache, it.call) for it in hits] == [(200, "hit", miss.call)] * 2 and miss.cache == "miss", (miss, hits)
            streamed, whole = hits[0].text, json.loads(hits[1].text)
            assert streamed.strip().endswith("[DONE]") or "response.completed" in streamed or "message_stop" in streamed
            assert all('"call_1"' in it.text and re.search(r'a\\?":1', it.text) for it in hits), hits
            assert {5, 2} <= {count for count in whole["usage"].values() if isinstance(count, int)} and whole["id"] not in miss.text
    assert len(engine.calls) == 6
    eventually("all are billed", lambda: sandbox.json("usage", "--tenant", tenant)["requests"] == 18)
    assert (sandbox.billed(tenant), sandbox.metric("cache_saved_tokens_total")) == ([30, 12], 12 * 7)
    modes = sandbox.json("usage", "--tenant", tenant, "--by", "mode")["by"]
    assert [(it["mode"], it["requests"], it["saved_tokens"]) for it in modes] == [("cached", 12, 12 * 7), ("online", 6, 0)]

    ask = lambda control=None, **more: post(sandbox.edge, key, question(**more), control=control)
    replies = [ask(), ask("no-store"), ask(), ask("no-cache"), ask("max-age=600"), ask(temperature=1), ask(user="u"), ask(unknown=[1])]
    assert [(it.cache, int(it.call[5:])) for it in replies] == [
        ("miss", 7), ("bypass", 8), ("hit", 7), ("miss", 9), ("hit", 9), ("bypass", 10), ("miss", 11), ("miss", 12)]
    assert post(sandbox.edge, key, f'{{"temperature": 1, {json.dumps(question())[1:]}'.encode()).cache != "hit"
    assert post(sandbox.edge, sandbox.key).cache == "off"

    def embed(texts, **more):
        reply = post(sandbox.edge, key, {"model": "m", "input": texts} | more, EMBEDDINGS)
        data = json.loads(reply.text)["data"]
        return reply.cache, [it["embedding"][0] for it in sorted(data, key=lambda it: it.get("index", 0))]

    engine.calls.clear()
    tenant, key = sandbox.tenant("--cache", "10m")
    assert [embed("aa"), embed(["b", "aa", "ccc"]), embed(["ccc", "b", "b"]), embed(["b"], encoding_format="base64")] == [
        ("miss", [2]), ("partial", [1, 2, 3]), ("hit", [3, 1, 1]), ("miss", [1])]
    assert engine.calls == [["aa"], ["b", "ccc"], ["b"]]
    eventually("all are billed", lambda: sandbox.json("usage", "--tenant", tenant)["requests"] == 4)
    assert sandbox.billed(tenant) == [4 * 3, 0]
    # Some servers do not number their vectors, and some send more than the vector.
    for text, engine.item in ("d", lambda _: {}), ("e", lambda _: {"index": 0, "sparse": {"7": 1}}):
        assert embed([text * 5, "aa", text * 4]) == ("partial", [5, 2, 4])
    assert '"sparse"' in post(sandbox.edge, key, {"model": "m", "input": "eeee"}, EMBEDDINGS).text


@pytest.mark.short
def test_the_next_request_finds_what_its_client_has_just_got(sandbox: Sandbox) -> None:
    """The responses are large, so that storing them takes longer than the client needs for its next request."""
    engine, _, key = cached(sandbox)
    engine.name = "long " * 100_000 + "call"
    for is_stream in True, False:
        for _ in range(10):
            new, again = (post(sandbox.edge, key, question(stream=is_stream), control=control) for control in ("no-cache", None))
            assert (again.cache, again.call) == ("hit", new.call)
    for number in range(10):
        texts = [f"{number} {at}" for at in range(2000)]
        replies = [post(sandbox.edge, key, {"model": "m", "input": some}, EMBEDDINGS) for some in (texts, texts[-1:])]
        assert [reply.cache for reply in replies] == ["miss", "hit"]


@pytest.mark.short
def vectors(sandbox, key, *texts):
    """The status of the cache, and the vectors or the field that an error names."""
    reply = post(sandbox.edge, key, {"model": "m", "input": texts}, EMBEDDINGS)
    body = json.loads(reply.text)
    if reply.status != 200:
        return reply.status, body["error"]["param"]
    return reply.cache, [item["embedding"] for item in sorted(body["data"], key=lambda item: item["index"])]


@pytest.mark.short
def test_vectors_of_other_servers_or_lengths_are_never_joined(sandbox: Sandbox) -> None:
    engine, _, key = cached(sandbox)
    assert vectors(sandbox, key, "a") == ("miss", [[1]])
    engine.item = lambda index: {"index": index, "embedding": [7, 7]}
    assert vectors(sandbox, key, "a", "b")[0] == 503
    assert vectors(sandbox, key, "a", "b") == ("miss", [[7, 7]] * 2)

    other = sandbox.enter_context(Counter())
    other.item = lambda index: {"index": index, "embedding": [8, 8]}
    sandbox.offer({"m": [other.address]})
    assert vectors(sandbox, key, "a", "c") == ("miss", [[8, 8]] * 2)


@pytest.mark.short
def test_an_error_names_the_input_of_the_client(sandbox: Sandbox) -> None:
    _, _, key = cached(sandbox)
    assert vectors(sandbox, key, "a", "b")[0] == "miss"
    assert vectors(sandbox, key, "a", "b", "too long") == (400, "input[2]")


@pytest.mark.short
def test_inputs_that_are_sent_again_without_the_cache_must_fit_the_limits(sandbox: Sandbox) -> None:
    engine, _, key = cached(sandbox, "--tokens-per-day", "2000")
    text = "word " * 100
    assert vectors(sandbox, key, text)[0] == "miss"
    assert vectors(sandbox, key, *[text] * 2_000, "short")[0] == "partial"
    assert vectors(sandbox, key, *[text] * 2_000, "too long")[0] == 429
    assert max(map(len, engine.calls)) == 1


@pytest.mark.short
@pytest.mark.parametrize("guards", [[], ["--guards", "g"]], ids=["plain", "guarded"])
def test_a_hit_has_the_usage_that_a_stream_did_not_ask_for(sandbox: Sandbox, guards) -> None:
    sandbox.apply({"guard": [{"name": "g", "patterns": ["forbidden"]}]})
    engine, _, key = cached(sandbox, *guards)
    usage = USAGE | {"completion_tokens_details": {"reasoning_tokens": 1, "audio_tokens": 1}}
    engine.generate = lambda _: (200, stream({"content": "Hi"}, usage=usage))
    assert "usage" not in post(sandbox.edge, key, question(stream=True)).text
    hit = post(sandbox.edge, key)
    assert hit.cache == "hit" and usage.items() <= json.loads(hit.text)["usage"].items()


@pytest.mark.short
def test_responses_from_the_cache_count_as_their_tenants_memory(sandbox: Sandbox) -> None:
    """Each response has 40 MB, and a tenant may hold 256 MiB."""
    engine, _, key = cached(sandbox)
    engine.item = lambda index: {"index": index, "embedding": "A" * 40_000}
    assert vectors(sandbox, key, "a")[0] == "miss"
    with contextlib.ExitStack() as unread:
        responses = [unread.enter_context(request(sandbox.edge, EMBEDDINGS, {"model": "m", "input": ["a"] * 1000}, key=key)) for _ in range(8)]
        assert [response.status for response in responses] == [200] * 6 + [429] * 2
    eventually("the memory is free again", lambda: vectors(sandbox, key, *["a"] * 1000)[0] == "hit")


def test_100_equal_requests_make_one_call_and_outlast_a_first_client_that_leaves(sandbox: Sandbox) -> None:
    engine, _, key = cached(sandbox)
    in_flight = lambda: sandbox.metric("requests_in_flight")
    with ThreadPoolExecutor(100) as pool:
        engine.awake.clear()
        replies = [pool.submit(post, sandbox.edge, key, question(stream=number % 2 == 0)) for number in range(100)]
        eventually("all have arrived", lambda: in_flight() == 100)
        engine.awake.set()
        assert {one.result().call for one in replies} == {"call-1"} and len(engine.calls) == 1

        engine.awake.clear()
        body = json.dumps(question(seed=1))
        with socket.create_connection(sandbox.edge.split(":")) as first:
            first.sendall(f"POST {CHAT} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {key}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
            eventually("the engine has the first", lambda: len(engine.calls) == 2)
            replies = [pool.submit(post, sandbox.edge, key, body.encode()) for _ in range(20)]
            eventually("all have arrived", lambda: in_flight() == 21)
        eventually("another takes over", lambda: len(engine.calls) == 3)
        engine.awake.set()
        assert {one.result().call for one in replies} == {"call-3"} and len(engine.calls) == 3


@pytest.mark.short
def test_no_entry_crosses_tenants_subjects_guards_or_an_erasure(sandbox: Sandbox) -> None:
    _, tenant, key = cached(sandbox)
    issuer, seen = sandbox.enter_context(Issuer()), set()

    def is_new(key):
        miss, hit = post(sandbox.edge, key), post(sandbox.edge, key)
        assert (miss.cache, hit.cache, hit.call) == ("miss", "hit", miss.call) and miss.call not in seen
        seen.add(miss.call)

    issuer.admit(sandbox, tenant)
    for caller in key, issuer.token(), issuer.token(sub="bob"), (other := sandbox.tenant("--cache", "10m")).key:
        is_new(caller)
    assert post(sandbox.edge, issuer.token(jti="another token")).cache == "hit"
    sandbox.run("cache", "clear", "--tenant", tenant)
    is_new(key)

    # Neither of these changes the tenant.
    sandbox.run("guard", "set", "g", "--pattern", "harmless")
    sandbox.run("region", "set", "us-east", "--guards", "g")
    eventually("the guard applies", lambda: post(sandbox.edge, key, question(text="harmless")).status == 400)
    is_new(key)
    sandbox.run("guard", "set", "g", "--pattern", r"call-\d")
    eventually("the guard has changed", lambda: post(sandbox.edge, key, question(text="harmless")).status == 200)
    for is_stream in True, False, True:
        reply = post(sandbox.edge, key, question(stream=is_stream))
        assert reply.cache == "miss" and "content_filter" in reply.text and "call-" not in reply.text, reply
    sandbox.run("region", "set", "us-east", "--guards", "none")
    eventually("no guard applies", lambda: post(sandbox.edge, other.key).cache == "hit")

    sandbox.run("tenant", "set", tenant, "--cache", "0")
    sandbox.run("key", "revoke", other.key.split("_")[1])
    assert post(sandbox.edge, other.key).status == 401
    eventually("its entries are counted", lambda: sandbox.metric("cache_bytes") > 0)
    sandbox.run("tenant", "delete", other.name, "--yes")
    eventually("all entries are erased", lambda: sandbox.metric("cache_bytes") == 0)
    is_new(sandbox.tenant("--cache", "10m", name=other.name).key)


def test_a_hit_needs_no_tokens_and_counts_as_a_request(sandbox: Sandbox) -> None:
    engine, _, key = cached(sandbox, "--tokens-per-day", "500", "--requests-per-minute", "5")
    issuer = sandbox.enter_context(Issuer())
    issuer.admit(sandbox, sandbox.tenant("--cache", "10m").name, "--tokens-per-day", 500, "--requests-per-minute", 5)
    # The first response takes more than was reserved for it.
    engine.generate = lambda _: (200, stream({"content": "Hi"}, usage=USAGE | {"prompt_tokens": 600}))
    for caller in issuer.token(), key:
        ask = lambda caller=caller, **more: post(sandbox.edge, caller, question(stream=True, **more))[:2]
        assert [ask(), ask(seed=1), ask()] == [(200, "miss"), (429, "miss"), (200, "hit")]
        assert 429 in [ask()[0] for _ in range(10)]


@pytest.mark.short
def test_no_entry_crosses_versions_or_regions_or_comes_from_a_fallback(cluster: Cluster) -> None:
    engines = {name: cluster.enter_context(Counter(name)) for name in ("v1", "v2", "small")}
    for name, engine in engines.items():
        offers = ["--model", "small=m"] if name == "small" else ["--model", "m=m", "--version", name]
        cluster.until_server(cluster.add(engine.address, "--region", "us-east", *offers), state="serving")
    cluster.run("model", "set", "m", "--fallbacks", "small")
    key = cluster.tenant("--cache", "10m", "--fallbacks").key
    ask = lambda **more: post(cluster.edge, key, question(**more))
    assert [ask().call, ask().call] == ["v1-1"] * 2
    cluster.run("rollout", "start", "m", "v2")
    cluster.run("rollout", "promote", "m", "--full")
    eventually("the new version responds", lambda: ask().call.startswith("v2") and ask().cache == "hit")
    cluster.run("rollout", "undo", "m")
    eventually("the old version responds", lambda: ask().call == "v1-1")

    abroad = cluster.enter_context(Counter())
    cluster.until_server(cluster.add(abroad.address, "--region", "eu-west", "--model", "far=m"), state="serving")
    resident = cluster.tenant("--cache", "10m", "--regions", "eu-west").key
    replies = [post(cluster.edge, resident, question(model="far")) for _ in range(2)]
    assert [(it.cache, it.call) for it in replies] == [("bypass", "call-1"), ("bypass", "call-2")]

    for name in "v1", "v2":
        engines[name].generate = lambda _: (500, {"error": {"message": "down"}})
    cluster.hosts["c1"].kill("control-plane")
    assert [ask(seed=1).call, ask(seed=1).call, ask().call] == ["small-1", "small-2", "v1-1"]
