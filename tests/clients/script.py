"""A server that plays the model's side of a task, with the habits of several providers at once.

Like Kimi, it numbers its calls again in each turn. Like GLM, it sends their names late. Like Gemini, OpenRouter and
DeepSeek, it rejects a conversation in which one of its turns has lost a signature or its thoughts.
"""

import json
from collections.abc import Iterator

import puppet

MODEL = "script"
DONE = "All is done."
# The calls of each turn, by name and arguments. A turn without calls says that all is done.
Turns = list[list[tuple[str, dict]]]


class Script(puppet.Handler):
    model = MODEL
    turns: Turns = []
    # The chats that it has answered, and why it has rejected others.
    chats: list[dict] = []
    rejections: list[str] = []

    def turn(self, number: int) -> dict:
        if not self.turns[number]:
            return {"content": DONE, "extra_content": {"google": {"thought_signature": f"Cg{number}=="}}}
        calls = [{"id": f"functions.{name}:{at}", "type": "function",
                  "function": {"name": name, "arguments": json.dumps(arguments, sort_keys=True)},
                  "extra_content": {"google": {"thought_signature": f"Ci{number}+{at}=="}}}
                 for at, (name, arguments) in enumerate(self.turns[number])]
        details = [{"type": "reasoning.text", "index": 0, "text": f"Step {number}.", "signature": f"Eq{number}=="}]
        return {"reasoning_content": f"Step {number}.", "reasoning_details": details, "tool_calls": calls}

    def refusal(self, chat: dict) -> str | None:
        reasons = [puppet.refusal(chat)]
        for number, message in enumerate(turns_of(chat)):
            # Claude Code changes the order of arguments, and their white space.
            for function in (call["function"] for call in message.get("tool_calls", [])):
                function["arguments"] = json.dumps(json.loads(function["arguments"]), sort_keys=True)
            reasons += [f"turn {number} has {name} {message.get(name)}, not {value}"
                        for name, value in self.turn(number).items() if message.get(name) != value]
        offered = [tool["function"]["name"] for tool in chat.get("tools", [])]
        reasons += [f"{name} is not among {offered}" for name, _ in self.turns[len(turns_of(chat))] if name not in offered]
        self.rejections += filter(None, reasons)
        return next(filter(None, reasons), None)

    def deltas(self, chat: dict) -> Iterator[dict]:
        self.chats.append(chat)
        turn = self.turn(len(turns_of(chat)))
        if "tool_calls" not in turn:
            yield from ({name: value} for name, value in turn.items())
            return
        [detail] = turn["reasoning_details"]
        yield {"reasoning_content": detail["text"], "reasoning_details": [detail | {"signature": None}]}
        yield {"reasoning_details": [detail | {"text": ""}]}
        for fields in [("id", "type"), ("function",), ("extra_content",)]:
            for index, call in enumerate(turn["tool_calls"]):
                yield {"tool_calls": [{"index": index} | {field: call[field] for field in fields}]}


def turns_of(chat: dict) -> list[dict]:
    return [message for message in chat["messages"] if message["role"] == "assistant"]
