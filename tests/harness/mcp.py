"""A mock of an MCP server with sessions, as strict about them as the official SDKs."""

import json
import secrets
from collections.abc import Callable
from typing import NamedTuple

from .servers import Exchange, Server
from .web import Json


class Call(NamedTuple):
    id: str
    function: str
    arguments: Json
    headers: dict[str, str]
    exchange: Exchange


# It returns a text, a whole result, or `None` if it has responded by itself.
Function = Callable[[Call], str | Json | None]


class ToolServer(Server):
    def __init__(self, **functions: Function) -> None:
        self.functions = functions
        self.calls: list[Call] = []
        # Those that have begun, and not ended.
        self.sessions: set[str] = set()
        self.list_page: Json = {}
        self.unknown_session_status = 404
        super().__init__(self.play)
        self.url = f"http://{self.address}/mcp"

    def play(self, exchange: Exchange) -> None:
        session = exchange.headers.get("mcp-session-id")
        if exchange.command == "DELETE":
            self.sessions.discard(str(session))
            return exchange.send(200)
        if exchange.command != "POST":
            return exchange.send(405)
        if not {"application/json", "text/event-stream"} <= set(exchange.headers.get("accept", "").replace(" ", "").split(",")):
            return exchange.send(406)
        request = json.loads(exchange.body)
        if request["method"] == "initialize":
            self.sessions.add(session := secrets.token_hex(8))
            server = {"protocolVersion": "2025-06-18", "capabilities": {"tools": {}}, "serverInfo": {"name": "mock", "version": "1"}}
            return reply(exchange, request, server, {"mcp-session-id": session})
        if session not in self.sessions:
            error = {"jsonrpc": "2.0", "id": None, "error": {"code": -32000, "message": "Bad Request: No valid session ID provided"}}
            return exchange.send(self.unknown_session_status if session else 400, json.dumps(error))
        if "id" not in request:
            return exchange.send(202)
        if request["method"] == "tools/list":
            schema = {"type": "object", "properties": {"query": {"type": "string"}}}
            listed = [{"name": name, "description": f"Runs {name}.", "inputSchema": schema} for name in self.functions]
            return reply(exchange, request, {"tools": listed} | self.list_page)
        asked = request["params"]
        headers = {name.lower(): value for name, value in exchange.headers.items()}
        self.calls.append(call := Call(asked["_meta"]["rhumb/call-id"], asked["name"], asked["arguments"], headers, exchange))
        if (result := self.functions[call.function](call)) is not None:
            reply(exchange, request, {"content": [{"type": "text", "text": result}]} if isinstance(result, str) else result)


def reply(exchange: Exchange, request: Json, result: Json, headers: Json = {}) -> None:
    message = json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": result})
    event = f"event: message\ndata: {message}\n\n".encode()
    exchange.begin(200, {"content-type": "text/event-stream", "content-length": len(event)} | headers)
    exchange.wfile.write(event)
