"""An S3 bucket in memory, as slow and as strict as the real one: with latency, pages, throttling and a count of requests."""

import bisect
import re
import threading
import time
from collections import Counter
from urllib.parse import parse_qsl, unquote, urlsplit

from .servers import Exchange, Server

PAGE = 1000
URL = "s3://files?region=us-east-1"


class Bucket(Server):
    """Objects whose names have the text `held` cannot be deleted. Every `throttled_each`th request gets 503."""

    protocol = "HTTP/1.1"
    request_queue_size = 512

    def __init__(self, latency: float = 0.0) -> None:
        super().__init__(self.handle_call)
        self.RequestHandlerClass = type("Call", (Exchange,), dict.fromkeys(["do_PUT", "do_DELETE"], Exchange.do_GET))
        self.latency = latency
        self.held: str | None = None
        self.throttled_each = 0
        self.exists = True
        self.objects: dict[str, bytes] = {}
        # Each as its kind and its name or prefix.
        self.requests: list[tuple[str, str]] = []
        self.lock = threading.Lock()
        self.in_order: list[str] = []
        self.is_sorted = True
        self.env = {"AWS_ENDPOINT": f"http://{self.address}", "AWS_ALLOW_HTTP": "true", "AWS_ACCESS_KEY_ID": "test",
                    "AWS_SECRET_ACCESS_KEY": "test", "AWS_EC2_METADATA_DISABLED": "true"}

    def add(self, objects: dict[str, bytes]) -> None:
        with self.lock:
            self.in_order += objects.keys() - self.objects.keys()
            self.objects |= objects
            self.is_sorted = False

    def named(self, text: str) -> dict[str, bytes]:
        with self.lock:
            return {name: content for name, content in self.objects.items() if text in name}

    def counts(self, since: int = 0, about: str = "") -> Counter[str]:
        return Counter(kind for kind, name in self.requests[since:] if about in name)

    def handle_call(self, call: Exchange) -> None:
        url = urlsplit(call.path)
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        name = unquote(url.path).removeprefix("/files").lstrip("/")
        kind = "LIST" if "list-type" in query else "DELETE MANY" if "delete" in query else call.command
        self.requests.append((kind, query.get("prefix", name)))
        is_throttled = self.throttled_each and len(self.requests) % self.throttled_each == 0
        time.sleep(self.latency)
        if is_throttled:
            return reply(call, 503, b"<Error><Code>SlowDown</Code></Error>")
        if not self.exists:
            return reply(call, 404, b"<Error><Code>NoSuchBucket</Code></Error>")
        match kind:
            case "LIST":
                reply(call, 200, self.page(query))
            case "PUT":
                self.put(call, name)
            case "DELETE":
                reply(call, 204 if self.delete(name) else 403)
            case "DELETE MANY":
                names = re.findall("<Key>(.*?)</Key>", call.body.decode())
                assert len(names) <= PAGE
                rows = (f"<Deleted><Key>{one}</Key></Deleted>" if self.delete(one) else
                        f"<Error><Key>{one}</Key><Code>AccessDenied</Code><Message>held</Message></Error>" for one in names)
                reply(call, 200, f"<DeleteResult>{''.join(rows)}</DeleteResult>".encode())
            case _:
                self.get(call, name)

    def page(self, query: dict[str, str]) -> bytes:
        prefix = query.get("prefix", "")
        after = query.get("continuation-token") or query.get("start-after", "")
        rows: list[str] = []
        with self.lock:
            # Deleted names stay in the list for a while, since there may be a million.
            if not self.is_sorted or len(self.in_order) > 2 * len(self.objects):
                self.in_order = sorted(self.objects)
                self.is_sorted = True
            at = max(bisect.bisect_right(self.in_order, after), bisect.bisect_left(self.in_order, prefix))
            while len(rows) <= PAGE and at < len(self.in_order) and self.in_order[at].startswith(prefix):
                # Directories are not listed, since nothing reads them.
                is_below = "delimiter" in query and "/" in self.in_order[at].removeprefix(prefix)
                if self.in_order[at] in self.objects and not is_below:
                    rows.append(self.in_order[at])
                at += 1
            contents = "".join(f"<Contents><Key>{name}</Key><Size>{len(self.objects[name])}</Size>"
                               "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>" for name in rows[:PAGE])
        more = f"<NextContinuationToken>{rows[PAGE - 1]}</NextContinuationToken>" if len(rows) > PAGE else ""
        return f"<ListBucketResult>{contents}{more}</ListBucketResult>".encode()

    def put(self, call: Exchange, name: str) -> None:
        source = call.headers.get("x-amz-copy-source")
        with self.lock:
            content = self.objects.get(unquote(source).split("/", 1)[1]) if source else call.body
            status = 404 if content is None else 412 if call.headers.get("if-none-match") and name in self.objects else 200
            if status == 200 and content is not None:
                at = bisect.bisect_left(self.in_order, name)
                if self.in_order[at:at + 1] != [name]:
                    self.in_order.insert(at, name)
                self.objects[name] = content
        reply(call, status, b"<CopyObjectResult><ETag>1</ETag></CopyObjectResult>" if source else b"")

    def delete(self, name: str) -> bool:
        if self.held and self.held in name:
            return False
        with self.lock:
            self.objects.pop(name, None)
        return True

    def get(self, call: Exchange, name: str) -> None:
        content = self.objects.get(name)
        if content is None:
            return reply(call, 404)
        if wanted := re.fullmatch(r"bytes=(\d+)-(\d+)", call.headers.get("range", "")):
            first = int(wanted[1])
            part = content[first:int(wanted[2]) + 1]
            return reply(call, 206, part, {"content-range": f"bytes {first}-{first + len(part) - 1}/{len(content)}"})
        reply(call, 200, content)


def reply(call: Exchange, status: int, body: bytes = b"", headers: dict[str, str] = {}) -> None:
    call.begin(status, {"etag": '"1"', "last-modified": "Thu, 01 Jan 2026 00:00:00 GMT", "content-length": len(body)} | headers)
    if call.command != "HEAD":
        call.wfile.write(body)
