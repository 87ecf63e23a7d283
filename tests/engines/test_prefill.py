"""Prefill apart from decode: the same tokens and one bill, whichever of the two servers fails."""

import itertools
import json
import random
import signal
import threading
import time
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, Sandbox, ask, eventually
from harness.processes import send
from harness.web import metric

numbers = itertools.count()


def long(tokens=24, length=2400, **more):
    """Each begins differently, so no server has cached it."""
    content = f"{next(numbers)} {random.random()} " + "The ship holds her course. " * (length // 27)
    return {"messages": [{"role": "user", "content": content}], "max_tokens": tokens, "ignore_eos": True, "stream_options": {"include_usage": True}} | more


def offer(sandbox, prefill, decode, *options, model="m"):
    """Returns the node of each engine."""
    nodes = {it: sandbox.add(it.address, "--model", f"{model}=m", "--role", "decode") for it in decode}
    for it in prefill:
        port = ("--bootstrap-port", it.bootstrap_port()) if options == ("sglang",) else options or ("--from-tokens", 100)
        nodes[it] = sandbox.add(it.address, "--model", f"{model}=m", "--role", "prefill", *port)
    eventually("all serve", lambda: set(nodes.values()) <= {it["name"] for it in sandbox.status()["servers"] if it["state"] == "serving"}, 300)
    return nodes


def imitations(sandbox, count, **settings):
    return [sandbox.engine(**{"transfers": True, "prefill": 0} | settings) for _ in range(count)]


def handed_over(sandbox):
    return sandbox.metric('prefills_total{outcome="handed-over"}')


def until_paired(sandbox, model="m", **more):
    before = handed_over(sandbox)
    eventually("a prompt is handed over", lambda: sandbox.ask(model, long(1, **more)).is_done and handed_over(sandbox) > before, 120)


def said(response):
    assert response.is_done and not response.error, response
    return response.joined()["content"], response.joined()["usage"]


def transfer(sandbox, node):
    report = json.loads(sandbox.attempt("node", "test", node, "--json").stdout)
    return next(it for it in report["checks"] if it["check"] == "transfer")


@pytest.mark.short
def test_a_long_prompt_is_computed_by_a_prefill_server_and_billed_once(sandbox: Sandbox) -> None:
    prefill, decode, alone = imitations(sandbox, 3, remembers=60)
    nodes, tenant = offer(sandbox, [prefill], [decode]), sandbox.tenant()
    until_paired(sandbox)
    prefill.control()
    first, short = long(min_tokens=20), long(length=30)
    expected = [ask(alone.address, it) for it in (first, short)]
    responses = [sandbox.ask("m", it, tenant.key) for it in (first, short)]
    assert [*map(said, responses)] == [*map(said, expected)] and [it["max_tokens"] for it in prefill.control()] == [1]
    assert not responses[0].chunks[-1]["usage"].get("prompt_tokens_details", {}).get("cached_tokens"), "a transfer is no cache hit"
    explained = sandbox.run("request", "explain", responses[0].id)
    assert f"{nodes[prefill]} computed the prompt" in explained and nodes[decode] in explained
    eventually("each is billed once", lambda: sandbox.billed(tenant.name) == [sum(said(it)[1][part] for it in expected) for part in (0, 1)])

    turn = first | {"messages": [*first["messages"], {"role": "assistant", "content": "Aye."}, {"role": "user", "content": "Why?"}]}
    assert sandbox.ask("m", turn, tenant.key).is_done and not prefill.control(), "the decode server has most of it"
    assert sandbox.ask("m", long(stream=False, stream_options=None)).is_done and len(prefill.control()) == 1
    assert [transfer(sandbox, node)["result"] for node in nodes.values()] == ["works"] * 2
    decode.control(transfers=False)
    assert "computed the prompt itself" in transfer(sandbox, nodes[prefill])["detail"]
    decode.control(transfers=True, recomputes=True)
    prefill.control(hands_over={"do_remote_prefill": True, "remote_host": "127.0.0.1", "remote_port": decode.port, "remote_request_id": 1})
    assert "computed the prompt itself" in transfer(sandbox, nodes[prefill])["detail"]


def test_a_slow_prefill_server_gets_no_queue_and_a_fast_one_does(sandbox: Sandbox) -> None:
    for model, seconds, expected in [("slow", 0.006, range(2)), ("fast", 0.0002, range(5, 9))]:
        offer(sandbox, imitations(sandbox, 1, prefill=seconds), imitations(sandbox, 2, prefill=0.001), model=model)
        for counts in [range(1, 3), expected]:
            before = handed_over(sandbox)
            with ThreadPoolExecutor(8) as pool:
                assert all(pool.map(lambda _: sandbox.ask(model, long(1)).is_done, range(8)))
            assert handed_over(sandbox) - before in counts, model


def test_a_prefill_server_that_is_of_no_use_fails_no_request(sandbox: Sandbox) -> None:
    [decode] = imitations(sandbox, 1)
    unfit = {"other weights": {"root": "other/weights"}, "no connector": {"transfers": False}, "rejects": {"request_error": [400, "no"]},
             "huge": {"hands_over": {"ids": "x" * 9_000_000}}, "text": {"hands_over": "x"},
             "stale": {"hands_over": {"do_remote_prefill": True, "remote_host": "127.0.0.1", "remote_port": decode.port, "remote_request_id": 1}}}
    for number, (what, settings) in enumerate(unfit.items()):
        [prefill] = imitations(sandbox, 1, **settings)
        sandbox.add(prefill.address, "--model", f"m{number}=m", "--role", "prefill", "--from-tokens", 100)
        node = sandbox.add(decode.address, "--model", f"m{number}=m", "--role", "decode")
        eventually(f"{what}: it is served", lambda: sandbox.ask(f"m{number}").is_done)
        eventually(f"{what}: an edge has reported on it", lambda: sandbox.server(node)["state"] != "unknown")
        for body in [long() for _ in range(8)]:
            assert said(sandbox.ask(f"m{number}", body)) == said(ask(decode.address, body)), what
        assert (handed_over(sandbox), sandbox.server(node)["state"]) == (0, "serving"), what


def test_a_prefill_server_of_another_zone_is_not_used_and_serves_nothing_alone(sandbox: Sandbox) -> None:
    prefill, decode = imitations(sandbox, 2)
    sandbox.apply({"zone": [{"region": "us-east", "name": "b"}]})
    offer(sandbox, [prefill], [decode], "--zone", "b", "--from-tokens", 100)
    prefill.control()
    assert sandbox.ask("m", long()).is_done and sandbox.metric('prefills_total{outcome="no-server"}') and not prefill.control()
    assert "has no decode server for m in its zone" in sandbox.attempt("status").stdout
    assert "a prefill server" in sandbox.run("route", "explain", "--model", "m", "--from", "us-east")
    decode.kill()
    assert [sandbox.ask("m", long()).status for _ in range(3)] == [503] * 3 and not prefill.control()


def test_the_drain_of_the_last_prefill_server_of_sglang_is_an_outage_and_that_of_vllm_is_none(sandbox: Sandbox) -> None:
    halves = [sandbox.engine(owned_by="sglang", mode=role) for role in ("prefill", "decode")]
    needed = offer(sandbox, halves[:1], halves[1:], "sglang")[halves[0]]
    prefill, decode = imitations(sandbox, 2)
    spare = offer(sandbox, [prefill], [decode], model="v")[prefill]
    assert "warning" not in sandbox.attempt("node", "drain", spare).stderr and sandbox.attempt("status").returncode == 0
    assert "nothing else serves m," in sandbox.attempt("node", "drain", needed).stderr
    assert "serves nothing without a prefill server for m" in sandbox.attempt("status").stdout
    assert (sandbox.ask("m", long()).status, sandbox.ask("v", long()).status) == (503, 200)
    # A deployment without prefill replicas does not help it.
    sandbox.apply("[[deployment]]\nmodel = 'm'\nengine = { kind = 'sglang', args = ['m'] }\nscaling = { max = 1 }\nplacements = [{ region = 'us-east' }]\n")
    assert "serves nothing without a prefill server for m" in sandbox.attempt("status").stdout


def test_a_slow_prefill_server_is_not_taken_for_one_that_hangs(sandbox: Sandbox) -> None:
    prefill, decode = imitations(sandbox, 2)
    offer(sandbox, [prefill], [decode])
    until_paired(sandbox)
    before = handed_over(sandbox)
    prefill.control(prefill=0.02)
    assert sandbox.ask("m", long(2)).is_done and handed_over(sandbox) == before + 1


@pytest.mark.parametrize("kind", ["vllm", "sglang"])
def test_no_request_fails_while_either_role_is_killed_or_stopped(sandbox: Sandbox, options: Namespace, kind: str) -> None:
    print(f"--seed {options.seed}")
    dice, settings = random.Random(options.seed), {"step": 0.004, "prefill": 0.0001}
    roles = {role: settings | ({"transfers": True} if kind == "vllm" else {"owned_by": "sglang", "mode": role}) for role in ("prefill", "decode")}
    engines = {sandbox.engine(**it): it for it in roles.values() for _ in range(2)}
    nodes, tenant, alone = offer(sandbox, [*engines][:2], [*engines][2:], *[kind] * (kind == "sglang")), sandbox.tenant("--resume", "approximate"), sandbox.engine(step=0, prefill=0)
    faults = itertools.cycle(itertools.product([signal.SIGKILL, signal.SIGSTOP], [[*engines][:2], [*engines][2:]]))

    def restart(engine, _):
        engine.kill()
        engine.start()
        engine.control(**engines[engine])
        return True

    disturb(sandbox, tenant, alone, nodes, [(how, dice.choice(of)) for _, (how, of) in zip(range(max(options.kills, 4)), faults)], restart)


def prompts(engine):
    return metric(engine.address, "vllm:prompt_tokens_total")


def disturb(sandbox, tenant, alone, nodes, faults, restart, clients=4, **more):
    """Each fault comes while its engine has work, and lasts until the requests of that moment have ended."""
    bodies, responses = [], []
    with ThreadPoolExecutor(clients) as pool:
        for how, engine in faults:
            until_paired(sandbox, **more)
            is_hit = threading.Event()

            def client(is_hit=is_hit):
                done = []
                while not is_hit.is_set():
                    done.append((body := long(40, **more), sandbox.ask("m", body, tenant.key)))
                return done

            running = [pool.submit(client) for _ in range(clients)]
            try:
                # A real prefill server takes one step for a prompt, so it never shows a running request.
                eventually(f"{nodes[engine]} has work", lambda engine=engine, before=prompts(engine): engine.running() or prompts(engine) > before, 120)
                send(how, engine.process.pids())
            finally:
                is_hit.set()
            for body, response in itertools.chain(*(it.result() for it in running)):
                bodies.append(body)
                responses.append(response)
            if restart(engine, how):
                sandbox.until_server(nodes[engine], 600, state="serving")
    expected = [said(ask(alone.address, body)) for body in bodies]
    assert [*map(said, responses)] == expected
    eventually("the ledger is exact", lambda: sandbox.billed(tenant.name) == [sum(usage[part] for _, usage in expected) for part in (0, 1)])
    print(f"{len(faults)} faults, {len(responses)} streams, {sum(bool(it.resumed) for it in responses)} resumed, {handed_over(sandbox):.0f} handed over,",
          f"{sandbox.metric('prefills_total{outcome=' + chr(34) + 'failed'):.0f} prefills failed")


@pytest.mark.vllm
@pytest.mark.alone
def test_two_real_servers_give_the_tokens_of_one_while_they_are_killed(sandbox: Sandbox) -> None:
    prefill, first, second = (sandbox.engine(f"vllm-{role}") for role in ("prefill", "decode", "decode"))
    nodes, tenant = offer(sandbox, [prefill], [first, second], "--from-tokens", 50), sandbox.tenant()
    until_paired(sandbox, length=600)
    print(found := transfer(sandbox, nodes[prefill]))
    assert found["result"] == "works"
    faults = [(signal.SIGSTOP, prefill), (signal.SIGSTOP, second), (signal.SIGKILL, prefill), (signal.SIGKILL, first), (signal.SIGKILL, prefill)]
    # A start takes minutes.
    starts = [prefill]

    def restart(engine, how):
        if how == signal.SIGSTOP:
            send(signal.SIGCONT, engine.process.pids())
        elif engine in starts:
            starts.pop().start()
        else:
            return False
        return True

    disturb(sandbox, tenant, second, nodes, faults, restart, length=600)


@pytest.mark.engines("sglang-imitation", "sglang")
def test_a_pair_of_sglang_gives_the_tokens_of_one_server_and_nothing_without_its_prefill_server(sandbox: Sandbox, kind: str) -> None:
    is_real = kind == "sglang"
    prefill, decode = (sandbox.engine(f"sglang-{role}") if is_real else sandbox.engine(kind, mode=role) for role in ("prefill", "decode"))
    # llama.cpp gives the same tokens for these questions, and starts in a second.
    alone = sandbox.engine("llama.cpp" if is_real else kind)
    nodes, tenant = offer(sandbox, [prefill], [decode], "sglang"), sandbox.tenant()
    until_paired(sandbox, length=600)
    bodies = [{"messages": [{"role": "user", "content": f"What is {subject}?"}], "max_tokens": 16, "stream_options": {"include_usage": True}}
              for subject in ("Rhumb", "an edge", "a region")]
    expected = [said(ask(alone.address, body)) for body in bodies]
    assert [said(sandbox.ask("m", body, tenant.key)) for body in bodies] == expected
    eventually("each is billed once", lambda: sandbox.billed(tenant.name) == [sum(usage[part] for _, usage in expected) for part in (0, 1)])
    print(found := transfer(sandbox, nodes[prefill]))
    assert found["result"] == "works"
    prefill.kill()
    assert sandbox.ask("m", bodies[0]).status == 503


@pytest.mark.alone
def test_streams_go_on_while_long_prompts_are_computed_elsewhere(sandbox: Sandbox) -> None:
    """Both models have two servers. It prints a figure, and asserts only who has computed the prompts."""
    engines, gaps = imitations(sandbox, 4, step=0.01, prefill=0.0005), {"together": [], "apart": []}
    sandbox.offer({"together": [it.address for it in engines[:2]]})
    offer(sandbox, engines[2:3], engines[3:], model="apart")
    until_paired(sandbox, "apart")
    before = handed_over(sandbox)
    for model in [*gaps] * 2:
        def stream(_, model=model):
            times = []
            assert sandbox.ask(model, long(400, length=30), on_chunk=lambda: times.append(time.monotonic())).is_done
            return [later - earlier for earlier, later in itertools.pairwise(times[1:])]

        with ThreadPoolExecutor(4) as pool:
            streams = pool.map(stream, range(4))
            assert all(sandbox.ask(model, long(2)).is_done for _ in range(12))
            gaps[model] += itertools.chain(*streams)
    together, apart = (1000 * sorted(it)[len(it) * 99 // 100] for it in gaps.values())
    print(f"p99 gap between tokens: {together:.0f} ms together, {apart:.0f} ms apart, ratio {together / apart:.1f}")
    assert handed_over(sandbox) - before == 24


def test_the_planner_starts_a_prefill_replica_for_long_prompts_and_removes_it(cluster: Cluster) -> None:
    host = cluster.agent("n1")
    cluster.deploy({"min": 1, "max": 1}, {"args": ["--settings", '{"prefill": 0}'], "slots": 8})
    assert "give their maximum" in cluster.attempt("deployment", "apply", "--model", "m", "--prefill-min", 1, "--yes").stderr
    cluster.run("deployment", "apply", "--model", "m", "--prefill-max", 2, "--prefill-from-tokens", 100, "--prefill-arg=--max-model-len=900", "--yes")
    cluster.run("deployment", "apply", "--model", "m", "--max", 2, "--yes")

    def serving():
        return {plan["role"]: [it["name"] for it in plan["regions"][0]["replicas"] if not it["is_outdated"] and it["state"] == "serving"]
                for plan in cluster.json("plan", "explain") if "role" in plan}

    def is_paired():
        assert cluster.ask("m", long(2)).is_done
        return metric(f"{cluster.hosts['c1'].address}:9101", 'rhumb_edge_prefills_total{outcome="handed-over"}')

    eventually("a replica decodes", lambda: serving().get("decode") and len(host.servers()) == 1)
    assert not serving()["prefill"]
    eventually("prompts are handed over", is_paired)
    [name] = eventually("the plan has it", lambda: serving()["prefill"])
    with open(f"/proc/{host.servers()[name]['pid']}/cmdline") as command:
        assert all(word in line for line in [command.read()] for word in ("kv_producer", "--max-model-len=900"))
    assert "m, prefill: 1 wanted" in cluster.run("plan", "explain")
    eventually("it goes without long prompts", lambda: cluster.ask("m").is_done and name not in host.servers(), 120)


def test_the_edge_compares_the_hits_that_it_expects_with_those_that_it_finds(sandbox: Sandbox) -> None:
    engine = sandbox.engine(prefill=0, remembers=600)
    sandbox.offer({"m": [engine.address]})

    def found():
        before = [sandbox.metric(f"affinity_{it}_tokens_total") for it in ("expected", "found")]
        for body in [long(1) for _ in range(4)]:
            turn = [*body["messages"], {"role": "assistant", "content": "Aye."}, {"role": "user", "content": "Why?"}]
            assert sandbox.ask("m", body).is_done and sandbox.ask("m", body | {"messages": turn}).is_done
        # The last request is counted a moment after its response.
        eventually("all four are counted", lambda: sandbox.metric("affinity_expected_tokens_total") - before[0] > 3.5 * 600)
        return (sandbox.metric("affinity_found_tokens_total") - before[1]) / (sandbox.metric("affinity_expected_tokens_total") - before[0])

    assert found() > 0.9
    engine.control(remembers=0)
    assert found() < 0.3
