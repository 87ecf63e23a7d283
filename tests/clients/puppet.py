"""A server whose model does what the prompt says, because no model that runs here calls tools reliably.

It rejects what vLLM, OpenAI or the chat templates of Qwen and Gemma reject. `CALL name {…}` in the last message of the user
makes it call that tool, and it then repeats the result. Otherwise it says how many messages it has got.
"""

import itertools
import json
import re
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from world import World, eventually

MODEL = "puppet"
THOUGHTS = "Let me think."


def text_of(message: dict) -> str:
    content = message.get("content") or ""
    return content if isinstance(content, str) else "".join(part.get("text", "") for part in content)


def refusal(chat: dict) -> str | None:
    roles = [message["role"] for message in chat["messages"]]
    if not set(roles) <= {"system", "user", "assistant", "tool"}:
        return "Unexpected message role."
    if "system" in roles[1:]:
        return "System message must be at the beginning."
    if any(role == after != "tool" for role, after in itertools.pairwise(roles)):
        return "Conversation roles must alternate user/assistant/user/assistant/..."
    for at, message in enumerate(chat["messages"]):
        results = itertools.takewhile(lambda one: one["role"] == "tool", chat["messages"][at + 1:])
        ids = [call["id"] for call in message.get("tool_calls") or []]
        if message["role"] != "tool" and sorted(ids) != sorted(result["tool_call_id"] for result in results):
            return "An assistant message with 'tool_calls' must be followed by tool messages responding to each 'tool_call_id'."
    if chat.get("tool_choice", "none") != "none" and not chat.get("tools"):
        return "When using `tool_choice`, `tools` must be set."
    if any(tool["type"] != "function" for tool in chat.get("tools", [])):
        return "Input should be 'function'"
    if any(not re.fullmatch(r"[a-zA-Z0-9_-]{1,64}", tool["function"]["name"]) for tool in chat.get("tools", [])):
        return "Invalid 'tools[0].function.name': string does not match pattern."
    if "TOO LONG" in text_of(chat["messages"][-1]):
        return "request (9000 tokens) exceeds the available context size (8192 tokens), try increasing it"
    return None


def deltas(chat: dict) -> Iterator[dict]:
    messages = chat["messages"]
    turn = messages[max((at + 1 for at, one in enumerate(messages) if one["role"] == "assistant"), default=0):]
    asked = "\n".join(text_of(message) for message in turn if message["role"] == "user")
    results = [text_of(message) for message in turn if message["role"] == "tool"]
    for _ in range(30 if "THINK LONG" in asked else 0):
        time.sleep(0.1)
        yield {"reasoning": "."}
    if chat.get("reasoning_effort", "none") != "none":
        yield {"reasoning": THOUGHTS}
    offered = [tool["function"]["name"] for tool in chat.get("tools", [])]
    if results:
        yield from ({"content": piece} for piece in ["The tool said: ", " ".join(results)])
    elif (call := re.search(r"CALL (\S+) (\{.*\})", asked)) and call[1] in offered:
        yield {"tool_calls": [{"index": 0, "id": "call_1", "type": "function", "function": {"name": call[1], "arguments": ""}}]}
        yield from ({"tool_calls": [{"index": 0, "function": {"arguments": piece}}]} for piece in [call[2][:5], call[2][5:]])
    else:
        parts = [part["type"] for one in messages if isinstance(one["content"], list) for part in one["content"]]
        yield from ({"content": piece} for piece in [str(len(messages)), " messages"])
        yield from ({"content": f", {part}"} for part in parts if part != "text")


class Handler(BaseHTTPRequestHandler):
    model = MODEL
    refusal = staticmethod(refusal)
    deltas = staticmethod(deltas)

    def log_message(self, *_: object) -> None:
        pass

    def send(self, status: int, body: dict | bytes, kind: str = "application/json") -> None:
        self.send_response(status)
        self.send_header("content-type", kind)
        self.end_headers()
        self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())

    def do_GET(self) -> None:
        self.send(200, {"data": [{"id": self.model}]})

    def do_POST(self) -> None:
        chat = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path != "/v1/chat/completions":
            return self.send(404, {"detail": "Not Found"})
        if message := self.refusal(chat):
            return self.send(400, {"error": {"message": message, "type": "BadRequestError", "code": 400}})
        head = {"id": "chatcmpl-1", "created": 1, "model": self.model, "object": "chat.completion.chunk"}
        usage = {"usage": {"prompt_tokens": 10, "completion_tokens": 2, "total_tokens": 12}}
        whole: dict = {"role": "assistant", "content": None, "refusal": None}

        def event(choice: dict | None, **more: object) -> None:
            if chat.get("stream"):
                choices = [{"index": 0, "delta": {}, "finish_reason": None} | choice] if choice else []
                self.wfile.write(f"data: {json.dumps(head | {'choices': choices} | more)}\n\n".encode())

        if chat.get("stream"):
            self.send(200, b"", "text/event-stream")
        event({"delta": {"role": "assistant"}})
        for delta in self.deltas(chat):
            event({"delta": delta})
            for field in delta.keys() & {"content", "reasoning"}:
                whole[field] = (whole.get(field) or "") + delta[field]
            for call in delta.get("tool_calls", []):
                first = whole.setdefault("tool_calls", [call | {"function": {"name": "", "arguments": ""}}])[0]["function"]
                for field, piece in call.get("function", {}).items():
                    first[field] += piece
        end = {"index": 0, "logprobs": None, "finish_reason": "tool_calls" if "tool_calls" in whole else "stop"}
        if not chat.get("stream"):
            return self.send(200, head | usage | {"object": "chat.completion", "choices": [end | {"message": whole}]})
        event(end)
        if chat.get("stream_options", {}).get("include_usage"):
            event(None, **usage)
        self.wfile.write(b"data: [DONE]\n\n")


def attach(world: World, handler: type[Handler] = Handler) -> None:
    """Serves until the process ends."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    node = json.loads(world.rhumb("node", "add", f"http://127.0.0.1:{server.server_port}/v1", "--json"))["node"]
    states = lambda: {server["name"]: server["state"] for server in world.status()["servers"]}
    eventually("the server is in use", lambda: states()[node] == "serving", 30)


def prepare(world: World) -> None:
    """Makes the sandbox's tenant one that keeps responses, and knows the model by a name of Anthropic too."""
    attach(world)
    world.rhumb("tenant", "set", "default", "--keep-responses", "1h", "--alias", f"claude-sonnet-4-5={MODEL}")
