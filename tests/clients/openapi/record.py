"""Records the replies of two running vLLMs that call their models `m`: record.py CHAT-URL EMBEDDINGS-URL > vllm.json"""

import json
import sys
import urllib.request

CHAT, EMBEDDINGS = sys.argv[1:]
SCHEMA = {"type": "object", "properties": {"is_edge": {"type": "boolean"}}, "required": ["is_edge"], "additionalProperties": False}
TOOL = {"type": "function", "function": {"name": "note", "parameters": SCHEMA}}
HI = {"messages": [{"role": "user", "content": "What is Rhumb?"}], "max_tokens": 5, "temperature": 0}
# As an edge asks for a stream.
STREAM = {"stream": True, "stream_options": {"include_usage": True}, "return_token_ids": True}


def reply(url: str, path: str, body: dict) -> dict:
    request = urllib.request.Request(url + path, json.dumps({"model": "m"} | body).encode(), {"content-type": "application/json"})
    with urllib.request.urlopen(request) as answer:
        key = [path, "stream" in body, "tools" in body]
        return {"key": key, "type": answer.headers["content-type"], "body": answer.read().decode()}


replies = [reply(CHAT, path, body | stream) for stream in ({}, STREAM) for path, body in [
    ("/v1/completions", {"prompt": "Rhumb is", "max_tokens": 5, "temperature": 0}),
    ("/v1/chat/completions", HI),
    ("/v1/chat/completions", HI | {"tools": [TOOL], "tool_choice": TOOL, "max_tokens": 24}),
]]
replies.append(reply(EMBEDDINGS, "/v1/embeddings", {"input": "Hi"}))
with urllib.request.urlopen(f"{CHAT}/v1/models") as models:
    print(json.dumps({"models": models.read().decode(), "replies": replies}, indent=1))
