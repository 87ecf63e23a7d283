"""Imitates what vLLM 0.32 sends, without a model: `python3 imitation.py serve --port PORT`.

The next token follows from the tokens before it, so two imitations agree, unless their `rounding` differs. It has the
habits that make resumes hard: characters of several tokens, text that is held back for stop strings, a prompt that is
repeated if it ends inside a character, and seeds, penalties and parsers that start again with each request.
It can hand a prompt to another one, also as SGLang does, and load adapters, each of which changes its tokens.
On SIGTERM it ends all requests, and new ones too, with `finish_reason: "abort"` and `[DONE]`, and exits a moment later.

With `-m sglang.launch_server` in place of `serve`, or `owned_by` set to `sglang`, it differs where SGLang 1.0.1 does: in
names of models, metrics, errors and adapters, and in how it crashes and stops.

`POST /control` changes any of `Settings`, and returns the requests since its last call.
"""

import argparse
import asyncio
import atexit
import codecs
import contextlib
import functools
import json
import os
import random
import re
import signal
import sys
import time
import zlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

# Other suites copy this file to their hosts, so it imports nothing of the harness.
Json = dict[str, Any]
WORDS = [" north", " by", " east", " the", " ship", " holds", " her", " course", ",", ' "aye"', "\n", " tide"]
# Those of Qwen3 and Hermes. The one that ends a turn has no text.
MARKERS = ["<think>", "</think>", "<tool_call>", "</tool_call>", ""]
# A call is these, with the tool's name after the first and a string after the second.
CALL_PARTS = ['{"name": "', '", "arguments": {"text": "', '"}}']
# Ids below 256 are bytes.
VOCABULARY = [bytes([byte]) for byte in range(256)] + [text.encode() for text in [*WORDS, *MARKERS, *CALL_PARTS]]
THINK, END_THINK, CALL, END_CALL, END, BEFORE_NAME, BEFORE_STRING, AFTER_STRING = range(256 + len(WORDS), len(VOCABULARY))
COMPASS = list("🧭".encode())
PROSE = [COMPASS[0], *range(256, THINK)]
# An escape is two tokens.
BACKSLASH, ESCAPED = ord("\\"), list(b'"n')
IN_STRING = [BACKSLASH, *(token for token in PROSE if not set(VOCABULARY[token]) & set(b'"\n'))]
CONTEXT = 1024
# It encloses the call of a script in a prompt.
DICTATION = "\x02"
# That of the built-in model, so that the same adapters fit the imitation and real engines.
HIDDEN_SIZE = 192
FAKE_GPU_MIB = 81559


@dataclass
class Settings:
    name: str = "m"
    root: str = "example/weights"
    owned_by: str = "vllm"
    fingerprint: str = "vllm-0.32.0-00000000"
    key: str | None = None
    step: float = 0.001
    # The seconds that each other running request adds to a step.
    slows_by: float = 0
    # Tokens in each chunk.
    group: int = 1
    # Servers with different values compute different numbers, as GPUs do. Then no seed or temperature makes them agree.
    rounding: int = 0
    # It thinks, writes, and calls the request's first tool once or twice. Its parsers find those parts by their markers.
    has_parsers: bool = False
    # With those, what it calls in each turn of a conversation: the tool, its arguments, and the number of tokens after which
    # the server crashes that begins the turn. Later turns have only thoughts and text.
    script: list[tuple[str, Json, int]] | None = None
    # It takes the ids of a chat's prompt from `kv_transfer_params`. Older releases ignore them.
    continues_chats: bool = True
    # Its parser sees from those ids whether the thoughts go on. Some take all for content that does not follow a marker.
    parses_prompt: bool = True
    # As with `--enable-scale-out`.
    derenders: bool = False
    context: int = CONTEXT
    # What its template writes before and after the messages of a chat.
    template: tuple[str, str] = ("", "")
    # Its `/tokenize` does not know an option of the template, and so ends the prompt differently.
    misses_options: bool = False
    hangs: bool = False
    reports_usage: bool = True
    # It refuses fields that old versions do not know.
    is_old: bool = False
    # Requests that run at once. Others wait in the order of their arrival, and all stop when their client leaves.
    slots: int | None = None
    # Requests of other clients in its queue.
    waiting: int = 0
    # Status and message for all requests, for all but the list of models, or for that list.
    error: tuple[int, str] | None = None
    request_error: tuple[int, str] | None = None
    list_error: tuple[int, str] | None = None
    retry_after: int | None = None
    # A gateway in front of the engine takes this many seconds to send `request_error`.
    refuses_after: float | None = None
    # A text and how often it is repeated, instead of the metrics.
    metrics: tuple[str, int] | None = None
    # Added to the ids that it reports.
    id_offset: int = 0
    # It crashes when a prompt contains this text, after this number of tokens.
    dies_of: tuple[str, int] | None = None
    # The text of each chat that is not streamed.
    says: str | None = None
    # Seconds for each token of a prompt, in which no stream goes on. If it is set, four bytes of a prompt are a token.
    prefill: float | None = None
    # Seconds for which it remembers how a prompt began. If it is set, it reports cached tokens.
    remembers: float | None = None
    # It has vLLM's connector, or this role of SGLang.
    transfers: bool = False
    mode: str | None = None
    # After a failed transfer, as with `kv_load_failure_policy`.
    recomputes: bool = False
    # What it returns instead of its `kv_transfer_params`.
    hands_over: object = None
    # `work`, `fail` or `hang`; for vLLM also `errno`.
    adapter_loads: str = "work"
    # For vLLM: the time of each load, which goes on if its caller leaves.
    adapter_load_seconds: float = 0
    # Prompts of more tokens get 500.
    fails_over: int | None = None
    # Requests with this field get 400.
    rejects_field: str = ""
    fails_transfers: bool = False


def decode(ids: list[int]) -> str:
    return b"".join(VOCABULARY[token] for token in ids).decode(errors="replace")


def scripted_turn(request: Json, settings: Settings) -> tuple[str, Json, int] | None:
    number = sum(message["role"] == "assistant" for message in request.get("messages", []))
    return next(iter((settings.script or [])[number:]), None) if request.get("tools") else None


def rendered(request: Json, settings: Settings) -> list[int]:
    """The ids of its prompt."""
    text = json.dumps(request["messages"]) if "messages" in request else request["prompt"]
    if not isinstance(text, str):
        return list(text)
    text = f"{zlib.crc32(text.encode()):08x}".rjust(0 if settings.prefill is None else len(text) // 4)
    if turn := scripted_turn(request, settings):
        text += f"{DICTATION}{json.dumps({'name': turn[0], 'arguments': turn[1]})}{DICTATION}"
    elif settings.has_parsers and request.get("tools") and settings.script is None:
        text += f"({request['tools'][0]['function']['name']})"
    return list(text.join(settings.template).encode())


def next_in_turn(ids: list[int]) -> list[int]:
    """The tokens that may follow in a turn with thoughts, text and calls. Its prompt names the tool in parentheses."""
    if ids[-1] in COMPASS[:-1]:
        return [COMPASS[COMPASS.index(ids[-1]) + 1]]
    name = ids[ids.index(ord("(")) + 1:ids.index(ord(")"))] if ord("(") in ids else []
    first, *last = [at for at, token in enumerate(ids) if token == ord(DICTATION)] or [0]
    dictated = ids[first + 1:last[0]] if last else []
    marks = [at for at, token in enumerate(ids) if token >= THINK]
    if not marks:
        return [THINK]
    mark, after = ids[marks[-1]], ids[marks[-1] + 1:]

    def part(inside: list[int], end: int) -> list[int]:
        return inside if len(after) < 3 else [*inside, end] if len(after) < 8 else [end]

    if mark == THINK:
        return part(PROSE, END_THINK)
    if mark == END_THINK:
        return part(PROSE, CALL if name or dictated else END)
    if dictated:
        return [[*dictated, END_CALL][len(after)]] if mark == CALL else [END]
    if mark == CALL:
        return [BEFORE_NAME]
    if mark == BEFORE_NAME:
        return [[*name, BEFORE_STRING][len(after)]]
    if mark == BEFORE_STRING:
        return ESCAPED if ids[-1] == BACKSLASH else part(IN_STRING, AFTER_STRING)
    if mark == AFTER_STRING:
        return [END_CALL]
    return [CALL, END] if ids.count(CALL) == 1 else [END]


def tokens(prompt: list[int], request: Json, settings: Settings) -> Iterator[int]:
    dice = random.Random(request.get("seed"))
    answer: list[int] = []

    def score(token: int) -> float:
        logit = zlib.crc32(repr((last, token)).encode(), request.get("adapter", 0)) % 1000 / 300 + request.get("logit_bias", {}).get(str(token), 0)
        if settings.rounding:
            logit += random.Random(repr((settings.rounding, last, token))).random()
        count = answer.count(token)
        logit -= request.get("frequency_penalty", 0) * count + request.get("presence_penalty", 0) * bool(count)
        return float(logit + request.get("temperature", 1) * 4 * dice.random())

    while True:
        last = (prompt + answer)[-8:]
        if last[-1] in COMPASS[:-1]:
            answer.append(COMPASS[COMPASS.index(last[-1]) + 1])
        else:
            answer.append(max(next_in_turn(prompt + answer) if settings.has_parsers else PROSE, key=score))
        yield answer[-1]


def steps(prompt: list[int], request: Json, settings: Settings, limit: int) -> Iterator[tuple[int, str, str | None]]:
    """Each token with the text that it releases, and the last one with the reason."""
    stops = request.get("stop", [])
    held = max((len(stop) - 1 for stop in stops), default=0)
    decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
    text, sent = decode(prompt) if prompt[-1] in COMPASS[:-1] else "", 0
    for count, token in enumerate(tokens(prompt, request, settings), 1):
        text += decoder.decode(VOCABULARY[token])
        ends = [text.index(stop) for stop in stops if stop in text]
        reason = "stop" if ends or token == END else "length" if count == limit else None
        end = min(ends, default=len(text)) if reason else max(sent, len(text) - held)
        yield token, text[sent:end], reason
        sent = end
        if reason:
            return


def delta(request: Json, pieces: list[tuple[int, str]]) -> Json:
    """Sorts pieces of text by their position, as a parser would: into reasoning, content, and two tool calls."""
    fields: Json = {}
    calls: dict[int, Json] = {}
    for position, text in pieces:
        if "tools" in request and position >= 4:
            index = int(position >= 14)
            call = calls.setdefault(index, {"index": index, "function": {"arguments": ""}})
            call["function"]["arguments"] += text
            if position in (4, 14):
                call |= {"id": call_id(), "type": "function"}
                call["function"]["name"] = request["tools"][0]["function"]["name"]
        elif text:
            field = "reasoning" if "reasoning_effort" in request and position < 10 else "content"
            fields[field] = fields.get(field, "") + text
    return fields | ({"tool_calls": list(calls.values())} if calls else {})


def parsed(text: str) -> Json:
    """The message in the text of a turn so far. What may be the start of a marker is held back, and so is
    white space after the thoughts."""
    thoughts, _, rest = re.sub(r"<[/\w]*$", "", text).removeprefix("<think>").partition("</think>")
    content, *calls = rest.split("<tool_call>")
    found = filter(None, (re.fullmatch(r'{"name": "(.*?)", "arguments": (.*?)((?<=}})</tool_call>)?', call) for call in calls))
    functions = [{"name": it[1], "arguments": re.sub(r"}}$", "}", it[2])} for it in found]
    return {"reasoning": thoughts.rstrip(), "content": content, "calls": functions}


def parsed_delta(before: str, text: str) -> Json:
    """What the parsers send when the text has grown. Like those of vLLM, they read all of it again."""
    old, new = parsed(before), parsed(text)
    fields = {name: new[name].removeprefix(old[name]) for name in ("reasoning", "content")}
    calls: list[Json] = []
    for index, function in enumerate(new["calls"]):
        if index >= len(old["calls"]):
            calls.append({"index": index, "id": call_id(), "type": "function", "function": function})
        elif more := function["arguments"].removeprefix(old["calls"][index]["arguments"]):
            calls.append({"index": index, "function": {"arguments": more}})
    return {name: value for name, value in (fields | {"tool_calls": calls}).items() if value}


def parsed_message(text: str) -> Json:
    message = parsed(text)
    calls = [{"id": call_id(), "type": "function", "function": function} for function in message.pop("calls")]
    return message | {"tool_calls": calls}


def derender(request: Json) -> Json:
    """Like vLLM's, it prints the last token as text, calls any end after a call `tool_calls`, and leaves no field out."""
    def text(ids: list[int]) -> str:
        return codecs.getincrementaldecoder("utf-8")("replace").decode(b"".join(VOCABULARY[it] or b"<|end|>" for it in ids))

    before = (request.get("stream_state") or {}).get("output_token_ids", [])
    [choice] = request["generate_chunk"]["choices"]
    ids = before + choice["token_ids"]
    delta: Json = {"role": None if before else "assistant", "content": None, "reasoning": None, "tool_calls": []}
    delta |= parsed_delta(text(before), text(ids))
    delta["tool_calls"] = [{"id": None, "type": None} | call | {"function": {"name": None} | call["function"]} for call in delta["tool_calls"]]
    reason = choice.get("finish_reason") and ("tool_calls" if parsed(text(ids))["calls"] else choice["finish_reason"])
    names = {"id": f"{random.getrandbits(64):x}", "object": "chat.completion.chunk", "created": int(time.time()), "model": request["model"]}
    chunk = names | {"choices": [{"index": 0, "delta": delta, "finish_reason": reason, "token_ids": None}], "usage": None}
    return {"chunk": chunk, "stream_state": {"output_token_ids": ids}}


def call_id() -> str:
    return f"chatcmpl-tool-{random.getrandbits(64):x}"


def log(line: str) -> None:
    print(time.strftime("[%Y-%m-%d %H:%M:%S]"), line, file=sys.stderr, flush=True)


def shapes(weights: bytes) -> list[list[int]]:
    """Those of the tensors in a safetensors file. Raises `ValueError` if its header is broken."""
    header = json.loads(weights[8:8 + int.from_bytes(weights[:8], "little")])
    return [tensor["shape"] for name, tensor in header.items() if name != "__metadata__"]


class Imitation:
    def __init__(self) -> None:
        self.settings, self.running, self.generated = Settings(), 0, 0
        self.requests: list[Json] = []
        # An edge has asked how it continues chats.
        self.is_probed = False
        self.queued, self.slots = 0, functools.cache(lambda count: asyncio.Semaphore(count or 10**6))
        self.stopping, self.can_sleep, self.is_asleep = asyncio.Event(), False, False
        self.host, self.port, self.received, self.computing = "", 0, 0, asyncio.Lock()
        self.nixl: Counter[str] = Counter()
        # The prompts that wait for a decode server, and when and with how many tokens each beginning was seen.
        self.handed: dict[int, list[int]] = {}
        self.seen: dict[str, tuple[float, int]] = {}
        # A checksum of the weights of each adapter. `None` without `--enable-lora`.
        self.adapters: dict[str, int] | None = None
        # For SGLang: the weights of each adapter that it has ever loaded, those of a wrong shape, and its admin key.
        self.adapter_files: dict[str, Path] = {}
        self.unfit_adapters: set[str] = set()
        self.admin_key: str | None = None

    @property
    def is_sglang(self) -> bool:
        return self.settings.owned_by == "sglang"

    def crash(self) -> NoReturn:
        """SGLang freezes with its connections open, and then kills itself. Only its log tells that from a kill."""
        if self.is_sglang:
            log("Scheduler hit an exception: Traceback (most recent call last):")
            log("SIGQUIT received. signum=None, frame=None. It usually means one child failed.")
            if os.environ.get("SGLANG_PYSPY_DUMP_BEFORE_CRASH", "1").lower() not in ("0", "false"):
                log("Sleeping 5 seconds before crash diagnostics to let GPU activity settle.")
                time.sleep(5)
            log(f"kill_process_tree called: parent_pid={os.getpid()}, include_parent=True, pid={os.getpid()}")
            os.kill(os.getpid(), signal.SIGKILL)
        os._exit(1)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError), contextlib.closing(writer):
            first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
            headers = {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}
            sent = await reader.readexactly(int(headers.get("content-length", 0)))
            request = {} if "multipart" in headers.get("content-type", "") else json.loads(sent or "{}")
            if self.settings.slots and (task := asyncio.current_task()):
                asyncio.create_task(reader.read()).add_done_callback(task.cancel)
            if answer := await self.answer(first.split()[1], headers, request, writer):
                status, body = answer
                if status != 200 and isinstance(body, str):
                    error = {"message": body, "code": status}
                    body = {"object": "error", **error} if self.is_sglang else {"error": error}
                body = (body if isinstance(body, str) else json.dumps(body)).encode()
                wait = b"retry-after: %d\r\n" % self.settings.retry_after if self.settings.retry_after else b""
                writer.write(b"HTTP/1.0 %d X\r\n%scontent-length: %d\r\n\r\n%s" % (status, wait, len(body), body))
                await writer.drain()

    async def answer(self, path: str, headers: Json, request: Json, writer: asyncio.StreamWriter) -> tuple[int, object] | None:
        settings = self.settings
        if path == "/control":
            self.settings, requests, self.requests = Settings(**vars(settings) | request), self.requests, []
            return 200, requests
        if settings.error:
            return settings.error
        if settings.key and path.startswith("/v1") and headers.get("authorization") != f"Bearer {settings.key}":
            return 401, "Unauthorized"
        match path:
            case "/v1/models" if settings.list_error:
                return settings.list_error
            case "/v1/models":
                model = {"id": settings.name, "owned_by": settings.owned_by, "root": settings.name if self.is_sglang else settings.root}
                adapters = [model | {"id": name, "parent": settings.name} for name in self.adapters or {}]
                return 200, {"object": "list", "data": [model | {"max_model_len": settings.context}, *adapters]}
            case "/model_info" if self.is_sglang:
                return 200, {"model_path": settings.root, "served_model_name": settings.name, "weight_version": "default",
                             "disaggregation_mode": settings.mode or "null"}
            case "/load_lora_adapter" | "/unload_lora_adapter" if self.is_sglang:
                if not self.admin_key:
                    return 403, {"error": "This endpoint requires admin API key, but this server was started without one (admin-api-key)."}
                if headers.get("authorization") != f"Bearer {self.admin_key}":
                    return 401, {"error": "Unauthorized"}
                while settings.adapter_loads == "hang":
                    await asyncio.sleep(0.1)
                error = "No adapter fits." if settings.adapter_loads == "fail" else self.change_sglang_adapter(request)
                return 400 if error else 200, {"success": not error, "error_message": error}
            case "/v1/load_lora_adapter" | "/v1/unload_lora_adapter" if not self.is_sglang and os.environ.get("VLLM_ALLOW_RUNTIME_LORA_UPDATING"):
                while settings.adapter_loads == "hang":
                    await asyncio.sleep(0.1)
                if "lora_path" in request and request["lora_name"] not in (self.adapters or {}):
                    await asyncio.sleep(settings.adapter_load_seconds)
                if settings.adapter_loads == "errno":
                    return 500, "[Errno 24] Too many open files"
                return (500, "No adapter fits.") if settings.adapter_loads == "fail" else self.change_adapter(request)
            case "/probed":
                return 200, self.is_probed
            case "/kv":
                while settings.mode and request["id"] not in self.handed:
                    await asyncio.sleep(0.005)
                return (200, self.handed.pop(request["id"])) if request["id"] in self.handed else (404, "The blocks are freed.")
            case "/metrics" if settings.metrics:
                return 200, settings.metrics[0] * settings.metrics[1]
            case "/metrics":
                self.generated += settings.waiting
                values = {"num_requests_running": self.running + 2 * bool(settings.waiting),
                          "num_requests_waiting": settings.waiting + self.queued, "generation_tokens_total": self.generated}
                if self.is_sglang:
                    names = {"num_running_reqs": "num_requests_running", "num_queue_reqs": "num_requests_waiting",
                             "generation_tokens_total": "generation_tokens_total", "realtime_tokens_total": "generation_tokens_total"}
                    return 200, "".join(f'sglang:{name}{{engine="0"}} {values[of_vllm]}.0\n' for name, of_vllm in names.items())
                values |= {"external_prefix_cache_hits_total": self.received, **self.nixl}
                return 200, "".join(f'vllm:{name}{{engine="0"}} {value}.0\n' for name, value in values.items())
            case "/sleep?level=1" | "/wake_up" if os.environ.get("VLLM_SERVER_DEV_MODE") == "1":
                self.is_asleep = self.can_sleep and path != "/wake_up"
                return (200, "") if self.can_sleep else (500, "Sleep mode is not enabled.")
            case "/v1/chat/completions" | "/v1/completions" if self.is_asleep:
                # The real one dies of it.
                os._exit(1)
            case "/tokenize" if "messages" in request and not self.is_sglang:
                ids = rendered(request, settings) + [*b"!" * settings.misses_options]
                return 200, {"count": len(ids), "max_model_len": settings.context, "tokens": ids,
                             "token_strs": re.findall(r"<\|\w+\|>|.", decode(ids)) if request.get("return_token_strs") else None}
            case "/detokenize" if max(request["tokens"]) < len(VOCABULARY):
                return 200, {"prompt": decode(request["tokens"])}
            case "/v1/chat/completions/derender" if not self.is_sglang:
                return (200, derender(request)) if settings.derenders else (403, "Scale-out endpoints are disabled.")
            case "/v1/chat/completions" | "/v1/completions":
                if "x-request-id" in headers:
                    self.requests.append(request)
                self.is_probed |= "kv_transfer_params" in request
                if self.is_sglang and (rejection := self.sglang_rejection(request)):
                    return 400, rejection
                if not self.is_sglang and request.get("model") not in (settings.name, *(self.adapters or {})):
                    return 404, "The model does not exist."
                if settings.mode and "bootstrap_room" not in request:
                    return 400, "Disaggregated request received without bootstrap room id."
                if settings.is_old and (unknown := request.keys() & {"return_token_ids", "cache_salt"}):
                    return 400, f"Extra inputs are not permitted: {unknown}"
                if settings.request_error and settings.refuses_after:
                    await asyncio.sleep(settings.refuses_after)
                    return settings.request_error
                self.queued += 1
                try:
                    await self.slots(settings.slots).acquire()
                finally:
                    self.queued -= 1
                self.running += 1
                try:
                    return settings.request_error or await self.generate(request, writer)
                finally:
                    self.running -= 1
                    self.slots(settings.slots).release()
        return 404, "Not Found"

    def change_adapter(self, request: Json) -> tuple[int, str]:
        name, adapters = request["lora_name"], self.adapters
        assert adapters is not None
        if "lora_path" not in request:
            return (404, "The adapter cannot be found.") if adapters.pop(name, None) is None else (200, "Success")
        if name in adapters:
            return 400, f"The lora adapter '{name}' has already been loaded."
        if (weights := Path(request["lora_path"], "adapter_model.safetensors").read_bytes())[8:10] != b"{}":
            return 500, "Error while deserializing header; 2 GiB already allocated"
        adapters[name] = zlib.crc32(weights)
        return 200, "Success"

    def change_sglang_adapter(self, request: Json) -> str:
        """Returns the error, if any. It does not look at the shapes."""
        name, adapters = request["lora_name"], self.adapters
        assert adapters is not None
        if "lora_path" not in request:
            return f"LoRA with name {name} does not exist." if adapters.pop(name, None) is None else ""
        if name in adapters:
            return f"Failed to load LoRA adapter {name} because it is already loaded"
        file = Path(request["lora_path"], "adapter_model.safetensors")
        try:
            shapes(weights := file.read_bytes())
        except (OSError, ValueError):
            return "Error while deserializing header"
        adapters[name] = zlib.crc32(weights)
        self.adapter_files[name] = file
        if any(HIDDEN_SIZE not in shape for shape in shapes(weights)):
            self.unfit_adapters.add(name)
        return ""

    def sglang_rejection(self, request: Json) -> str:
        """Returns the error, if any. A request for an adapter that was unloaded loads it again."""
        if "messages" in request and request.get("stream") and request.get("return_token_ids"):
            return "return_token_ids is not supported with streaming on /v1/chat/completions."
        name = self.adapter_name(request)
        if not name or name in (self.adapters or {}):
            return ""
        if name not in self.adapter_files:
            return f"Got LoRA adapter that has never been loaded: {name}"
        return self.change_sglang_adapter({"lora_name": name, "lora_path": self.adapter_files[name].parent})

    def adapter_name(self, request: Json) -> str:
        """SGLang serves its base model under any name without a colon, even that of an adapter."""
        model = str(request.get("model"))
        return model.partition(":")[2] if self.is_sglang else model

    async def receive(self, request: Json, tokens: int) -> list[int] | None:
        """The prompt that a prefill server has computed, or `None` if this one has to. It waits without any limit."""
        params = request.get("kv_transfer_params") or {}
        if self.settings.mode == "decode" and request["bootstrap_host"] != "2.2.2.2":
            host, port, number = (request[f"bootstrap_{it}"] for it in ("host", "port", "room"))
        elif self.settings.transfers and params.get("do_remote_prefill"):
            host, port, number = (params[f"remote_{it}"] for it in ("host", "port", "request_id"))
        else:
            return None
        # The real one also counts them before they arrive.
        self.received += tokens
        self.queued, self.running = self.queued + 1, self.running - 1
        try:
            if self.settings.fails_transfers:
                raise ConnectionResetError
            (reader, writer), body = await asyncio.open_connection(host, port), json.dumps({"id": number}).encode()
            with contextlib.closing(writer):
                writer.write(b"POST /kv HTTP/1.0\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))
                prompt = [int(token) for token in json.loads((await reader.read()).partition(b"\r\n\r\n")[2])]
        except (OSError, ValueError):
            self.nixl["nixl_num_failed_transfers_total"] += 1
            if self.settings.recomputes:
                return None
            raise
        finally:
            self.queued, self.running = self.queued - 1, self.running + 1
        self.nixl["nixl_xfer_time_seconds_count"] += 1
        return prompt

    async def compute(self, request: Json, prompt: list[int]) -> Json:
        """Returns what its response and its usage say about the prompt."""
        settings, start, now = self.settings, json.dumps(request.get("messages"))[:200], time.monotonic()
        at, known = self.seen.get(start, (now, 0))
        cached = min(known, len(prompt)) if now - at < (settings.remembers or 0) else 0
        self.seen |= {start: (now, len(prompt))} if settings.remembers is not None else {}
        if settings.prefill:
            async with self.computing:
                await asyncio.sleep(settings.prefill * (len(prompt) - cached))
        said: Json = {} if settings.remembers is None else {"prompt_tokens_details": {"cached_tokens": cached}}
        if settings.mode == "prefill" and request["bootstrap_host"] != "2.2.2.2":
            self.handed[request["bootstrap_room"]] = prompt
            while request["bootstrap_room"] in self.handed:
                await asyncio.sleep(0.005)
        elif settings.transfers and (request.get("kv_transfer_params") or {}).get("do_remote_decode"):
            self.handed[number := random.getrandbits(60)] = prompt
            params = {"do_remote_prefill": True, "remote_host": self.host, "remote_port": self.port, "remote_request_id": number}
            said["kv_transfer_params"] = settings.hands_over or params
        return said

    async def generate(self, request: Json, writer: asyncio.StreamWriter) -> tuple[int, object] | None:
        is_chat, settings = "messages" in request, self.settings
        prompt = json.dumps(request["messages"]) if is_chat else request["prompt"]
        dies_after = settings.dies_of[1] if settings.dies_of and settings.dies_of[0] in prompt else None
        if dies_after == 0 or self.adapter_name(request) in self.unfit_adapters:
            self.crash()
        prompt = rendered(request, settings)
        if is_chat and settings.continues_chats and not self.is_sglang:
            prompt = list((request.get("kv_transfer_params") or {}).get("prompt_token_ids") or prompt)
        if THINK not in prompt and (turn := scripted_turn(request, settings)):
            dies_after = turn[2]
        if request.get(settings.rejects_field):
            return 400, f"{settings.rejects_field} requires a flag"
        if settings.fails_over and len(prompt) > settings.fails_over:
            return 500, "Internal server error"
        if request.get("min_tokens", 0) > request.get("max_tokens", settings.context):
            return 400, "min_tokens must be less than or equal to max_tokens"
        request = request | {"adapter": (self.adapters or {}).get(self.adapter_name(request), 0)}
        limit = 1 if settings.mode == "prefill" else None
        if max(prompt) >= len(VOCABULARY):
            return 400, "Token id is out of vocabulary"
        limit = limit or request.get("max_completion_tokens") or request.get("max_tokens", settings.context - len(prompt) if is_chat else 16)
        names = {"id": f"cmpl-{random.getrandbits(64):x}", "created": int(time.time()), "model": request["model"],
                 "object": "chat.completion.chunk" if is_chat else "text_completion"}
        last: Json = {} if self.is_sglang else {"system_fingerprint": settings.fingerprint}
        wants_usage = settings.reports_usage and request.get("stream_options", {}).get("include_usage")

        def send(choices: list[Json], **more: object) -> None:
            if request.get("stream"):
                chunk = json.dumps(names | {"choices": choices} | more, separators=(",", ":"), ensure_ascii=False)
                writer.write(f"data: {chunk}\n\n".encode())

        def shown(ids: list[int]) -> list[int] | None:
            return [token + settings.id_offset for token in ids] if request.get("return_token_ids") else None

        if request.get("stream"):
            writer.write(b"HTTP/1.0 200 OK\r\ncontent-type: text/event-stream\r\n\r\n")
        try:
            received = await self.receive(request, len(prompt))
        except (OSError, ValueError):
            error: Json = {"error": {"message": "Internal server error", "type": "InternalServerError", "code": 500}}
            if not request.get("stream"):
                return 500, error["error"]["message"]
            writer.write(f"data: {json.dumps(error)}\n\ndata: [DONE]\n\n".encode())
            return None
        # Like old releases, it calls all that it has received cached.
        said = {"prompt_tokens_details": {"cached_tokens": len(received) * settings.transfers}} if received else await self.compute(request, prompt)
        prompt, last = received or prompt, last | {name: said.pop(name) for name in said.keys() & {"kv_transfer_params"}}
        if is_chat:
            send([{"index": 0, "delta": {"role": "assistant", "content": ""}}], prompt_token_ids=shown(prompt))
        ids: list[int] = []
        pieces: list[tuple[int, str]] = []
        is_parsed = is_chat and settings.has_parsers
        # The parsers take no other state from a prompt than this. After a call's marker, its arguments are content.
        whole = sent = "</think>" if is_parsed and (END_THINK if settings.parses_prompt else THINK) in prompt else ""
        count, thoughts = 0, None
        for position, (token, text, reason) in enumerate(steps(prompt, request, settings, limit)):
            await asyncio.sleep(settings.step + settings.slows_by * (self.running - 1))
            while self.computing.locked():
                await asyncio.sleep(settings.step)
            if position == dies_after:
                self.crash()
            while self.settings.hangs:
                await asyncio.sleep(0.05)
            if self.stopping.is_set() and not self.is_sglang:
                reason, nothing = "abort", {"delta": {"content": ""}} if is_chat else {"text": ""}
                send([nothing | {"index": 0, "finish_reason": reason, "token_ids": shown([])}])
                break
            self.generated, count = self.generated + 1, count + 1
            thoughts = position if token == END_THINK else thoughts
            ids, pieces, whole = [*ids, token], [*pieces, (position, text)], whole + text
            if len(ids) < settings.group and not reason:
                continue
            if reason == "stop" and is_parsed and parsed(whole)["calls"]:
                reason = "tool_calls"
            choice: Json = {"delta": parsed_delta(sent, whole) if is_parsed else delta(request, pieces)} if is_chat else {
                "text": "".join(text for _, text in pieces),
                "prompt_token_ids": shown(prompt) if pieces[0][0] == 0 else None}
            logprobs = {"content": [{"token": decode([token])} for token in ids]} if request.get("logprobs") else None
            choice |= {"index": 0, "logprobs": logprobs, "finish_reason": reason, "token_ids": shown(ids)}
            send([choice], **last if reason and not wants_usage else {})
            ids, pieces, sent = [], [], whole
            await writer.drain()
        usage = {"prompt_tokens": len(prompt), "completion_tokens": count, "total_tokens": len(prompt) + count} | said
        if is_parsed:
            usage["completion_tokens_details"] = {"reasoning_tokens": count if thoughts is None else thoughts}
        if not request.get("stream"):
            message = parsed_message(whole) if is_parsed else {"content": settings.says or whole}
            choice = {"index": 0, "message": message, "finish_reason": reason} | ({} if is_chat else {"text": whole})
            return 200, names | last | {"choices": [choice], "usage": usage} | ({"prompt_token_ids": shown(prompt)} if shown(prompt) else {})
        if wants_usage:
            send([], usage=usage, **last)
        writer.write(b"data: [DONE]\n\n")
        return None


async def join_group(options: argparse.Namespace) -> list[object]:
    """Returns the connections to the other processes, when all have come. Like vLLM, it then ignores their loss."""
    if options.node_rank == 0:
        workers: asyncio.Queue[object] = asyncio.Queue()
        await asyncio.start_server(lambda *both: workers.put_nowait(both), options.master_addr, options.master_port)
        return [await workers.get() for _ in range(options.nnodes - 1)]
    assert options.headless, "only rank 0 has an API"
    while True:
        with contextlib.suppress(OSError):
            return [await asyncio.open_connection(options.master_addr, options.master_port)]
        await asyncio.sleep(0.05)


async def load(options: argparse.Namespace) -> None:
    """With $FAKE_GPUS, it takes its memory there, and fails like vLLM if that is not free or another process takes some meanwhile."""
    if "FAKE_GPUS" not in os.environ:
        return await asyncio.sleep(options.load_seconds)
    used = Path(os.environ["FAKE_GPUS"], os.environ["CUDA_VISIBLE_DEVICES"], "used_mib")

    def add(mib: int) -> int:
        before = int(used.read_text()) if used.exists() else 0
        if mib:
            (new := used.with_suffix(f".{os.getpid()}")).write_text(str(before + mib))
            new.replace(used)
        return before + mib

    wanted = int(FAKE_GPU_MIB * options.gpu_memory_utilization)
    if FAKE_GPU_MIB - add(0) < wanted:
        sys.exit("Free memory on device on startup is less than desired GPU memory utilization")
    after = add(taken := options.takes_mib or wanted)
    atexit.register(add, -taken)
    await asyncio.sleep(options.load_seconds)
    if add(0) > after:
        sys.exit("No available memory for the cache blocks")


async def main() -> None:
    parser, imitation = argparse.ArgumentParser(), Imitation()
    is_sglang = sys.argv[1:3] == ["-m", "sglang.launch_server"]
    if is_sglang:
        for name in "-m", "--admin-api-key", "--max-device-loras", "--max-host-loras", "--lora-backend", "--disaggregation-mode":
            parser.add_argument(name)
        parser.add_argument("--model-path", default=Settings.root)
        parser.add_argument("--lora-target-modules", nargs="+")
        parser.add_argument("--disaggregation-bootstrap-port", type=int)
        parser.add_argument("--enable-metrics", action="store_true")
    else:
        parser.add_argument("command", choices=["serve"])
        parser.add_argument("model", nargs="?", type=os.listdir)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, required=True)
    parser.add_argument("--settings", type=json.loads, default={})
    parser.add_argument("--load-seconds", type=float, default=0)
    parser.add_argument("--gpu-memory-utilization", type=float, default=0.92)
    # It takes this much of a fake GPU, whatever it is told.
    parser.add_argument("--takes-mib", type=int)
    parser.add_argument("--served-model-name")
    parser.add_argument("--enable-sleep-mode", action="store_true")
    parser.add_argument("--enable-scale-out", action="store_true")
    parser.add_argument("--max-model-len", type=int)
    parser.add_argument("--enable-lora", action="store_true")
    parser.add_argument("--kv-transfer-config", type=json.loads)
    parser.add_argument("--headless", action="store_true")
    parser.add_argument("--master-addr")
    for name, default in [("--nnodes", 1), ("--node-rank", 0), ("--master-port", 29500), ("--max-loras", 1), ("--max-lora-rank", 16)]:
        parser.add_argument(name, type=int, default=default)
    options = parser.parse_args()
    if is_sglang:
        options.settings = {"owned_by": "sglang", "root": options.model_path, "mode": options.disaggregation_mode} | options.settings
        imitation.admin_key = options.admin_api_key or os.environ.get("SGLANG_ADMIN_API_KEY")
    by_flags = {"name": options.served_model_name or "m", "transfers": bool(options.kv_transfer_config), "derenders": options.enable_scale_out}
    imitation.settings = Settings(**by_flags | options.settings)
    imitation.host, imitation.port, imitation.adapters = options.host, options.port, {} if options.enable_lora else None
    imitation.can_sleep = options.enable_sleep_mode
    await load(options)
    _connections = await join_group(options) if options.nnodes > 1 else []
    if options.headless:
        await asyncio.Event().wait()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, imitation.stopping.set)
    server = await asyncio.start_server(imitation.serve, options.host, options.port, backlog=1024)
    if is_sglang and options.disaggregation_bootstrap_port:
        _bootstrap = await asyncio.start_server(imitation.serve, options.host, options.disaggregation_bootstrap_port)
    await imitation.stopping.wait()
    await asyncio.sleep(0.3)
    while imitation.is_sglang and imitation.running + imitation.queued:
        await asyncio.sleep(0.05)
    server.close()


if __name__ == "__main__":
    asyncio.run(main())
