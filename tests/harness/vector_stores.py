"""A client of the API for vector stores, and a mock of an embedder."""

import json
import re
import zlib
from collections import Counter
from collections.abc import Callable
from typing import Any

from .batches import Batches
from .cluster import Cluster
from .servers import Exchange, Server
from .waiting import eventually
from .web import get

SEARCH = "rhumb-search"


class Embedder(Server):
    """A vector counts the words of its text. Like Text Embeddings Inference, it rejects long texts and large requests."""

    protocol = "HTTP/1.1"
    request_queue_size = 128
    TEXTS_MAX = 32

    def __init__(self, dimensions: int = 64) -> None:
        self.dimensions = dimensions
        self.text_bytes_max = 1_000
        # Another one stands for other weights.
        self.seed = 0
        self.texts: Counter[str] = Counter()
        self.before: Callable[[list[str]], object] = lambda _: None
        super().__init__(self.play)

    def vector(self, text: str) -> list[float]:
        vector = [0.0] * self.dimensions
        for word in re.findall(r"\w+", text.lower()) or [""]:
            vector[zlib.adler32(str(zlib.crc32(f"{self.seed}{word}".encode())).encode()) % self.dimensions] += 1
        return vector

    def play(self, exchange: Exchange) -> None:
        if exchange.path != "/v1/embeddings":
            return exchange.send(200 if exchange.path == "/v1/models" else 404, json.dumps({"data": [{"id": "m", "owned_by": "acme"}]}))
        texts = json.loads(exchange.body)["input"]
        texts = [texts] if isinstance(texts, str) else texts
        if len(texts) > self.TEXTS_MAX or any(len(text.encode()) > self.text_bytes_max for text in texts):
            return exchange.send(413, json.dumps({"message": "`inputs` must have less than 256 tokens", "code": 413, "type": "Validation"}))
        self.before(texts)
        self.texts.update(texts)
        rows = [{"object": "embedding", "index": at, "embedding": self.vector(text)} for at, text in enumerate(texts)]
        # One token for each text, so that a bill counts chunks.
        exchange.send(200, json.dumps({"object": "list", "data": rows, "usage": {"prompt_tokens": len(texts), "total_tokens": len(texts)}}))


class VectorStores(Batches):
    def document(self, text: str | bytes, filename: str = "notes.txt", **fields: object) -> str:
        return str(self.upload(text.encode() if isinstance(text, str) else text, {"purpose": "assistants"} | fields, filename)["id"])

    def new(self, *files: str, **fields: object) -> str:
        """Returns its path, once its files have reached their ends."""
        path = f"vector_stores/{self.call('POST', 'vector_stores', {'file_ids': files} | fields)['id']}"
        self.ended(path)
        return path

    def attach(self, path: str, file: str, **fields: object) -> Any:
        """Returns the file at its end."""
        attached = self.call("POST", f"{path}/files", {"file_id": file} | fields)
        return attached if isinstance(attached, str) else self.ended(f"{path}/files/{file}")

    def ended(self, path: str, seconds: int = 60) -> Any:
        """A vector store, one of its files or a file batch."""
        return eventually(f"{path} has ended", lambda: (now := self.call("GET", path))["status"] != "in_progress" and now, seconds)

    def search(self, path: str, query: str, **fields: object) -> Any:
        """The texts that it finds, or the code of its error."""
        found = self.call("POST", f"{path}/search", {"query": query} | fields)
        return found if isinstance(found, str) else [hit["content"][0]["text"] for hit in found["data"]]


def deploy_search(cluster: Cluster, embedder: Embedder) -> None:
    """Adds the model `embedder`, and a search replica on the host `search`."""
    cluster.until_server(cluster.add(embedder.address, "--region", "us-east", "--model", "embedder=m", "--slots", 32), state="serving")
    host = cluster.agent("search")
    cluster.run("deployment", "create", SEARCH, "--regions", "us-east", "--min", 1, "--max", 1)
    eventually("the replica serves", lambda: '"serving"' in get(f"{host.address}:9102", "/replicas")[1])


def reader(cluster: Cluster, *options: str) -> tuple[str, VectorStores]:
    """A new tenant with vector stores, and its client."""
    tenant = cluster.tenant("--keep-files", "1d", "--embedder", "embedder", *options)
    return tenant.name, VectorStores(cluster.edge, tenant.key)
