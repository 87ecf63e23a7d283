"""A model's server, and a proxy in front of the admin API."""

import json
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Listener(ThreadingHTTPServer):
    """Calls `respond(method, path, body, headers)` for a status and JSON; with None, it closes the connection."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.port = self.server_address[1]

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def handle_error(self, *_):
        """Clients may leave at any time."""


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        if response := self.server.respond(self.command, self.path, body or None, self.headers):
            content = json.dumps(response[1]).encode()
            self.send_response(response[0])
            self.send_header("content-type", "application/json")
            self.send_header("content-length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

    do_POST = do_GET

    def log_message(self, *_):
        pass


class Server(Listener):
    """Responds to each chat, once `may_finish` is set."""

    def __init__(self):
        super().__init__()
        self.url, self.may_finish = f"http://127.0.0.1:{self.port}/v1", threading.Event()
        self.may_finish.set()

    def respond(self, method, path, body, headers):
        if method == "GET":
            models = [{"id": name, "object": "model"} for name in ("slow", "m", "/data/small")]
            return (200, {"object": "list", "data": models}) if path.endswith("/models") else (404, {})
        self.may_finish.wait(120)
        choice = {"index": 0, "message": {"role": "assistant", "content": "Hello to you"}, "finish_reason": "stop"}
        usage = {"prompt_tokens": 1, "completion_tokens": 3, "total_tokens": 4}
        return 200, {"id": "1", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice], "usage": usage}


class Proxy(Listener):
    """Passes on all requests except writes, for which it calls `on_write(forward)`. It has its own certificate."""

    def __init__(self, workspace, on_write):
        super().__init__()
        self.api, self.on_write = workspace.api, on_write
        certificate, key = workspace.folder / "proxy.pem", workspace.folder / "proxy.key"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=proxy", "-out", certificate,
                        "-keyout", key, "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"],
                       check=True, capture_output=True)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(certificate, key)
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.variables = {"RHUMB_API_ADDRESS": f"127.0.0.1:{self.port}", "RHUMB_API_CA_FILE": str(certificate)}

    def respond(self, method, path, body, headers):
        forward = lambda: self.api.call(method, path.removeprefix("/v1"), body, idempotency_key=headers["idempotency-key"])[:2]
        return self.on_write(forward) if method == "POST" else forward()
