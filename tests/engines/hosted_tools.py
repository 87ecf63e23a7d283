"""What the cases of hosted tools share: a model that follows a plan, and tenants with tools."""

import json
import re
import socket

import cache
from harness import eventually, free_port, request, tools
from harness.agent_model import AgentModel
from harness.batches import Batches
from harness.mcp import ToolServer

PAGES = json.dumps({"results": [{"title": "Tides", "url": "https://example.org/tides", "content": "High water is at noon."}]})
SEARCH = {"type": "web_search"}


def mcp(label, **more):
    return {"type": "mcp", "server_label": label, "require_approval": "never"} | more


def said(response):
    return "".join(part["text"] for item in response["output"] if item["type"] == "message" for part in item["content"])


def items(response, kind="mcp_call"):
    return [item for item in response["output"] if item["type"] == kind]


def tokens(response):
    return [response["usage"]["input_tokens"], response["usage"]["output_tokens"]]


def add_model(sandbox):
    model = sandbox.enter_context(AgentModel())
    sandbox.offer({"m": [model.address]})
    return model


def add_tool(rhumb, name, *options, **functions):
    server = rhumb.enter_context(ToolServer(**functions))
    rhumb.run("tool", "create", name, "--url", server.url, "--calls", ",".join(functions), *options)
    return server


def start_server(rhumb, command, port_variable, **env):
    """Returns the address of a real MCP server, once it listens."""
    port = free_port()
    server = rhumb.spawn(f"mcp-{port}", command, env | {port_variable: str(port)})
    eventually("the server listens", lambda: server.assert_running() or socket.create_connection(("127.0.0.1", port)).close() is None)
    return f"127.0.0.1:{port}"


def start_workbench(rhumb, source=None):
    """The manual's server for memory and code, or another one, with the packages that its page names."""
    page = (tools.ROOT / "docs/tasks/memory-and-code.md").read_text()
    python = cache.pip("workbench", *re.search(r"`pip install (.*?)`", page)[1].split()) / "bin/python"
    source = source or re.search(r"(?s)```python\n(.*?)```", page)[1]
    return start_server(rhumb, [python, "-c", source], "PORT", NOTES=str(rhumb.directory / "notes.db"))


def library():
    """The command of the manual's server for pgvector, with the packages that its page names."""
    page = (tools.ROOT / "docs/tasks/own-vector-database.md").read_text()
    python = cache.pip("library", *re.search(r"`pip install (.*?)`", page)[1].split()) / "bin/python"
    return [python, "-c", re.search(r"(?s)```python\n(.*?)```", page)[1]]


def until_edge_follows(rhumb):
    """An edge gets changes in order, so it has all earlier ones once it knows a new key."""
    rhumb.tenant()


class Customer(Batches):
    def __init__(self, rhumb, *options):
        self.rhumb = rhumb
        self.name, key = rhumb.tenant(*options)
        super().__init__(rhumb.edge, key)

    def respond(self, prompt, *tools, **more):
        """An error is returned as its code. A background response is returned when it has ended."""
        response = self.call("POST", "responses", {"model": "m", "input": prompt, "tools": tools} | more)
        return self.ended(response["id"]) if more.get("background") and isinstance(response, dict) else response

    def ended(self, name, seconds=60):
        def has_ended():
            # An edge that has just started may not know the key yet.
            response = self.call("GET", f"responses/{name}")
            return response != "invalid_api_key" and response["status"] not in ("queued", "in_progress") and response

        return eventually(f"{name} has ended", has_ended, seconds)

    def events(self, path, body=None):
        with request(self.edge, f"/v1/{path}", body, key=self.key) as response:
            assert response.status == 200, response.read()
            return [json.loads(line[6:]) for line in response if line.startswith(b"data: ")]

    def ledger(self):
        """The requests, input tokens and output tokens of each model."""
        rows = json.loads(self.rhumb.attempt("usage", "--tenant", self.name, "--by", "model", "--json").stdout or "{}").get("by", [])
        return {row["model"]: [row["requests"], row["prompt_tokens"], row["completion_tokens"]] for row in rows}

    def until_billed(self, expected):
        try:
            eventually("the ledger is as expected", lambda: self.ledger() == expected, 20)
        except TimeoutError:
            assert self.ledger() == expected
