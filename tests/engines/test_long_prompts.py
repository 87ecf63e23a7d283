"""Streams with long prompts through an agent, which keeps most of their token ids from the edge."""

import pytest
from harness import Agent, Response, Sandbox, ask, eventually
from harness.engines import Engine
from harness.servers import Cutter, Plan

from .test_agent_streams import SAMPLED, assert_is_what_was_generated, assert_is_whole_turn, generated

LONG = SAMPLED | {"messages": [{"role": "user", "content": "north by east " * 2400}]}
AT_FIRST = {"template": ["9 May", ""], "misses_options": False}
CHAT = "/v1/chat/completions"


def attached(sandbox: Sandbox, engine: Engine, **fields: object) -> Plan:
    """The model `m`, on two servers behind the sandbox's agent."""
    agent, plan = Agent(sandbox), Plan(loses_hedges=True)
    for name in "one", "two":
        agent.start(name, kind="attach", address=sandbox.enter_context(Cutter(engine.address, plan)).address, **fields)
    eventually("the edge knows how the servers continue", lambda: len(plan.probed) == 2)
    return plan


def imitation(sandbox: Sandbox, **settings: object) -> Engine:
    return sandbox.engine(has_parsers=True, derenders=True, prefill=0, context=1 << 16, **AT_FIRST, **settings)


def cut_once(sandbox: Sandbox, plan: Plan, engine: Engine, after_cut: dict, key: str, body: dict = LONG) -> tuple[Response, list[int]]:
    """Returns the response, and the prompt that it began with."""
    engine.control(**AT_FIRST)
    # Uncut responses in between keep the circuit breakers closed.
    for _ in range(2):
        assert_is_what_was_generated(sandbox.ask_cut("m", plan, [], body), plan)
        assert plan.paths == [CHAT]
    prompt = generated(plan)[0]
    plan.before_cut = lambda: engine.control(**after_cut)
    return sandbox.ask_cut("m", plan, [4], body, key), prompt


@pytest.mark.short
def test_a_long_prompt_is_rendered_again_after_a_break(sandbox: Sandbox) -> None:
    plan = attached(sandbox, engine := imitation(sandbox))
    for after_cut, chats in [({}, 2), ({"template": ["10 May", ""]}, 2), ({"misses_options": True}, 3)]:
        tenant, key = sandbox.tenant()
        response, prompt = cut_once(sandbox, plan, engine, after_cut, key)
        usage = assert_is_what_was_generated(response, plan)
        assert (response.resumed, generated(plan)[0]) == ("exact", prompt), after_cut
        assert (plan.paths.count("/tokenize"), plan.paths.count(CHAT)) == (1, chats), plan.paths
        eventually("it is billed once", lambda: sandbox.billed(tenant) == usage)


def test_another_template_continues_only_approximately(sandbox: Sandbox) -> None:
    plan, changed = attached(sandbox, engine := imitation(sandbox)), {"template": ["9 May", "so"]}
    response, _ = cut_once(sandbox, plan, engine, changed, sandbox.tenant("--resume", "approximate").key)
    assert_is_what_was_generated(response, plan)
    assert response.resumed == "approximate"
    assert cut_once(sandbox, plan, engine, changed, sandbox.key)[0].error == "stream_interrupted"


def test_a_replay_needs_no_rendering(sandbox: Sandbox) -> None:
    plan, greedy = attached(sandbox, engine := imitation(sandbox)), LONG | {"temperature": 0}
    response, _ = cut_once(sandbox, plan, engine, {}, sandbox.key, greedy)
    assert (response.resumed, response.joined(), plan.paths) == ("exact", ask(engine.address, greedy).joined(), [CHAT] * 2)


def test_a_long_prompt_continues_beside_a_prefill_server_and_a_guard(sandbox: Sandbox) -> None:
    plan = attached(sandbox, decode := imitation(sandbox, transfers=True), role="decode")
    prefill, (tenant, key) = imitation(sandbox, transfers=True), sandbox.tenant()
    sandbox.until_server(sandbox.add(prefill.address, "--model", "m=m", "--role", "prefill", "--from-tokens", 100), state="serving")
    # For its pattern, which no response has, the guard holds text back.
    guard = {"name": "g", "rules": [{"name": "order", "pattern": r"ACME-\d+", "action": "mask"}], "patterns": ["ship.{12}SECRET"]}
    sandbox.apply({"guard": [guard], "tenant": [{"name": tenant, "guards": ["g"]}]})
    eventually("the guard masks", lambda: sandbox.ask("m", {"messages": [{"role": "user", "content": "ACME-1"}]}, key).is_done
               and "ACME" not in str(decode.control()))
    for cut in range(4, 30, 4):
        for cuts in [cut], [], []:
            body = LONG | {"messages": [{"role": "user", "content": f"ACME-7 {cut} {LONG['messages'][0]['content']}"}]}
            assert_is_what_was_generated(sandbox.ask_cut("m", plan, cuts, body, key), plan)
    assert sandbox.metric("resumes_total") and sandbox.metric('prefills_total{outcome="handed-over"}')
    assert "ACME" not in str(decode.control() + prefill.control())


def test_a_client_that_asks_for_ids_gets_all(sandbox: Sandbox) -> None:
    plan = attached(sandbox, imitation(sandbox))
    response = sandbox.ask_cut("m", plan, [], LONG | {"return_token_ids": True})
    assert response.chunks[0]["prompt_token_ids"] == generated(plan)[0]


@pytest.mark.vllm
@pytest.mark.alone
def test_the_real_vllm_renders_a_long_prompt_again(sandbox: Sandbox) -> None:
    engine = sandbox.engine("vllm-turns")
    plan = attached(sandbox, engine)
    # Its template writes the time of day first. It ends with the effort, which `/tokenize` does not pass to it.
    for more, chats in [({}, 2), ({"reasoning_effort": "low"}, 3)]:
        for cut in 4, 8:
            assert_is_whole_turn(sandbox.ask_cut("m", plan, [], LONG | more))
            began: list[list[int]] = []
            plan.before_cut = lambda: began.append(generated(plan)[0])
            response = sandbox.ask_cut("m", plan, [cut], LONG | more)
            assert_is_what_was_generated(response, plan)
            assert (response.resumed, [generated(plan)[0]]) == ("exact", began)
            assert (plan.paths.count("/tokenize"), plan.paths.count(CHAT)) == (1, chats), plan.paths
