"""Imitates vLLM 0.32 with a model that has only `/v1/realtime`: `python3 speech.py serve --port PORT`.

It says one word for each second of audio. These events are for tests, and vLLM lacks them: `test.stall` makes it stop
reading, `test.close` makes it close with a `code`, and `test.echo` comes back as it is.
"""

import argparse
import asyncio
import base64
import contextlib
import json
from urllib.parse import urlsplit

from websockets.asyncio.server import ServerConnection, serve
from websockets.exceptions import ConnectionClosed
from websockets.http11 import Request, Response

BYTES_PER_SECOND = 32_000


class Speech:
    def __init__(self, name: str, refusal: int | None, is_full: bool) -> None:
        self.is_full = is_full
        self.name, self.refusal, self.generated, self.audio_bytes = name, refusal, 0, 0
        self.generating: set[ServerConnection] = set()

    def page(self, connection: ServerConnection, request: Request) -> Response | None:
        match urlsplit(request.path).path, "upgrade" in request.headers:
            case "/v1/realtime", True:
                return connection.respond(self.refusal, "") if self.refusal else None
            case "/v1/models", False:
                return connection.respond(200, json.dumps({"data": [{"id": self.name, "owned_by": "vllm", "max_model_len": 4096}]}))
            case "/metrics", False:
                # A session that waits for audio counts like a request that waits for a slot.
                values = {"num_requests_running": 0, "num_requests_waiting": len(self.generating), "generation_tokens_total": self.generated}
                lines = [f'vllm:{name}{{engine="0"}} {value}.0\n' for name, value in values.items()]
                return connection.respond(200, "".join(lines) + f"test_audio_bytes {self.audio_bytes}\n")
        return connection.respond(404, '{"detail":"Not Found"}')

    async def session(self, connection: ServerConnection) -> None:
        def send(kind: str, **fields: object):
            return connection.send(json.dumps({"type": kind} | fields))

        has_model, heard, said = False, 0, 0
        with contextlib.suppress(ConnectionClosed):
            if self.is_full:
                return await send("error", error={"type": "rate_limit_exceeded", "code": "too_many_sessions"})
            await send("session.created", id="sess-1", created=1)
            async for message in connection:
                match event := json.loads(message):
                    case {"type": "session.update", "model": self.name}:
                        has_model = True
                    case {"type": "session.update", "model": str(other)}:
                        await send("error", error=f"The model `{other}` does not exist.", code="model_not_found")
                    case {"type": "session.update"}:
                        await send("error", error="Missing required field: model", code="invalid_event")
                    case {"type": "input_audio_buffer.append"}:
                        if (length := len(base64.b64decode(event["audio"]))) and length % 2 == 0:
                            heard, self.audio_bytes = heard + length, self.audio_bytes + length
                        else:
                            await send("error", error="Invalid audio data", code="invalid_audio")
                    case {"type": "input_audio_buffer.commit"} if not has_model:
                        await send("error", error="Model not validated.", code="model_not_validated")
                    case {"type": "input_audio_buffer.commit", "final": True}:
                        if connection in self.generating:
                            # Its usage has only the prompt of the first chunk.
                            await send("transcription.done", text=" word" * said, usage={"prompt_tokens": 39, "completion_tokens": said})
                        self.generating.discard(connection)
                        heard, said = 0, 0
                    case {"type": "input_audio_buffer.commit"}:
                        self.generating.add(connection)
                    case {"type": "test.respond"}:
                        await send("response.done", response={"usage": event["usage"]})
                    case {"type": "test.stall"}:
                        connection.transport.pause_reading()
                        await asyncio.Event().wait()
                    case {"type": "test.close"}:
                        await connection.close(event["code"], "at /opt/models")
                    case {"type": "test.echo"}:
                        await connection.send(message)
                    case _:
                        await send("error", error=f"Unknown event type: {event.get('type')}", code="unknown_event")
                while connection in self.generating and said < heard // BYTES_PER_SECOND:
                    said, self.generated = said + 1, self.generated + 1
                    await send("transcription.delta", delta=" word")
        self.generating.discard(connection)


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--served-model-name", default="org/voxtral")
    parser.add_argument("--refusal", type=int, help="the status for a WebSocket; that of vLLM with another model is 403")
    parser.add_argument("--full", action="store_true", help="it ends each session as a full SGLang does")
    options, _ = parser.parse_known_args()
    speech = Speech(options.served_model_name, options.refusal, options.full)

    class Connection(ServerConnection):
        def data_received(self, data: bytes) -> None:
            # The library reads only GET, but edges test a server with POST.
            if self.request is None and data.startswith(b"POST "):
                self.transport.write(b'HTTP/1.1 404 Not Found\r\nconnection: close\r\ncontent-length: 22\r\n\r\n{"detail":"Not Found"}')
                self.data_received = lambda _: None
            else:
                super().data_received(data)

    # The size is the default of uvicorn.
    async with serve(speech.session, options.host, options.port, process_request=speech.page, create_connection=Connection,
                     max_size=16 << 20, backlog=2048) as server:
        await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main())
