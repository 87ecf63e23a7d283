"""Servers and tenants that misbehave, through each API, whole and streamed."""

import itertools
import json
from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace

import pytest
from harness import Sandbox, eventually, get

from .apis import WAYS, Chats, Messages, Responses
from .cells import SECOND, Cell, offer
from .dialects import DIALECTS, Chat, Dialect, GiveUp, Rule

# More requests than this for one of a client are a storm.
REQUESTS_MAX = 16
CANARY = "canary-in-the-prompt"
LENIENT = Dialect("acme")
STREAMED = [way for way in WAYS if "streamed" in way]
IMAGES = {Chats: {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}},
          Responses: {"type": "input_image", "image_url": "data:image/png;base64,AAAA"},
          Messages: {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AAAA"}}}


@pytest.fixture(params=WAYS)
def way(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def dialects() -> list[Dialect]:
    return [LENIENT]


@pytest.fixture
def cell(sandbox: Sandbox, options: Namespace, request: pytest.FixtureRequest, way: str, dialects: list[Dialect]) -> Cell:
    """By default, one lenient server in each way. A case chooses others by parametrizing `way` and `dialects`."""
    print(f"--seed {options.seed}")
    offer(sandbox, cell := Cell(sandbox, options.seed, request.node.originalname, way, *dialects))
    return cell


def says(word: str) -> Callable[[Chat], object]:
    return lambda chat: word in json.dumps(chat.messages)


def received(cell: Cell) -> dict:
    """What the server gets of an agent's first request."""
    client = cell.client(more={"prompt_cache_key": None})
    cell.assert_complete(client, client.say(SECOND))
    return cell.turns[-1].chat.body


def test_an_unknown_finish_reason_is_no_regular_end(cell: Cell) -> None:
    for reason in ("sunspots", "sensitive", "model_length", "model_context_window_exceeded", "repetition"):
        cell.server.give_ups = itertools.repeat(GiveUp("reason", reason))
        reply = cell.client(is_agent=False).say(SECOND)
        assert reply.end != "stop", (reason, reply)
        if reason == "sunspots":
            assert reply.end == reason if cell.api is Chats else reply.end or reason in reply.error, reply
        cell.server.give_ups = iter(())
        received(cell)


def test_the_regular_finish_reasons_of_others_are_regular_ends(cell: Cell) -> None:
    for reason in ("eos", "eos_token", "end_turn", "stop_sequence", "STOP"):
        cell.server.dialect = replace(LENIENT, ends=(reason,) * 3)
        reply = cell.client(is_agent=False).say(SECOND)
        assert reply.end in ("stop", reason) and reply.text == cell.turns[-1].text, (reason, reply)


@pytest.mark.parametrize("words", [["Bad request"], [
    "Unknown parameter: 'max_tokens'.", "reasoning_effort is not enabled for this model", "System role not supported",
    "Invalid max_tokens value, the valid range of max_tokens is [1, 8192]", "Unknown parameter: 'stream_options'.",
    "Conversation roles must alternate", "Unknown parameter: 'max_completion_tokens'."]], ids=["the same", "others each time"])
def test_endless_rejections_reach_the_client_and_teach_nothing(cell: Cell, words: list[str]) -> None:
    before, endless = received(cell), itertools.cycle(words)
    cell.server.dialect = replace(LENIENT, rules=[Rule(lambda _: next(endless), "{0}")])
    for _ in range(3):
        cell.server.rejections.clear()
        reply = cell.client().say(SECOND)
        assert reply.status == 400 and any(one in reply.error for one in words), reply
        assert len(cell.server.rejections) <= REQUESTS_MAX, f"{len(cell.server.rejections)} requests"
    cell.server.dialect = LENIENT
    assert_same(received(cell), before)


def assert_same(after: dict, before: dict) -> None:
    changed = [name for name in after | before if after.get(name) != before.get(name)]
    assert not changed, f"the server gets other {changed}"


@pytest.mark.parametrize("way", [*STREAMED, "chats, whole"])
def test_a_rejection_quotes_the_prompt(cell: Cell, sandbox: Sandbox) -> None:
    quote, requests = f"Input should be a valid string, not '{CANARY}'", []
    for rule in [Rule(says(CANARY), quote), Rule(says(CANARY), quote, 500),
                 Rule(lambda chat: says(CANARY)(chat) and chat.effort, f"reasoning_effort is not supported for '{CANARY}'")]:
        cell.server.dialect = replace(LENIENT, rules=[rule])
        requests.append(cell.client().say(CANARY).headers["x-request-id"])
        received(cell)
    cell.server.give_ups = itertools.repeat(GiveUp("error", quote))
    requests.append(cell.client().say(CANARY).headers["x-request-id"])
    cell.server.give_ups = itertools.repeat(GiveUp("break"))
    reply = cell.client(key=sandbox.tenant().key).say(SECOND)
    assert CANARY not in str(reply.error) + str(reply.headers), reply
    for command in [("status", "--json"), *(("request", "explain", request) for request in requests)]:
        assert CANARY not in sandbox.attempt(*command).stdout
    assert CANARY not in get(sandbox.admin, "/metrics")[1] and not sandbox.files_with(CANARY)


@pytest.mark.parametrize("dialects", [
    [DIALECTS["Mistral"], DIALECTS["OpenAI o3"]],
    # Kimi's ids are too long for OpenAI. Its rules are left out, since it would ask for thoughts that OpenAI does not tell.
    [DIALECTS["OpenAI o3"], replace(DIALECTS["Kimi"], rules=[])]], ids=["Mistral and OpenAI", "OpenAI and Kimi"])
def test_a_conversation_moves_between_dialects(cell: Cell) -> None:
    for position, server in enumerate(cell.servers):
        busy = Rule(lambda chat, position=position: says(SECOND)(chat) and len(chat.calling) % 2 == position, "Slow down", 429)
        server.dialect = replace(server.dialect, rules=[busy, *server.dialect.rules])
    for _ in range(2):
        for server in cell.servers:
            server.rejections.clear()
        cell.converse()
    assert set(cell.rejections()) <= {"Slow down"}, f"rejected again: {cell.rejections()}"


@pytest.mark.parametrize("way", STREAMED)
def test_one_tenant_does_not_change_the_requests_of_another(cell: Cell) -> None:
    """The server blames a field for what is wrong with one request, and accepts that request without the field."""
    before, other_key = received(cell), cell.sandbox.tenant().key
    for rule in [
        Rule(lambda chat: chat.effort and says("odd")(chat), "reasoning_effort is not supported for this request"),
        Rule(lambda chat: chat.limit > 9 and says("odd")(chat), "max_tokens must be at most 9 for this request"),
        Rule(lambda chat: "stream_options" in chat.body and says("odd")(chat), "Unknown parameter: 'stream_options'."),
        Rule(lambda chat: "system" in chat.roles and says("odd")(chat), "System role not supported"),
        Rule(lambda chat: chat.effort and says("odd")(chat), "Bad request"),
    ]:
        cell.server.dialect = replace(LENIENT, rules=[rule])
        for _ in range(3):
            cell.client(key=other_key).say("odd")
        assert_same(received(cell), before)
    cell.server.dialect = replace(LENIENT, rules=DIALECTS["OpenAI o3"].rules[-2:] + DIALECTS["SGLang"].rules)
    cell.limit = 8000
    before = received(cell)
    effort = {Chats: {"reasoning_effort": "minimal"}, Responses: {"reasoning": {"effort": "minimal"}}}.get(cell.api, {})
    for _ in range(3):
        cell.client(key=other_key, more=effort).say(SECOND)
        cell.client(key=other_key).say("sea " * 22000)
        cell.client(key=other_key).say("sea " * 40000)
    assert_same(received(cell), before)


@pytest.mark.parametrize("dialects", [[DIALECTS["llama.cpp, Gemma"]] * 2], ids=["Gemma"])
def test_the_same_failure_on_two_servers_is_the_fault_of_the_request(cell: Cell) -> None:
    """llama.cpp answers an image for a model without vision with 500."""
    for number in range(8):
        assert cell.client(is_agent=False).say(f"Hello {number}").end == "stop"
    for _ in range(12):
        reply = cell.client(is_agent=False, history=[{"role": "user", "content": [IMAGES[cell.api]]}]).send()
        assert reply.status == 400 and "image input is not supported" in reply.error and "try again" not in reply.error, reply
    explained = cell.sandbox.run("route", "explain", "--model", cell.model, "--from", "us-east")
    assert cell.model not in explained.partition("EXCLUDED")[2], explained
    assert cell.client(is_agent=False).say("Hello").end == "stop"


@pytest.mark.parametrize("way", STREAMED)
@pytest.mark.parametrize("dialects", [[DIALECTS["Ollama"]]], ids=["Ollama"])
def test_a_server_is_silent_while_it_writes_a_call(cell: Cell) -> None:
    cell.sandbox.run("model", "set", cell.model, "--stall-seconds", 1)
    # An edge gets changes in order, so with this key it has the setting too.
    cell.key = cell.sandbox.tenant().key
    cell.server.pause = 3
    received(cell)
    # Without tools, the same silence is too long.
    assert cell.client(is_agent=False).say("Hello").error


@pytest.mark.parametrize("way, dialects", [("chats, streamed", [DIALECTS["OpenAI o3"]])], ids=["OpenAI"])
def test_a_client_that_does_not_ask_for_usage_pays_the_same(cell: Cell) -> None:
    tenant, key = cell.sandbox.tenant()
    reply = cell.client(key=key, more={"stream_options": None}).say(SECOND)
    assert reply.end == "stop" and not reply.usage, reply
    eventually("the hidden thoughts are billed", lambda: cell.turns[-1].billable == tuple(cell.sandbox.billed(tenant)), 10)
