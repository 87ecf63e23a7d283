"""Kills and stops engines under load, and compares each response with an undisturbed one."""

import signal
import threading
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Response, Sandbox, ask, processes
from harness.engines import Engine, best_resume

from .apis import APIS, WAYS, Chats, Client, Reply

QUESTIONS = [f"{number}: what is an edge?" for number in range(8)]


def say(client: Client, question: str) -> Reply:
    client.is_agent, client.more = False, {"temperature": 0} | client.more
    return client.say(question)


def hello(sandbox: Sandbox) -> None:
    """As agents ask: with thinking, two messages of the user, and a limit far beyond the context."""
    for way, (api, stream) in WAYS.items():
        client = api(sandbox.edge, sandbox.key, "m", stream, 64000)
        client.more, client.history = client.thinking, [{"role": "user", "content": "Hello"}]
        reply = say(client, "What is Rhumb?")
        assert reply.end == "stop" and reply.text and all(reply.usage), (way, reply)


def terminate(engine: Engine, stop: int) -> None:
    """Signals in turn the process that computes, the main one as Docker does, and all of them as systemd does.

    vLLM's main process signals the one that computes and kills it at once, so it is a race whether streams get an `abort`
    or fall silent. Only the first way makes the `abort` certain."""
    main, pids = engine.process.pid, engine.process.pids()
    children = [pid for pid in pids if int(processes.stat(pid)[1]) == main]
    processes.send(signal.SIGTERM, [children or [main], [main], pids][stop % 3])


def disturb(sandbox: Sandbox, options: Namespace, model: str, engines: dict[str, Engine], send: Callable, events: range,
            end: Callable[[Engine, int], object]) -> list:
    """In each round, calls `end` for the busier of the engines, which are given by their nodes. Returns all results of `send`.

    `send` gets the number of a stream and a function to call for each event. `events` has, for each round, how many
    of them a stream gets before that end."""
    results = []
    with ThreadPoolExecutor(options.at_once) as pool:
        for kill in range(options.kills):
            sandbox.until_in_use(model, list(engines))
            seen = threading.Semaphore(0)
            running = [pool.submit(send, number, seen.release) for number in range(options.streams // options.kills)]
            for _ in range(options.at_once * events[kill % len(events)]):
                assert seen.acquire(timeout=60), "no stream advances"
            end(victim := max(engines.values(), key=Engine.running), kill)
            results += [one.result() for one in running]
            victim.kill()
            if kill + 1 < options.kills:
                victim.start()
    return results


# Nothing resumes the streams of Ollama.
@pytest.mark.engines("imitation", "llama.cpp", "vllm", "sglang", short="llama.cpp")
def test_sigkill_changes_no_stream(sandbox: Sandbox, options: Namespace, kind: str) -> None:
    # At its usual pace, the imitation would have finished its answers before the clients have read half of them.
    engines = [sandbox.engine(step=0.03) if kind == "imitation" else sandbox.engine(kind) for _ in range(2)]
    model, nodes = sandbox.model(*engines)
    key = sandbox.tenant("--resume", best_resume(kind)).key
    bodies = [{"messages": [{"role": "user", "content": f"{number}: what is an edge?"}], "max_tokens": 100,
               "ignore_eos": True, "stream_options": {"include_usage": True}} for number in range(40)]
    with ThreadPoolExecutor(options.at_once) as pool:
        runs = [list(pool.map(ask, [engine.address] * len(bodies), bodies)) for engine in engines]
    expected = [one.joined() if one.joined() == other.joined() else None for one, other in zip(*runs, strict=True)]

    def send(number: int, on_chunk: Callable) -> tuple[Response, dict | None]:
        return sandbox.ask(model, bodies[number % len(bodies)], key, on_chunk=on_chunk), expected[number % len(bodies)]

    answers = disturb(sandbox, options, model, dict(zip(nodes, engines)), send, range(30, 80, 10), lambda victim, _: victim.kill())
    compared = [(answer, joined) for answer, joined in answers if joined]
    broken = sum(not answer.is_done for answer, _ in answers)
    differing = sum(answer.joined() != joined for answer, joined in compared)
    pauses = [answer.longest_pause for answer, _ in answers if answer.resumed]
    print(f"{len(answers)} streams, {options.at_once} at once, {options.kills} kills: {len(pauses)} resumed, {broken} broken, "
          f"{differing} of {len(compared)} differ; longest pause of a resumed one {max(pauses, default=0):.2f} s")
    assert pauses and compared and not broken and not differing


@pytest.mark.engines("imitation", "llama.cpp", "ollama", "vllm", "sglang", short="imitation")
def test_sigterm_cuts_no_stream(sandbox: Sandbox, options: Namespace, kind: str) -> None:
    """Each restart and rollout sends it. The streams are of all three APIs, and a real engine must then answer an agent."""
    engines = [sandbox.engine(step=0.004) if kind == "imitation" else sandbox.engine(kind) for _ in range(2)]
    nodes = sandbox.offer({"m": [engine.address for engine in engines]})
    key = sandbox.tenant("--resume", best_resume(kind)).key

    def directly(engine: Engine, question: str) -> Reply:
        client = Chats(engine.address, "none", "m", True, 100)
        client.more = {"max_tokens": 100}
        return say(client, question)

    with ThreadPoolExecutor(options.at_once) as pool:
        runs = [list(pool.map(directly, [engine] * len(QUESTIONS), QUESTIONS)) for engine in engines]
    expected = [(question, one) for question, one, other in zip(QUESTIONS, *runs, strict=True) if one.text == other.text]

    def send(number: int, on_event: Callable) -> tuple[Reply, Reply]:
        client = list(APIS.values())[number % 3](sandbox.edge, key, "m", True, 100)
        client.on_event, (question, whole) = on_event, expected[number % len(expected)]
        return whole, say(client, question)

    replies = disturb(sandbox, options, "m", dict(zip(nodes, engines)), send, range(15, 30, 3), terminate)
    ended = [(whole, reply) for whole, reply in replies if not reply.error]
    cut = sum(len(reply.text) < len(whole.text) and whole.text.startswith(reply.text) for whole, reply in ended)
    differing = sum(reply.text != whole.text for whole, reply in ended) - cut
    broken, resumed = len(replies) - len(ended), sum(reply.is_resumed for _, reply in ended)
    print(f"{len(replies)} streams, {options.at_once} at once, {options.kills} SIGTERMs: "
          f"{resumed} resumed, {cut} cut, {broken} broken, {differing} differ")
    # Ollama reports no token ids, so nothing can continue its streams, and its numbers depend on the batch.
    assert not cut and (broken if kind == "ollama" else resumed and not broken and not differing), \
        [reply for whole, reply in replies if reply.text != whole.text][:5]
    if kind != "imitation":
        hello(sandbox)
