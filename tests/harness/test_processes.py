"""Which ports the servers of cases get."""

import socket
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from .processes import PORTS, free_port

pytestmark = pytest.mark.short


def test_concurrent_callers_get_different_ports_before_any_server_has_started() -> None:
    with ThreadPoolExecutor(4) as callers:
        ports = list(callers.map(lambda _: free_port(), range(400)))
    assert len(set(ports)) == len(ports)


def test_the_counter_wraps_around_and_skips_a_port_in_use(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as server:
        used, unused = server.getsockname()[1], free_port()
        assert {used, unused} <= set(PORTS)
        monkeypatch.setattr(tempfile, "tempdir", str(directory))
        monkeypatch.setattr("harness.processes.PORTS", [used, unused])
        assert [free_port(), free_port()] == [unused, unused]
