"""Clients that keep a cluster busy, and check each stream."""

import threading
import time
from collections.abc import Callable

from .rhumb import Rhumb
from .web import Json, Response


class Clients:
    """A context manager. Each client sends one stream after the other to the model `m`, and all must be whole.

    With one `body` they must also be the same. A function makes a new one each time.
    """

    def __init__(self, rhumb: Rhumb, count: int, body: Json | Callable[[], Json] | None = None, key: str | None = None) -> None:
        self.rhumb, self.body, self.key, self.count = rhumb, body, key, 0
        self.responses: list[Response] = []
        self.threads: list[threading.Thread] = []
        self.set(count)

    def set(self, count: int) -> None:
        self.count, before = count, self.count
        for number in range(before, count):
            self.threads.append(thread := threading.Thread(target=self.send, args=[number], daemon=True))
            thread.start()

    def send(self, number: int) -> None:
        while number < self.count:
            try:
                self.responses.append(self.rhumb.ask("m", self.body() if callable(self.body) else self.body, self.key))
            except Exception as error:
                self.responses.append(Response(0, error=repr(error)))
            if not self.responses[-1].is_done:
                time.sleep(0.2)

    def __enter__(self) -> "Clients":
        return self

    def __exit__(self, error: type | None, *_: object) -> None:
        self.count = 0
        if error:
            return
        for thread in self.threads:
            thread.join()
        failed = [(one.status, one.error) for one in self.responses if one.status != 200]
        whole = {callable(self.body) or one.joined()["content"] for one in self.responses if one.is_done}
        broken = [one.error for one in self.responses if one.status == 200 and (one.error or not one.is_done)]
        self.resumed = sum(one.resumed is not None for one in self.responses)
        print(f"{len(self.responses)} streams: {len(failed)} failed, {len(broken)} broken, {self.resumed} resumed")
        assert (failed, broken, len(whole)) == ([], [], 1), (failed[:3], broken[:3], whole)
