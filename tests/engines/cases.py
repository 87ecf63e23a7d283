"""Servers that differ, hang, queue or are set up wrongly. The imitation plays them all."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor

import peers
from matrix import TOOLS
from rig import Rig, ask


def question(number: int) -> dict:
    return {"messages": [{"role": "user", "content": f"question {number}"}]}


def an_answer_that_cannot_be_continued_ends_with_an_error(rig: Rig) -> None:
    model, plan = rig.model_with_cuts(rig.engine(), rig.engine())
    image = {"messages": [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": "data:,"}}]}]}
    for body, key in [({"n": 2}, None), (image, None), ({}, rig.tenant("--resume", "off")[1]),
                      ({"tools": TOOLS, "temperature": 9}, None)]:
        answer = rig.ask_cut(model, plan, [22], body, key)
        assert (answer.error, answer.is_done, len(answer.chunks)) == ("stream_interrupted", False, 22), body


def only_servers_that_are_alike_continue_an_answer(rig: Rig) -> None:
    lenient = rig.tenant("--resume", "approximate")[1]
    for one, other, expected in [
        ({}, {"root": "other/weights"}, [None, None]),
        ({}, {"fingerprint": "vllm-0.32.0-bfloat16"}, [None, "approximate"]),
        ({"owned_by": "sglang"}, {"owned_by": "sglang"}, [None, "approximate"]),
        # Ids outside the vocabulary make no prompt, but can be compared. Negative ones are no ids.
        ({"id_offset": 10**6}, {"id_offset": 10**6}, ["exact", "exact"]),
        ({"id_offset": -999}, {"id_offset": -999}, [None, None]),
    ]:
        engines = [rig.engine(**one), rig.engine(**other)]
        model, plan = rig.model_with_cuts(*engines)
        # The server that began the answer must not continue it.
        plan.before_cut = lambda engines=engines: [
            engine.control(request_error=[503, "busy"]) for engine in engines if engine.control()]
        # The edge asks for a fingerprint with one token.
        peers.eventually("both were tested", lambda engines=engines: all(
            'tokens_total{engine="0"} 0.0' not in peers.get(engine.address, "/metrics")[1] for engine in engines))
        for key, resumed in zip([None, lenient], expected, strict=True):
            for engine in engines:
                engine.control(request_error=None)
            answer = rig.ask_cut(model, plan, [8], key=key)
            assert (answer.resumed, answer.is_done) == (resumed, bool(resumed)), (other, answer)


def a_server_that_has_just_changed_its_model_continues_nothing(rig: Rig) -> None:
    engine = rig.engine()
    model, plan = rig.model_with_cuts(engine, engine)
    plan.before_cut = lambda: engine.control(root="other/weights")
    assert rig.ask_cut(model, plan, [8]).error == "stream_interrupted"


def a_server_that_hangs_is_left_and_taken_back(rig: Rig) -> None:
    engines = [rig.engine(step=0.02), rig.engine(step=0.02)]
    (model, nodes), has_begun, long = rig.model(*engines), threading.Event(), {"max_tokens": 200}
    with ThreadPoolExecutor(17) as pool:
        stream = pool.submit(rig.ask, model, long, on_chunk=has_begun.set)
        assert has_begun.wait(60)
        hung = 0 if engines[0].control() else 1
        engines[hung].control(hangs=True)
        later = pool.map(lambda number: rig.ask(model, question(number) | {"stream": number % 2 == 0}), range(16))
        assert all(answer.status == 200 and not answer.error for answer in later)
        assert stream.result().joined() == ask(engines[1 - hung].address, long).joined()
        print(f"    the stream paused for {stream.result().longest_pause:.1f} s")
        rig.until(nodes[hung], state="hung")
        engines[hung].control()
        assert all(answer.is_done for answer in pool.map(lambda number: rig.ask(model, question(number)), range(16)))
    assert len(engines[hung].control(hangs=False)) <= 1, "single trials only"
    rig.until(nodes[hung], state="serving")


def requests_avoid_a_server_that_others_have_filled(rig: Rig) -> None:
    full = rig.engine(waiting=2)
    model, nodes = rig.model(full, rig.engine())
    rig.until(nodes[0], queued=2, running=2)
    assert all(rig.ask(model, question(number)).is_done for number in range(16))
    # A probe that is late on a busy machine makes the load unknown for a second.
    assert len(full.control()) <= 1


def a_conversation_stays_at_its_server(rig: Rig) -> None:
    engines = [rig.engine(), rig.engine()]
    model, messages = rig.model(*engines)[0], [{"role": "system", "content": "Be brief. " * 300}]
    for number in range(10):
        messages += question(number)["messages"]
        assert rig.ask(model, {"messages": messages}).is_done
    assert sorted(len(engine.control()) for engine in engines) == [0, 10]


def useless_metrics_leave_the_load_unknown(rig: Rig) -> None:
    pages = [["\0{ }} 1e999 vllm:", 99], ["llamacpp:requests_processing 9\n", 1],
             ["vllm:num_requests_running 1\n", 1_800_000]]
    engines = [rig.engine() for _ in pages]
    model, nodes = rig.model(*engines)
    for engine, node, page in zip(engines, nodes, pages, strict=True):
        rig.until(node, running=0)
        engine.control(metrics=page)
    for node in nodes:
        rig.until(node, running=None, state="serving")
    assert rig.ask(model).is_done


def status_tells_faults_apart(rig: Rig) -> None:
    faults = {
        "loading": {"error": [503, "Loading model"]},
        "draining": {"error": [503, "The server is shutting down"]},
        "out-of-memory": {"request_error": [500, "CUDA out of memory"]},
        "unpaid": {"request_error": [402, "Insufficient credits"]},
        "wrong-key": {"key": "another"},
        "wrong-model": {"name": "another"},
    }
    for state, settings in faults.items():
        engine = rig.engine()
        model, [node] = rig.model(engine)
        engine.control(**settings)
        # As many as open the circuit breaker, if each asks the server once.
        assert {rig.ask(model).status for _ in range(5)} <= ({404, 503} if state == "wrong-model" else {503})
        rig.until(node, state=state)
        explained = ("route", "explain", "--model", model, "--from", "us-east")
        peers.eventually(f"the route shows {state}", lambda s=state, e=explained: f"{s} (" in rig.attempt(*e).stdout)
    for status in (rig.attempt("status"), rig.attempt("status", "--context", rig.sandbox.data / "operator.toml")):
        assert status.returncode == 1 and 'it serves "another", not "m"' in status.stdout, status


def what_every_server_says_reaches_the_client(rig: Rig) -> None:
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
        engines = [rig.engine(), rig.engine()]
        model = rig.model(*engines)[0]
        for engine in engines:
            engine.control(**settings)
        answer = rig.ask(model, body)
        assert (answer.status, answer.error) == expected, (settings, answer)
        if "retry_after" in settings:
            again = rig.ask(model)
            assert (answer.retry_after, again.status) == ("20", 429) and 10 < int(again.retry_after) <= 20, again
        count = sum(len(engine.control()) for engine in engines)
        assert count == asked if isinstance(asked, int) else count in asked, (settings, count)


def servers_with_habits_of_their_own_are_used(rig: Rig) -> None:
    ollama, restricted = rig.engine(owned_by="library"), rig.engine(owned_by="openai")
    model = rig.model(ollama)[0]
    assert rig.ask(model, {"max_tokens": None, "max_completion_tokens": 3}).is_done
    assert ollama.control()[0]["max_tokens"] == 3
    model, [node] = rig.model(restricted)
    restricted.control(list_error=[500, "the probe sees this"])
    rig.until(node, state="failing")
    restricted.control(list_error=[403, "Missing scopes: api.model.read"])
    rig.until(node, state="serving")


def a_server_is_added_by_any_form_of_its_url(rig: Rig) -> None:
    engine = rig.engine(name="/data/models/Qwen+lora")
    node = rig.add(engine.address)
    for path in ["/", "/v1", "/v1/", "/v1/chat/completions"]:
        added = json.loads(rig.run("node", "add", f"http://{engine.address}{path}", "--json"))
        assert (added["node"], added["revision"], added["models"][0]["context_length"]) == (node, None, 1024), added
    for stream in (True, False):
        assert {chunk["model"] for chunk in rig.ask("Qwen-lora", {"stream": stream}).chunks} == {"Qwen-lora"}
    dead = rig.engine()
    dead.kill()
    for arguments, message in [
        ([f"http://{dead.address}"], f"nothing listens on {dead.address}"),
        ([f"http://{engine.address}/api"], "has no list of models"),
        ([f"http://{engine.address}", "--model", "llama"], 'has "/data/models/Qwen+lora", not "llama"'),
        ([f"http://{engine.address}", "--region", "mars"], "region mars does not exist"),
    ]:
        refused = rig.attempt("node", "add", *arguments)
        assert refused.returncode == 1 and message in refused.stderr, refused
    (file := rig.folder / "node.toml").write_text(rig.run("get", f"node/{node}").replace("/v1", ""))
    rig.run("apply", "-f", file, "--yes")
    rig.until(node, state="wrong-url")
    rig.run("node", "drain", node)
    assert rig.attempt("status").returncode == 0, "a drained server may be broken"
    rig.run("node", "remove", node, "--yes")
    peers.eventually("its model is gone", lambda: rig.ask("Qwen-lora").status == 404)


def a_drain_waits_for_the_answers_of_a_server(rig: Rig) -> None:
    (model, [node]), has_begun = rig.model(rig.engine(step=0.03)), threading.Event()
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(rig.ask, model, {"max_tokens": 200}, on_chunk=has_begun.set)
        assert has_begun.wait(60)
        rig.run("node", "drain", node, "--wait")
        assert answer.result(timeout=1).is_done


def a_key_reaches_edges_and_nobody_else(rig: Rig) -> None:
    engine, key_file, file = rig.engine(key="sk-canary-1"), rig.folder / "key", rig.folder / "node.toml"
    url = f"http://{engine.address}"
    assert "needs an API key" in rig.attempt("node", "add", url).stderr
    key_file.write_text("sk-canary-1\r\n", "utf-16")
    node = rig.add(engine.address, "--key-file", key_file, "--model", "locked=m")
    assert rig.ask("locked").is_done
    engine.control(key="sk-canary-2")
    assert "does not accept this key" in rig.attempt("node", "add", url, "--key-file", key_file).stderr
    key_file.write_text("sk-canary-2\n")
    rig.run("node", "add", url, "--key-file", key_file)
    file.write_text(rig.run("get", f"node/{node}").replace("slots = 256", "slots = 9"))
    rig.run("apply", "-f", file, "--yes")
    assert rig.ask("locked").is_done, "a file keeps the key"
    file.write_text(rig.run("get", f"node/{node}").replace(engine.address, rig.engine().address))
    assert "none is stored" in rig.attempt("apply", "-f", file, "--yes").stderr, "but cannot send it elsewhere"
    assert "canary" not in rig.run("get", "node") + rig.run("get", "node", "--json")
    holders = [path for path in rig.sandbox.data.rglob("*") if path.is_file() and b"sk-canary" in path.read_bytes()]
    assert all("control-plane" in path.parts or "edge" in path.parts and not path.stat().st_mode & 0o77
               for path in holders if path.exists()), holders


def the_policy_decides_rank_salt_and_aliases(rig: Rig) -> None:
    engine = rig.engine()
    model = rig.model(engine)[0]

    def received(*policy: str, name: str = model, **body: object) -> tuple:
        assert rig.ask(name, body, rig.tenant(*policy)[1]).is_done
        [request] = engine.control()
        return request.get("priority"), request.get("cache_salt")

    priority, salt = received(priority=-9)
    assert priority is None and salt not in (None, received()[1], received("--prompt-cache", "shared", cache_salt=salt)[1])
    assert received("--prompt-cache", "shared", "--engine-priority", "client", priority=-9) == (-9, None)
    assert received("--engine-priority", "class", "--priority", "batch", priority=-9)[0] == 1
    received("--alias", f"gpt-4o={model}", name="gpt-4o")
    assert rig.ask("gpt-4o").status == 404, "other tenants do not have the alias"
    assert rig.ask(model, {f"field {number}": 1 for number in range(600)} | {"priority": -9}).status == 400


def unknown_servers_are_asked_for_usage_and_get_no_fields_of_engines(rig: Rig) -> None:
    engine = rig.engine(owned_by="acme")
    model, before = rig.model(engine)[0], rig.metric("usage_estimated_total")
    assert {chunk["model"] for chunk in rig.ask(model).chunks} == {model}
    assert engine.control()[0].keys() - {"max_completion_tokens"} == {
        "model", "messages", "stream", "stream_options", "temperature", "max_tokens"}
    engine.control(reports_usage=False)
    assert rig.ask(model).is_done
    peers.eventually("one answer was estimated", lambda: rig.metric("usage_estimated_total") == before + 1)


def a_vllm_that_refuses_the_added_fields_gets_none(rig: Rig) -> None:
    model = rig.model(rig.engine(is_old=True))[0]
    peers.eventually("it answers", lambda: rig.ask(model).is_done)


CASES = [
    an_answer_that_cannot_be_continued_ends_with_an_error,
    only_servers_that_are_alike_continue_an_answer,
    a_server_that_has_just_changed_its_model_continues_nothing,
    a_server_that_hangs_is_left_and_taken_back,
    requests_avoid_a_server_that_others_have_filled,
    a_conversation_stays_at_its_server,
    useless_metrics_leave_the_load_unknown,
    status_tells_faults_apart,
    what_every_server_says_reaches_the_client,
    servers_with_habits_of_their_own_are_used,
    a_server_is_added_by_any_form_of_its_url,
    a_drain_waits_for_the_answers_of_a_server,
    a_key_reaches_edges_and_nobody_else,
    the_policy_decides_rank_salt_and_aliases,
    unknown_servers_are_asked_for_usage_and_get_no_fields_of_engines,
    a_vllm_that_refuses_the_added_fields_gets_none,
]
