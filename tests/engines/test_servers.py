"""Servers that differ, hang, queue or are set up wrongly. The imitation plays them all."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Sandbox, ask, eventually, get

from .apis import TOOLS
from .test_prefill import imitations, long, offer


def question(number: int) -> dict:
    return {"messages": [{"role": "user", "content": f"question {number}"}]}


def test_an_answer_that_cannot_be_continued_ends_with_an_error(sandbox: Sandbox) -> None:
    model, plan = sandbox.model_with_cuts(*(sandbox.engine(continues_chats=False) for _ in range(2)))
    image = {"messages": [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": "data:,"}}]}]}
    for body, key in [({"n": 2}, None), (image, None), ({}, sandbox.tenant("--resume", "off").key),
                      ({"tools": TOOLS, "temperature": 9}, None)]:
        answer = sandbox.ask_cut(model, plan, [22], body, key)
        assert (answer.error, answer.is_done, len(answer.chunks)) == ("stream_interrupted", False, 22), body


def test_only_servers_that_are_alike_continue_an_answer(sandbox: Sandbox) -> None:
    lenient = sandbox.tenant("--resume", "approximate").key
    for one, other, expected in [
        ({}, {"root": "other/weights"}, [None, None]),
        ({}, {"fingerprint": "vllm-0.32.0-bfloat16"}, [None, "approximate"]),
        ({"owned_by": "sglang"}, {"owned_by": "sglang"}, [None, "approximate"]),
        # Ids outside the vocabulary make no prompt, but can be compared. Negative ones are no ids.
        ({"id_offset": 10**6}, {"id_offset": 10**6}, ["exact", "exact"]),
        ({"id_offset": -999}, {"id_offset": -999}, [None, None]),
    ]:
        engines = [sandbox.engine(**one), sandbox.engine(**other)]
        model, plan = sandbox.model_with_cuts(*engines)
        # The server that began the answer must not continue it.
        plan.before_cut = lambda engines=engines: [
            engine.control(request_error=[503, "busy"]) for engine in engines if engine.control()]
        # The edge asks for a fingerprint with one token.
        eventually("both were tested", lambda engines=engines: all(
            'tokens_total{engine="0"} 0.0' not in get(engine.address, "/metrics")[1] for engine in engines))
        for key, resumed in zip([None, lenient], expected, strict=True):
            for engine in engines:
                engine.control(request_error=None)
            answer = sandbox.ask_cut(model, plan, [8], key=key)
            assert (answer.resumed, answer.is_done) == (resumed, bool(resumed)), (other, answer)


def test_a_server_that_has_just_changed_its_model_continues_nothing(sandbox: Sandbox) -> None:
    engine = sandbox.engine()
    model, plan = sandbox.model_with_cuts(engine, engine)
    plan.before_cut = lambda: engine.control(root="other/weights")
    assert sandbox.ask_cut(model, plan, [8]).error == "stream_interrupted"


def test_a_server_that_hangs_is_left_and_taken_back(sandbox: Sandbox) -> None:
    engines = [sandbox.engine(step=0.02), sandbox.engine(step=0.02)]
    (model, nodes), has_begun, long = sandbox.model(*engines), threading.Event(), {"max_tokens": 200}
    with ThreadPoolExecutor(17) as pool:
        stream = pool.submit(sandbox.ask, model, long, on_chunk=has_begun.set)
        assert has_begun.wait(60)
        hung = 0 if engines[0].control() else 1
        engines[hung].control(hangs=True)
        later = pool.map(lambda number: sandbox.ask(model, question(number) | {"stream": number % 2 == 0}), range(16))
        assert all(answer.status == 200 and not answer.error for answer in later)
        assert stream.result().joined() == ask(engines[1 - hung].address, long).joined()
        print(f"the stream paused for {stream.result().longest_pause:.1f} s")
        sandbox.until_server(nodes[hung], state="hung")
        engines[hung].control()
        assert all(answer.is_done for answer in pool.map(lambda number: sandbox.ask(model, question(number)), range(16)))
    assert len(engines[hung].control(hangs=False)) <= 1, "single trials only"
    sandbox.until_server(nodes[hung], state="serving")


def test_requests_avoid_a_server_that_others_have_filled(sandbox: Sandbox) -> None:
    full = sandbox.engine(waiting=2)
    model, nodes = sandbox.model(full, sandbox.engine())
    sandbox.until_server(nodes[0], queued=2, running=2)
    assert all(sandbox.ask(model, question(number)).is_done for number in range(16))
    # A probe that is late on a busy machine makes the load unknown for a second.
    assert len(full.control()) <= 1


def test_a_conversation_stays_at_its_server(sandbox: Sandbox) -> None:
    engines = [sandbox.engine(), sandbox.engine()]
    model, messages = sandbox.model(*engines)[0], [{"role": "system", "content": "Be brief. " * 300}]
    for number in range(10):
        messages += question(number)["messages"]
        assert sandbox.ask(model, {"messages": messages}).is_done
    assert sorted(len(engine.control()) for engine in engines) == [0, 10]


def test_useless_metrics_leave_the_load_unknown(sandbox: Sandbox) -> None:
    pages = [["\0{ }} 1e999 vllm:", 99], ["llamacpp:requests_processing 9\n", 1],
             ["vllm:num_requests_running 1\n", 1_800_000]]
    engines = [sandbox.engine() for _ in pages]
    model, nodes = sandbox.model(*engines)
    for engine, node, page in zip(engines, nodes, pages, strict=True):
        sandbox.until_server(node, running=0)
        engine.control(metrics=page)
    for node in nodes:
        sandbox.until_server(node, running=None, state="serving")
    assert sandbox.ask(model).is_done


def test_a_server_that_is_slow_to_refuse_does_not_count_as_hung(sandbox: Sandbox) -> None:
    limited, strict = sandbox.engine(), sandbox.engine()
    prefill, decode = imitations(sandbox, 2)
    offer(sandbox, [prefill], [decode])
    models = {prefill: "m"} | {engine: sandbox.model(engine)[0] for engine in (limited, strict)}
    for engine, error in {limited: [429, "slow down"], strict: [400, "no"], prefill: [429, "slow down"]}.items():
        engine.control(request_error=error, refuses_after=2.5 if error[0] == 429 else 0.6)
    has_ended, hung = threading.Event(), set()

    def keep_asking():
        while not has_ended.wait(0.4):
            for model in models.values():
                pool.submit(sandbox.ask, model, long(1, length=600))

    with ThreadPoolExecutor(100) as pool:
        pool.submit(keep_asking)
        end = time.monotonic() + 12
        try:
            while time.monotonic() < end:
                hung |= {it["name"] for it in sandbox.status()["servers"] if it["state"] == "hung"}
        finally:
            has_ended.set()
    assert hung == set()
    assert min(len(engine.control()) for engine in models) >= 4


def test_status_tells_faults_apart(sandbox: Sandbox) -> None:
    faults = {
        "loading": {"error": [503, "Loading model"]},
        "draining": {"error": [503, "The server is shutting down"]},
        "out-of-memory": {"request_error": [500, "CUDA out of memory"]},
        "unpaid": {"request_error": [402, "Insufficient credits"]},
        "wrong-key": {"key": "another"},
        "wrong-model": {"name": "another"},
    }
    for state, settings in faults.items():
        engine = sandbox.engine()
        model, [node] = sandbox.model(engine)
        engine.control(**settings)
        # As many as open the circuit breaker, if each asks the server once.
        assert {sandbox.ask(model).status for _ in range(5)} <= ({404, 503} if state == "wrong-model" else {503})
        sandbox.until_server(node, state=state)
        sandbox.until_said(f"{state} (", "route", "explain", "--model", model, "--from", "us-east")
    for status in (sandbox.attempt("status"), sandbox.attempt("status", "--context", sandbox.data / "operator.toml")):
        assert status.returncode == 1 and 'it serves "another", not "m"' in status.stdout, status


def test_what_every_server_says_reaches_the_client(sandbox: Sandbox) -> None:
    too_long = "request (9 tokens) exceeds the available context size"
    for settings, body, expected, asked in [
        ({"request_error": [404, "Not Found"]}, {"prompt": "Hi"}, (404, "unsupported_endpoint"), 2),
        ({"request_error": [404, "The model does not exist."]}, {}, (404, "model_not_found"), 2),
        ({"request_error": [429, "slow down"], "retry_after": 20}, {}, (429, "rate_limit_exceeded"), 2),
        ({"request_error": [429, "insufficient_quota"]}, {}, (503, "upstream_failed"), 2),
        # An error that repeats may be the request's, so the edge also tries plainer ones.
        ({"request_error": [424, "Request failed during generation"]}, {}, (503, "upstream_failed"), range(3, 9)),
        ({"request_error": [413, "too large"]}, {}, (413, 413), 1),
        ({"request_error": [400, too_long]}, {}, (400, "context_length_exceeded"), 1),
    ]:
        engines = [sandbox.engine(), sandbox.engine()]
        model = sandbox.model(*engines)[0]
        for engine in engines:
            engine.control(**settings)
        answer = sandbox.ask(model, body)
        assert (answer.status, answer.error) == expected, (settings, answer)
        if "retry_after" in settings:
            again = sandbox.ask(model)
            assert (answer.retry_after, again.status) == ("20", 429) and 10 < int(again.retry_after) <= 20, again
        count = sum(len(engine.control()) for engine in engines)
        assert count == asked if isinstance(asked, int) else count in asked, (settings, count)


def test_servers_with_habits_of_their_own_are_used(sandbox: Sandbox) -> None:
    ollama, restricted = sandbox.engine(owned_by="library"), sandbox.engine(owned_by="openai")
    model = sandbox.model(ollama)[0]
    assert sandbox.ask(model, {"max_tokens": None, "max_completion_tokens": 3}).is_done
    assert ollama.control()[0]["max_tokens"] == 3
    model, [node] = sandbox.model(restricted)
    restricted.control(list_error=[500, "the probe sees this"])
    sandbox.until_server(node, state="failing")
    restricted.control(list_error=[403, "Missing scopes: api.model.read"])
    sandbox.until_server(node, state="serving")


def test_a_server_is_added_by_any_form_of_its_url(sandbox: Sandbox) -> None:
    engine = sandbox.engine(name="/data/models/Qwen+lora")
    node = sandbox.add(engine.address)
    for path in ["/", "/v1", "/v1/", "/v1/chat/completions"]:
        added = sandbox.json("node", "add", f"http://{engine.address}{path}")
        assert (added["node"], added["revision"], added["models"][0]["context_length"]) == (node, None, 1024), added
    for stream in (True, False):
        assert {chunk["model"] for chunk in sandbox.ask("Qwen-lora", {"stream": stream}).chunks} == {"Qwen-lora"}
    dead = sandbox.engine()
    dead.kill()
    for arguments, message in [
        ([f"http://{dead.address}"], f"nothing listens on {dead.address}"),
        ([f"http://{engine.address}/api"], "has no list of models"),
        ([f"http://{engine.address}", "--model", "llama"], 'has "/data/models/Qwen+lora", not "llama"'),
        ([f"http://{engine.address}", "--region", "mars"], "region mars does not exist"),
    ]:
        refused = sandbox.attempt("node", "add", *arguments)
        assert refused.returncode == 1 and message in refused.stderr, refused
    sandbox.apply(sandbox.run("get", f"node/{node}").replace("/v1", ""))
    sandbox.until_server(node, state="wrong-url")
    sandbox.run("node", "drain", node)
    assert sandbox.attempt("status").returncode == 0, "a drained server may be broken"
    sandbox.run("node", "remove", node, "--yes")
    eventually("its model is gone", lambda: sandbox.ask("Qwen-lora").status == 404)


def test_a_drain_waits_for_the_answers_of_a_server(sandbox: Sandbox) -> None:
    (model, [node]), has_begun = sandbox.model(sandbox.engine(step=0.03)), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(sandbox.ask, model, {"max_tokens": 200}, on_chunk=has_begun.set)
        assert has_begun.wait(60)
        sandbox.run("node", "drain", node, "--wait")
        assert answer.result(timeout=1).is_done


def test_a_key_reaches_edges_and_nobody_else(sandbox: Sandbox) -> None:
    engine, key_file = sandbox.engine(key="sk-canary-1"), sandbox.directory / "key"
    url = f"http://{engine.address}"
    assert "needs an API key" in sandbox.attempt("node", "add", url).stderr
    key_file.write_text("sk-canary-1\r\n", "utf-16")
    node = sandbox.add(engine.address, "--key-file", key_file, "--model", "locked=m")
    assert sandbox.ask("locked").is_done
    engine.control(key="sk-canary-2")
    assert "does not accept this key" in sandbox.attempt("node", "add", url, "--key-file", key_file).stderr
    key_file.write_text("sk-canary-2\n")
    sandbox.run("node", "add", url, "--key-file", key_file)
    sandbox.apply(sandbox.run("get", f"node/{node}").replace("slots = 256", "slots = 9"))
    assert sandbox.ask("locked").is_done, "a file keeps the key"
    file = sandbox.file(sandbox.run("get", f"node/{node}").replace(engine.address, sandbox.engine().address))
    assert "none is stored" in sandbox.attempt("apply", "-f", file, "--yes").stderr, "but cannot send it elsewhere"
    assert "canary" not in sandbox.run("get", "node") + sandbox.run("get", "node", "--json")
    holders = sandbox.files_with("sk-canary")
    assert all("control-plane" in path.parts or "edge" in path.parts and not path.stat().st_mode & 0o77
               for path in holders if path.exists()), holders


def test_the_policy_decides_rank_salt_and_aliases(sandbox: Sandbox) -> None:
    engine = sandbox.engine()
    model = sandbox.model(engine)[0]

    def received(*policy: str, name: str = model, **body: object) -> tuple:
        assert sandbox.ask(name, body, sandbox.tenant(*policy).key).is_done
        [request] = engine.control()
        return request.get("priority"), request.get("cache_salt")

    priority, salt = received(priority=-9)
    assert priority is None and salt not in (None, received()[1], received("--prompt-cache", "shared", cache_salt=salt)[1])
    assert received("--prompt-cache", "shared", "--engine-priority", "client", priority=-9) == (-9, None)
    assert received("--engine-priority", "class", "--priority", "batch", priority=-9)[0] == 1
    received("--alias", f"gpt-4o={model}", name="gpt-4o")
    assert sandbox.ask("gpt-4o").status == 404, "other tenants do not have the alias"
    assert sandbox.ask(model, {f"field {number}": 1 for number in range(600)} | {"priority": -9}).status == 400


def test_unknown_servers_are_asked_for_usage_and_get_no_fields_of_engines(sandbox: Sandbox) -> None:
    engine = sandbox.engine(owned_by="acme")
    model, before = sandbox.model(engine)[0], sandbox.metric("usage_estimated_total")
    assert {chunk["model"] for chunk in sandbox.ask(model).chunks} == {model}
    assert engine.control()[0].keys() - {"max_completion_tokens"} == {
        "model", "messages", "stream", "stream_options", "temperature", "max_tokens"}
    engine.control(reports_usage=False)
    assert sandbox.ask(model).is_done
    eventually("one answer was estimated", lambda: sandbox.metric("usage_estimated_total") == before + 1)


def test_a_vllm_that_refuses_the_added_fields_gets_none(sandbox: Sandbox) -> None:
    model = sandbox.model(sandbox.engine(is_old=True))[0]
    eventually("it answers", lambda: sandbox.ask(model).is_done)
