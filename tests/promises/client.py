"""Calls an edge as a tenant, and reports what came back."""

import contextlib
import http.client
import json
from dataclasses import dataclass, field
from typing import Any

from harness import eventually
from harness.batches import CHAT
from harness.web import Json

BOUNDARY = "XyZ"


@dataclass
class Outcome:
    # The code of the error, or its type in Anthropic's API. `None` if the request was served.
    error: str | None = None
    body: str = ""
    # The ids that the client can give to an operator.
    ids: list[str] = field(default_factory=list)
    is_cache_hit: bool = False
    retry_after_seconds: float = 0

    def json(self) -> Any:
        assert self.error is None, self
        return json.loads(self.body)


@dataclass
class Caller:
    tenant: str
    # An API key, or a token that stands for the key.
    credential: str
    key_id: str
    edge: str
    guards: tuple[str, ...] = ()
    adapter: str | None = None

    def send(self, method: str, path: str, body: Json | bytes | None = None, seconds: float = 60) -> Outcome:
        """A body of bytes is a form."""
        kind = f"multipart/form-data; boundary={BOUNDARY}" if isinstance(body, bytes) else "application/json"
        headers = {"authorization": f"Bearer {self.credential}", "content-type": kind}
        with contextlib.closing(http.client.HTTPConnection(self.edge, timeout=seconds)) as connection:
            connection.request(method, path, json.dumps(body) if isinstance(body, dict) else body, headers)
            response = connection.getresponse()
            text = response.read().decode()
        error = None if response.status == 200 else error_in(json.loads(text))
        is_hit = "hit" in response.getheader("cache-status", "")
        return Outcome(error, text, [response.getheader("x-request-id", "")], is_hit, float(response.getheader("retry-after", "0")))

    def chat(self, model: str, text: str) -> Outcome:
        return self.send("POST", CHAT, {"model": model} | body_for(CHAT, text))

    def upload(self, content: str, purpose: str = "batch") -> Outcome:
        return self.send("POST", "/v1/files", form({"purpose": purpose}, "file", content.encode()))

    def upload_line(self, model: str, text: str, endpoint: str = CHAT) -> str:
        """Uploads the input of a batch with one line, and returns its id."""
        line = {"custom_id": "only", "method": "POST", "url": endpoint, "body": {"model": model} | body_for(endpoint, text)}
        return str(self.upload(json.dumps(line)).json()["id"])

    def create_batch(self, file: str, endpoint: str = CHAT) -> Outcome:
        return self.send("POST", "/v1/batches", {"input_file_id": file, "endpoint": endpoint, "completion_window": "24h"})

    def create_message_batch(self, model: str, text: str) -> Outcome:
        request = {"custom_id": "only", "params": {"model": model} | body_for("/v1/messages", text)}
        return self.send("POST", "/v1/messages/batches", {"requests": [request]})

    def respond(self, model: str, text: str, **fields: object) -> Outcome:
        return self.send("POST", "/v1/responses", {"model": model} | body_for("/v1/responses", text) | fields)

    def upload_document(self, text: str) -> str:
        return str(self.upload(text, "assistants").json()["id"])

    def create_vector_store(self) -> str:
        """Returns its path."""
        return f"/v1/vector_stores/{self.send('POST', '/v1/vector_stores', {}).json()['id']}"

    def indexed(self, path: str) -> Outcome:
        """A vector store, one of its files or a file batch, once it is no longer in progress."""
        return eventually(f"{path} is indexed", lambda: None if '"status":"in_progress"' in (shown := self.send("GET", path)).body else shown)

    def job(self, job: str) -> Outcome:
        """A batch or a background response, with the text of its results."""
        collection = {"batch": "batches", "msgbatch": "messages/batches", "resp": "responses"}[job.split("_")[0]]
        shown = self.send("GET", f"/v1/{collection}/{job}")
        if shown.error is None and (results := shown.json().get("results_url")):
            shown.body += self.send("GET", results).body
        elif shown.error is None:
            files = [shown.json().get(name) for name in ("output_file_id", "error_file_id")]
            shown.body += "".join(self.send("GET", f"/v1/files/{file}/content").body for file in files if file)
        return shown

    def ended_job(self, job: str, seconds: float = 60) -> Outcome:
        def ended() -> Outcome | None:
            shown = self.job(job)
            fields = {"status": shown.error} if shown.error else json.JSONDecoder().raw_decode(shown.body)[0]
            status = fields.get("status") or fields["processing_status"]
            return None if status in ("validating", "queued", "in_progress", "finalizing", "cancelling", "canceling") else shown

        return eventually(f"{job} has ended", ended, seconds)


def error_in(response: Json) -> str:
    return str(response["error"].get("code") or response["error"]["type"])


def body_for(path: str, text: str) -> Json:
    """A request that a cache may store, without its model."""
    messages = [{"role": "user", "content": text}]
    match path:
        case "/v1/chat/completions" | "/v1/messages":
            return {"messages": messages, "max_tokens": 8, "temperature": 0}
        case "/v1/messages/count_tokens":
            return {"messages": messages}
        case "/v1/completions":
            return {"prompt": text, "max_tokens": 8, "temperature": 0}
        case "/v1/responses":
            return {"input": text, "max_output_tokens": 16, "temperature": 0}
        case "/v1/images/generations" | "/v1/videos/sync" | "/tokenize":
            return {"prompt": text}
        case "/v2/embed":
            return {"texts": [text]}
        case "/v1/rerank" | "/v2/rerank":
            return {"query": text, "documents": ["a document"]}
        case _:
            return {"input": text}


def form(fields: dict[str, str], file_field: str, content: bytes) -> bytes:
    def part(name: str, value: bytes) -> bytes:
        return f"--{BOUNDARY}\r\ncontent-disposition: form-data; name={name}\r\n\r\n".encode() + value + b"\r\n"

    parts = [part(f'"{name}"', value.encode()) for name, value in fields.items()]
    return b"".join([*parts, part(f'"{file_field}"; filename="input"', content), f"--{BOUNDARY}--\r\n".encode()])
