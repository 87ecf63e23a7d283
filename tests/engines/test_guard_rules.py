"""The named rules of guards: what they mask, what they name, and what they cannot read."""

import codecs
import json
import re

import pytest
from harness import Sandbox, eventually

from .test_guards import INSULT, Guarded, text_of, user

CARD, KEY, MAIL = "4111 1111 1111 1111", "AKIAIOSFODNN7EXAMPLE", "ann@example.com"
MASKS = [{"name": "secrets", "action": "mask"}, {"name": "personal-data", "action": "mask"}]
# The parrot says an address for this. Its own top-level domain is no match.
SAYS_MAIL = codecs.encode("bob@example.cat", "rot13")


def sessions(result):
    """An agent's turn in each API, and the place of its tool's result."""
    call = {"name": "sh", "arguments": "{}"}
    return [
        ("/v1/chat/completions", "messages[2]", {"messages": [
            *user("a"), {"role": "assistant", "tool_calls": [{"id": "c", "type": "function", "function": call}]},
            {"role": "tool", "tool_call_id": "c", "content": result}, *user(SAYS_MAIL)]}),
        ("/v1/responses", "input[3]", {"instructions": "i", "input": [
            *user("a"), *user("b"), {"type": "function_call", "call_id": "c"} | call,
            {"type": "function_call_output", "call_id": "c", "output": result}, *user(SAYS_MAIL)]}),
        ("/v1/messages", "messages[2]", {"max_tokens": 99, "system": "i", "messages": [
            *user("a"), {"role": "assistant", "content": [{"type": "tool_use", "id": "c", "name": "sh", "input": {}}]},
            *user([{"type": "tool_result", "tool_use_id": "c", "content": result}, {"type": "text", "text": SAYS_MAIL}])]}),
    ]


@pytest.mark.short
def test_rules_mask_block_and_count_on_each_api_and_name_their_place(sandbox: Sandbox) -> None:
    own = [{"name": "ticket", "pattern": r"T-\d+", "roles": ["tool"]}, {"name": "word", "pattern": "hello", "action": "count"}]
    guarded = Guarded(sandbox, rules=MASKS + own)
    for is_stream in True, False:
        for path, _, body in sessions(f"{KEY} {MAIL} {KEY}"):
            status, response = guarded.post(path, {"model": "parrot", "stream": is_stream} | body)
            assert status == 200 and "[EMAIL_2]" in str(response) and "@" not in str(response), response
            assert guarded.model.bodies[-1]["messages"][-2]["content"] == "[AWS_KEY_1] [EMAIL_1] [AWS_KEY_1]"
    for path, field, kind in ("/v1/responses", "input", "input_text"), ("/v1/messages", "messages", "text"):
        parts = [{"type": kind, "text": text} for text in (CARD[:7], CARD[7:] + ".")]
        assert guarded.post(path, {"model": "parrot", field: user(parts)} | ({"max_tokens": 99} if kind == "text" else {}))[0] == 200
        assert guarded.model.bodies[-1]["messages"] == user("[CARD_1]\n\n.")
    status, response = guarded.post("/v1/moderations", {"input": f"pay {CARD}"})
    assert response["results"][0]["categories"]["card"]
    judged = " ".join(guarded.sent())
    assert "[AWS_KEY_1]" in judged and "[EMAIL_2]" in judged and "[CARD_1]" in judged and not re.search("AKIA|@example|4111", judged)

    for result, says in ("T-1", 'matches the rule "ticket"'), (INSULT, "is flagged"):
        for path, place, body in sessions(result):
            status, response = guarded.post(path, {"model": "parrot"} | body)
            assert status == 400 and response["error"]["message"].endswith(f"{place} {says}"), response
            assert response["error"].get("param", place) == place
    response = guarded.ask([*user(f"T-1 hello {CARD}"), *user("uryyb")])
    assert text_of(response) == "hello"
    explained = eventually("its response is counted", lambda: "flagged the output: rule word" in (it := sandbox.run("request", "explain", response.id)) and it)
    assert "masked the input: rule card, in messages[0] (user)" in explained and not sandbox.files_with(CARD)

    guarded.change(rules=MASKS, input="score", output="score")
    trial = guarded.ask(user("DE89370400440532013000"))
    assert "DE89" in str(guarded.model.bodies)
    listed = eventually("it is listed", lambda: sandbox.json("request", "list", "--tenant", guarded.name, "--rule", "iban")["items"])
    assert [it["id"] for it in listed] == [trial.id]
    assert sandbox.metric(f'guard_findings_total{{guard="g",of="input",outcome="flagged",rule="iban",tenant="{guarded.name}"}}') == 1


def test_a_hit_has_its_masks_and_hides_no_block(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, rules=[*MASKS, {"name": "rival", "pattern": "@rival"}])
    guarded.key = guarded.neighbour(cache_seconds=60)
    responses = [guarded.ask([*user(mail), *user(SAYS_MAIL)], temperature=0) for mail in (MAIL, "bob@example.cat", "eve@rival.com")]
    assert [it.error or text_of(it) for it in responses] == ["[EMAIL_2]", "[EMAIL_2]", "content_policy_violation"]
    assert len(guarded.model.bodies) == 1
    assert all(guarded.ask(user("a"), temperature=0, user=name).is_done for name in (MAIL, "bob@example.com"))
    assert [body.get("user") for body in guarded.model.bodies] == [None, "[EMAIL_1]", "[EMAIL_1]"]


def test_a_value_is_masked_wherever_a_resume_splits_it_and_its_tokens_are_billed(sandbox: Sandbox) -> None:
    model, plan = sandbox.model_with_cuts(sandbox.engine(step=0.002), sandbox.engine(step=0.002))
    body = {"max_tokens": 30, "messages": user("a question"), "stream_options": {"include_usage": True}}
    whole = sandbox.ask(model, body)
    value = text_of(whole)[30:70]
    sandbox.run("guard", "set", "g", "--mask", "it=" + "".join(f"\\x{{{ord(it):x}}}" for it in value))
    tenant = sandbox.tenant("--guards", "g")
    cuts = range(3, 25)
    for cut in cuts:
        plan.cuts, plan.requests = [cut], []
        plan.has_begun.set()
        assert text_of(sandbox.ask(model, body, tenant.key)) == text_of(whole).replace(value, "[IT_1]") and len(plan.requests) == 2
    usage = whole.chunks[-1]["usage"]
    eventually("each is billed once", lambda: sandbox.billed(tenant.name) == [len(cuts) * usage[it] for it in ("prompt_tokens", "completion_tokens")])


def test_errors_and_revised_prompts_show_no_value(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, rules=MASKS)
    image = {"b64_json": "A" * (9 << 20), "revised_prompt": f"a card {CARD}"}
    for reply in (200, {"data": [image]}), (200, f"data: {json.dumps(image)}\n\n" * 2):
        guarded.model.generate = lambda _, reply=reply: reply
        status, response = guarded.post("/v1/images/generations", {"model": "parrot", "prompt": "a card"})
        is_masked = str(response) == str(reply[1]).replace(CARD, "[CARD_1]")
        assert status == 200 and is_masked
    guarded.model.generate = lambda _: (400, {"error": {"message": f"Failed to parse: {CARD}"}})
    status, response = guarded.post("/v1/chat/completions", {"model": "parrot", "messages": user("a")})
    assert status == 400 and "4111" not in str(response)


def test_admitting_images_admits_nothing_else(sandbox: Sandbox) -> None:
    guarded = Guarded(sandbox, allow_unreadable_kinds=["images"])

    def with_part(kind, **fields):
        return {"messages": [*user([{"type": kind, kind: fields}]), *user("a")]}

    assert sandbox.ask("parrot", with_part("image_url", url="data:image/png;base64,AAAA"), guarded.key).is_done
    for body in (with_part("image_url", url="data:text/plain;base64,AAAA"), with_part("file", file_data="AAAA"),
                 with_part("input_audio", data="AAAA"), {"prompt": [1, 2]}, {"top_logprobs": 2}):
        assert sandbox.ask("parrot", body, guarded.key).error == "unsupported_parameter", body
