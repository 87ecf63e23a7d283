"""Streams with thoughts and tool calls, cut at every event, on servers that agree and on servers that differ as GPUs do."""

import itertools
import json
import random
import threading
from argparse import Namespace
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Response, Sandbox, ask, eventually, request
from harness.engines import Engine
from harness.imitation import END_THINK, THINK, VOCABULARY, decode, parsed
from harness.servers import Cutter, Exchange, Plan

from .apis import APIS, TOOLS
from .sockets import open_socket
from .test_background import customer

AT_FIRST = {"has_parsers": True, "rounding": 1, "group": 1}
TURN = {"tools": TOOLS, "max_tokens": 200}
# With these, a replay gives the same response on CPUs.
REPEATABLE = {"greedy": TURN, "seeded": TURN | {"temperature": 1, "seed": 7}}
SAMPLED = TURN | {"temperature": None, "stream_options": {"include_usage": True}}
# How a stream survives a break inside of a call.
SERVERS = {"held": {"derenders": False}, "derendered": {"derenders": True}}


def texts(response: Response) -> dict[str, str]:
    """Its thoughts, its text, and the name and the arguments of each call."""
    return {part: text for part, text in response.joined().items() if part not in ("names", "role", "finish_reason", "usage")}


def assert_is_whole_turn(response: Response) -> None:
    parts = texts(response)
    assert response.is_done and response.joined()["finish_reason"] == "tool_calls", response
    assert parts["reasoning"] and parts["content"] and "<" not in "".join(parts.values()), parts
    for call in range(1 + ("call 1 id" in parts)):
        assert (parts[f"call {call} id"], parts[f"call {call} name"]) == ("some", "note"), parts
        assert json.loads(parts[f"call {call} arguments"]).keys() == {"text"}, parts


def cut_everywhere(sandbox: Sandbox, engine: Engine, body: dict, after_cut: dict) -> list[Response]:
    """Cuts the same request after each of its events. From then on, the server has the settings `after_cut`."""
    # An edge that meets a differing replay tries the first server again, so both of its servers must change.
    model, plan = sandbox.model_with_cuts(engine, engine)
    plan.before_cut = lambda: engine.control(**after_cut)
    responses = []
    # The first three events have the role, a marker and the first word. Before them, a break only causes a retry.
    for cut in range(3, len(ask(engine.address, body).chunks)):
        responses.append(sandbox.ask_cut(model, plan, [cut], body))
        engine.control(**AT_FIRST)
        # Uncut responses in between keep the circuit breakers closed.
        for _ in range(2):
            assert_is_whole_turn(sandbox.ask_cut(model, plan, [], body))
    return responses


@pytest.mark.parametrize("body", REPEATABLE.values(), ids=REPEATABLE)
def test_a_replay_gives_the_same_turn_on_servers_that_agree(sandbox: Sandbox, body: dict) -> None:
    engine = sandbox.engine(**AT_FIRST)
    turn = ask(engine.address, body)
    for response in cut_everywhere(sandbox, engine, body, {"group": 2}):
        assert response.is_done and response.resumed and response.joined() == turn.joined(), response


@pytest.mark.parametrize("body", REPEATABLE.values(), ids=REPEATABLE)
def test_a_replay_fails_on_servers_that_differ_and_mixes_no_turns(sandbox: Sandbox, body: dict) -> None:
    """These servers ignore the ids of a chat's prompt, as older releases do."""
    engine = sandbox.engine(**AT_FIRST, continues_chats=False)
    turn, other = (texts(ask(server.address, body)) for server in (engine, sandbox.engine(**AT_FIRST | {"rounding": 2})))
    responses = cut_everywhere(sandbox, engine, body, {"rounding": 2})
    for response in responses:
        if response.is_done:
            assert texts(response) == other, "only a cut before the first difference can be mended"
        else:
            assert response.error == "stream_interrupted", response
            assert all(turn[part].startswith(text) for part, text in texts(response).items()), response
    failed = [one for one in responses if one.error]
    print(f"{len(failed)} of {len(responses)} streams that were cut have failed")
    assert {part for one in failed for part in texts(one)} >= {"reasoning", "content", "call 0 arguments"}


def probed_model(sandbox: Sandbox, *engines: Engine) -> tuple[str, Plan]:
    model, plan = sandbox.model_with_cuts(*engines)
    plan.loses_hedges = True
    eventually("the edge knows how the servers continue", lambda: len(plan.probed) == len(engines))
    return model, plan


def differing_model(sandbox: Sandbox, **settings: object) -> tuple[str, Plan]:
    settings = {"has_parsers": True, "step": 0} | settings
    return probed_model(sandbox, *(sandbox.engine(rounding=number, group=number, **settings) for number in (1, 2, 3)))


def generated(plan: Plan) -> tuple[list[int], list[int]]:
    """The ids of the prompt and of the whole turn, by what the last server was given and has added."""
    chunks = [json.loads(line[6:]) for line in plan.lines if line.startswith(b"data: {")]
    choices = [choice for chunk in chunks for choice in chunk["choices"]]
    ids = (chunks[0].get("prompt_token_ids") or choices[0]["prompt_token_ids"]) + [
        token for choice in choices for token in choice.get("token_ids") or []]
    return ids[:ids.index(THINK)], ids[ids.index(THINK):]


def assert_is_what_was_generated(response: Response, plan: Plan) -> list[int]:
    """Nothing is lost or repeated, whichever servers have taken part. Returns the usage."""
    assert response.is_done, (response.error, response.joined())
    prompt, turn = generated(plan)
    message, joined = parsed(decode(turn)), response.joined()
    expected = {"names": {1}, "role": "assistant", "finish_reason": "tool_calls", "usage": [len(prompt), len(turn)]}
    expected |= {name: message[name] for name in ("reasoning", "content") if message[name]}
    for index, call in enumerate(message["calls"]):
        expected |= {f"call {index} id": "some", f"call {index} name": "note", f"call {index} arguments": call["arguments"]}
        assert json.loads(call["arguments"]).keys() == {"text"}
    # White space that a parser has held back is sent at a cut, even if the thoughts then end.
    thoughts = joined.pop("reasoning", "").rstrip()
    assert joined | ({"reasoning": thoughts} if thoughts else {}) == expected
    return joined["usage"]


def way_of(plan: Plan) -> str:
    last = json.loads(plan.requests[-1])
    return "chat" if "kv_transfer_params" in last else "derender" if "prompt" in last else "replay"


def cut_and_check(sandbox: Sandbox, model: str, plan: Plan, body: dict, all_cuts: Iterable[list[int]], enough: int = -1) -> Counter:
    """Returns how often each way has ended a stream. It stops once `enough` streams have been resumed."""
    tenant, key = sandbox.tenant()
    billed, ways = [0, 0], Counter()
    for cuts in itertools.takewhile(lambda _: ways.total() != enough, all_cuts):
        # Uncut responses in between keep the circuit breakers closed.
        for planned in (cuts, *[[]] * (len(cuts) + 1)):
            response = sandbox.ask_cut(model, plan, planned, body, key)
            billed = [sum(pair) for pair in zip(billed, assert_is_what_was_generated(response, plan))]
            if response.resumed:
                ways[way_of(plan)] += 1
            if response.resumed and "stop" not in body:
                thoughts = response.chunks[-1]["usage"].get("completion_tokens_details", {}).get("reasoning_tokens", 0)
                # Only the ids in the chunk with the last thought are in doubt, and those that the parser has held back.
                assert abs(thoughts - generated(plan)[1].index(END_THINK)) <= 8, response.chunks[-1]
    eventually(f"the ledger has {billed} tokens", lambda: sandbox.billed(tenant) == billed)
    return ways


def two_cuts(seed: int) -> Iterator[list[int]]:
    """The second cut only closes the connection. After two deaths, a request would wait as a suspect."""
    dice = random.Random(seed)
    for _ in range(100):
        yield from ([first, 2 * dice.randint(1, 6)] for first in dice.sample(range(2, 50), 48))


@pytest.mark.short
@pytest.mark.parametrize("name", SERVERS)
def test_a_sampled_turn_continues_after_any_two_breaks(sandbox: Sandbox, options: Namespace, name: str) -> None:
    """For the figure in the manual, add `--streams 500`."""
    model, plan = differing_model(sandbox, **SERVERS[name])
    ways = cut_and_check(sandbox, model, plan, SAMPLED, two_cuts(options.seed), options.streams)
    print(f"{ways.total()} streams were resumed, and none failed: {dict(ways)}")
    assert ways.keys() - {"replay"} == ({"chat", "derender"} if name == "derendered" else {"chat"})


@pytest.mark.parametrize("body", REPEATABLE.values(), ids=REPEATABLE)
def test_a_turn_continues_if_its_replay_fails(sandbox: Sandbox, body: dict) -> None:
    model, plan = differing_model(sandbox, derenders=True)
    ways = cut_and_check(sandbox, model, plan, SAMPLED | {"temperature": 0} | body, [[cut] for cut in range(2, 40, 2)])
    assert ways["chat"] and ways["derender"], ways


def test_a_turn_continues_where_text_runs_behind_its_ids(sandbox: Sandbox, options: Namespace) -> None:
    """A server holds as much text back as a stop string is long."""
    model, plan = differing_model(sandbox)
    assert cut_and_check(sandbox, model, plan, SAMPLED | {"stop": ["§" * 12]}, two_cuts(options.seed), options.streams)["chat"]


def test_a_turn_continues_whose_text_looks_like_the_end_of_its_thoughts(sandbox: Sandbox, options: Namespace) -> None:
    """About half of its tokens are line breaks, which the parser drops after the thoughts, and sends as text."""
    model, plan = differing_model(sandbox)
    body = SAMPLED | {"logit_bias": {VOCABULARY.index(b"\n"): 2}}
    cuts = itertools.cycle([first, second] for first in range(3, 14) for second in (2, 4, 6))
    assert cut_and_check(sandbox, model, plan, body, cuts, options.streams)["chat"]


def test_a_held_call_that_begins_a_response_begins_again(sandbox: Sandbox) -> None:
    # Its first chunk with tokens has the start of a call.
    engine = sandbox.engine(group=5)
    model, plan = probed_model(sandbox, engine, engine)
    response = sandbox.ask_cut(model, plan, [3], SAMPLED | {"max_tokens": 30})
    assert response.is_done and response.resumed and response.joined()["call 0 id"] == "some", response


def test_thoughts_never_continue_as_content(sandbox: Sandbox) -> None:
    engine = sandbox.engine(**AT_FIRST, parses_prompt=False, derenders=True)
    model, plan = probed_model(sandbox, engine, engine)
    assert cut_and_check(sandbox, model, plan, SAMPLED, [[4]] * 8)["derender"]


@pytest.mark.parametrize("name", SERVERS)
def test_a_call_that_the_limit_cuts_ends_by_length(sandbox: Sandbox, name: str) -> None:
    model, plan = differing_model(sandbox, **SERVERS[name])
    # With a name of this length, the limit is mostly reached inside of the arguments.
    body = SAMPLED | {"max_tokens": 60, "tools": [{"type": "function", "function": {"name": "n" * 36}}]}
    for cut in range(3, 60, 3):
        for cuts in ([cut], [], []):
            joined = sandbox.ask_cut(model, plan, cuts, body).joined()
            assert joined["usage"][1] == len(generated(plan)[1]) <= 60
            assert joined["finish_reason"] == "length" or decode(generated(plan)[1]).endswith("</tool_call>"), joined


@pytest.mark.parametrize("name", SERVERS)
def test_a_turn_continues_in_each_api(sandbox: Sandbox, name: str) -> None:
    model, plan = differing_model(sandbox, **SERVERS[name])
    _, background = customer(sandbox)
    socket = open_socket(sandbox, sandbox.key)
    question = {"model": model, "input": "Hi", "max_output_tokens": 300, "tools": [{"type": "function", **TOOLS[0]["function"]}]}

    def by_client(api: str) -> tuple:
        client = APIS[api](sandbox.edge, sandbox.key, model, stream=True, limit=300)
        client.on_event = plan.has_begun.set
        reply = client.say("Hi")
        assert reply.end == "stop" and len({call.id for call in reply.calls}) == len(reply.calls), reply
        return reply.thought, reply.text, [call.arguments for call in reply.calls], list(reply.usage)

    def by_events(events: list[dict]) -> tuple:
        def joined(kind: str) -> str:
            return "".join(event["delta"] for event in events if event["type"] == f"response.{kind}.delta")

        whole = events[-1]["response"]
        calls = [item["arguments"] for item in whole["output"] if item["type"] == "function_call"]
        assert whole["status"] == "completed" and "".join(calls) == joined("function_call_arguments")
        usage = [whole["usage"][f"{part}_tokens"] for part in ("input", "output")]
        return joined("reasoning_text") + joined("reasoning_summary_text"), joined("output_text"), calls, usage

    ways = {api: lambda api=api: by_client(api) for api in APIS} | {
        "socket": lambda: by_events(socket.turn(**question)),
        "background": lambda: by_events([*background.events("responses", question | {"background": True, "stream": True})])}
    for way, send in ways.items():
        resumes = sandbox.metric("resumes_total")
        for cut in range(3, 120 if way in APIS else 40, 9 if way in APIS else 3):
            for cuts in ([cut], [], []):
                plan.cuts, plan.requests = cuts, []
                plan.has_begun.set()
                thoughts, text, calls, usage = send()
                prompt, turn = generated(plan)
                message = parsed(decode(turn))
                assert (thoughts.rstrip(), text.strip(), usage) == (message["reasoning"], message["content"].strip(), [len(prompt), len(turn)]), way
                assert [*map(json.loads, calls)] == [json.loads(call["arguments"]) for call in message["calls"]], way
        assert sandbox.metric("resumes_total") > resumes, way


@pytest.mark.short
def test_calls_are_held_only_where_that_makes_a_resume_possible(sandbox: Sandbox) -> None:
    engine = sandbox.engine(**AT_FIRST)
    model, plan = probed_model(sandbox, engine, engine)
    alone, plan_alone = probed_model(sandbox, engine)

    def has_live_call(body: dict, key: str | None = None, model: str = model, plan: Plan = plan) -> bool:
        """Whether the client gets a call while the server has yet to send its usage."""
        has_call, was_in_time = threading.Event(), []
        plan.before_end = lambda: was_in_time.append(has_call.wait(1))
        chat = {"model": model, "stream": True, "messages": [{"role": "user", "content": "Hi"}]} | body
        with request(sandbox.edge, "/v1/chat/completions", chat, key=key or sandbox.key) as response:
            for line in response:
                if b'"arguments"' in line:
                    has_call.set()
        assert has_call.is_set()
        return was_in_time == [True]

    assert not has_live_call(TURN)
    assert has_live_call(TURN | {"seed": 1}) and has_live_call(TURN | {"temperature": 0})
    assert has_live_call(TURN, sandbox.tenant("--live-tool-calls").key)
    assert has_live_call(TURN, sandbox.tenant("--resume", "off").key)
    assert has_live_call(TURN, model=alone, plan=plan_alone)
    # The last is gpt-oss, whose parser ignores the prompt.
    for settings in ({"derenders": True}, {"continues_chats": False}, {"template": ["<|message|>", ""]}):
        other = sandbox.engine(**AT_FIRST, **settings)
        other_model, other_plan = probed_model(sandbox, other, other)
        assert has_live_call(TURN, model=other_model, plan=other_plan), settings
        if "derenders" in settings:
            assert not has_live_call(TURN | {"parallel_tool_calls": False}, model=other_model, plan=other_plan)


def test_a_streamed_background_response_waits_for_its_only_engine(sandbox: Sandbox) -> None:
    settings = {"has_parsers": True, "derenders": True, "step": 0.03}
    engine = sandbox.engine(**settings)
    model, plan = probed_model(sandbox, engine)
    plan.loses_hedges = False
    question = {"model": model, "input": "Hi", "tools": [{"type": "function", **TOOLS[0]["function"]}], "background": True, "stream": True}
    events = customer(sandbox)[1].events("responses", question)
    next(event for event in events if event["type"] == "response.function_call_arguments.delta")
    engine.kill()
    engine.flags = "--settings", json.dumps(settings | {"rounding": 2})
    engine.start()
    assert (last := [*events][-1])["type"] == "response.completed", last


def test_a_server_is_probed_again_after_an_error_and_after_a_restart_behind_a_proxy(sandbox: Sandbox) -> None:
    class FailsOnce(Cutter):
        has_failed = False

        def forward(self, exchange: Exchange) -> None:
            if self.has_failed or b"kv_transfer_params" not in exchange.body:
                return super().forward(exchange)
            self.has_failed = True
            exchange.send(500, "{}")

    engine, plan = sandbox.engine(**AT_FIRST), Plan()
    sandbox.model(sandbox.enter_context(FailsOnce(engine.address, plan)))
    eventually("it is asked again", lambda: plan.probed)
    plan.probed.clear()
    engine.control(context=2048)
    eventually("its other process is asked", lambda: plan.probed)


@pytest.mark.vllm
@pytest.mark.alone
def test_sampled_turns_continue_on_the_real_vllm(sandbox: Sandbox, options: Namespace) -> None:
    engine = sandbox.engine("vllm-turns")
    model, plan = probed_model(sandbox, engine, engine)
    # Derender cannot take a stop string out, so the calls of such a request are held.
    for body, expected in [(SAMPLED, {"chat", "derender"}), (SAMPLED | {"stop": "§"}, {"chat"})]:
        ways = cut_and_check(sandbox, model, plan, body, two_cuts(options.seed), options.streams)
        print(f"{ways.total()} streams were resumed, and none failed: {dict(ways)}")
        assert ways.keys() - {"replay"} == expected


@pytest.mark.engines("imitation", "vllm")
def test_a_call_that_one_server_has_begun_ends_on_another(sandbox: Sandbox, options: Namespace, kind: str) -> None:
    engines = [sandbox.engine("vllm-turns") if kind == "vllm" else sandbox.engine(
        has_parsers=True, derenders=True, rounding=number, step=0.05) for number in (1, 2)]
    model, nodes = sandbox.model(*engines)
    resumed = []
    for number in range(options.kills):
        victim, is_killed = engines[number % 2], threading.Event()

        def ask_and_kill(_: int) -> Response:
            def kill_in_call(chunk: dict) -> None:
                if any(choice["delta"].get("tool_calls") for choice in chunk["choices"]) and not is_killed.is_set():
                    is_killed.set()
                    victim.kill()

            return ask(sandbox.edge, SAMPLED | {"model": model}, sandbox.key, on_data=kill_in_call)

        with ThreadPoolExecutor(options.at_once) as clients:
            for response in clients.map(ask_and_kill, range(options.at_once)):
                assert_is_whole_turn(response)
                resumed += [response] * bool(response.resumed)
        if number + 1 < options.kills:
            victim.start()
            sandbox.until_in_use(model, nodes)
    assert resumed
    print(f"{options.kills * options.at_once} streams, {len(resumed)} resumed, none failed; longest pause",
          f"{max(one.longest_pause for one in resumed):.2f} s; for example {texts(resumed[0])}")
