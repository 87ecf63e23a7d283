"""Realtime sessions, with an imitation of vLLM. No model runs."""

import base64
import contextlib
import os
import shlex
import signal
import threading

import pytest
from harness import Agent, Sandbox, eventually, throughout
from websockets.exceptions import ConnectionClosed

from .sockets import SPEECH, Socket, SpeechServer, open_socket, refusal

PATH = "/v1/realtime?model=speech"
TOKENS_PER_SECOND = 50


def offer(sandbox: Sandbox, *addresses: str, is_hosted: bool = False, model: str = "speech", **fields: object) -> list[str]:
    nodes = [{"node": f"us-east/{model}-{number}", "zone": "a", "models": [{"name": model, "served_as": "org/voxtral"}]} | fields
             | ({"kind": "attach", "agent": "n1", "address": address} if is_hosted else {"kind": "openai", "base_url": f"http://{address}/v1"})
             for number, address in enumerate(addresses)]
    sandbox.apply({"model": [{"name": model}], "node": nodes})
    for node in nodes:
        sandbox.until_server(node["node"], state="serving")
    return [node["node"] for node in nodes]


def session(sandbox: Sandbox, key: str, model: str = "speech") -> Socket:
    client = open_socket(sandbox, key, f"/v1/realtime?model={model}")
    assert client.event()["type"] == "session.created"
    client.say("session.update", model=model)
    client.say("input_audio_buffer.commit")
    return client


def transcribe(client: Socket, *pieces: float) -> int:
    """Returns the number of words."""
    for seconds in pieces:
        client.speak(seconds)
    client.say("input_audio_buffer.commit", final=True)
    *deltas, done = client.until("transcription.done", "error")
    assert done.get("text") == "".join(event["delta"] for event in deltas), done
    return len(deltas)


def last_words(client: Socket) -> tuple[int, str, int | None]:
    events, code = client.rest()
    return events[-1]["status"], events[-1]["error"]["code"], code


@pytest.mark.short
@pytest.mark.parametrize("is_hosted", [False, True], ids=["direct", "hosted"])
def test_a_session_is_billed_by_its_seconds_and_ends_with_its_key_or_server(sandbox: Sandbox, is_hosted: bool) -> None:
    offer(sandbox, (server := SpeechServer(sandbox)).address, is_hosted=is_hosted)
    # Paying for more audio must not count as a further request.
    tenant, key = sandbox.tenant("--concurrent-requests", "1")
    client = session(sandbox, key)
    client.say("session.update", model="rhumb-house")
    assert client.event()["error"]["param"] == "model"
    # Twenty seconds and half a sample.
    client.say("input_audio_buffer.append", audio=base64.b64encode(bytes(640_001)).decode())
    assert client.event()["code"] == "invalid_audio"
    # This is far faster than real time, and one message is larger than any buffer on its way.
    assert transcribe(client, *[0.08] * 330, 100) == 126
    assert refusal(sandbox, key, PATH)[0] == 429
    client.close()
    eventually("126.4 s are billed", lambda: sandbox.billed(tenant) == [6320, 126])

    eventually("the session has ended", lambda: refusal(sandbox, key, PATH) is None)
    key = sandbox.tenant().key
    closed, lost, revoked = (session(sandbox, one) for one in (sandbox.key, sandbox.key, key))
    closed.say("test.close", code=4000)
    assert closed.rest() == ([], 4000) and "/opt" not in closed.close_reason
    sandbox.run("key", "revoke", key.split("_")[1][:16])
    assert last_words(revoked)[::2] == (401, 1008)
    server.process.end()
    assert lost.rest() == ([], 1012)


def test_a_budget_ends_a_session_before_the_server_gets_more_audio(sandbox: Sandbox) -> None:
    offer(sandbox, (server := SpeechServer(sandbox)).address)
    sandbox.run("model", "price", "speech", "--per-minute", "0.60", "--output", "0")
    tenant, key = sandbox.tenant("--budget-per-month", "1.00")
    client = session(sandbox, key)
    with contextlib.suppress(ConnectionClosed):
        for _ in range(300):
            client.speak(1)
    events, code = client.rest()
    assert (events[-1]["status"], code) == (429, 1008) and events[-1]["error"]["code"] == "insufficient_quota"
    eventually("what has reached the server is billed", lambda: sandbox.billed(tenant)[0] == server.seconds() * TOKENS_PER_SECOND)
    print(f"a budget for 100 s has ended the session after {server.seconds()} s")
    assert 80 <= server.seconds() <= 100


@pytest.mark.short
def test_a_response_that_crosses_a_budget_is_billed(sandbox: Sandbox) -> None:
    offer(sandbox, SpeechServer(sandbox).address)
    sandbox.run("model", "price", "speech", "--input", "1000", "--output", "1000")
    tenant, key = sandbox.tenant("--budget-per-month", "4")
    client = session(sandbox, key)
    client.say("test.respond", usage={"input_tokens": 5000, "output_tokens": 7})
    events, code = client.rest()
    assert [event["type"] for event in events] == ["response.done", "error"] and code == 1008
    eventually("the response is billed", lambda: sandbox.billed(tenant) == [5000, 7])
    assert refusal(sandbox, key, PATH)[0] == 429


def test_a_session_goes_only_where_it_may_and_can(sandbox: Sandbox) -> None:
    without = [SpeechServer(sandbox, "--refusal", status).address for status in (403, 404)]
    lacking = offer(sandbox, *without, model="deaf") + offer(sandbox, *without, is_hosted=True, model="hosted")
    *others, node = offer(sandbox, *without, SpeechServer(sandbox).address)
    for _ in range(20):
        assert transcribe(client := session(sandbox, sandbox.key), 2) == 2
        client.close()
    for model in ["deaf", "hosted", "rhumb-house"]:
        assert refusal(sandbox, sandbox.key, f"/v1/realtime?model={model}") == (404, "unsupported_endpoint"), model
    eventually("an edge has reported on all", lambda: all(sandbox.server(one)["state"] != "unknown" for one in lacking + others))
    assert {sandbox.server(one)["state"] for one in lacking + others} == {"serving"}
    assert refusal(sandbox, sandbox.key, "/v1/realtime?model=missing") == (404, "model_not_found")
    assert refusal(sandbox, sandbox.key, "/v1/realtime")[0] == 400
    assert refusal(sandbox, sandbox.tenant("--models", "missing").key, PATH)[0] == 403

    sandbox.apply({"guard": [{"name": "g", "patterns": ["secret"]}]})
    tenant, key = sandbox.tenant("--alias", "ear=speech")
    client = session(sandbox, key, "ear")
    assert transcribe(client, 3) == 3
    sandbox.run("tenant", "set", tenant, "--guards", "g")
    assert last_words(client) == (400, "unsupported_parameter", 1008) and refusal(sandbox, key, PATH) == (400, "unsupported_parameter")

    client = session(sandbox, sandbox.key)
    sandbox.run("node", "drain", node, "--yes")
    assert client.rest() == ([], 1012)


def test_a_session_leaves_a_server_that_accepts_it_and_is_full(sandbox: Sandbox) -> None:
    offer(sandbox, SpeechServer(sandbox, "--full").address)
    assert refusal(sandbox, sandbox.key, PATH)[0] == 429
    offer(sandbox, SpeechServer(sandbox, "--full").address, SpeechServer(sandbox).address, model="twins")
    clients = [session(sandbox, sandbox.key, "twins") for _ in range(20)]
    assert [transcribe(client, 1) for client in clients] == [1] * 20


def test_silent_sessions_do_not_make_a_server_look_hung(sandbox: Sandbox) -> None:
    [direct], agent = offer(sandbox, SpeechServer(sandbox).address), Agent(sandbox)
    (sandbox.programs / "vllm").write_text(f'#!/bin/sh\nexec {shlex.join(map(str, SPEECH))} "$@" --served-model-name m\n')
    assert not agent.put("one", hang_seconds=5)
    sandbox.until_server("us-east/one", state="serving")
    pid, clients = agent.servers()["one"]["pid"], [session(sandbox, sandbox.key, model) for model in ("speech", "m") * 2]
    throughout("both serve", lambda: {sandbox.server(node)["state"] for node in (direct, "us-east/one")} == {"serving"}, 15)
    # Nor are they a queue. A full server would get no batch request.
    key = sandbox.tenant("--priority", "batch").key
    assert [refusal(sandbox, key, f"/v1/realtime?model={model}") for model in ("speech", "m")] == [None, None]
    assert [transcribe(client, 2) for client in clients] == [2] * 4 and agent.servers()["one"]["pid"] == pid
    os.kill(pid, signal.SIGKILL)
    assert clients[1].rest() == ([], 1012)


@pytest.mark.parametrize("is_hosted", [False, True], ids=["direct", "hosted"])
def test_a_server_that_stops_reading_holds_up_only_its_session(sandbox: Sandbox, is_hosted: bool) -> None:
    offer(sandbox, SpeechServer(sandbox).address, is_hosted=is_hosted)
    (tenant, key), sent = sandbox.tenant(), []
    client, silent = session(sandbox, key), session(sandbox, sandbox.key)
    client.say("test.stall")

    def flood() -> None:
        with contextlib.suppress(ConnectionClosed):
            while len(sent) < 10_000:
                sent.append(client.speak(1))

    threading.Thread(target=flood, daemon=True).start()
    eventually("the buffers fill", lambda: len(sent) > 50)
    assert transcribe(session(sandbox, sandbox.key), 100) == 100
    assert client.rest() == ([], 1012) and silent.rest() == ([], 1000)
    seconds = eventually("it is billed", lambda: sandbox.billed(tenant)[0]) / TOKENS_PER_SECOND
    print(f"the client could send {len(sent)} s of audio, and {seconds} s are billed")
    assert len(sent) < 1000


def test_a_frozen_server_ends_its_sessions(sandbox: Sandbox) -> None:
    offer(sandbox, (server := SpeechServer(sandbox)).address)
    client = session(sandbox, sandbox.key)
    os.kill(server.process.pid, signal.SIGSTOP)
    assert client.rest() == ([], 1012)
