"""The WebSockets of the official Python SDK. The speech server is an imitation of vLLM."""

import base64
import os
import socket
import subprocess
import sys
from pathlib import Path

import puppet
from cases import case, equal, run_cases
from openai import OpenAI
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
SDK = OpenAI(base_url=WORLD.endpoint, api_key=WORLD.key, websocket_base_url=WORLD.endpoint.replace("http:", "ws:"))


@case
def websocket_continues_a_response_with_the_result_of_its_call() -> None:
    ask = {"model": puppet.MODEL, "store": False, "tools": [{"type": "function", "name": "f", "parameters": {}}]}
    with SDK.responses.connect() as connection:
        def turn(**fields: object):
            connection.response.create(**ask | fields)
            return next(event for event in connection if event.type in ("response.completed", "error"))

        first = turn(input="CALL f {}").response
        result = {"type": "function_call_output", "call_id": first.output[0].call_id, "output": "42"}
        equal(turn(input=[result], previous_response_id=first.id).response.output_text, "The tool said: 42")
        equal(turn(input="Hi", model="missing").error.code, "model_not_found")


@case
def websocket_carries_a_realtime_session() -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    server = subprocess.Popen([sys.executable, Path(__file__).parents[1] / "engines/speech.py", "--port", str(port)])
    try:
        eventually("the server listens", lambda: socket.socket().connect_ex(("127.0.0.1", port)) == 0, 30)
        WORLD.rhumb("node", "add", f"http://127.0.0.1:{port}/v1", "--model", "speech=org/voxtral")
        eventually("all servers serve", lambda: {server["state"] for server in WORLD.status()["servers"]} == {"serving"}, 30)
        with SDK.realtime.connect(model="speech") as connection:
            connection.send({"type": "session.update", "model": "speech"})
            connection.input_audio_buffer.commit()
            connection.input_audio_buffer.append(audio=base64.b64encode(bytes(64_000)).decode())
            connection.send({"type": "input_audio_buffer.commit", "final": True})
            equal([connection.recv().type for _ in range(4)], ["session.created", *["transcription.delta"] * 2, "transcription.done"])
    finally:
        server.kill()


run_cases()
