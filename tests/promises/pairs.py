"""Servers that need a second one for a response: because they fail, break off, or only compute prompts."""

import json
import zlib

from harness.batches import CHAT
from harness.servers import Exchange, Server
from harness.web import Json

from .server import REPLY, USAGE, response_to

# Every server responds to a request with this word. The probes of an edge have it too.
HEALTHY = "Hello"
# A stream breaks inside the reply, so that a guard finds it only if it looks across the break.
FIRST_TOKENS = [REPLY[:5], REPLY[5:8]]
LAST_TOKEN = REPLY[8:]


class Vllm(Server):
    """A vLLM that only chats. Servers that stand for one region share `bodies`."""

    def __init__(self, bodies: list[bytes]) -> None:
        self.bodies = bodies
        super().__init__(self.play)

    def play(self, exchange: Exchange) -> None:
        if exchange.command == "POST":
            self.bodies.append(exchange.body)
            request = json.loads(exchange.body)
            if HEALTHY.encode() in exchange.body:
                exchange.send(200, json.dumps(response_to("POST", exchange.path, request)))
            else:
                self.generate(exchange, request)
        elif exchange.path == "/v1/models":
            exchange.send(200, json.dumps({"data": [{"id": "m", "owned_by": "vllm", "root": "weights", "max_model_len": 4096}]}))
        else:
            exchange.send(404, "{}")

    def generate(self, exchange: Exchange, request: Json) -> None:
        response = response_to("POST", CHAT, request)
        assert response
        if request.get("kv_transfer_params", {}).get("do_remote_decode"):
            response["kv_transfer_params"] = {"do_remote_prefill": True, "remote_host": "127.0.0.1", "remote_port": self.server_port}
        exchange.send(200, json.dumps(response))


class Failing(Vllm):
    """Closes the connection without a response."""

    def generate(self, exchange: Exchange, request: Json) -> None:
        pass


class Breaking(Vllm):
    """Breaks off each stream of a chat, and finishes those of other servers from their token ids."""

    def __init__(self, bodies: list[bytes], chats: dict[int, bytes]) -> None:
        """All that resume each other share `chats`, which stands for their tokenizer: the request behind each id."""
        self.chats = chats
        self.broken: set[int] = set()
        super().__init__(bodies)

    def generate(self, exchange: Exchange, request: Json) -> None:
        if "messages" in request:
            token = zlib.crc32(exchange.body) >> 8
            self.chats[token] = exchange.body
            self.broken.add(token)
            first = {"choices": [{"index": 0, "delta": {"role": "assistant", "content": ""}}], "prompt_token_ids": [token] * USAGE["prompt_tokens"]}
            chunks = [first, *({"choices": [{"index": 0, "delta": {"content": text}, "token_ids": [1]}]} for text in FIRST_TOKENS)]
            end = ""
        elif request["prompt"][0] in self.broken:
            return
        else:
            prompt = request["prompt"]
            self.bodies.append(self.chats[prompt[0]])
            last = {"index": 0, "text": LAST_TOKEN, "token_ids": [1], "prompt_token_ids": prompt, "finish_reason": "stop"}
            usage = {"prompt_tokens": len(prompt), "completion_tokens": 1, "total_tokens": len(prompt) + 1}
            chunks = [{"choices": [last]}, {"choices": [], "usage": usage}]
            end = "data: [DONE]\n\n"
        names = {"id": "r", "created": 1, "model": "m", "system_fingerprint": "same"}
        exchange.send(200, "".join(f"data: {json.dumps(names | chunk)}\n\n" for chunk in chunks) + end, "text/event-stream")
