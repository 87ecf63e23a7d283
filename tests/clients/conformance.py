"""Checks answers, events and errors against OpenAI's own description of its API (openapi/README.md)."""

import json
import os
import urllib.error
import urllib.request
from pathlib import Path

import jsonschema
import puppet
from cases import case, equal, run_cases
from world import World

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
HERE = Path(__file__).parent / "openapi"
RECORDED = json.loads((HERE / "vllm.json").read_text())
# For each path, the schemas of a whole answer and of an event.
SCHEMAS = {
    "/chat/completions": ("CreateChatCompletionResponse", "CreateChatCompletionStreamResponse"),
    "/completions": ("CreateCompletionResponse", "CreateCompletionResponse"),
    "/responses": ("Response", "ResponseStreamEvent"),
    "/embeddings": ("CreateEmbeddingResponse", None),
    "/models": ("ListModelsResponse", None),
    f"/models/{WORLD.model}": ("Model", None),
}
HI = [{"role": "user", "content": "What is Rhumb?"}]


def as_json_schema(node: object) -> object:
    """The description still has `nullable` of OpenAPI 3.0, and alternatives that overlap."""
    if isinstance(node, list):
        return [as_json_schema(item) for item in node]
    if not isinstance(node, dict):
        return node
    schema = {"anyOf" if key == "oneOf" else key: as_json_schema(value) for key, value in node.items()}
    return {"anyOf": [schema, {"type": "null"}]} if schema.get("nullable") is True else schema


COMPONENTS = as_json_schema(json.loads((HERE / "openai.json").read_text())["components"])
# The description lets these be absent but not null. SDKs read both alike.
MAY_BE_NULL = {
    # As in OpenAI's own answers, until they are known.
    "usage", "finish_reason", "user",
    # As vLLM writes them. The edge passes its answers on.
    "annotations", "function_call", "prompt_tokens_details", "completion_tokens_details",
}


def validate(value: dict, name: str) -> None:
    schemas = COMPONENTS["schemas"]
    if name == "ResponseStreamEvent":
        # Errors of the one alternative that is meant are easier to read than those of fifty.
        names = [one["$ref"].rsplit("/", 1)[1] for one in schemas[name]["anyOf"]]
        [name] = [one for one in names if schemas[one]["properties"]["type"]["enum"] == [value["type"]]]
    validator = jsonschema.Draft202012Validator({"$ref": f"#/components/schemas/{name}", "components": COMPONENTS})
    errors = validator.iter_errors(value)
    error = jsonschema.exceptions.best_match(
        error for error in errors if error.instance is not None or error.path[-1] not in MAY_BE_NULL)
    assert not error, f"{name} at {error.json_path}: {error.message[:300]}"


def check(path: str, body: dict | None = None, status: int = 200) -> set[str]:
    """Returns the types of the events."""
    headers = {"authorization": f"Bearer {WORLD.key}", "content-type": "application/json"}
    request = urllib.request.Request(WORLD.endpoint + path, body and json.dumps(body).encode(), headers)
    try:
        answer = urllib.request.urlopen(request, timeout=60)
    except urllib.error.HTTPError as error:
        answer = error
    text = answer.read().decode()
    assert answer.status == status, text
    if answer.headers["content-type"] != "text/event-stream":
        validate(json.loads(text), SCHEMAS[path][0] if status == 200 else "ErrorResponse")
        return set()
    events = [json.loads(line[6:]) for line in text.splitlines() if line.startswith("data: {")]
    assert events, text
    for event in events:
        validate(event, SCHEMAS[path][1])
    return {event.get("type") for event in events}


def check_both(path: str, body: dict) -> set[str]:
    usage = {} if path == "/responses" else {"stream_options": {"include_usage": True}}
    return check(path, body) | check(path, body | {"stream": True} | usage)


@case
def answers_of_the_built_in_engine_are_as_described() -> None:
    model = {"model": WORLD.model, "temperature": 0}
    for more in ({}, {"logprobs": True, "top_logprobs": 2}):
        check_both("/chat/completions", model | {"messages": HI, "max_tokens": 4} | more)
    for more in ({}, {"logprobs": 2}):
        check_both("/completions", model | {"prompt": "Rhumb is", "max_tokens": 4} | more)
    for more in ({}, {"top_logprobs": 2}):
        assert "response.incomplete" in check_both("/responses", model | {"input": HI, "max_output_tokens": 4} | more)
    check("/models")
    check(f"/models/{WORLD.model}")


@case
def errors_are_as_described() -> None:
    for path, body, status in [
        ("/chat/completions", {"model": "none", "messages": HI}, 404),
        ("/chat/completions", {"model": WORLD.model, "messages": HI, "max_tokens": 10**6}, 400),
        ("/chat/completions", {"model": puppet.MODEL, "messages": [{"role": "user", "content": "TOO LONG"}]}, 400),
        ("/completions", {"model": puppet.MODEL, "prompt": "Hi"}, 404),
        ("/responses", {"model": WORLD.model, "input": "Hi", "previous_response_id": "resp_0"}, 400),
        ("/embeddings", {"input": "Hi"}, 400),
    ]:
        check(path, body, status)


@case
def thoughts_and_all_kinds_of_calls_are_as_described() -> None:
    function = {"type": "function", "name": "log", "parameters": {}, "strict": False}
    tools = [{"type": "namespace", "name": "git", "description": "", "tools": [function]}, {"type": "custom", "name": "patch"}]
    asked = {"model": puppet.MODEL, "tools": tools, "reasoning": {"effort": "low"}}
    events = check_both("/responses", asked | {"input": "CALL git__log {}"})
    events |= check_both("/responses", asked | {"input": 'CALL patch {"input": "+x"}'})
    kinds = ["reasoning_text", "function_call_arguments", "custom_tool_call_input"]
    equal({f"response.{kind}.{step}" for kind in kinds for step in ("delta", "done")} - events, set())
    built_in = [{"type": "shell"}, {"type": "local_shell"}, {"type": "apply_patch"}, {"type": "tool_search", "execution": "client"}]
    for tool in built_in:
        check_both("/responses", asked | {"tools": [tool], "input": f"CALL {tool['type']} {{}}", "include": ["reasoning.encrypted_content"]})
    check_both("/responses", asked | {"input": [*HI, {"type": "compaction_trigger"}]})


@case
def hosted_tools_are_as_described() -> None:
    asked = {"model": puppet.MODEL, "tools": [{"type": "web_search"}, {"type": "mcp", "server_label": "counter", "require_approval": "never"}]}
    events = set()
    for call in ['web_search {"query": "edges"}', "web_search {}", "counter__count {}", 'counter__count {"a" 1}']:
        events |= check_both("/responses", asked | {"input": f"CALL {call}", "include": ["reasoning.encrypted_content"]})
    steps = ["web_search_call.searching", "web_search_call.completed", "mcp_list_tools.completed", "mcp_call_arguments.done", "mcp_call.completed", "mcp_call.failed"]
    equal({f"response.{step}" for step in steps} - events, set())


class Recording(puppet.Handler):
    """Answers as a vLLM once did."""

    def do_GET(self) -> None:
        self.send(200, RECORDED["models"].encode())

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        key = [self.path, bool(request.get("stream")), "tools" in request]
        self.send(200, *next((one["body"].encode(), one["type"]) for one in RECORDED["replies"] if one["key"] == key))


@case
def answers_recorded_from_vllm_are_as_described() -> None:
    puppet.attach(WORLD, Recording)
    function = {"name": "note", "parameters": {"type": "object"}, "strict": False}
    check_both("/completions", {"model": "m", "prompt": "Rhumb is"})
    check_both("/chat/completions", {"model": "m", "messages": HI})
    check_both("/chat/completions", {"model": "m", "messages": HI, "tools": [{"type": "function", "function": function}]})
    assert "response.output_text.delta" in check_both("/responses", {"model": "m", "input": HI})
    called = check_both("/responses", {"model": "m", "input": HI, "tools": [{"type": "function"} | function]})
    assert "response.function_call_arguments.done" in called
    check("/embeddings", {"model": "m", "input": "Hi"})


run_cases()
