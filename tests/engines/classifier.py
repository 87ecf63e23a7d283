"""A guard's server in a process of its own: `python3 classifier.py PORT DIRECTORY`. Several share the directory.

| File | Meaning |
|---|---|
| `flagged` | It flags a text that contains one of the strings in this JSON list. |
| `passed` | It appends each other text as a line of JSON, just before it sends the verdict. |
| `kill` | The one server that can remove this file sends a part of its response, and kills itself with SIGKILL. |
"""

import contextlib
import json
import os
import signal
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


class Exchange(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.wfile.write(response(200, {"data": [{"id": "m"}]}) if self.path == "/v1/models" else response(404, {}))

    def do_POST(self) -> None:
        body, directory = json.loads(self.rfile.read(int(self.headers["content-length"]))), Path(sys.argv[2])
        if self.path != "/classify":
            self.wfile.write(response(404, {}))
            return
        flagged = json.loads((directory / "flagged").read_text())
        flags = [any(one in text for one in flagged) for text in body["input"]]
        verdicts = response(200, {"data": [{"label": "toxic", "probs": [int(flag)]} for flag in flags]})
        with contextlib.suppress(FileNotFoundError):
            (directory / "kill").unlink()
            # A kill from outside could not be aimed at a call.
            self.wfile.write(verdicts[:len(verdicts) * 3 // 4])
            os.kill(os.getpid(), signal.SIGKILL)
        with open(directory / "passed", "ab", buffering=0) as passed:
            passed.write("".join(json.dumps(text) + "\n" for text, flag in zip(body["input"], flags) if not flag).encode())
        self.wfile.write(verdicts)


def response(status: int, body: object) -> bytes:
    text = json.dumps(body).encode()
    return b"HTTP/1.0 %d X\r\ncontent-type: application/json\r\ncontent-length: %d\r\n\r\n%s" % (status, len(text), text)


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Exchange).serve_forever()
