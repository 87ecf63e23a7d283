"""The Responses API over a WebSocket."""

import codecs
import json
import os
import random
import re
import signal
import socket
import ssl
import struct
import threading
from argparse import Namespace

import pytest
from harness import Sandbox, eventually, request
from harness.engines import Engine
from harness.processes import is_alive
from harness.servers import stream

from .sockets import ENDS, Socket, open_socket, refusal, text_of
from .test_guards import HARMLESS, INSULT, SECRET, Guarded

HOUSE = {"model": "rhumb-house", "input": "What is Rhumb?", "temperature": 0}
USAGE = {"prompt_tokens": 7, "completion_tokens": 2}


def over_sse(sandbox: Sandbox, key: str, body: dict) -> list[dict]:
    with request(sandbox.edge, "/v1/responses", body | {"stream": True}, key=key) as response:
        return [json.loads(line[6:]) for line in response if line.startswith(b"data: ")]


def without_ids(events: list[dict]) -> str:
    request_id = events[0]["response"]["id"].removeprefix("resp_")
    return re.sub(r'"(created|completed)_at": \d+', "", json.dumps(events).replace(request_id, ""))


def error_of(events: list[dict]) -> tuple[int, str]:
    [event] = events
    return event["status"], event["error"]["code"]


def talker(sandbox: Sandbox, gate: threading.Event | None = None):
    """Offers the model `m`, which calls a tool if it is asked to, and waits for the gate if it is asked to."""
    def generate(body: dict) -> tuple[int, str]:
        match body["messages"][-1]["content"]:
            case "wait":
                gate.wait(60)
            case "call":
                call = {"index": 0, "id": "call_1", "type": "function", "function": {"name": "f", "arguments": "{}"}}
                return 200, stream({"reasoning_content": "Hm."}, {"tool_calls": [call]}, usage=USAGE)
            case "break":
                return 200, stream({"content": "Hi"}).partition("\n\n")[0] + "\n\n"
            case "flood":
                return 200, stream(*[{"content": "x" * 1000}] * 3000, usage=USAGE)
        return 200, stream({"content": "Hi\n"}, {"content": "🧭"}, usage=USAGE)

    sandbox.offer({"m": [(stage := sandbox.stage(generate=generate)).address]})
    return stage


@pytest.mark.short
def test_turns_are_ordinary_requests_that_continue_each_other(sandbox: Sandbox) -> None:
    stage, (tenant, key) = talker(sandbox, gate := threading.Event()), sandbox.tenant()
    client, tools = open_socket(sandbox, key), [{"type": "function", "name": "f", "parameters": {}}]
    for body in [HOUSE | {"max_output_tokens": 5}, {"model": "m", "input": "call", "tools": tools}, {"model": "m", "input": "Hi"}]:
        assert without_ids(client.turn(**body)) == without_ids(over_sse(sandbox, sandbox.key, body))

    # This is what Codex does.
    stage.bodies.clear()
    ask = {"model": "m", "store": False, "tools": tools}
    warm = client.turn(**ask, input="Before.", generate=False)[-1]["response"]
    assert (warm["status"], warm["output"], stage.bodies) == ("completed", [], [])
    first = client.turn(**ask, input=[], previous_response_id=warm["id"])[-1]["response"]
    called = client.turn(**ask, input="call", previous_response_id=first["id"])[-1]["response"]
    result = {"input": [{"type": "function_call_output", "call_id": called["output"][-1]["call_id"], "output": "42"}],
              "previous_response_id": called["id"]}
    # A turn that fails must not cost the conversation.
    assert error_of(client.turn(**ask | result | {"model": "missing"})) == (404, "model_not_found")
    assert text_of(client.turn(**ask | result)) == "Hi\n🧭"
    assert [(one["role"], one.get("content") or None) for one in stage.bodies[-1]["messages"]] == [
        ("user", "Before."), ("assistant", "Hi\n🧭"), ("user", "call"), ("assistant", None), ("tool", "42")]
    for other in [client, open_socket(sandbox, key)]:
        assert error_of(other.turn(**ask, input="Hi", previous_response_id=first["id"])) == (400, "previous_response_not_found")

    # A lane that waits holds up only its own turns.
    for lane, text in [("a", "wait"), ("a", "Hi"), ("b", "Hi")]:
        client.say("response.create", model="m", input=text, stream_id=lane, metadata={"text": text})
    assert {event["stream_id"] for event in client.until(*ENDS)} == {"b"}
    gate.set()
    assert [client.until(*ENDS)[-1]["response"]["metadata"]["text"] for _ in range(2)] == ["wait", "Hi"]

    # Clients take whatever follows the end of a turn for the next one.
    broken = open_socket(sandbox, sandbox.key)
    assert [broken.turn(model="m", input=text)[-1]["type"] for text in ("break", "Hi")] == ["response.failed", "response.completed"]

    for message in ["{", "[]", '{"type": "response.steer"}', '{"type": "response.create"}']:
        client.send(message)
        assert client.event()["status"] == 400, message
    eventually("each turn is billed", lambda: sandbox.json("usage", "--tenant", tenant, "--model", "m")["prompt_tokens"] == 8 * 7)
    sandbox.run("key", "revoke", key.split("_")[1][:16])
    eventually("the edge knows", lambda: sandbox.ask("missing", {}, key).status == 401)
    assert error_of(client.turn(**HOUSE))[0] == 401 and client.rest() == ([], 1008)


def frame(first: int, payload: bytes = b"", length: int | None = None) -> bytes:
    """With a mask of zeros."""
    length = len(payload) if length is None else length
    return bytes([first]) + (bytes([0x80 | length]) if length < 126 else struct.pack("!BQ", 0xFF, length)) + bytes(4) + payload


@pytest.mark.short
def test_bad_input_ends_only_its_connection(sandbox: Sandbox) -> None:
    talker(sandbox)
    bystander = open_socket(sandbox, None, subprotocols=["realtime", f"openai-insecure-api-key.{sandbox.key}"])
    assert bystander.subprotocol == "realtime"
    for what, sent, code in [
        ("unmasked", b"\x81\x02{}", 1002),
        ("compressed", frame(0xC1, b"{}"), 1002),
        ("a continuation of nothing", frame(0x80, b"{}"), 1002),
        ("binary", frame(0x82, b"{}"), 1003),
        ("not UTF-8", frame(0x81, b"\xff"), 1007),
        ("announced as too large", frame(0x81, length=(32 << 20) + 1), 1009),
        ("too large in two frames", frame(0x01, b"{") + frame(0x80, length=32 << 20), 1009),
        ("endless fragments", frame(0x01) + frame(0x00) * 70_000, 1009),
        ("a close with a forbidden code", frame(0x88, (1005).to_bytes(2)), 1002),
        ("a close with its own code", frame(0x88, (4000).to_bytes(2)), 4000),
        ("pings", frame(0x89) * 1000, 1008),
    ]:
        (client := open_socket(sandbox, sandbox.key)).socket.sendall(sent)
        assert client.rest() == ([], code), what
    # Each connection has only announced its message, and the tenant may hold eight such.
    key = sandbox.tenant().key
    hoarders = [open_socket(sandbox, key) for _ in range(9)]
    for client in hoarders:
        client.socket.sendall(frame(0x81, length=32 << 20))
    eventually("one of them is closed", lambda: 1013 in [client.protocol.close_rcvd and client.protocol.close_rcvd.code for client in hoarders])
    assert refusal(sandbox, "rk_wrong", "/v1/responses") == (401, "invalid_api_key")
    assert refusal(sandbox, None, f"/v1/responses?api_key={key}&access_token={key}")[0] == 401
    assert refusal(sandbox, key, "/v1/chat/completions") == (426, "websocket_not_supported")
    old = {"connection": "upgrade", "upgrade": "websocket", "sec-websocket-version": "8"}
    with request(sandbox.edge, "/v1/responses", headers=old, key=key) as raw:
        assert (raw.status, raw.getheader("sec-websocket-version")) == (400, "13")
    # A character is split between two frames, with a ping between them.
    message = json.dumps({"type": "response.create", "model": "m", "input": "🧭"}, ensure_ascii=False).encode()
    bystander.socket.sendall(frame(0x01, message[:-4]) + frame(0x89) + frame(0x80, message[-4:]))
    assert text_of(bystander.until(*ENDS)) == "Hi\n🧭"
    assert not sandbox.files_with(key) and sandbox.metric("panics_total") == 0


def test_limits_guards_cache_and_kept_responses_apply_to_each_turn(sandbox: Sandbox) -> None:
    stage = talker(sandbox, gate := threading.Event())
    ask = {"model": "m", "input": "Hi", "temperature": 0}
    limited = open_socket(sandbox, sandbox.tenant("--requests-per-minute", "3").key)
    [error] = next(events for _ in range(20) if (events := limited.turn(**ask))[0]["type"] == "error")
    assert error["status"] == 429 and int(error["error"]["headers"]["retry-after"]) > 0 and limited.ping().wait(60)

    # Sixteen run, 64 wait, and the next one is rejected.
    stage.bodies.clear()
    crowd = open_socket(sandbox, sandbox.key)
    for lane in range(81):
        crowd.say("response.create", model="m", input="wait", stream_id=str(lane))
    assert [(event := crowd.event())["status"], event["stream_id"]] == [429, "80"]
    eventually("16 turns run", lambda: len(stage.bodies) == 16)
    gate.set()
    assert {crowd.until(*ENDS)[-1]["type"] for _ in range(80)} == {"response.completed"}

    tenant, key = sandbox.tenant("--cache", "1h", "--keep-responses", "1h")
    stage.bodies.clear()
    client = open_socket(sandbox, key)
    computed, cached = client.turn(**ask), client.turn(**ask)
    assert text_of(computed) == text_of(cached) == text_of(over_sse(sandbox, key, ask)) and len(stage.bodies) == 1
    for other in [client, open_socket(sandbox, key)]:
        assert other.turn(model="m", input="More", previous_response_id=cached[-1]["response"]["id"])[-1]["type"] == "response.completed"
        assert [one["content"] for one in stage.bodies[-1]["messages"]] == ["Hi", "Hi\n🧭", "More"]

    guarded = Guarded(sandbox)
    client = open_socket(sandbox, guarded.key)
    assert text_of(client.turn(model="parrot", input=codecs.encode(HARMLESS, "rot13"))) == HARMLESS
    for flagged in [SECRET, INSULT]:
        assert error_of(client.turn(model="parrot", input=flagged))[0] == 400
        # A warm-up must not carry a text past the guard.
        warm = client.turn(model="parrot", input=flagged, generate=False)[-1]["response"]["id"]
        assert error_of(client.turn(model="parrot", input=[], previous_response_id=warm))[0] == 400
        events = client.turn(model="parrot", input=codecs.encode(f"{HARMLESS} {flagged} {HARMLESS}", "rot13"))
        assert flagged not in json.dumps(events) and events[-1]["response"]["incomplete_details"] == {"reason": "content_filter"}


def test_a_client_that_leaves_or_reads_nothing_frees_its_engine(sandbox: Sandbox) -> None:
    sandbox.offer({"slow": [(engine := sandbox.engine(step=1)).address]})
    client = open_socket(sandbox, sandbox.key)
    client.say("response.create", model="slow", input="Hi")
    client.until("response.output_text.delta")
    eventually("the edge's own probes have ended", lambda: engine.running() == 1)
    client.socket.shutdown(socket.SHUT_RDWR)
    eventually("the engine has stopped", lambda: engine.running() == 0)

    talker(sandbox)
    deaf = open_socket(sandbox, sandbox.key, max_queue=1)
    deaf.say("response.create", model="m", input="flood")
    deaf.say("response.create", model="m", input="flood")
    eventually("it is open", lambda: sandbox.metric("websockets") == 1)
    eventually("the edge has closed it", lambda: sandbox.metric("websockets") == 0, 120)
    assert sandbox.metric("requests_in_flight") == 0


def test_an_upgrade_of_the_edge_finishes_the_turns_that_it_has_received(sandbox: Sandbox) -> None:
    stage, config = talker(sandbox, gate := threading.Event()), next(sandbox.data.rglob("edge.toml"))
    config.write_text(f'handover = "{sandbox.directory}/edge.sock"\n{config.read_text()}')
    [pid] = [one["pid"] for one in sandbox.json("sandbox", "ps") if one["role"] == "edge"]
    os.kill(pid, signal.SIGKILL)
    eventually("the sandbox's edge has ended", lambda: not is_alive(pid))
    old = sandbox.spawn("old", [sandbox.binary, "edge", "--config", config])
    eventually("the edge serves", lambda: sandbox.ask("m").is_done)
    tls = {"url": f"wss://{sandbox.edge.split(':')[0]}:8443", "ssl": ssl.create_default_context(cafile=sandbox.data / "ca/ca.pem")}
    busy, idle = open_socket(sandbox, sandbox.key, **tls), open_socket(sandbox, sandbox.key)
    stage.bodies.clear()
    for text in ["wait", "Hi"]:
        busy.say("response.create", model="m", input=text)
    assert busy.ping().wait(60) and eventually("the turn runs", lambda: stage.bodies)
    sandbox.spawn("new", [sandbox.binary, "edge", "--config", config])
    assert idle.rest() == ([], 1012)
    assert text_of(open_socket(sandbox, sandbox.key, **tls).turn(model="m", input="Hi")) == "Hi\n🧭"
    assert error_of(busy.turn(model="m", input="Too late")) == (400, "websocket_connection_limit_reached")
    gate.set()
    events, code = busy.rest()
    assert (text_of(events), events[-1]["type"], code) == ("Hi\n🧭" * 2, "response.completed", 1012)
    assert old.child.wait(60) == 0


@pytest.mark.short
def test_turns_go_on_without_their_region_and_without_voters_but_keep_to_residency(new_sandbox: Sandbox) -> None:
    sandbox = new_sandbox.start("--regions", "us-east,eu-west", "--rtt", "0", "--step-time", "30ms")
    client, local = open_socket(sandbox, sandbox.key), open_socket(sandbox, sandbox.tenant("--regions", "us-east").key)
    whole = text_of(local.turn(**HOUSE))
    client.say("response.create", **HOUSE)
    begun = client.until("response.output_text.delta")
    for one in sandbox.json("sandbox", "ps"):
        if one["region"] == "us-east" and one["role"] not in ("edge", "dns"):
            os.kill(one["pid"], signal.SIGKILL)
    events = begun + client.until(*ENDS)
    assert (text_of(events), events[-1]["type"]) == (whole, "response.completed")
    assert text_of(client.turn(**HOUSE)) == whole and error_of(local.turn(**HOUSE))[0] == 503


def test_no_turn_breaks_while_engines_are_killed_100_times(sandbox: Sandbox, options: Namespace) -> None:
    print(f"--seed {options.seed}")
    dice, engines = random.Random(options.seed), [sandbox.engine(step=0.01) for _ in range(8)]
    sandbox.offer({"m": [one.address for one in engines], "undisturbed": [sandbox.engine(step=0).address]})
    clients: list[Socket] = [open_socket(sandbox, sandbox.key) for _ in range(3)]

    def can_lose_one() -> bool:
        in_use = sandbox.run("route", "explain", "--model", "m", "--from", "us-east").split("EXCLUDED")[0]
        return sum(f"us-east/m-{number}" in in_use for number in range(len(engines))) >= 2

    for number in range(100):
        eventually("the model can lose a server", can_lose_one)
        asks = [{"input": f"What is {dice.getrandbits(64)}?", "temperature": 0, "max_output_tokens": 60} for _ in clients]
        wholes = [text_of(over_sse(sandbox, sandbox.key, ask | {"model": "undisturbed"})) for ask in asks]
        for client, ask in zip(clients, asks):
            client.say("response.create", model="m", **ask)
        begun = [client.until("response.output_text.delta", *ENDS) for client in clients]
        (engine := max(engines, key=Engine.running)).kill()
        for client, events, whole in zip(clients, begun, wholes):
            events += client.until(*ENDS)
            assert (events[-1]["type"], text_of(events)) == ("response.incomplete", whole), (number, events[-1])
            assert [event["sequence_number"] for event in events] == list(range(len(events)))
        engine.start()
    print(f"100 kills, {100 * len(clients)} turns: {(resumed := sandbox.metric('resumes_total')):.0f} resumed, none broken")
    assert resumed >= 50, "most kills have missed the turns"
