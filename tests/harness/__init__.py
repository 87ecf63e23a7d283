"""What the Python suites share. `plugin.py` has the fixtures, and only it and the tests need pytest."""

from .cluster import Cluster
from .load import Clients
from .processes import Process, cpu_seconds, free_port
from .sandbox import Agent, Sandbox
from .waiting import eventually, throughout
from .web import Response, ask, get, request

__all__ = ["Agent", "Clients", "Cluster", "Process", "Response", "Sandbox", "ask", "cpu_seconds", "eventually", "free_port",
           "get", "request", "throughout"]
