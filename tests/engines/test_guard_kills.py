"""Kills engines and a guard's servers under guarded streams, and checks each event against what the guard has passed by then."""

import json
import random
import signal
import sys
import threading
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Sandbox, eventually, free_port, get
from harness.engines import Engine

from .apis import APIS, Client, Reply

# Each round kills an engine and a classifier.
ROUNDS = 50
# A server that was down stays out of use for some rounds, so the others must suffice.
SERVERS = 6
# A response then fits into one piece, so each text that the guard gets begins where the response does.
TOKENS = 150


class Classifier:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox, self.port = sandbox, free_port()
        self.address = f"127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        command = [sys.executable, Path(__file__).with_name("classifier.py"), self.port, self.sandbox.directory]
        self.process = self.sandbox.spawn(f"classifier-{self.port}", command)
        eventually("the classifier is up", lambda: get(self.address, "/v1/models")[0] == 200)

    def is_killed(self) -> bool:
        return self.process.child.poll() == -signal.SIGKILL


def new_client(sandbox: Sandbox, api: type[Client], key: str, model: str) -> Client:
    client = api(sandbox.edge, key, model, True, TOKENS)
    client.is_agent, client.more = False, {"temperature": 0}
    return client


def text_of(event: dict) -> str:
    match event:
        case {"choices": [{"delta": {"content": str(text)}}]} | {"delta": {"text": str(text)}} | {"delta": str(text)}:
            return text
    return ""


def watch(client: Client, question: str, passed: Path, on_text: Callable[[], object]) -> tuple[Reply, list[str]]:
    """Returns the reply, and each beginning of it that has arrived before the guard had passed it."""
    events, unchecked, text = client.events, [], ""

    def checked(*arguments) -> Iterator[dict]:
        nonlocal text
        for event in events(*arguments):
            if text_of(event):
                text += text_of(event)
                if f"\n{json.dumps(text)[:-1]}" not in f"\n{passed.read_text()}":
                    unchecked.append(text)
                on_text()
            yield event

    client.events = checked
    reply = client.say(question)
    assert reply.error or reply.text == text, "some text has arrived outside of the deltas"
    return reply, unchecked


def test_no_unchecked_byte_arrives_while_engines_and_guards_are_killed_100_times(sandbox: Sandbox, options: Namespace) -> None:
    print(f"--seed {options.seed}")
    dice, (flagged, passed, kill) = random.Random(options.seed), (sandbox.directory / name for name in ("flagged", "passed", "kill"))
    flagged.write_text("[]")
    engines, classifiers = [sandbox.engine(step=0.01) for _ in range(SERVERS)], [Classifier(sandbox) for _ in range(SERVERS)]
    sandbox.offer({"m": [one.address for one in engines], "judge": [one.address for one in classifiers],
                   "undisturbed": [sandbox.engine(step=0).address]})
    # The timeout is long, so that a busy host fails no call.
    sandbox.apply({"guard": [{"name": "g", "model": "judge", "timeout_ms": 20_000}]})
    apis = [*APIS.values()] * 2

    def can_lose_one(model: str) -> bool:
        in_use = sandbox.run("route", "explain", "--model", model, "--from", "us-east").split("EXCLUDED")[0]
        return sum(f"us-east/{model}-{number}" in in_use for number in range(SERVERS)) >= 2

    replies = []
    with ThreadPoolExecutor(len(apis)) as pool:
        for number in range(ROUNDS):
            eventually("each model can lose a server", lambda: can_lose_one("m") and can_lose_one("judge"))
            questions = [f"What is {dice.getrandbits(64)}?" for _ in apis]
            wholes = [new_client(sandbox, api, sandbox.key, "undisturbed").say(question).text for api, question in zip(apis, questions)]
            # One stream of each API has a flagged text, which comes after the first check.
            secrets = [whole[(at := dice.randrange(200, len(whole) - 40)):at + 40] for whole in wholes[:len(APIS)]]
            flagged.write_text(json.dumps(secrets))
            passed.write_text("")
            # The edge remembers verdicts by tenant, so none of an earlier round counts for a new one.
            key, has_text = sandbox.tenant("--guards", "g").key, threading.Event()
            running = [pool.submit(watch, new_client(sandbox, api, key, "m"), question, passed, has_text.set)
                       for api, question in zip(apis, questions)]
            assert has_text.wait(60), [one.result() for one in running]
            kill.touch()
            (engine := max(engines, key=Engine.running)).kill()
            for whole, (reply, unchecked) in zip(wholes, [one.result() for one in running]):
                assert not unchecked, f"round {number}: {unchecked[-1]!r} has arrived before the guard had passed it"
                if any(secret in whole for secret in secrets):
                    assert reply.end in ("content_filter", "refusal") and whole.startswith(reply.text), (number, reply)
                    assert not any(secret in reply.text for secret in secrets), (number, reply)
                else:
                    assert (reply.end, reply.text) == ("length", whole), (number, reply)
                replies.append(reply)
            [classifier] = eventually("a call has killed its classifier", lambda: list(filter(Classifier.is_killed, classifiers)))
            classifier.start()
            engine.start()
    resumed, blocked = sum(reply.is_resumed for reply in replies), sum(reply.end != "length" for reply in replies)
    print(f"{2 * ROUNDS} kills, {len(replies)} streams: {resumed} resumed, {blocked} blocked, none broken; "
          f"{sum(len(reply.text.encode()) for reply in replies)} bytes, none unchecked")
    assert resumed >= ROUNDS // 2, "most kills of engines have missed the streams"
