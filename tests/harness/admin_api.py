"""A client of the admin API of a sandbox."""

import http.client
import json
import ssl
import urllib.parse
from pathlib import Path
from typing import Any

from .web import Json


class AdminApi:
    """`facts` is what `rhumb up --json` prints. The other methods take the arguments of `send`."""

    def __init__(self, token: str, facts: Json, authority: Path) -> None:
        self.token = token
        self.urls: list[str] = [region["admin_api"] for region in facts["regions"]]
        self.url = self.urls[0]
        self.tls = ssl.create_default_context(cafile=authority)
        self.tls.verify_flags |= ssl.VERIFY_X509_STRICT

    def send(self, method: str, path: str, body: Any = None, voter: int = 0, **headers: str | None) -> http.client.HTTPSConnection:
        """Returns the connection, without waiting for the response. A header that is None is left out."""
        url = urllib.parse.urlparse(self.urls[voter])
        connection = http.client.HTTPSConnection(url.netloc, context=self.tls, timeout=40)
        headers = {"authorization": f"Bearer {self.token}", **headers}
        sent = {name.replace("_", "-"): value for name, value in headers.items() if value is not None}
        connection.request(method, url.path + path, json.dumps(body) if isinstance(body, dict) else body, sent)
        return connection

    def call(self, *request: Any, **options: Any) -> tuple[int, Any, http.client.HTTPMessage]:
        response = self.send(*request, **options).getresponse()
        return response.status, json.loads(response.read() or "null"), response.headers

    def ok(self, *request: Any, **options: Any) -> Any:
        status, body, _ = self.call(*request, **options)
        assert status < 300, (request, status, body)
        return body

    def fails(self, status: int, code: str, *request: Any, **options: Any) -> Any:
        found, body, _ = self.call(*request, **options)
        assert (found, body.get("error", {}).get("code")) == (status, code), (request[:2], found, body)
        return body["error"]

    def all(self, path: str) -> list[Json]:
        """The items of all pages. The path must have a query."""
        items: list[Json] = []
        after = ""
        while True:
            page = self.ok("GET", path + after)
            items += page["items"]
            if page["next"] is None:
                return items
            after = f"&after={page['next']}"
