"""Cases wait for a condition, never for a time."""

import http.client
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def eventually(what: str, holds: Callable[[], T | None], seconds: float = 60) -> T:
    """Returns the first true result of `holds`. A server that does not respond yet is no error."""
    end, cause = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if result := holds():
                return result
            cause = None
        except (OSError, http.client.HTTPException) as error:
            cause = error
        time.sleep(0.1)
    raise TimeoutError(f"timed out after {seconds} s, waiting until {what}") from cause


def throughout(what: str, holds: Callable[[], object], seconds: float = 4) -> None:
    """Asserts that something stays true, by default for several probes of an edge or agent."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        assert holds(), what
        time.sleep(0.05)
