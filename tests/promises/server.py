"""A server that has every endpoint, and remembers all that it was sent."""

import base64
import hashlib
import json
import threading
from urllib.parse import urlsplit

from harness.servers import Exchange, Server, stream
from harness.web import Json
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side

# The only text that the server generates.
REPLY = "reply-of-the-model"
USAGE = {"prompt_tokens": 7, "completion_tokens": 3, "total_tokens": 10}
INPUT_USAGE = {"prompt_tokens": 7, "total_tokens": 7}
# A request with this word gets no response until the server is released.
SLOW = "slowly"
# A request with this word gets a long response, in many chunks if it is streamed.
AT_LENGTH = "lengthily"
LONG_REPLY = [REPLY, *["Voilà une phrase ordinaire. " * 70] * 2_000]
# The one function of the tool, and how many of its calls wait for a gate. Four run at once, so these take three turns.
WAIT = "wait"
HELD_CALLS = 12
# From RFC 6455.
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


class ModelServer(Server):
    def __init__(self, bodies: list[bytes]) -> None:
        """Servers that stand for one region share `bodies`."""
        self.bodies = bodies
        self.released = threading.Event()
        super().__init__(self.play)

    def __exit__(self, *arguments: object) -> None:
        self.released.set()
        super().__exit__(*arguments)

    def play(self, exchange: Exchange) -> None:
        path = urlsplit(exchange.path).path
        if exchange.body:
            self.bodies.append(exchange.body)
        if SLOW.encode() in exchange.body:
            self.released.wait()
        is_json = exchange.body and "json" in exchange.headers.get("content-type", "")
        request = json.loads(exchange.body) if is_json else {}
        parts = LONG_REPLY if AT_LENGTH.encode() in exchange.body else [REPLY]
        if path == "/v1/realtime":
            self.session(exchange)
        elif (calls := calls_for(request)) and request.get("stream"):
            exchange.send(200, stream({"tool_calls": calls}, usage=USAGE), "text/event-stream")
        elif calls:
            choice = {"index": 0, "message": {"role": "assistant", "tool_calls": calls}, "finish_reason": "tool_calls"}
            exchange.send(200, json.dumps({"choices": [choice], "usage": USAGE}))
        elif path == "/v1/chat/completions" and request.get("stream"):
            exchange.send(200, stream(*({"content": part} for part in parts), usage=USAGE), "text/event-stream")
        elif path in ("/v1/audio/speech", "/v1/videos/sync"):
            exchange.send(200, "media", "application/octet-stream")
        elif response := response_to(exchange.command, path, request):
            exchange.send(200, json.dumps(response).replace(REPLY, "".join(parts)))
        else:
            exchange.send(404, "{}")

    def session(self, exchange: Exchange) -> None:
        """A realtime session, in which each `response.create` gets the reply."""
        digest = hashlib.sha1((exchange.headers["sec-websocket-key"] + WEBSOCKET_GUID).encode()).digest()
        exchange.protocol_version = "HTTP/1.1"
        exchange.begin(101, {"upgrade": "websocket", "connection": "upgrade", "sec-websocket-accept": base64.b64encode(digest).decode()})
        socket = Protocol(Side.SERVER, max_size=None)
        socket.send_text(b'{"type": "session.created", "session": {}}')
        while True:
            exchange.wfile.write(b"".join(socket.data_to_send()))
            if socket.close_rcvd or not (received := exchange.connection.recv(1 << 20)):
                return
            socket.receive_data(received)
            for frame in socket.events_received():
                if isinstance(frame, Frame) and frame.opcode is Opcode.TEXT and b"response.create" in frame.data:
                    self.bodies.append(bytes(frame.data))
                    usage = {"input_tokens": 7, "output_tokens": 3}
                    done = {"type": "response.done", "response": {"output": [{"text": REPLY}], "usage": usage}}
                    socket.send_text(json.dumps(done).encode())


def calls_for(chat: Json) -> list[Json]:
    """In the first round with a tool. For the gated one, the instructions have a gate, and whether a last call gets the user's text."""
    name = "".join(tool["function"]["name"] for tool in chat.get("tools", []))
    if name not in (f"gated__{WAIT}", "file_search") or chat["messages"][-1]["role"] == "tool":
        return []
    arguments = [{"query": chat["messages"][-1]["content"]}]
    if name != "file_search":
        gate, passes_text = chat["messages"][0]["content"].split()
        arguments = [{"gate": gate}] * HELD_CALLS + arguments * (passes_text == "True")
    return [{"index": at, "id": f"call_{at}", "type": "function", "function": {"name": name, "arguments": json.dumps(it)}}
            for at, it in enumerate(arguments)]


def response_to(method: str, path: str, request: Json) -> Json | None:
    names = {"id": "r", "created": 1, "model": "m"}
    match method, path:
        case "GET", "/v1/models":
            return {"data": [{"id": "m", "owned_by": "acme"}]}
        case "GET", "/v1/audio/voices":
            return {"voices": ["alto"]}
        case "GET", _:
            return None
        case _, "/v1/chat/completions":
            choice = {"index": 0, "message": {"role": "assistant", "content": REPLY}, "finish_reason": "stop"}
            return names | {"object": "chat.completion", "choices": [choice], "usage": USAGE}
        case _, "/v1/completions":
            return names | {"object": "text_completion", "choices": [{"index": 0, "text": REPLY, "finish_reason": "stop"}], "usage": USAGE}
        case _, "/v1/embeddings":
            count = len(request["input"]) if isinstance(request["input"], list) else 1
            rows = [{"object": "embedding", "index": at, "embedding": [0.6, 0.8]} for at in range(count)]
            return {"object": "list", "model": "m", "data": rows, "usage": INPUT_USAGE}
        case _, "/v1/rerank":
            return {"results": [{"index": at, "relevance_score": 0.5} for at in range(len(request["documents"]))], "usage": INPUT_USAGE}
        case _, "/v1/moderations":
            texts = request["input"] if isinstance(request["input"], list) else [request["input"]]
            verdict = {"flagged": False, "categories": {"hate": False}, "category_scores": {"hate": 0.0}}
            return names | {"results": [verdict] * len(texts), "usage": INPUT_USAGE}
        case _, "/v1/audio/transcriptions" | "/v1/audio/translations":
            return {"text": REPLY}
        case _, "/tokenize":
            return {"count": 1, "tokens": [1]}
        case _ if path.startswith("/v1/images/"):
            return {"created": 1, "data": [{"b64_json": "AAAA", "revised_prompt": REPLY}]}
        case _:
            return {"data": [{"index": 0, "score": 0.5}], "usage": INPUT_USAGE}
