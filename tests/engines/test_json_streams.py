"""Sampled JSON under a schema, cut at every event. Only the real vLLM shows what its grammars allow."""

import json
from collections import Counter

import pytest
from harness import Sandbox, eventually, tools
from harness.servers import Cutter, Exchange, Plan

from .test_agent_streams import probed_model, way_of

PET = {"type": "object", "properties": {"purrs": {"type": "boolean"}}, "required": ["purrs"], "additionalProperties": False}
PROPERTIES = {"name": {"type": "string", "minLength": 2, "maxLength": 12}, "size": {"enum": ["small", "smaller", 10]},
              "tags": {"type": "array", "items": {"type": "string", "maxLength": 3}, "minItems": 2, "maxItems": 3},
              "age": {"type": "integer"}, "note": {"const": "a\"b"}, "pet": {"anyOf": [{"$ref": "#/$defs/pet"}, {"type": "null"}]}}
SCHEMA = {"type": "object", "properties": PROPERTIES, "required": ["name", "size", "tags", "pet"], "additionalProperties": False,
          "$defs": {"pet": PET}}
BODY = {"temperature": 1.5, "max_tokens": 150, "response_format": {"type": "json_schema", "json_schema": {"name": "pet", "schema": SCHEMA}}}


def without_control_characters() -> dict[str, int]:
    """A bias. xgrammar 0.2 lets them into strings of a limited length, and so gives invalid JSON even without a break."""
    vocabulary = json.loads((tools.MODEL / "house/tokenizer.json").read_text())["model"]["vocab"]
    # Byte-level tokenizers write the first 32 bytes as the characters from 256 on.
    return {str(token): -100 for text, token in vocabulary.items() if any(256 <= ord(one) < 256 + 32 for one in text)}


def assert_is_valid(text: str) -> None:
    pairs = json.loads(text, object_pairs_hook=list)
    value = json.loads(text)
    assert len(pairs) == len(value) and {*SCHEMA["required"]} <= value.keys() <= PROPERTIES.keys(), text
    assert 2 <= len(value["name"]) <= 12 and value["size"] in PROPERTIES["size"]["enum"], text
    assert 2 <= len(value["tags"]) <= 3 and all(len(tag) <= 3 for tag in value["tags"]), text
    assert isinstance(value.get("age", 0), int) and value.get("note", 'a"b') == 'a"b', text
    assert value["pet"] in (None, {"purrs": True}, {"purrs": False}), text


@pytest.mark.vllm
@pytest.mark.alone
def test_sampled_json_continues_and_stays_valid(sandbox: Sandbox) -> None:
    engine = sandbox.engine("vllm")
    model, plan = probed_model(sandbox, engine, engine)
    body = BODY | {"logit_bias": without_control_characters()}
    ends = Counter()
    for cut in range(3, 60):
        response = sandbox.ask_cut(model, plan, [cut, 2 + 2 * (cut % 5)], body)
        assert response.is_done, (cut, response.joined())
        joined = response.joined()
        if joined["finish_reason"] == "stop":
            assert_is_valid(joined["content"])
        if response.resumed:
            ends[way_of(plan), joined["finish_reason"]] += 1
        # Uncut responses in between keep the circuit breakers closed.
        for _ in range(4):
            assert sandbox.ask_cut(model, plan, [], {"max_tokens": 2}).is_done
    print(dict(ends))
    assert ends["chat", "stop"] > 20


@pytest.mark.short
@pytest.mark.parametrize("rest, error", [('cd"}', None), ('{"name": "cd"}', "stream_interrupted")])
def test_json_that_a_server_begins_again_does_not_end_cleanly(sandbox: Sandbox, rest: str, error: str | None) -> None:
    class Scripted(Cutter):
        def forward(self, exchange: Exchange) -> None:
            if b"response_format" not in exchange.body:
                return super().forward(exchange)
            continued = json.loads(exchange.body).get("kv_transfer_params")
            chunks = [{"choices": [{"index": 0, "delta": {"role": "assistant"}}], **(continued or {"prompt_token_ids": [65]})}]
            for letter in rest if continued else '{"name": "ab':
                chunks.append({"choices": [{"index": 0, "delta": {"content": letter}, "token_ids": [ord(letter)]}]})
            if continued:
                chunks.append({"choices": [{"index": 0, "delta": {}, "token_ids": [], "finish_reason": "stop"}]})
            events = [json.dumps({"id": "a", "object": "chat.completion.chunk", "model": "m"} | chunk) for chunk in chunks]
            exchange.begin(200, {"content-type": "text/event-stream"})
            exchange.wfile.write("".join(f"data: {event}\n\n" for event in events + ["[DONE]"] * bool(continued)).encode())
            plan.has_begun.wait(2)

    engine, plan = sandbox.engine(), Plan()
    model, _ = sandbox.model(*(sandbox.enter_context(Scripted(engine.address, plan)) for _ in range(2)))
    eventually("the edge knows how the servers continue", lambda: len(plan.probed) == 2)
    response = sandbox.ask_cut(model, plan, [], BODY)
    content, whole = response.joined()["content"], '{"name": "ab' + rest
    assert response.error == error
    assert content.startswith('{"name": "ab') and whole.startswith(content) if error else content == whole
