"""The promises of the built-in engine, on real processes: the same bits, and valid JSON."""

import collections
import json
import os
import signal
import sys
import threading
from argparse import Namespace
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from random import Random

from harness import Response, Sandbox, ask, eventually, free_port, get, request, tools
from harness.web import metric

from .schemas import schema

HOUSE = tools.MODEL / "house"
WORDS = "what is an edge how does a region fail over to the next engine Rhumb größe 東京 ?".split()


def start(sandbox: Sandbox, *options: object) -> str:
    """Starts an engine outside the sandbox, and returns its address."""
    address = f"127.0.0.1:{free_port()}"
    command = [sandbox.binary, "engine", "--model", HOUSE, "--served-name", "m", "--listen", address, *options]
    process = sandbox.spawn(f"engine-{next(sandbox.numbers)}", command)
    eventually("the engine is ready", lambda: process.assert_running() or get(address, "/readyz")[0] == 200)
    return address


def ask_all(address: str, bodies: Iterable[dict], at_once: int) -> list[Response]:
    with ThreadPoolExecutor(at_once) as pool:
        return list(pool.map(lambda body: ask(address, body), bodies))


def under(schema: object) -> dict:
    return {"response_format": {"type": "json_schema", "json_schema": {"name": "s", "schema": schema, "strict": True}}}


def calling(parameters: dict) -> dict:
    function = {"name": "f", "strict": True, "parameters": parameters}
    return {"tools": [{"type": "function", "function": function}], "tool_choice": "required", "parallel_tool_calls": False}


def wrapped(schema: dict) -> dict:
    """The parameters of a function must be an object."""
    return {"properties": {"x": schema}, "required": ["x"], "additionalProperties": False, "$defs": schema["$defs"]}


def varied(random: Random) -> dict:
    """A request whose prompt fills at least one block of the prefix cache."""
    body = {"messages": [{"role": "user", "content": " ".join(random.choices(WORDS, k=random.randint(17, 40)))}],
            "seed": random.randrange(2**31), "temperature": random.choice([0, 0.7, 1.5]), "max_tokens": random.randint(24, 48),
            "logprobs": True, "top_logprobs": 2, "stream_options": {"include_usage": True}}
    settings = {"min_p": 0.05, "top_p": 0.9, "top_k": 20, "repetition_penalty": 1.3, "frequency_penalty": 0.5}
    body |= {name: value for name, value in settings.items() if random.random() < 0.3}
    parameters = wrapped(schema(random))
    return body | random.choice([{}, {"ignore_eos": True}, under(parameters), calling(parameters)])


def bits(response: Response) -> tuple:
    """Log probabilities show a difference that changes no token."""
    assert response.is_done, response
    return response.joined(), [choice.get("logprobs") for chunk in response.chunks for choice in chunk["choices"]]


def is_hit(response: Response) -> bool:
    return "prompt_tokens_details" in response.chunks[-1]["usage"]


def ask_and_kill(sandbox: Sandbox, bodies: list[dict]) -> list[Response]:
    """Kills the busier engine when the streams have had three events on average."""
    def engines() -> list[dict] | None:
        found = [one for one in sandbox.json("sandbox", "ps") if one["role"] == "engine"]
        return found if len(found) == 2 and sandbox.status()["healthy"] and sandbox.ask("rhumb-house").is_done else None

    both, seen = eventually("both engines serve", engines), threading.Semaphore(0)
    with ThreadPoolExecutor(len(bodies)) as pool:
        running = [pool.submit(sandbox.ask, "rhumb-house", body, on_chunk=seen.release) for body in bodies]
        assert all(seen.acquire(timeout=60) for _ in range(3 * len(bodies))), "no stream advances"
        os.kill(max(both, key=lambda one: metric(one["addr"], "vllm:num_requests_running"))["pid"], signal.SIGKILL)
        return [one.result() for one in running]


def test_no_response_differs_by_batch_cache_threads_or_a_kill(sandbox: Sandbox, options: Namespace) -> None:
    random = Random(options.seed)
    bodies = [varied(random) for _ in range(1000)]
    cold = [body | {"cache_salt": str(number)} for number, body in enumerate(bodies)]
    # Each request is repeated while the cache still has it.
    twice = ask_all(start(sandbox, "--threads", 1), (body for body in cold for _ in range(2)), 1)
    alone, ways = twice[::2], {"cache": twice[1::2]}
    assert not any(map(is_hit, alone)) and all(map(is_hit, ways["cache"]))
    ways["batch"] = ask_all(start(sandbox, "--threads", 1, "--slots", 16, "--prefill-chunk", 23, "--kv-tokens", 1024), cold, 24)
    ways["threads"] = ask_all(start(sandbox, "--threads", 3), cold, 8)
    sandbox.run("deployment", "apply", "--model", "rhumb-house", "--slots", 100, "--step-time", "100ms")
    eventually("the engines have more slots", lambda: [
        Path(f"/proc/{one['pid']}/cmdline").read_text().count("--slots\x00100") for one in sandbox.json("sandbox", "ps")
        if one["role"] == "engine"] == [1, 1])
    ways["kill"] = [response for first in range(0, 1000, 100) for response in ask_and_kill(sandbox, bodies[first:first + 100])]
    resumed = collections.Counter(response.resumed for response in ways["kill"])
    print(f"resumed after a kill: {dict(resumed)}")
    for way, responses in ways.items():
        differing = [(body, bits(one), bits(other)) for body, one, other in zip(bodies, alone, responses) if bits(one) != bits(other)]
        assert not differing, f"{len(differing)} differ by {way}, such as {differing[0]}"
    assert resumed["exact"] >= 100 and not resumed["approximate"]


def test_finished_responses_follow_their_schemas(new_sandbox: Sandbox, options: Namespace) -> None:
    sys.path.append(str(tools.jsonschema()))
    from jsonschema import Draft202012Validator as Validator
    from jsonschema.exceptions import best_match

    address, random = start(new_sandbox, "--threads", 1, "--slots", 16), Random(options.seed)
    ends, wrong = collections.Counter(), []
    while ends["stop"] + ends["tool_calls"] < 10_000:
        schemas = [schema(random) for _ in range(500)]
        asked = [(one, under(one)) for one in schemas[100:]] + [(one, calling(one)) for one in map(wrapped, schemas[:100])]
        sampling = lambda: {"stream": False, "temperature": random.choice([1, 2]), "seed": random.randrange(2**31), "max_tokens": 200}
        bodies = [body | sampling() for _, body in asked]
        for (one, _), body, response in zip(asked, bodies, ask_all(address, bodies, 16)):
            assert response.is_done, (response, body)
            [choice] = response.chunks[0]["choices"]
            ends[end := choice["finish_reason"]] += 1
            if end == "length":
                assert response.chunks[0]["usage"]["completion_tokens"] == 200, (choice, body)
                continue
            text = choice["message"]["tool_calls"][0]["function"]["arguments"] if "tools" in body else choice["message"]["content"]
            # A float would round 0.99999999999999999 to an exclusive bound of 1.
            value = json.loads(text, parse_float=Decimal)
            if error := best_match(Validator(one, format_checker=Validator.FORMAT_CHECKER).iter_errors(value)):
                wrong.append((error.message, text, body))
        assert ends["length"] < ends["stop"], ends
    print(dict(ends))
    assert not wrong, f"{len(wrong)} errors: {[message for message, *_ in wrong[:40]]}; the first is {wrong[0]}"


def test_bad_schemas_and_calls_fail_alone(sandbox: Sandbox) -> None:
    engines, nested = sandbox.json("sandbox", "ps"), {"type": "null"}
    for _ in range(100):
        nested = {"type": "array", "items": nested}
    endless = {"type": "object", "properties": {"next": {"$ref": "#"}}, "required": ["next"], "additionalProperties": False}
    call = calling({"properties": {"x": {"type": "string", "minLength": 500}}, "required": ["x"]})
    for body, param in [
        (under({"$ref": "#"}), "response_format"),
        (under({"$ref": "#/$defs/missing"}), "response_format"),
        (under({"enum": list(range(20_000))}), "response_format"),
        (under({"type": "string", "minLength": 3, "maxLength": 2}), "response_format"),
        (under({"type": "string", "pattern": "("}), "response_format"),
        (calling({"properties": {"x": False}, "required": ["x"]}), "tools"),
        (call | {"tool_choice": "auto"}, "tools"),
    ]:
        body |= {"model": "rhumb-house", "messages": [{"role": "user", "content": "Hi"}]}
        with request(sandbox.edge, "/v1/chat/completions", body, key=sandbox.key) as response:
            text = response.read().decode()
        assert response.status == 400 and json.loads(text)["error"]["param"] == param, text
    assert sandbox.ask("rhumb-house", under(nested)).is_done
    for one in (endless, {"type": "array", "minItems": 10**9}):
        assert sandbox.ask("rhumb-house", under(one)).joined()["finish_reason"] == "length"
    early, late = (sandbox.ask("rhumb-house", call | {"max_tokens": count}).joined() for count in (3, 60))
    assert early["finish_reason"] == "length" and not {"content", "call 0 name"} & early.keys(), early
    assert (late["finish_reason"], late["call 0 name"]) == ("length", "f") and late["call 0 arguments"].startswith('{"x": "'), late
    assert sandbox.json("sandbox", "ps") == engines and sandbox.status()["healthy"]
