"""Files of models, a stand-in for Hugging Face that serves them, and what agents have fetched."""

import hashlib
import json
import re
import shutil
import threading
from pathlib import Path
from urllib.parse import unquote

from .cluster import Cluster, Host
from .servers import Exchange, Server
from .tools import MODEL
from .waiting import eventually
from .web import Json, get

NAME, COMMIT = "test/model", "0123456789abcdef" * 2 + "01234567"


class Hub(Server):
    """Serves a directory as a repository, and counts the bytes sent. Ranges from `holds_at` on wait for `release`."""

    protocol = "HTTP/1.1"

    def __init__(self, directory: Path, name: str = NAME) -> None:
        super().__init__(self.serve)
        self.directory, self.name, self.url = directory, name, f"http://{self.address}"
        self.env, self.holds_at, self.release = {"HF_ENDPOINT": self.url}, float("inf"), threading.Event()
        self.digests = {file.name: hashlib.file_digest(file.open("rb"), "sha256").hexdigest() for file in directory.iterdir()}
        self.sends: list[int] = []

    def serve(self, exchange: Exchange) -> None:
        if exchange.path == f"/api/models/{self.name}/revision/main":
            return exchange.send(200, json.dumps({"sha": COMMIT, "siblings": [{"rfilename": name} for name in self.digests]}))
        if (name := unquote(exchange.path).removeprefix(f"/{self.name}/resolve/{COMMIT}/")) not in self.digests:
            return exchange.send(404)
        size, asked = (self.directory / name).stat().st_size, exchange.headers["Range"]
        first, last = map(int, asked.removeprefix("bytes=").split("-")) if asked else (0, size - 1)
        if first >= self.holds_at:
            self.release.wait()
        exchange.begin(206 if asked else 200, {"X-Repo-Commit": COMMIT, "ETag": f'"{self.digests[name]}"',
                                               "Content-Range": f"bytes {first}-{last}/{size}", "Content-Length": last + 1 - first})
        if exchange.command == "GET":
            with (self.directory / name).open("rb") as file:
                try:
                    exchange.connection.sendfile(file, first, last + 1 - first)
                finally:
                    self.sends.append(max(file.tell() - first, 0))


def write_random(file: Path, megabytes: int) -> None:
    block = hashlib.shake_128(file.name.encode()).digest(999_992)
    file.parent.mkdir(exist_ok=True, parents=True)
    with file.open("wb") as out:
        for number in range(megabytes):
            out.write(number.to_bytes(8, "big") + block)


def house(cluster: Cluster, name: str) -> Path:
    """A copy of the built-in model that is a version of its own."""
    directory = Path(shutil.copytree(MODEL / "house", cluster.directory / name))
    (directory / "manifest.json").unlink(missing_ok=True)
    (directory / "config.json").write_text(json.dumps(json.loads((directory / "config.json").read_text()) | {"note": name}))
    return directory


def deploy(cluster: Cluster, version: Json) -> None:
    placement = {"region": "us-east", "replicas_per_node": 1}
    cluster.apply({"deployment": [{"model": "m", "version": version["version"], "placements": [placement]}]})


def size(version: Json) -> int:
    return sum(file["bytes"] for file in version["files"].values())


def fetched(*hosts: Host) -> dict[str, int]:
    """Bytes by source, of all these hosts together."""
    total: dict[str, int] = {}
    for host in hosts:
        metrics = get(f"{host.address}:9102", "/metrics")[1]
        for source, count in re.findall(r'(?m)^rhumb_agent_fetched_bytes_total\{source="(\w+)"\} ([1-9]\d*)', metrics):
            total[source] = total.get(source, 0) + int(count)
    return total


def serving(*hosts: Host) -> list[str]:
    """The versions of their replicas."""
    pages = [get(f"{host.address}:9102", "/replicas")[1] or '{"replicas": []}' for host in hosts]
    return [one["version"] for page in pages for one in json.loads(page)["replicas"] if one["state"] == "serving"]


def until_serving(hosts: list[Host], version: Json, seconds: int = 60) -> None:
    eventually(f"all serve {version['version']}", lambda: serving(*hosts) == [version["version"]] * len(hosts), seconds)
