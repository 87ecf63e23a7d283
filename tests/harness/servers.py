"""Mock servers that run in the test's own process. Each is a context manager, for `enter_context` of a sandbox or cluster."""

import contextlib
import http.client
import json
import re
import select
import socket
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .web import Json

DEATH = b'data: {"error":{"message":"EngineCore encountered an issue.","code":500}}\n\ndata: [DONE]\n\n'
# Of vLLM, llama.cpp and SGLang.
LAST_PROBES = rb'kv_transfer_params|"continue_final_message":"content".*"echo":true|^(?=.*"stream":true).*</think>I count'


class Exchange(BaseHTTPRequestHandler):
    """A request with its `body`, and the means to respond."""

    server: "Server"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        self.protocol_version = self.server.protocol
        # Cases kill clients, and edges drop the requests that they no longer need.
        with contextlib.suppress(ConnectionError):
            super().handle()

    def do_GET(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.respond(self)

    do_DELETE = do_HEAD = do_PATCH = do_POST = do_GET

    def begin(self, status: int, headers: Json = {}) -> None:
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()

    def send(self, status: int, text: str = "", kind: str = "application/json") -> None:
        self.begin(status, {"content-type": kind, "content-length": len(text.encode())})
        self.wfile.write(text.encode())


class Server(ThreadingHTTPServer):
    """Calls `respond` for each request, by default on a free port."""

    protocol, request_queue_size = "HTTP/1.0", 128

    def __init__(self, respond: Callable[[Exchange], object], port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Exchange)
        self.respond, self.address = respond, f"127.0.0.1:{self.server_port}"
        # A case may have a hundred of them, so they do not poll. `__exit__` wakes the loop instead.
        threading.Thread(target=self.serve_forever, args=[None], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.socket.shutdown(socket.SHUT_RDWR)
        self.shutdown()
        self.server_close()


class Stage(Server):
    """A server with these models and fixed pages. `generate` makes the status and the body for each POST."""

    def __init__(self, owner: str = "acme", models: list[Json] = [{"id": "m"}], pages: Json = {},
                 generate: Callable[[Json], tuple[int, object]] = lambda body: (200, stream({"content": "Hi"}))) -> None:
        self.pages = {"/v1/models": {"data": [{"owned_by": owner} | model for model in models]}} | pages
        self.generate = generate
        self.paths: list[str] = []
        self.bodies: list[Json] = []
        super().__init__(self.play)

    def play(self, exchange: Exchange) -> None:
        if exchange.command == "POST":
            self.bodies.append(request := json.loads(exchange.body))
            status, body = self.generate(request)
        else:
            self.paths.append(exchange.path)
            status, body = (200, self.pages[exchange.path]) if exchange.path in self.pages else (404, "Not Found")
        text = body if isinstance(body, str) else json.dumps(body)
        exchange.send(status, text, "text/event-stream" if text.startswith("data:") else "application/json")


def stream(*deltas: Json, **last: object) -> str:
    chunks: list[Json] = [{"choices": [{"index": 0, "delta": delta}]} for delta in deltas]
    chunks.append({"choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}], **last})
    return "".join(f"data: {json.dumps(chunk)}\n\n" for chunk in chunks) + "data: [DONE]\n\n"


@dataclass
class Plan:
    """Shared by the cutters of one model, because the edge chooses which of them gets a request."""

    # For each of the next streams, how many of its events pass.
    cuts: list[int] = field(default_factory=list)
    # Set by the client. Before its first token, a break would only cause a retry.
    has_begun: threading.Event = field(default_factory=threading.Event)
    before_cut: Callable[[], object] = lambda: None
    # Called before a stream's usage passes.
    before_end: Callable[[], object] = lambda: None
    # A second attempt gets no response while the first is uncut. Then the last stream is always the client's.
    loses_hedges: bool = False
    # Bodies of the requests for streams.
    requests: list[bytes] = field(default_factory=list)
    # The paths of all requests that were sent for clients.
    paths: list[str] = field(default_factory=list)
    # What has passed of the last of those streams.
    lines: list[bytes] = field(default_factory=list)
    # The servers that have responded to the last probe of how they continue chats.
    probed: set[object] = field(default_factory=set)
    # The cutter that has made the last cut.
    cut_at: object = None
    # The first attempt of each request, by its id, or `None` once that has been cut.
    first: dict[str, object] = field(default_factory=dict)


class Cutter(Server):
    """A proxy that breaks a stream after an exact number of events. A kill cannot be aimed that well."""

    def __init__(self, engine: str, plan: Plan) -> None:
        self.engine, self.plan = engine, plan
        super().__init__(self.forward)

    def forward(self, exchange: Exchange) -> None:
        plan, engine = self.plan, http.client.HTTPConnection(self.engine, timeout=60)
        # The edge's own requests have no id.
        name = exchange.headers.get("x-request-id")
        plan.paths += [exchange.path] * bool(name)
        if name and plan.first.setdefault(name, exchange) not in (exchange, None) and plan.loses_hedges:
            select.select([exchange.connection], [], [], 5)
            return
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(engine):
            engine.request(exchange.command, exchange.path, exchange.body, dict(exchange.headers))
            response, left = engine.getresponse(), None
            exchange.begin(response.status)
            lines: list[bytes] = []
            if name and "event-stream" in response.getheader("content-type", ""):
                plan.requests.append(exchange.body)
                plan.lines = lines
                left = plan.cuts.pop(0) if plan.cuts else None
            # Half of the cuts close the connection, and half are the last words of a vLLM.
            end = DEATH if left and left % 2 else b""
            for line in response:
                if left == 0:
                    plan.has_begun.wait(2)
                    plan.before_cut()
                    plan.cut_at = self
                    plan.first[str(name)] = None
                    exchange.wfile.write(end)
                    return
                if line.startswith(b"data: ") and b'"choices":[]' in line:
                    plan.before_end()
                lines.append(line)
                exchange.wfile.write(line)
                if left and not line.strip():
                    left -= 1
            if not name and re.search(LAST_PROBES, exchange.body):
                plan.probed.add(self)
