"""Sampled streams with thoughts and a call on the real llama.cpp and SGLang, which continue them by their text."""

import json
import re
from collections import Counter

import pytest
from harness import Response, Sandbox, ask, eventually
from harness.chain_model import CODE, TEMPLATE, pattern
from harness.engines import Engine

from .test_agent_streams import SAMPLED, probed_model

# In the second of each, the template has begun the thoughts.
KINDS = [f"{engine}-{model}" for engine in ("llama.cpp", "sglang") for model in ("turns", "opened-turns")]


def assert_is_whole_turn(response: Response, usage: list[int]) -> None:
    joined = response.joined()
    assert response.is_done and re.fullmatch(pattern("thought"), joined.pop("reasoning_content").strip()), response
    assert re.fullmatch(pattern("text") + "".join(CODE), joined.pop("content").strip()), response
    assert re.fullmatch(pattern("note"), json.loads(joined.pop("call 0 arguments"))["text"]), response
    # The template may spell a marker with other tokens than the model.
    prompt, completion = joined.pop("usage")
    assert prompt == usage[0] and abs(completion - usage[1]) <= 2, response
    assert joined == {"names": {1}, "role": "assistant", "finish_reason": "tool_calls", "call 0 id": "some", "call 0 name": "note"}


@pytest.mark.engines(*KINDS, short="llama.cpp-turns")
def test_a_sampled_turn_continues_by_its_text_after_any_two_breaks(sandbox: Sandbox, kind: str) -> None:
    engine = sandbox.engine(kind)
    model, plan = probed_model(sandbox, engine, engine)
    (tenant, key), uncut = sandbox.tenant("--resume", "approximate"), ask(engine.address, SAMPLED)
    billed, resumed = [0, 0], Counter()
    for cut in range(2, len(uncut.chunks)):
        # The second cut only closes the connection. Uncut responses in between keep the circuit breakers closed.
        for cuts in ([cut, 4], [], [], []):
            response = sandbox.ask_cut(model, plan, cuts, SAMPLED, key)
            assert_is_whole_turn(response, uncut.joined()["usage"])
            billed = [sum(pair) for pair in zip(billed, response.joined()["usage"])]
            resumed[response.resumed] += 1
    print(f"{resumed['approximate']} streams were resumed, and none failed")
    assert resumed.keys() == {"approximate", None}
    eventually(f"the ledger has {billed} tokens", lambda: sandbox.billed(tenant) == billed)


@pytest.mark.engines("llama.cpp-turns", "sglang-turns")
def test_a_limit_counts_the_text_before_a_break(sandbox: Sandbox, kind: str) -> None:
    engine = sandbox.engine(kind)
    model, plan = probed_model(sandbox, engine, engine)
    response = sandbox.ask_cut(model, plan, [3], SAMPLED | {"max_tokens": 12}, sandbox.tenant("--resume", "approximate").key)
    joined = response.joined()
    assert (response.resumed, joined["finish_reason"], joined["usage"][1]) == ("approximate", "length", 12), response
    assert joined["content"].split()[-1].startswith("text3"), response


@pytest.mark.engines("llama.cpp-turns")
def test_an_exact_tenant_is_not_continued_by_text(sandbox: Sandbox, kind: str) -> None:
    engine = sandbox.engine(kind)
    model, plan = probed_model(sandbox, engine, engine)
    sandbox.ask_cut(model, plan, [5], SAMPLED)
    assert len(plan.requests) > 1 and not any(b"continue_final_message" in body for body in plan.requests)


@pytest.mark.engines("llama.cpp-turns")
def test_json_keeps_its_schema_on_llama_cpp(sandbox: Sandbox, kind: str) -> None:
    engine = sandbox.engine(kind)
    model, plan = probed_model(sandbox, engine, engine)
    fields = {"name": {"type": "string", "pattern": "^[a-z]{20}$"}, "kind": {"enum": ["north", "east"]}}
    schema = {"type": "object", "properties": fields, "required": [*fields], "additionalProperties": False}
    body = {"temperature": 1, "max_tokens": 400, "response_format": {"type": "json_schema", "json_schema": {"name": "ship", "schema": schema}}}
    key, resumed = sandbox.tenant("--resume", "approximate").key, 0
    for cut in range(8, 30):
        for cuts in ([cut], [], []):
            response = sandbox.ask_cut(model, plan, cuts, body, key)
            assert response.is_done, response
            ship = json.loads(response.joined()["content"])
            assert re.fullmatch("[a-z]{20}", ship.pop("name")) and ship in ({"kind": "north"}, {"kind": "east"}), response
            resumed += bool(response.resumed)
    assert resumed >= 15


@pytest.mark.engines("llama.cpp-turns")
def test_a_template_without_thoughts_continues_its_text(sandbox: Sandbox, kind: str) -> None:
    """No parser takes the markers out of the content then."""
    (template := sandbox.directory / "plain.jinja").write_text(re.sub(r"{%- if message.reasoning_content.*\n", "", TEMPLATE))
    engine = Engine(kind, sandbox.spawn, sandbox.directory, "--chat-template-file", str(template))
    model, plan = probed_model(sandbox, engine, engine)
    response = sandbox.ask_cut(model, plan, [12], SAMPLED, sandbox.tenant("--resume", "approximate").key)
    turn = rf"<think>\s*{pattern('thought')}\s*</think>\s*{pattern('text')}{''.join(CODE)}"
    assert response.resumed and re.fullmatch(turn, response.joined()["content"]), response
    assert response.joined()["finish_reason"] == "tool_calls"


@pytest.mark.engines("llama.cpp-opened-turns")
def test_thoughts_that_no_parser_has_read_are_not_closed(sandbox: Sandbox, kind: str) -> None:
    """llama.cpp would put an end marker before them."""
    engine = sandbox.engine(kind)
    model, plan = probed_model(sandbox, engine, engine)
    sandbox.ask_cut(model, plan, [5], SAMPLED | {"reasoning_format": "none"}, sandbox.tenant("--resume", "approximate").key)
    assert len(plan.requests) > 1 and not any(b"continue_final_message" in body for body in plan.requests)
