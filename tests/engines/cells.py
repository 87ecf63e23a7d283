"""A model on strict servers, and the conversation that an agent has with it."""

import json
import random
import re

from harness import Sandbox, eventually

from .apis import SCHEMAS, SYSTEM, WAYS, Chats, Client, Reply, parts
from .dialects import Dialect
from .strict import Strict, Turn

FIRST, SECOND, REMINDER = "The ship is at 54° north.", "Which course?", "<reminder>Mind the reef.</reminder>"


class Cell:
    """A model on servers of these dialects, and one way to ask it."""

    def __init__(self, sandbox: Sandbox, seed: int, name: str, way: str, *dialects: Dialect) -> None:
        self.sandbox, self.name, self.model = sandbox, f"{name}; {way}", f"model-{next(sandbox.numbers)}"
        self.api, self.stream = WAYS[way]
        self.dice = random.Random(f"{seed} {self.name}")
        self.servers = [sandbox.enter_context(Strict(dialect, f"{seed} {self.name} {number}"))
                        for number, dialect in enumerate(dialects)]
        self.server, self.dialect = self.servers[0], dialects[0]
        # What the servers have accepted, in order.
        self.turns: list[Turn] = []
        for server in self.servers:
            server.turns = self.turns
        # Claude Code asks for one of these.
        self.limit = self.dice.choice([32000, 64000])
        self.key = sandbox.key
        # The usage that clients were told.
        self.told = [0, 0]

    def client(self, **settings: object) -> Client:
        client = self.api(self.sandbox.edge, self.key, self.model, self.stream, self.limit)
        vars(client).update(settings)
        return client

    def rejections(self) -> list[str]:
        return [words for server in self.servers for words in server.rejections]

    def assert_complete(self, client: Client, reply: Reply) -> None:
        """The client has what the model said last."""
        assert reply.end == "stop", f"{reply}; the server rejected {self.rejections()[-12:]}"
        turn = self.turns[-1]
        names = {tool["function"]["name"]: client.names[list(SCHEMAS).index(tool["function"]["description"])]
                 for tool in turn.chat.tools}
        assert (reply.text, reply.thought) == (turn.text, turn.thought), f"{reply}, thought {reply.thought!r}"
        assert [(call.name, json.loads(call.arguments or "null")) for call in reply.calls] == [
            (names[call.name], json.loads(call.arguments or "{}")) for call in turn.calls], reply

    def converse(self, padding: str = "") -> list[tuple[Reply, Turn]]:
        """Three turns. Both sides must get all that the other has said."""
        client, said, results, done = self.client(), [SYSTEM, FIRST + padding, SECOND], [], []
        reply = client.say(*said[1:])
        for number in range(3):
            self.assert_complete(client, reply)
            chat = self.turns[-1].chat
            heard = "".join(part.get("text", "") for message in chat.messages for part in parts(message.get("content")))
            assert re.search(".*".join(map(re.escape, said)), heard, re.DOTALL), f"the server lacks one of {said[1:]}"
            assert [text_of(message) for message in chat.messages if message["role"] == "tool"] == results, chat.messages[1:]
            assert [(call["function"]["name"], json.loads(call["function"]["arguments"])) for call in chat.calls] == [
                (call.name, json.loads(call.arguments or "{}")) for _, turn in done for call in turn.calls], chat.calls
            done.append((reply, self.turns[-1]))
            if number < 2:
                answers = {call: f"result {number}.{position}" for position, call in enumerate(reply.calls)}
                results += answers.values()
                said += [reply.text, *answers.values(), *[REMINDER] * number]
                reply = client.answer(answers, *[REMINDER] * number)
        ids = [call.id for reply, _ in done for call in reply.calls]
        assert self.api is Chats or len(set(ids)) == len(ids) and all(re.fullmatch(r"[\w-]+", one) for one in ids), ids
        return done


def text_of(message: dict) -> str:
    return "".join(part["text"] for part in parts(message["content"]))


def offer(sandbox: Sandbox, *cells: Cell) -> None:
    sandbox.offer({cell.model: [server.address for server in cell.servers] for cell in cells})
    # An edge starts to learn afresh once it has recognised Ollama.
    ollamas = [cell.server for cell in cells if "ollama" in cell.dialect.habits]
    eventually("Ollama is recognised", lambda: all(
        re.search("/api/version.*/v1/models", " ".join(server.probes)) for server in ollamas))
