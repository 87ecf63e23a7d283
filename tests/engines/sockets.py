"""A client of the edge's WebSockets."""

import base64
import json
import sys
from pathlib import Path

from harness import Process, Sandbox, eventually, free_port, get
from harness.web import Json, metric
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect

from .speech import BYTES_PER_SECOND

ENDS = {"response.completed", "response.incomplete", "response.failed", "error"}
SPEECH = [sys.executable, Path(__file__).with_name("speech.py")]


class Socket(ClientConnection):
    def say(self, kind: str, **fields: object) -> None:
        self.send(json.dumps({"type": kind} | fields))

    def event(self) -> Json:
        return json.loads(self.recv(90))

    def until(self, *kinds: str) -> list[Json]:
        events = [self.event()]
        while events[-1]["type"] not in kinds:
            events.append(self.event())
        return events

    def turn(self, **fields: object) -> list[Json]:
        self.say("response.create", **fields)
        return self.until(*ENDS)

    def speak(self, seconds: float) -> None:
        self.say("input_audio_buffer.append", audio=base64.b64encode(bytes(round(seconds * BYTES_PER_SECOND))).decode())

    def rest(self) -> tuple[list[Json], int | None]:
        """The events until the connection ends, and the code of the edge's close frame."""
        events = []
        try:
            while True:
                events.append(self.event())
        except ConnectionClosed as closed:
            return events, closed.rcvd and closed.rcvd.code


def open_socket(sandbox: Sandbox, key: str | None, path: str = "/v1/responses", url: str | None = None, **options: object) -> Socket:
    options = {"max_size": None, "ping_interval": None, "close_timeout": 0.1, "open_timeout": 60} | options
    headers = {"authorization": f"Bearer {key}"} if key else {}
    return sandbox.enter_context(connect(f"{url or f'ws://{sandbox.edge}'}{path}", additional_headers=headers, proxy=None,
                                         create_connection=Socket, **options))


def refusal(sandbox: Sandbox, key: str | None, path: str) -> tuple[int, str] | None:
    """The status and the code with which the edge rejects a WebSocket."""
    try:
        open_socket(sandbox, key, path).close()
    except InvalidStatus as refused:
        return refused.response.status_code, json.loads(refused.response.body)["error"]["code"]
    return None


def text_of(events: list[Json]) -> str:
    return "".join(event["delta"] for event in events if event["type"] == "response.output_text.delta")


class SpeechServer:
    def __init__(self, sandbox: Sandbox, *options: object) -> None:
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        self.process: Process = sandbox.spawn(f"speech-{port}", [*SPEECH, "--port", port, *options])
        eventually("the server is up", lambda: self.process.assert_running() or get(self.address, "/v1/models")[0] == 200)

    def seconds(self) -> float:
        """The length of the audio that has reached it."""
        return metric(self.address, "test_audio_bytes") / BYTES_PER_SECOND
