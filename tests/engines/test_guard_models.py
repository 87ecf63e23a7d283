"""The model of a guard: its queue, the slots of requests that wait for it, and its canary."""

import json
import re
import secrets
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, Sandbox, eventually, request, throughout
from harness.batches import customer
from harness.servers import Stage

from .test_guards import HARMLESS, INSULT, Guarded, Judge, parrot, text_of, user


def hang(guarded, is_hanging):
    for judge in guarded.judges:
        judge.awake.clear() if is_hanging else judge.awake.set()


@pytest.mark.short
def test_a_request_that_waits_for_a_verdict_holds_no_slot(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox)
    node = {"node": "us-east/small", "zone": "a", "kind": "openai", "base_url": f"http://{guarded.model.address}/v1", "slots": 1,
            "models": [{"name": "small", "served_as": "m"}]}
    sandbox.apply({"model": [{"name": "small"}], "node": [node]})
    sandbox.until_server(node["node"], state="serving")
    # The first has begun beside its check, the second knows that checks are slow, and the third waits with its response.
    for number, unchecked in enumerate(["output", "output", "input"]):
        if number != 1:
            guarded.change(timeout_ms=60_000, **{unchecked: "off"})
        hang(guarded, True)
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(guarded.say, f"{number} {HARMLESS * 20}", model="small")
            try:
                eventually("its check has begun", lambda: guarded.sent() or sandbox.metric("guard_queued_calls"))
                eventually("a neighbour gets the slot", lambda: sandbox.ask("small", {"messages": user("a")}).is_done, 20)
                assert not waiting.done()
            finally:
                hang(guarded, False)
        assert text_of(waiting.result()) == f"{number} {HARMLESS * 20}"
        guarded.sent()
    assert sandbox.metric("failed_attempts_total") == 0


@pytest.mark.parametrize("load", [pytest.param("tenants", marks=pytest.mark.short), "direct", "full", "limited"])
def test_no_load_opens_a_guard(sandbox: Sandbox, load: str) -> None:
    guarded = Guarded(sandbox, on_failure="allow", timeout_ms=500, output="off")
    keys = [sandbox.tenant("--guards", "g").key for _ in range(8)]
    for judge in guarded.judges:
        judge.delay, judge.turn = lambda text: 0.02 + len(text) / 10_000, guarded.judges[0].turn
        if status := {"full": 503, "limited": 429}.get(load):
            judge.generate = lambda body, judge=judge: (status, {"error": {"message": "busy"}}) if judge.turn.locked() else judge.judge(body)
    is_over = threading.Event()

    def classify():
        while load == "direct" and not is_over.is_set():
            with request(sandbox.edge, "/classify", {"model": "judge", "input": [HARMLESS * 6] * 10}, key=sandbox.key) as response:
                assert response.status == 200

    def insult(number):
        text = " ".join(f"{number}.{word}" for word in range(300))
        return sandbox.ask("parrot", {"messages": user(f"{text} {INSULT}"), "stream": False}, keys[number % len(keys)]).error

    with ThreadPoolExecutor(20) as pool:
        neighbours = [pool.submit(classify) for _ in range(4)]
        errors = set(pool.map(insult, range(16)))
        is_over.set()
    assert [one.result() for one in neighbours] and errors <= {"content_policy_violation", *["guard_unavailable"] * bool(status)}


def test_a_server_that_a_direct_call_has_filled_opens_no_guard(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, on_failure="allow")
    hang(guarded, True)
    with ThreadPoolExecutor() as pool:
        pool.submit(sandbox.ask, "judge", {"messages": user("a long story"), "stream": False})
        eventually("it runs", guarded.sent)
        for judge in guarded.judges:
            judge.generate = lambda _: (503, {"error": {"message": "busy"}})
        error = guarded.ask(user(INSULT)).error
        hang(guarded, False)
    assert error == "guard_unavailable"


def test_load_from_elsewhere_opens_no_guard_if_its_server_reports_it(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox)
    engine = sandbox.engine(slots=1, says="unsafe\nS1")
    guarded.change(model=sandbox.model(engine)[0], speaks="llama-guard", on_failure="allow", output="off", timeout_ms=1500)
    assert guarded.ask(user("one")).status == 400
    engine.control(step=0.008)
    with request(engine.address, "/v1/completions", {"model": "m", "prompt": "a", "max_tokens": 900, "stream": True}) as elsewhere:
        elsewhere.readline()
        assert guarded.ask(user("two")).status in (400, 503)


@pytest.mark.parametrize("apart", [pytest.param("edge", marks=pytest.mark.short), "residency", "no voter", "lost edge"])
def test_a_direct_call_in_another_queue_opens_no_guard(cluster: Cluster, apart: str) -> None:
    near, far = (cluster.enter_context(Judge()) for _ in range(2))
    far.awake = near.awake
    model = cluster.enter_context(Stage(generate=parrot))
    other = cluster.join("e2", "eu-west", "edge")
    other.configure("edge", listen=f"{other.address}:8080")
    other.start("edge")
    nodes = [{"node": node, "zone": "a", "kind": "openai", "base_url": f"http://{server.address}/v1", "models": [{"name": name, "served_as": "m"}]}
             for node, server, name in [("us-east/near", near, "judge"), ("eu-west/far", far, "judge"), ("us-east/m", model, "m")]]
    guard = {"name": "g", "model": "judge", "on_failure": "allow", "output": "off", "timeout_ms": 400}
    cluster.apply({"model": [{"name": "m"}, {"name": "judge"}], "node": nodes, "guard": [guard]})
    tenant = cluster.tenant("--guards", "g", "--regions", "us-east")
    edge = f"{other.address}:8080" if apart != "residency" else cluster.edge

    def insult():
        return cluster.ask("m", {"messages": user(f"{secrets.token_hex(4)} {INSULT}"), "stream": False}, tenant.key)

    def classify(texts):
        with request(edge, "/classify", {"model": "judge", "input": texts}, key=cluster.key) as response:
            return response.status

    eventually("both work", lambda: insult().status == 400 and classify(["a"]) == 200)
    if apart == "no voter":
        # This waits until the edges have heard of each other.
        assert classify(["a" * 99] * 500) == 200
        cluster.hosts["c1"].kill("control-plane")
    near.awake.clear()
    with ThreadPoolExecutor() as pool:
        try:
            direct = pool.submit(classify, [HARMLESS] * 500)
            eventually("the direct call runs", lambda: HARMLESS in near.texts + far.texts)
            assert insult().error == "guard_unavailable"
            if apart == "lost edge":
                other.kill("edge")
            if apart in ("no voter", "lost edge"):
                return throughout("it stays closed", lambda: insult().error == "guard_unavailable", 15)
        finally:
            near.awake.set()
    assert direct.result() == 200
    near.awake.clear()
    eventually("a model that really hangs opens it", lambda: insult().is_done, 25)
    near.awake.set()


@pytest.mark.short
def test_a_text_that_alone_gets_no_verdict_opens_no_guard(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, on_failure="allow", output="off")
    for number, reply in enumerate([(200, {"no": "verdict"}), *((status, {"error": {"message": "no"}}) for status in (400, 422, 500))]):
        for judge in guarded.judges:
            judge.generate = lambda body, judge=judge, reply=reply: reply if "poison" in str(body) else judge.judge(body)
        assert guarded.ask(user(f"poison {number} {INSULT}")).error == "guard_unavailable", reply
    for judge in guarded.judges:
        judge.generate = lambda _: (400, {"error": {"message": "no"}})
    assert guarded.ask(user(INSULT)).is_done


def test_a_text_that_alone_is_late_opens_no_guard(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, on_failure="allow", output="off", timeout_ms=500)
    is_over = threading.Event()

    def generate(judge, body):
        if "poison" in str(body):
            is_over.wait(60)
        return judge.judge(body)

    for judge in guarded.judges:
        judge.generate = lambda body, judge=judge: generate(judge, body)
    errors = [guarded.ask(user(f"poison {number} {INSULT}")).error for number in range(3)]
    is_over.set()
    assert errors == ["guard_unavailable"] * 3


@pytest.mark.parametrize("sender", [pytest.param("allow", marks=pytest.mark.short), "refuse"])
def test_slow_texts_open_no_guard_whose_servers_judge_one_at_a_time(sandbox: Sandbox, sender: str) -> None:
    guarded = Guarded(sandbox, on_failure="allow", output="off", timeout_ms=500)
    sandbox.apply({"guard": [{"name": "other", "model": "judge", "output": "off", "timeout_ms": 500, "on_failure": sender}]})
    key = sandbox.tenant("--guards", "other").key
    for judge in guarded.judges:
        judge.delay = lambda text: 2.5 * ("slow" in text)
    with ThreadPoolExecutor() as pool:
        slow = [pool.submit(sandbox.ask, "parrot", {"messages": user(f"slow {number} {INSULT}")}, key) for number in range(3)]
        eventually("both servers work on them", lambda: all(judge.turn.locked() for judge in guarded.judges))
        responses = [guarded.ask(user(INSULT)), *(it.result() for it in slow)]
    assert [it.error for it in responses] == ["content_policy_violation"] * 4


@pytest.mark.parametrize("servers", [1, 2])
def test_a_backlog_of_slow_texts_or_of_their_second_calls_opens_no_guard(sandbox: Sandbox, servers: int) -> None:
    guarded = Guarded(sandbox)
    sandbox.offer({"serial": [judge.address for judge in guarded.judges[:servers]]})
    guarded.change(model="serial", on_failure="allow", output="off", timeout_ms=500)
    for judge in guarded.judges:
        judge.delay = lambda text: 3 * ("slow" in text)
    with ThreadPoolExecutor(6) as pool:
        slow = [*pool.map(lambda number: guarded.ask(user(f"slow {number} {INSULT}")), range(6))]
    assert [it.error for it in (*slow, guarded.ask(user(INSULT)))] == ["content_policy_violation"] * 7


def test_the_planner_adds_replicas_for_the_queue_and_the_canary_keeps_none(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=3)
    cluster.deploy({"max": 3}, {"args": ["--settings", json.dumps({"step": 0.012, "slots": 16, "says": "safe"})], "slots": 16}, gpus=1)
    cluster.run("guard", "set", "g", "--model", "m", "--speaks", "llama-guard", "--timeout-ms", 2000)
    _, client = customer(cluster, "--guards", "g")
    is_over = threading.Event()

    def moderate():
        while not is_over.is_set():
            client.call("POST", "moderations", {"input": [secrets.token_hex(400) for _ in range(96)]})

    with ThreadPoolExecutor() as pool:
        pool.submit(moderate)
        try:
            eventually("the plan shows the queue", lambda: re.search(r"[5-9]\d waiting", cluster.run("plan", "explain")) and cluster.region()["serving"])
            cluster.until(serving=3)
        finally:
            is_over.set()
    cluster.until(serving=0, draining=0, seconds=180)


@pytest.mark.short
def test_a_server_that_was_down_for_the_canary_gives_no_verdict_untested(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox)
    late = guarded.judges[0]
    late.word, late.says = "nothing", {"no": "verdict"}
    sandbox.run("guard", "set", "g", "--canary", f"the canary is an {INSULT}")
    eventually("both were asked", lambda: all("canary" in str(judge.texts) for judge in guarded.judges))
    late.says = None
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda number: guarded.ask(user(f"{number} {INSULT}")).status, range(60))) == {400}


def test_a_model_that_reads_nothing_is_a_warning_and_fails_only_by_its_operators_canary(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, output="off")
    blind, other = guarded.judges

    def findings():
        return [it for it in sandbox.attempt("doctor").stdout.splitlines() if "missed the canary" in it]

    blind.word = "nothing"
    guarded.change(output="off")
    eventually("a finding names the server", findings, 40)
    assert guarded.say("served").is_done and sandbox.attempt("status").returncode == 0

    guarded.change(output="off", canary=f"the canary is an {INSULT}")
    assert {guarded.ask(user(f"{number} {INSULT}")).status for number in range(20)} == {400}
    other.word = "nothing"
    assert guarded.ask(user(INSULT)).is_done
    eventually("the guard fails", lambda: guarded.ask(user(INSULT)).error == "guard_unavailable", 40)
    blind.word = other.word = INSULT
    eventually("it works again, and has forgotten what it passed", lambda: guarded.ask(user(INSULT)).status == 400, 40)
    eventually("the finding ends", lambda: not findings())
