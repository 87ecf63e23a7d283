"""A server whose model makes the calls that its prompt plans, because no model that runs here chooses tools reliably.

Without a plan, it searches files for the prompt if it can. After its plan, or when it may not call, it repeats the last results.
It rejects chats whose calls and results do not pair up. As a program, it takes a port and the seconds between two chunks.
"""

import itertools
import json
import sys
import threading
import time
from collections.abc import Iterator

from .servers import Exchange, Server
from .web import Json

MARK = "PLAN "
# Of each round.
OUTPUT_TOKENS = 3


def plan(*rounds: list[tuple[str, object]]) -> str:
    """A prompt. Each round has calls: the end of a function's name, and its arguments as JSON or as text."""
    return MARK + json.dumps(rounds)


def text_of(message: Json) -> str:
    content = message.get("content") or ""
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content)


def mistake_in(messages: list[Json]) -> str | None:
    for at, message in enumerate(messages):
        results = itertools.takewhile(lambda one: one["role"] == "tool", messages[at + 1:])
        if message["role"] != "tool" and [call["id"] for call in message.get("tool_calls") or []] != [it["tool_call_id"] for it in results]:
            return "An assistant message with 'tool_calls' must be followed by tool messages responding to each 'tool_call_id'."
    return None


def turn(chat: Json) -> Json:
    messages = chat["messages"]
    asked = max(at for at, message in enumerate(messages) if message["role"] == "user")
    number = sum(message["role"] == "assistant" for message in messages[asked:])
    rounds = json.JSONDecoder().raw_decode(text_of(messages[asked]).partition(MARK)[2] or "[]")[0]
    names = [tool["function"]["name"] for tool in chat.get("tools", [])]
    if not rounds and names == ["file_search"]:
        rounds = [[("file_search", {"query": text_of(messages[asked])})]]
    if number >= len(rounds) or not names or chat.get("tool_choice") == "none":
        results = [*itertools.takewhile(lambda one: one["role"] == "tool", reversed(messages))]
        return {"content": "Results: " + " | ".join(map(text_of, reversed(results)))}
    functions = [{"name": next((name for name in names if name.endswith(end)), end), "arguments": it if isinstance(it, str) else json.dumps(it)}
                 for end, it in rounds[number]]
    # Like Kimi, it numbers its calls again in each round.
    return {"tool_calls": [{"index": at, "id": f"call_{at}", "type": "function", "function": it} for at, it in enumerate(functions)]}


def deltas(message: Json) -> Iterator[Json]:
    yield {"role": "assistant"}
    if text := message.get("content"):
        yield from ({"content": piece} for piece in (text[:4], text[4:]))
    for call in message.get("tool_calls", []):
        name, arguments = call["function"]["name"], call["function"]["arguments"]
        yield {"tool_calls": [call | {"function": {"name": name, "arguments": arguments[:3]}}]}
        yield {"tool_calls": [{"index": call["index"], "function": {"arguments": arguments[3:]}}]}


class AgentModel(Server):
    def __init__(self, step: float = 0, port: int = 0) -> None:
        self.step = step
        self.chats: list[Json] = []
        self.context_bytes = 1 << 20
        self.obeys_tool_choice = True
        super().__init__(self.play, port)

    def play(self, exchange: Exchange) -> None:
        if exchange.path != "/v1/chat/completions":
            return exchange.send(200 if exchange.path == "/v1/models" else 404, json.dumps({"data": [{"id": "m", "owned_by": "acme"}]}))
        chat = json.loads(exchange.body)
        # The edge's own requests have no id.
        self.chats += [chat] * ("x-request-id" in exchange.headers)
        too_long = len(exchange.body) > self.context_bytes and "This model's maximum context length is 8192 tokens."
        if mistake := too_long or mistake_in(chat["messages"]):
            return exchange.send(400, json.dumps({"error": {"message": mistake, "type": "BadRequestError", "code": 400}}))
        message, prompt_tokens = turn(chat if self.obeys_tool_choice else chat | {"tool_choice": "auto"}), 10 * len(chat["messages"])
        tokens = min(OUTPUT_TOKENS, chat.get("max_tokens") or chat.get("max_completion_tokens") or OUTPUT_TOKENS)
        end = {"index": 0, "finish_reason": "length" if tokens < OUTPUT_TOKENS else "tool_calls" if "tool_calls" in message else "stop"}
        usage = {"usage": {"prompt_tokens": prompt_tokens, "completion_tokens": tokens, "total_tokens": prompt_tokens + tokens}}
        if not chat.get("stream"):
            return exchange.send(200, json.dumps({"choices": [end | {"message": {"role": "assistant"} | message}]} | usage))
        choices = [*({"index": 0, "delta": delta} for delta in deltas(message)), end | {"delta": {}}]
        chunks = [*({"choices": [choice]} for choice in choices), {"choices": []} | usage]
        events = [f"data: {data}\n\n".encode() for data in [*map(json.dumps, chunks), "[DONE]"]]
        exchange.begin(200, {"content-type": "text/event-stream", "content-length": sum(map(len, events))})
        for event in events:
            if self.step:
                time.sleep(self.step)
            exchange.wfile.write(event)


if __name__ == "__main__":
    AgentModel(float(sys.argv[2]), int(sys.argv[1]))
    threading.Event().wait()
