"""HTTP requests, and a client that joins a stream as SDKs do."""

import contextlib
import http.client
import json
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

Json = dict[str, Any]


@dataclass
class Response:
    status: int
    chunks: list[Json] = field(default_factory=list)
    is_done: bool = False
    error: str | None = None
    # `exact` or `approximate`, if it was resumed.
    resumed: str | None = None
    longest_pause: float = 0
    retry_after: str | None = None
    id: str | None = None
    # Only if the model has named versions, or fallbacks.
    model: str | None = None
    version: str | None = None

    def joined(self) -> Json:
        """All that a client makes of the chunks, without what differs between any two responses."""
        joined: Json = {"names": {len({(chunk["id"], chunk["object"], chunk["model"]) for chunk in self.chunks})}}

        def add(key: str, value: object) -> None:
            if value:
                joined[key] = joined[key] + value if key in joined else value

        for chunk in self.chunks:
            add("prompt ids", chunk.get("prompt_token_ids"))
            add("usage", chunk.get("usage") and [chunk["usage"][f"{part}_tokens"] for part in ("prompt", "completion")])
            for choice in chunk["choices"]:
                for key in ("text", "finish_reason", "token_ids", "prompt_token_ids"):
                    add(key, choice.get(key))
                for key in ("role", "content", "reasoning", "reasoning_content"):
                    add(key, choice.get("delta", {}).get(key))
                add("logprobs", [entry["token"] for entry in (choice.get("logprobs") or {}).get("content", [])])
                for call in choice.get("delta", {}).get("tool_calls") or []:
                    add(f"call {call['index']} id", call.get("id") and "some")
                    for key in ("name", "arguments"):
                        add(f"call {call['index']} {key}", call["function"].get(key))
        return joined


@contextlib.contextmanager
def request(address: str, path: str, body: Json | bytes | None = None, headers: dict[str, str] = {}, key: str | None = None,
            timeout: float = 120) -> Iterator[http.client.HTTPResponse]:
    """A POST if it has a body."""
    headers = {"content-type": "application/json"} | ({"authorization": f"Bearer {key}"} if key else {}) | headers
    with contextlib.closing(http.client.HTTPConnection(address, timeout=timeout)) as connection:
        connection.request("GET" if body is None else "POST", path, json.dumps(body) if isinstance(body, dict) else body, headers)
        yield connection.getresponse()


def get(address: str, path: str) -> tuple[int, str]:
    with request(address, path, timeout=5) as response:
        return response.status, response.read().decode()


def key_status(edge: str, key: str) -> int:
    """The status with which the edge at this URL lists models for the key."""
    with request(edge.split("/")[2], "/v1/models", key=key, timeout=10) as response:
        return response.status


def metric(address: str, *names: str) -> float:
    """The sum of the series that begin with one of these names."""
    return sum(float(line.split()[-1]) for line in get(address, "/metrics")[1].splitlines() if line.startswith(names))


def ask(address: str, body: Json, key: str = "none", on_chunk: Callable[[], object] = lambda: None,
        on_data: Callable[[Json], object] = lambda _: None) -> Response:
    """By default, for a short greedy stream of the model `m`. A field that is None is left out."""
    path = "/v1/completions" if "prompt" in body else "/v1/chat/completions"
    question = {} if "prompt" in body else {"messages": [{"role": "user", "content": "What is Rhumb?"}]}
    body = {"model": "m", "stream": True, "temperature": 0, "max_tokens": 24} | question | body
    with request(address, path, {name: value for name, value in body.items() if value is not None}, key=key) as raw:
        response, last = Response(raw.status, retry_after=raw.getheader("retry-after")), None
        response.id, response.model, response.version = map(raw.getheader, ["x-request-id", "rhumb-model", "rhumb-version"])
        for line in filter(None, (line.decode().strip() for line in raw)):
            if line.startswith(": rhumb-resume "):
                response.resumed = line.split()[-1]
            elif line == "data: [DONE]":
                response.is_done = True
            elif line.startswith(":"):
                continue
            elif "error" in (chunk := json.loads(line.removeprefix("data: "))):
                response.error = chunk["error"]["code"]
            else:
                now = time.monotonic()
                response.longest_pause, last = max(response.longest_pause, now - (last or now)), now
                response.chunks.append(chunk)
                response.is_done = not body["stream"]
                on_chunk()
                on_data(chunk)
        return response
