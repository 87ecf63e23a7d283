"""Stops engines with SIGTERM under streams of the three APIs, as each restart and rollout does. The real engine that
is left must then answer an agent."""

import contextlib
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import peers
from apis import APIS, WAYS, Chats, Client, Reply
from engines import Engine
from rig import Rig

QUESTIONS = [f"{number}: what is an edge?" for number in range(8)]


def ask(client: Client, question: str) -> Reply:
    client.is_agent, client.more = False, {"temperature": 0} | client.more
    return client.say(question)


def hello(rig: Rig) -> None:
    """As agents ask: with thinking, two messages of the user, and a limit far beyond the context."""
    for way, (api, stream) in WAYS.items():
        client = api(rig.sandbox.edge, rig.key, "m", stream, 64000)
        client.more, client.history = client.thinking, [{"role": "user", "content": "Hello"}]
        reply = ask(client, "What is Rhumb?")
        assert reply.end == "stop" and reply.text and all(reply.usage), (way, reply)


def terminate(engine: Engine, stop: int) -> None:
    """Signals in turn the process that computes, the main one as Docker does, and all of them as systemd does.

    vLLM's main process signals the one that computes and kills it at once, so it is a race whether streams get an `abort`
    or fall silent. Only the first way makes the `abort` certain."""
    main, pids = engine.process.child.pid, engine.process.pids()
    children = [pid for pid in pids if int(peers.stat(pid)[1]) == main]
    for pid in [children or [main], [main], pids][stop % 3]:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)


def run(rig: Rig, kind: str, streams: int, at_once: int, stops: int) -> None:
    engines = [rig.engine(step=0.004) if kind == "imitation" else rig.engine(kind) for _ in range(2)]
    rig.offer({"m": [engine.address for engine in engines]})
    nodes, replies = ["us-east/m-0", "us-east/m-1"], []

    def directly(engine: Engine, question: str) -> Reply:
        client = Chats(engine.address, "none", "m", True, 100)
        client.more = {"max_tokens": 100}
        return ask(client, question)

    with ThreadPoolExecutor(at_once) as pool:
        runs = [list(pool.map(directly, [engine] * len(QUESTIONS), QUESTIONS)) for engine in engines]
        expected = {question: one for question, one, other in zip(QUESTIONS, *runs, strict=True) if one.text == other.text}
        questions = list(expected)
        for stop in range(stops):
            rig.until_in_use("m", nodes)
            events, running = threading.Semaphore(0), []
            for number in range(streams // stops):
                client = list(APIS.values())[number % 3](rig.sandbox.edge, rig.key, "m", True, 100)
                client.on_event, question = events.release, questions[number % len(questions)]
                running.append((expected[question], pool.submit(ask, client, question)))
            for _ in range(at_once * (15 + 3 * (stop % 5))):
                assert events.acquire(timeout=60), "no stream advances"
            victim = max(engines, key=Engine.running)
            terminate(victim, stop)
            replies += [(whole, reply.result()) for whole, reply in running]
            victim.kill()
            if stop + 1 < stops:
                victim.start()
    ended = [(whole, reply) for whole, reply in replies if not reply.error]
    cut = sum(len(reply.text) < len(whole.text) and whole.text.startswith(reply.text) for whole, reply in ended)
    differing = sum(reply.text != whole.text for whole, reply in ended) - cut
    broken, resumed = len(replies) - len(ended), sum(reply.is_resumed for _, reply in ended)
    print(f"    {len(replies)} streams, {at_once} at once, {stops} SIGTERMs: "
          f"{resumed} resumed, {cut} cut, {broken} broken, {differing} differ")
    # Ollama reports no token ids, so nothing can continue its streams, and its numbers depend on the batch.
    assert not cut and (broken if kind == "ollama" else resumed and not broken and not differing), \
        [reply for whole, reply in replies if reply.text != whole.text][:5]
    if kind != "imitation":
        hello(rig)
