"""A server that speaks one of the dialects, with a scripted model. A seed decides how it groups its tokens into chunks,
orders them, and splits their bytes."""

import itertools
import json
import random
import re
import time
import zlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from harness.servers import Exchange, Server

from .dialects import CONTEXT, Chat, Dialect, GiveUp

THOUGHT = "The chart comes first. Then the clock."
HIDDEN_TOKENS = 300
# For each turn: its text, and the calls by the description of their tool. Names may change on the way.
SCRIPT = [
    ('I will look 🧭 "north".\n', [("Reads a file", {"path": 'charts/é "🧭"\n.txt'}), ("Tells the time", {})]),
    ("", [("Reads a file", {"path": "log"})]),
    ("Steer north by east, and hold that course until dawn.", []),
]


@dataclass
class Call:
    id: str
    name: str
    arguments: str
    extra: dict


@dataclass
class Turn:
    """A request that the server has accepted, and what its model makes of it."""

    chat: Chat
    thought: str
    text: str
    calls: list[Call]
    limit: int | None
    # In order: `thought`, `text` or the position of a call, and the piece.
    tokens: list[tuple[str | int, str]] = field(default_factory=list)
    end: str = ""
    # Tokens of the prompt and of the response.
    billable: tuple[int, int] = (0, 0)

    def joined(self, kind: str | int) -> str:
        return "".join(piece for one, piece in self.tokens if one == kind)


class Strict(Server):
    protocol = "HTTP/1.1"

    def __init__(self, dialect: Dialect, seed: str) -> None:
        super().__init__(lambda exchange: self.post(exchange) if exchange.command == "POST" else self.get(exchange))
        self.dialect, self.seed, self.dice = dialect, seed, random.Random(seed)
        self.is_ascii = self.dice.random() < 0.5
        self.turns: list[Turn] = []
        self.rejections: list[str] = []
        self.probes: list[str] = []
        # How the next responses end, if not regularly, and after which share of their tokens.
        self.give_ups: Iterator[GiveUp] = iter(())
        self.gives_up_at = 0.5
        # Seconds of silence before its calls, or in the middle of a response without any.
        self.pause = 0.0

    def turn(self, chat: Chat) -> Turn:
        dialect = self.dialect
        # The same conversation gets the same tokens again, so that a response can be replayed.
        dice = random.Random(f"{self.seed} {chat.messages}")
        names = {tool["function"]["description"]: tool["function"]["name"] for tool in chat.tools}
        text, wanted = SCRIPT[min(len(chat.calling), 2) if names else 2]
        calls = [(names[description], arguments) for description, arguments in wanted][:dialect.calls_at_once]
        is_named = isinstance(chat.choice, dict)
        choice = "auto" if {"tool_choice", "named tool_choice" * is_named} & set(dialect.ignores) else chat.choice
        if choice == "none":
            text, calls = SCRIPT[2]
        elif choice != "auto":
            text, calls = "", [(choice["function"]["name"] if is_named else names["Tells the time"], {})]
        limits = [chat.body.get(name) for name in ("max_completion_tokens", "max_tokens") if name not in dialect.ignores]
        thinks = dialect.thinks_in not in (None, "hidden")
        turn = Turn(chat, THOUGHT * thinks, text, [], next(filter(None, limits), None))
        for position, (name, arguments) in enumerate(calls):
            signature = {"extra_content": {"google": {"thought_signature": f"Eq+/{dice.getrandbits(2400):x}=="}}}
            turn.calls.append(Call(dialect.call_id(self.dice.getrandbits(96), name, position), name,
                                   json.dumps(arguments, ensure_ascii=False) if arguments else dialect.no_arguments,
                                   signature if "signature" in dialect.habits and not position else {}))
        turn.tokens = [(kind, piece) for kind in ("thought", "text") for piece in pieces(getattr(turn, kind))]
        # A call begins with a token without text. Those that have begun may take turns, unless they come whole.
        left = [["", *pieces(call.arguments)] for call in turn.calls]
        if "whole calls" in dialect.habits:
            left = [[call.arguments] for call in turn.calls]
        order = [position for position, rest in enumerate(left) for _ in rest[1:]]
        dice.shuffle(order)
        order = sorted([*range(len(left)), *order]) if dice.random() < 0.5 else [*range(len(left)), *order]
        turn.tokens += [(position, left[position].pop(0)) for position in order]
        turn.end = dialect.ends[(1 if chat.body.get("stream") else 2) if calls else 0]
        if turn.limit and turn.limit < len(turn.tokens):
            turn.tokens, turn.end = turn.tokens[:turn.limit], "length"
        return turn

    def usage(self, turn: Turn, count: int) -> dict:
        hidden = HIDDEN_TOKENS if self.dialect.thinks_in == "hidden" and turn.end != "length" else 0
        prompt, output = turn.billable = turn.chat.tokens, count + hidden
        if self.dialect.usage == "zeros":
            return {"prompt_tokens": 0, "completion_tokens": 0, "total_tokens": 0}
        usage = {"prompt_tokens": prompt, "completion_tokens": output, "total_tokens": prompt + output}
        if "thoughts beside" in self.dialect.habits:
            return usage | {"completion_tokens": count}
        return usage | {"prompt_tokens_details": {"cached_tokens": 64 if turn.chat.calls else 0},
                        "completion_tokens_details": {"reasoning_tokens": hidden}}

    def words(self, thought: str, text: str) -> dict:
        """The fields of a message or a delta that hold these."""
        if thought and self.dialect.thinks_in == "content":
            thinking = {"type": "thinking", "thinking": [{"type": "text", "text": thought}]}
            return {"content": [thinking, *[{"type": "text", "text": text}] * bool(text)]}
        return ({self.dialect.thinks_in: thought} if thought else {}) | ({"content": text} if text else {})

    def whole(self, turn: Turn) -> dict:
        message = {"role": "assistant", "content": None} | self.words(turn.joined("thought"), turn.joined("text"))
        for position in sorted({kind for kind, _ in turn.tokens if isinstance(kind, int)}):
            call, arguments = turn.calls[position], turn.joined(position)
            if "arguments as object" in self.dialect.habits and arguments == call.arguments:
                arguments = json.loads(arguments)
            message.setdefault("tool_calls", []).append(
                {"id": call.id, "type": "function", "function": {"name": call.name, "arguments": arguments}} | call.extra)
        return self.head("chat.completion") | {"choices": [{"index": 0, "message": message, "finish_reason": turn.end}],
                                               "usage": self.usage(turn, len(turn.tokens))}

    def head(self, kind: str) -> dict:
        return {"id": f"chatcmpl-{self.dice.getrandbits(64):x}", "object": kind, "created": 1, "model": "m",
                "system_fingerprint": "fp"}

    def call_deltas(self, turn: Turn, position: int, piece: str, is_first: bool) -> list[dict]:
        habits, call = self.dialect.habits, turn.calls[position]
        delta = {"function": {"arguments": piece}} | ({} if "no index" in habits else {"index": position})
        if not is_first:
            if "id in each chunk" in habits or "nulls" in habits:
                delta |= {"id": call.id if "id in each chunk" in habits else None, "type": "function"}
                delta["function"]["name"] = None
            return [delta]
        named, opening = delta | {"function": {"name": call.name, "arguments": piece}}, {"id": call.id, "type": "function"}
        if "late name" in habits:
            return [delta | opening | {"function": {"name": "", "arguments": ""}}, named]
        return [named | opening | call.extra]

    def deltas(self, turn: Turn) -> Iterator[tuple[dict, list]]:
        """Each with its tokens."""
        tokens, begun = list(turn.tokens), set()
        while tokens:
            group = tokens[:self.dice.choice([1, 1, 2, 5])]
            if self.pause:
                group = group[:1]
            del tokens[:len(group)]
            delta = self.words(*("".join(piece for one, piece in group if one == kind) for kind in ("thought", "text")))
            calls = []
            for position in dict.fromkeys(kind for kind, _ in group if isinstance(kind, int)):
                piece = "".join(piece for kind, piece in group if kind == position)
                *early, last = self.call_deltas(turn, position, piece, position not in begun)
                if early:
                    yield delta | {"tool_calls": calls + early}, []
                    delta, calls = {}, []
                calls.append(last)
                begun.add(position)
            yield delta | ({"tool_calls": calls} if calls else {}), group

    def chunks(self, turn: Turn) -> list[dict]:
        """Without an end, if the turn has none."""
        dialect, body, head = self.dialect, turn.chat.body, self.head("chat.completion.chunk")
        has_ids = "token ids" in dialect.habits and body.get("return_token_ids")
        is_asked = (body.get("stream_options") or {}).get("include_usage")
        always = {"role": "assistant"} if "role in each chunk" in dialect.habits else {}
        if "nulls" in dialect.habits:
            always = {"content": None, "reasoning_content": None, "tool_calls": None}
        deltas = [*[({"role": "assistant", "content": ""}, [])] * ("role" not in always), *self.deltas(turn)]
        # The end comes with the last token, or after it.
        if turn.end and (not turn.tokens or turn.end not in (*dialect.ends, "length") or self.dice.random() < 0.5):
            deltas.append(({}, []))
        chunks, count = [], 0
        for delta, tokens in deltas:
            count += len(tokens)
            ids = {"token_ids": [zlib.crc32(repr(token).encode()) % 50000 for token in tokens]} if has_ids and chunks else {}
            chunks.append(head | {"choices": [{"index": 0, "delta": always | delta, "finish_reason": None} | ids]})
            if dialect.usage == "in each chunk" and is_asked:
                chunks[-1]["usage"] = self.usage(turn, count)
        if has_ids:
            chunks[0]["prompt_token_ids"] = list(range(turn.chat.tokens))
        if turn.end:
            last, usage = chunks[-1], self.usage(turn, count)
            last["choices"][0]["finish_reason"] = turn.end
            if dialect.usage in ("with the end", "in the choice"):
                (last if dialect.usage == "with the end" else last["choices"][0])["usage"] = usage
            elif dialect.usage in ("if asked", "zeros") and is_asked:
                chunks.append(head | {"choices": [], "usage": usage})
        return chunks

    def get(self, exchange: Exchange) -> None:
        owner = self.dialect.owner
        context = {"vllm": {"max_model_len": CONTEXT}, "sglang": {"max_model_len": CONTEXT},
                   "llamacpp": {"meta": {"n_ctx": CONTEXT}}}.get(owner, {})
        self.probes.append(exchange.path)
        if exchange.path == "/v1/models":
            self.send(exchange, 200, {"object": "list", "data": [{"id": "m", "object": "model", "owned_by": owner} | context]})
        elif exchange.path == "/api/version" and "ollama" in self.dialect.habits:
            self.send(exchange, 200, {"version": "0.24.0"})
        else:
            self.send(exchange, 404, "404 page not found")

    def post(self, exchange: Exchange) -> None:
        dialect, body = self.dialect, {} if "/audio/" in exchange.path else json.loads(exchange.body)
        if exchange.path == "/v1/completions" and body.get("max_tokens") == 1:
            return self.send(exchange, 200, self.head("text_completion") | {
                "choices": [{"index": 0, "text": "!", "finish_reason": "length"}]})
        if exchange.path != "/v1/chat/completions":
            return self.send(exchange, 404, "404 page not found")
        chat, is_stream = Chat(body), body.get("stream")
        # The edge's probes meet the same rules, but are no turns of a client.
        is_probe = "x-request-id" not in exchange.headers and any(text in exchange.body for text in (b"Say OK.", b'"Hello"'))
        for rule in dialect.rules:
            if found := rule.finds(chat):
                (self.probes if is_probe else self.rejections).append(words := rule.words.format(found, chat))
                error = (rule.form or dialect.error)(words, rule.status)
                if is_stream and dialect.rejects_in_stream and not rule.form:
                    return self.stream(exchange, [as_event(error), "[DONE]"])
                return self.send(exchange, rule.status, error)
        if is_probe:
            turn = Turn(chat, "", "OK", [], None, [("text", "OK")], "stop")
            return self.stream(exchange, [*self.chunks(turn), "[DONE]"]) if is_stream else self.send(exchange, 200, self.whole(turn))
        self.turns.append(turn := self.turn(chat))
        how, words, status = next(self.give_ups, GiveUp(""))
        if how:
            turn.tokens, turn.end = turn.tokens[:int(len(turn.tokens) * self.gives_up_at)], words * (how == "reason")
        if is_stream:
            done = [] if "no [DONE]" in dialect.habits else ["[DONE]"]
            blank = self.head("chat.completion.chunk") | {"model": "", "choices": [
                {"index": 0, "delta": {"role": "assistant", "content": ""}, "finish_reason": None}]}
            end = {"error": [as_event(dialect.error(words, status)), *done], "blank": [blank], "break": []}.get(how, done)
            self.stream(exchange, self.chunks(turn) + end, is_broken=how == "break")
        elif how == "break":
            exchange.close_connection = True
        elif how in ("error", "blank"):
            self.send(exchange, status, dialect.error(words, status))
        else:
            self.send(exchange, 200, self.whole(turn), "\n\n" * ("keep-alives" in dialect.habits))

    def send(self, exchange: Exchange, status: int, body: object, before: str = "") -> None:
        kind, text = ("text/plain", body) if isinstance(body, str) else ("application/json", before + self.encode(body))
        exchange.send(status, text, kind)

    def encode(self, value: object) -> str:
        return json.dumps(value, ensure_ascii=self.is_ascii, separators=(",", ":"))

    def stream(self, exchange: Exchange, events: list, is_broken: bool = False) -> None:
        habits = self.dialect.habits
        exchange.begin(200, {"content-type": "text/event-stream", "transfer-encoding": "chunked"})
        lines = [": keep-alive"] * ("keep-alives" in habits)
        lines += ["data: " + (event if isinstance(event, str) else self.encode(event)) for event in events]
        first_call = next((at for at, line in enumerate(lines) if '"tool_calls":[' in line), len(lines) // 2)
        for part, pause in [(lines[:first_call], self.pause), (lines[first_call:], 0)]:
            data = "".join(line + ("\r\n\r\n" if "CRLF" in habits else "\n\n") for line in part).encode()
            # Some cuts are anywhere, and some where they hurt: inside a character or the end of a line.
            tender = [found.start() for found in re.finditer(rb"[\x80-\xbf\n]", data)]
            cuts = {*self.dice.choices(range(len(data)), k=6), *self.dice.choices(tender, k=4)} if data else ()
            for start, end in itertools.pairwise(sorted({0, *cuts, len(data)})):
                exchange.wfile.write(b"%x\r\n%s\r\n" % (end - start, data[start:end]))
            time.sleep(pause)
        exchange.close_connection = is_broken
        if not is_broken:
            exchange.wfile.write(b"0\r\n\r\n")


def pieces(text: str) -> list[str]:
    return re.findall(r"(?s).{1,3}", text)


def as_event(error: object) -> object:
    """In a stream, an error is an object with the field `error`, whatever else the server sends as a whole response."""
    error = error[0] if isinstance(error, list) else error
    return error if "error" in error else {"error": error}
