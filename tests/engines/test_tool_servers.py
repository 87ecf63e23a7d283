"""Hosted tools with real MCP servers: with and without sessions, in Python and in TypeScript."""

import json

import cache
from harness import tools
from harness.agent_model import plan
from harness.issuer import Issuer
from harness.servers import Server

from .hosted_tools import SEARCH, Customer, add_model, items, mcp, said, start_server, start_workbench

# These servers would listen on all interfaces.
ON_LOOPBACK = """const {prototype} = require("net").Server, {listen} = prototype;
prototype.listen = function (port, ...rest) { return listen.call(this, port, "127.0.0.1", rest.find(it => it instanceof Function)) };"""


def start_with_node(sandbox, program, *arguments, port_variable, **env):
    (preload := sandbox.directory / "loopback.cjs").write_text(ON_LOOPBACK)
    return start_server(sandbox, [cache.node(), "--require", preload, tools.mcp_servers() / program, *arguments], port_variable, **env)


def test_no_tenant_or_subject_recalls_what_another_has_remembered(sandbox):
    add_model(sandbox)
    sandbox.run("tool", "create", "memory", "--url", f"http://{start_workbench(sandbox)}/mcp", "--calls", "remember,recall")
    issuer = sandbox.enter_context(Issuer())
    first, second = (Customer(sandbox, "--tools", "memory") for _ in range(2))
    issuer.admit(sandbox, first.name)
    keys = {"first": first.key, "second": second.key, "ann": issuer.token(sub="ann"), "bob": issuer.token(sub="bob")}

    def call(key, function, **arguments):
        first.key = key
        return said(first.respond(plan([(function, arguments)]), mcp("memory")))

    assert [call(key, "remember", text=name) for name, key in keys.items()] == ["Results: Saved."] * 4
    assert [call(key, "recall") for key in keys.values()] == [f"Results: {name}" for name in keys]
    assert "The tool failed" in call(keys["ann"], "remember", words=1)

    sandbox.run("key", "revoke", second.key.split("_")[1])
    sandbox.run("tenant", "delete", second.name, "--yes")
    assert call(sandbox.tenant("--tools", "memory", name=second.name).key, "recall") == "Results: "


def test_the_manuals_server_runs_code_and_keeps_it_in(sandbox):
    add_model(sandbox)
    sandbox.run("tool", "create", "python", "--url", f"http://{start_workbench(sandbox)}/mcp", "--calls", "run_python")
    (file := sandbox.directory / "private").write_text("do not read")
    programs = {"sum(range(101))": "5050", f"open({str(file)!r}).read()": "Error", "import socket": "Error",
                "while True: pass": "TimeoutError", "'x' * 10**9": "MemoryError"}
    response = Customer(sandbox, "--tools", "python").respond(plan([("run_python", {"code": code}) for code in programs]), mcp("python"))
    for words, call in zip(programs.values(), items(response), strict=True):
        assert words in call["output"] and "do not read" not in call["output"], call


def test_an_argument_that_a_server_also_wants_as_a_header_arrives_once(sandbox):
    source = """if True:
        import itertools, os, typing, pydantic, mcp.server.mcpserver
        server, numbers = mcp.server.mcpserver.MCPServer("s"), itertools.count(1)
        @server.tool()
        def note(query: typing.Annotated[str, pydantic.Field(json_schema_extra={"x-mcp-header": "Query"})]) -> str:
            return f"{query} {next(numbers)}"
        server.run("streamable-http", port=int(os.environ["PORT"]))"""
    add_model(sandbox)
    sandbox.run("tool", "create", "notes", "--url", f"http://{start_workbench(sandbox, source)}/mcp", "--calls", "note")
    assert said(Customer(sandbox, "--tools", "notes").respond(plan([("note", {"query": "noon"})]), mcp("notes"))) == "Results: noon 1"


def test_the_reference_server_and_a_search_work(sandbox):
    add_model(sandbox)
    page = {"title": "Tides", "url": "https://example.org/tides", "content": "High water is at noon.", "score": 1}
    searxng = sandbox.enter_context(Server(lambda it: it.send(200, json.dumps({"query": "tides", "results": [page]}))))
    everything = start_with_node(sandbox, "mcp-server-everything", "streamableHttp", port_variable="PORT")
    search = start_with_node(sandbox, "mcp-searxng", port_variable="MCP_HTTP_PORT", SEARXNG_URL=f"http://{searxng.address}")
    calls = "echo,get-sum,get-tiny-image,get-structured-content,trigger-long-running-operation"
    sandbox.run("tool", "create", "all", "--url", f"http://{everything}/mcp", "--calls", calls)
    sandbox.run("tool", "create", "web", "--url", f"http://{search}/mcp", "--calls", "searxng_web_search", "--serves", "web_search")
    assert "web_url_read" in sandbox.run("tool", "test", "web")
    asked = [(("echo", {"message": "東京"}), "東京"), (("get-sum", {"a": 2, "b": 3}), "is 5"), (("get-sum", {"a": "x"}), "The tool failed"),
             (("get-tiny-image", {}), "[An image is left out.]"), (("get-structured-content", {"location": "Chicago"}), "temperature"),
             (("trigger-long-running-operation", {"duration": 1, "steps": 2}), "completed"), (("web_search", {"query": "tides"}), "High water")]
    response = Customer(sandbox, "--tools", "all,web").respond(plan([call for call, _ in asked]), mcp("all"), SEARCH)
    for (_, words), result in zip(asked, said(response).split(" | "), strict=True):
        assert words in result
    assert items(response, "web_search_call")[0]["action"]["sources"] == [{"type": "url", "url": page["url"]}]
