"""A proxy that breaks a stream after an exact number of events. A kill cannot be aimed that well."""

import contextlib
import http.client
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

DEATH = b'data: {"error":{"message":"EngineCore encountered an issue.","code":500}}\n\ndata: [DONE]\n\n'


@dataclass
class Plan:
    """Shared by the proxies of one model, because the edge chooses which of them gets a request."""

    # For each of the next streams, how many of its events pass.
    cuts: list[int] = field(default_factory=list)
    # Set by the client. Before its first token, a break would only cause a retry.
    has_begun: threading.Event = field(default_factory=threading.Event)
    before_cut: Callable[[], object] = lambda: None
    # Bodies of the requests for streams.
    requests: list[bytes] = field(default_factory=list)


class Cutter(ThreadingHTTPServer):
    def __init__(self, engine: str, plan: Plan) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.engine, self.plan, self.address = engine, plan, f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Cutter

    def do_GET(self) -> None:
        plan, body = self.server.plan, self.rfile.read(int(self.headers.get("content-length", 0)))
        engine = http.client.HTTPConnection(self.server.engine, timeout=60)
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(engine):
            engine.request(self.command, self.path, body, dict(self.headers))
            answer, left = engine.getresponse(), None
            self.wfile.write(b"HTTP/1.0 %d X\r\n\r\n" % answer.status)
            if "event-stream" in answer.getheader("content-type", ""):
                plan.requests.append(body)
                left = plan.cuts.pop(0) if plan.cuts else None
            # Half of the cuts close the connection, and half are the last words of a vLLM.
            end = DEATH if left and left % 2 else b""
            for line in answer:
                if left == 0:
                    plan.has_begun.wait(2)
                    plan.before_cut()
                    self.wfile.write(end)
                    return
                self.wfile.write(line)
                if left and not line.strip():
                    left -= 1

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass
