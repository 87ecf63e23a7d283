"""Streams with thoughts and tool calls, cut at every event, on servers that agree and on servers that differ as GPUs do."""

import json

import pytest
from harness import Response, Sandbox, ask
from harness.engines import Engine

from .apis import TOOLS

AT_FIRST = {"has_parsers": True, "rounding": 1, "group": 1}
TURN = {"tools": TOOLS, "max_tokens": 200}
# With these, a replay gives the same response on CPUs.
REPEATABLE = {"greedy": TURN, "seeded": TURN | {"temperature": 1, "seed": 7}}


def texts(response: Response) -> dict[str, str]:
    """Its thoughts, its text, and the name and the arguments of each call."""
    return {part: text for part, text in response.joined().items() if part not in ("names", "role", "finish_reason")}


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


@pytest.mark.parametrize("body", [pytest.param(REPEATABLE["greedy"], marks=pytest.mark.short), REPEATABLE["seeded"]], ids=REPEATABLE)
def test_a_replay_fails_on_servers_that_differ_and_mixes_no_turns(sandbox: Sandbox, body: dict) -> None:
    engine = sandbox.engine(**AT_FIRST)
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
