"""A client of the API for files and batches."""

import contextlib
import http.client
import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from .cluster import Cluster
from .sandbox import Sandbox
from .waiting import eventually
from .web import Json

CHAT = "/v1/chat/completions"


def line(name: object, body: Json = {}, url: str = CHAT) -> str:
    question = {"messages": [{"role": "user", "content": f"What is {name}?"}], "max_tokens": 8} if url == CHAT else {}
    return json.dumps({"custom_id": str(name), "method": "POST", "url": url, "body": {"model": "m"} | question | body})


@dataclass
class Batches:
    edge: str
    key: str

    def send(self, method: str, path: str, body: bytes | None = None, kind: str = "application/json") -> tuple[int, bytes]:
        with contextlib.closing(http.client.HTTPConnection(self.edge, timeout=120)) as connection:
            connection.request(method, f"/v1/{path}", body, {"authorization": f"Bearer {self.key}", "content-type": kind})
            response = connection.getresponse()
            return response.status, response.read()

    def call(self, method: str, path: str, body: Json | None = None) -> Any:
        """An error is returned as its code."""
        return parsed(*self.send(method, path, None if body is None else json.dumps(body).encode()))

    def upload(self, content: bytes, fields: Json = {"purpose": "batch"}, filename: str = "input.jsonl") -> Any:
        def part(name: str, value: bytes) -> bytes:
            return f"--XyZ\r\ncontent-disposition: form-data; name={name}\r\n\r\n".encode() + value + b"\r\n"

        parts = [part(f'"file"; filename="{filename}"', content), *(part(f'"{name}"', str(value).encode()) for name, value in fields.items())]
        return parsed(*self.send("POST", "files", b"".join([*parts, b"--XyZ--\r\n"]), "multipart/form-data; boundary=XyZ"))

    def create(self, lines: Iterable[str], endpoint: str = CHAT) -> str:
        file = self.upload("\n".join(lines).encode())
        return str(self.call("POST", "batches", {"input_file_id": file["id"], "endpoint": endpoint, "completion_window": "24h"})["id"])

    def until(self, batch: str, status: str = "completed", seconds: int = 60) -> Any:
        def reached() -> Any:
            now = self.call("GET", f"batches/{batch}")
            assert now["status"] == status or now["status"] not in ("completed", "failed", "cancelled", "expired"), now
            return now["status"] == status and now

        return eventually(f"{batch} is {status}", reached, seconds)

    def completed(self, batch: str) -> int:
        return int(self.call("GET", f"batches/{batch}")["request_counts"]["completed"])

    def results(self, batch: Json, kind: str = "output") -> dict[str, Json]:
        """By `custom_id`, of which each must come once."""
        file = batch[f"{kind}_file_id"]
        lines = [json.loads(text) for text in self.send("GET", f"files/{file}/content")[1].splitlines()] if file else []
        results = {one["custom_id"]: one for one in lines}
        assert len(results) == len(lines) == batch["request_counts"]["completed" if kind == "output" else "failed"]
        return results


def parsed(status: int, body: bytes) -> Any:
    return json.loads(body) if status == 200 else json.loads(body)["error"]["code"]


def tokens(results: dict[str, Json]) -> list[int]:
    """The tokens of prompts and of completions."""
    return [sum(one["response"]["body"]["usage"][f"{part}_tokens"] for one in results.values()) for part in ("prompt", "completion")]


def customer(rhumb: Sandbox | Cluster, *options: str) -> tuple[str, Batches]:
    """A new tenant that keeps files for a day, and its client."""
    tenant = rhumb.tenant("--keep-files", "1d", *options)
    return tenant.name, Batches(rhumb.edge, tenant.key)
