"""A stand-in for Hugging Face with one repository, which counts the bytes of files that it sends."""

import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

NAME, COMMIT = "test/model", "0123456789abcdef" * 2 + "01234567"


class Hub(ThreadingHTTPServer):
    """A context manager that serves the files in a directory. Ranges from `holds_at` on wait for `release`."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory, self.url, self.sends = directory, f"http://127.0.0.1:{self.server_port}", []
        self.env, self.holds_at, self.release = {"HF_ENDPOINT": self.url}, float("inf"), threading.Event()
        self.digests = {file.name: hashlib.file_digest(file.open("rb"), "sha256").hexdigest() for file in directory.iterdir()}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """Tests kill its clients."""

    def __exit__(self, *_: object) -> None:
        self.release.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def respond(self) -> None:
        hub, name = self.server, unquote(self.path).removeprefix(f"/{NAME}/resolve/{COMMIT}/")
        if self.path == f"/api/models/{NAME}/revision/main":
            listing = json.dumps({"sha": COMMIT, "siblings": [{"rfilename": name} for name in hub.digests]}).encode()
            self.begin(200, len(listing))
            self.wfile.write(listing)
        elif name in hub.digests:
            self.send_file(hub, name)
        else:
            self.begin(404, 0)

    def send_file(self, hub: Hub, name: str) -> None:
        size, asked = (hub.directory / name).stat().st_size, self.headers["Range"]
        first, last = map(int, asked.removeprefix("bytes=").split("-")) if asked else (0, size - 1)
        if first >= hub.holds_at:
            hub.release.wait()
        self.begin(206 if asked else 200, last + 1 - first, {
            "X-Repo-Commit": COMMIT, "ETag": f'"{hub.digests[name]}"', "Content-Range": f"bytes {first}-{last}/{size}"})
        if self.command == "GET":
            with (hub.directory / name).open("rb") as file:
                try:
                    self.connection.sendfile(file, first, last + 1 - first)
                finally:
                    hub.sends.append(max(file.tell() - first, 0))

    def begin(self, status: int, length: int, headers: dict[str, str] = {}) -> None:
        self.send_response_only(status)
        for name, value in (headers | {"Content-Length": length}).items():
            self.send_header(name, value)
        self.end_headers()

    do_GET = do_HEAD = respond


def write_random(file: Path, megabytes: int) -> None:
    block = hashlib.shake_128(file.name.encode()).digest(999_992)
    file.parent.mkdir(exist_ok=True, parents=True)
    with file.open("wb") as out:
        for number in range(megabytes):
            out.write(number.to_bytes(8, "big") + block)
