"""Clients of the three APIs. Each asks as the coding agents do, joins a stream as its SDK does, and sends the whole
conversation again with each turn."""

import contextlib
import http.client
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from harness import request

SYSTEM = "You are a navigator. " + "Keep the log, and mind the tide. " * 150
NAMESPACE, READ = "mcp__codex_apps__codex_document_control", "_get_document_tool_schemas"
SCHEMAS = {"Reads a file": {"type": "object", "properties": {"path": {"type": "string"}}, "required": ["path"]},
           "Tells the time": {"type": "object", "properties": {}}}
# The only tool of the cases that need no agent.
NOTE = {"type": "object", "properties": {"text": {"type": "string"}}, "required": ["text"]}
TOOLS = [{"type": "function", "function": {"name": "note", "parameters": NOTE}}]


class Call(NamedTuple):
    id: str
    name: str
    arguments: str


@dataclass
class Reply:
    status: int
    headers: dict[str, str]
    error: str | None = None
    # `stop` for every regular end, `length`, or the API's own word. None if there is no end.
    end: str | None = None
    thought: str = ""
    text: str = ""
    calls: list[Call] = field(default_factory=list)
    usage: tuple[int, int] | None = None
    is_resumed: bool = False

    def __repr__(self) -> str:
        return f"{self.status}, end {self.end}, error {self.error!r}, text {self.text!r}, calls {self.calls}"


class Client:
    """One conversation."""

    path: str
    # What it calls the tools in `SCHEMAS`.
    names: list[str]
    # The fields that ask for thinking.
    thinking: dict

    def __init__(self, address: str, key: str, model: str, stream: bool, limit: int = 32000) -> None:
        self.address, self.key, self.model, self.stream, self.limit = address, key, model, stream, limit
        self.history: list[dict] = []
        # An agent has a system prompt and tools, and asks for thinking.
        self.is_agent = True
        # A word, or a position in `names`.
        self.choice: str | int | None = None
        self.more: dict = {}
        self.on_event: Callable[[], object] = lambda: None

    def say(self, *texts: str) -> Reply:
        self.history += [{"role": "user", "content": text} for text in texts]
        return self.send()

    def send(self) -> Reply:
        body = {"model": self.model, "stream": self.stream} | self.body() | self.more
        body = {name: value for name, value in body.items() if value is not None}
        with request(self.address, self.path, body, key=self.key) as response:
            reply = Reply(response.status, {name.lower(): value for name, value in response.getheaders()})
            if response.status != 200:
                reply.error = response.read().decode()
            elif not self.stream:
                self.read(json.load(response), reply)
            else:
                self.join(self.events(response, reply), reply)
                reply.error = reply.error or (None if reply.end else "the stream has no end")
        if reply.error:
            reply.end = None
        return reply

    def events(self, response: http.client.HTTPResponse, reply: Reply) -> Iterator[dict]:
        for line in response:
            reply.is_resumed |= line.startswith(b": rhumb-resume")
            if line.startswith(b"data:"):
                self.on_event()
                yield {"done": True} if line[5:].strip() == b"[DONE]" else json.loads(line[5:])

    def tools(self) -> Iterator[tuple[str, str, dict]]:
        return ((name, *tool) for name, tool in zip(self.names, SCHEMAS.items(), strict=True))


class Chats(Client):
    """Chats reach their client as the server wrote them, so this one knows the dialects, as agents for many providers do."""

    path, names = "/v1/chat/completions", [f"{NAMESPACE}_{READ}"[:64], "now"]
    thinking = {"reasoning_effort": "high"}

    def body(self) -> dict:
        body = {"messages": self.history, "max_completion_tokens": self.limit,
                "stream_options": {"include_usage": True} if self.stream else None}
        choice = self.choice
        return body if not self.is_agent else body | self.thinking | {
            "messages": [{"role": "system", "content": SYSTEM}, *self.history],
            "tools": [{"type": "function", "function": {"name": name, "description": description, "parameters": schema}}
                      for name, description, schema in self.tools()],
            "tool_choice": {"type": "function", "function": {"name": self.names[choice]}} if isinstance(choice, int) else choice}

    def answer(self, results: dict[Call, str], *texts: str) -> Reply:
        self.history += [{"role": "tool", "tool_call_id": call.id, "content": result} for call, result in results.items()]
        return self.say(*texts)

    def join(self, events: Iterator[dict], reply: Reply) -> None:
        message, calls, end, usage, is_done = {"content": []}, {}, None, None, False
        for event in events:
            if "error" in event:
                reply.error = json.dumps(event["error"])
            is_done, usage = "done" in event, event.get("usage") or usage
            for choice in event.get("choices", []):
                delta, end, usage = choice["delta"], choice.get("finish_reason") or end, choice.get("usage") or usage
                message["content"] += parts(delta.get("content"))
                for name in ("reasoning", "reasoning_content"):
                    if delta.get(name):
                        message[name] = message.get(name, "") + delta[name]
                for piece in delta.get("tool_calls") or []:
                    call = calls.setdefault(piece.get("index", len(calls)), {"function": {"name": "", "arguments": ""}})
                    call |= {name: value for name, value in piece.items() if value and name not in ("index", "function")}
                    for name in ("name", "arguments"):
                        call["function"][name] += piece["function"].get(name) or ""
        message |= {"tool_calls": list(calls.values())} if calls else {}
        self.read({"choices": [{"message": message, "finish_reason": end if is_done else None}], "usage": usage}, reply)

    def read(self, whole: dict, reply: Reply) -> None:
        [choice], usage = whole["choices"], whole.get("usage")
        message, end = choice["message"], choice["finish_reason"]
        content = parts(message.get("content"))
        reply.end = "stop" if end in ("tool_calls", "eos_token") else end
        reply.text = "".join(part.get("text", "") for part in content)
        reply.thought = message.get("reasoning") or message.get("reasoning_content") or "".join(
            one["text"] for part in content for one in part.get("thinking", []))
        for call in message.get("tool_calls") or []:
            function = call["function"]
            if not isinstance(function["arguments"], str) or not function["arguments"]:
                function["arguments"] = json.dumps(function["arguments"] or {})
            reply.calls.append(Call(call["id"], function["name"], function["arguments"]))
        reply.usage = usage and (usage["prompt_tokens"], usage["total_tokens"] - usage["prompt_tokens"])
        self.history.append(message | {"role": "assistant", "content": reply.text or None})


class Responses(Client):
    """Like Codex."""

    path, names = "/v1/responses", [READ, "now"]
    thinking = {"reasoning": {"effort": "xhigh", "summary": "auto"}}
    # What Codex keeps of an item.
    KEPT = ("type", "role", "content", "summary", "encrypted_content", "call_id", "name", "namespace", "arguments")

    def body(self) -> dict:
        body = {"input": self.history, "max_output_tokens": self.limit, "store": False}
        read, now = ({"type": "function", "name": name, "description": description, "parameters": schema, "strict": False}
                     for name, description, schema in self.tools())
        choice = self.choice or "auto"
        return body if not self.is_agent else body | self.thinking | {
            "instructions": SYSTEM, "input": [{"role": "developer", "content": "The sandbox is read-only."}, *self.history],
            "tools": [{"type": "namespace", "name": NAMESPACE, "description": "Files", "tools": [read]}, now,
                      {"type": "web_search"}],
            "tool_choice": {"type": "function", "name": self.names[choice]} if isinstance(choice, int) else choice,
            "parallel_tool_calls": True, "text": {"verbosity": "low"},
            "include": ["reasoning.encrypted_content"], "prompt_cache_key": f"session-{id(self)}"}

    def answer(self, results: dict[Call, str], *texts: str) -> Reply:
        self.history += [{"type": "function_call_output", "call_id": call.id, "output": result}
                         for call, result in results.items()]
        return self.say(*texts)

    def join(self, events: Iterator[dict], reply: Reply) -> None:
        items, deltas = {}, {}
        for event in events:
            match event["type"].removeprefix("response."):
                case "output_text.delta" | "function_call_arguments.delta":
                    assert event["output_index"] not in items, "a delta follows the end of its item"
                    deltas[event["output_index"]] = deltas.get(event["output_index"], "") + event["delta"]
                case "output_item.done":
                    items[event["output_index"]] = event["item"]
                case "completed" | "incomplete":
                    output = event["response"]["output"]
                    assert [items.get(at) for at in range(len(output))] == output, "the items differ from the response"
                    for at, item in enumerate(output):
                        if item["type"] != "reasoning":
                            whole = item.get("arguments") or "".join(part["text"] for part in item.get("content", []))
                            assert deltas.get(at, "") == whole, f"the deltas {deltas.get(at)!r} differ from {item}"
                    self.read(event["response"], reply)
                case "failed":
                    reply.error = json.dumps(event["response"]["error"])
                case "error":
                    reply.error = json.dumps(event)

    def read(self, whole: dict, reply: Reply) -> None:
        reason = (whole.get("incomplete_details") or {}).get("reason") or whole["status"]
        reply.end = {"completed": "stop", "max_output_tokens": "length"}.get(reason, reason)
        reply.error = whole.get("error") and json.dumps(whole["error"])
        reply.usage = whole.get("usage") and (whole["usage"]["input_tokens"], whole["usage"]["output_tokens"])
        for item in whole["output"]:
            text = "".join(part["text"] for part in item.get("content") or item.get("summary") or [])
            if item["type"] == "function_call":
                assert item.get("namespace") == (NAMESPACE if item["name"] == READ else None), item
                reply.calls.append(Call(item["call_id"], item["name"], item["arguments"]))
            elif item["type"] == "reasoning":
                reply.thought += text
            else:
                reply.text += text
            self.history.append({name: item[name] for name in self.KEPT if name in item})


class Messages(Client):
    """Like Claude Code."""

    path, names = "/v1/messages", [f"{NAMESPACE}__{READ}", "now"]
    thinking = {"thinking": {"type": "adaptive"}, "output_config": {"effort": "high"}}
    KEPT = ("type", "text", "thinking", "signature", "data", "id", "name", "input")

    def body(self) -> dict:
        body = {"messages": self.history, "max_tokens": self.limit}
        choice = {"required": "any"}.get(self.choice, self.choice)
        return body if not self.is_agent else body | self.thinking | {
            "system": [{"type": "text", "text": SYSTEM, "cache_control": {"type": "ephemeral"}}],
            "tools": [{"name": name, "description": description, "input_schema": schema}
                      for name, description, schema in self.tools()],
            "tool_choice": choice and ({"type": "tool", "name": self.names[choice]} if isinstance(choice, int)
                                       else {"type": choice}),
            "metadata": {"user_id": "user-1"}}

    def answer(self, results: dict[Call, str], *texts: str) -> Reply:
        content = [{"type": "tool_result", "tool_use_id": call.id, "content": [{"type": "text", "text": result}]}
                   for call, result in results.items()]
        self.history.append({"role": "user", "content": content + [{"type": "text", "text": text} for text in texts]})
        return self.send()

    def join(self, events: Iterator[dict], reply: Reply) -> None:
        whole, inputs = {}, {}
        for event in events:
            match event["type"]:
                case "message_start":
                    whole = event["message"]
                case "content_block_start":
                    assert event["index"] == len(whole["content"]), "blocks are numbered in order"
                    whole["content"].append(event["content_block"])
                    inputs[event["index"]] = ""
                case "content_block_delta":
                    assert event["index"] in inputs, "a delta follows the end of its block"
                    block, name = whole["content"][event["index"]], event["delta"]["type"].removesuffix("_delta")
                    if name == "input_json":
                        inputs[event["index"]] += event["delta"]["partial_json"]
                    else:
                        # The SDKs join text and thoughts, but keep only the last signature.
                        block[name] = block.get(name, "") * (name != "signature") + event["delta"][name]
                case "content_block_stop":
                    if text := inputs.pop(event["index"]):
                        whole["content"][event["index"]]["input"] = text
                        with contextlib.suppress(ValueError):
                            whole["content"][event["index"]]["input"] = json.loads(text)
                case "message_delta":
                    whole |= event["delta"] | {"usage": whole["usage"] | event["usage"]}
                case "message_stop":
                    assert not inputs, "a block has no end"
                    self.read(whole, reply)
                case "error":
                    reply.error = json.dumps(event["error"])

    def read(self, whole: dict, reply: Reply) -> None:
        blocks, usage, reason = whole["content"], whole["usage"], whole["stop_reason"]
        reply.text, reply.thought = ("".join(block.get(name, "") for block in blocks) for name in ("text", "thinking"))
        reply.calls = [Call(block["id"], block["name"], json.dumps(block["input"])) for block in blocks if "input" in block]
        # An agent runs the calls only after `tool_use`.
        reply.end = {"tool_use" if reply.calls else "end_turn": "stop", "max_tokens": "length"}.get(reason, reason)
        reply.usage = (sum(usage.get(f"{kind}input_tokens") or 0 for kind in ("", "cache_read_", "cache_creation_")),
                       usage["output_tokens"])
        self.history.append({"role": "assistant", "content": [
            {name: block[name] for name in self.KEPT if name in block} for block in blocks]})


def parts(content: str | list | None) -> list[dict]:
    return [{"type": "text", "text": content}] if isinstance(content, str) else content or []


APIS = {"chats": Chats, "responses": Responses, "messages": Messages}
WAYS = {f"{name}, {'streamed' if stream else 'whole'}": (api, stream) for name, api in APIS.items() for stream in (False, True)}
