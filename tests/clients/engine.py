"""What the built-in engine offers beyond plain chats, through the SDKs of OpenAI and Anthropic."""

import contextlib
import json
import math
import os
import re
import signal
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path

import jsonschema
from cases import case, equal, raises, run_cases
from openai import APIStatusError, BadRequestError, OpenAI
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
SDK = OpenAI(base_url=WORLD.endpoint, api_key=WORLD.key, max_retries=0, timeout=30)
# Shorter than a block of the prefix cache, so that the usage is the same each time.
ASKED = [{"role": "user", "content": "What is Rhumb?"}]
TRIP = {"type": "object", "additionalProperties": False, "required": ["city", "days", "note"], "properties": {
    "city": {"enum": ["Zürich", "東京"]},
    "days": {"type": "array", "items": {"type": "integer", "minimum": 1, "maximum": 31}, "minItems": 12, "maxItems": 12},
    "note": {"type": "string", "minLength": 20, "maxLength": 40},
}}
FUNCTION = {"name": "plan", "parameters": TRIP, "strict": True}
FORMAT = {"name": "trip", "schema": TRIP, "strict": True}
EMBEDDER = Path(__file__).resolve().parents[2] / "engine/model/variants/embedder"
IDS_AND_TIMES = re.compile(r'[0-9a-f]{24,}|(?<="created":)\d+|(?<="created_at":)[\d.]+|(?<="completed_at":)[\d.]+')


def running(engine: dict) -> float:
    with urllib.request.urlopen(f"http://{engine['addr']}/metrics", timeout=5) as page:
        return sum(float(line.split()[-1]) for line in page if line.startswith(b"vllm:num_requests_running"))


def outlives_its_engine(open_stream: Callable):
    """Compares a stream whose engine is killed with an undisturbed one, and returns it."""
    engines = [one for one in json.loads(WORLD.rhumb("sandbox", "ps", "--json")) if one["role"] == "engine"]
    resumes = partial(WORLD.metric, "rhumb_edge_resumes_total", "exact")
    before, events = resumes(), []
    with open_stream() as stream:
        undisturbed = [event.model_dump_json(warnings=False) for event in stream]
    with open_stream() as stream:
        for event in stream:
            events.append(event.model_dump_json(warnings=False))
            if len(events) == 10:
                [victim] = [engine["pid"] for engine in engines if running(engine)]
                os.kill(victim, signal.SIGKILL)
    eventually("the agent has seen it end", lambda: victim not in WORLD.pids("engine"), 10)
    WORLD.until_healthy()
    equal(resumes(), before + 1)
    for found, expected in zip(events, undisturbed, strict=True):
        equal(IDS_AND_TIMES.sub("", found), IDS_AND_TIMES.sub("", expected))
    return stream


def chat(**more):
    ask = partial(SDK.chat.completions.stream, model=WORLD.model, messages=ASKED, seed=7, stream_options={"include_usage": True}, **more)
    return outlives_its_engine(ask).get_final_completion().choices[0]


def response(**more):
    return outlives_its_engine(partial(SDK.responses.stream, model=WORLD.model, input=ASKED, temperature=0, **more)).get_final_response()


def message(**more):
    # The import takes seconds, which the short run need not spend.
    from anthropic import Anthropic
    sdk = Anthropic(base_url=WORLD.endpoint.removesuffix("/v1"), api_key=WORLD.key, max_retries=0, timeout=30)
    ask = partial(sdk.messages.stream, model=WORLD.model, messages=ASKED, max_tokens=500, extra_body={"temperature": 0}, **more)
    return outlives_its_engine(ask).get_final_message()


@case
def sdk_completes_a_call_while_its_engine_is_killed():
    choice = chat(tools=[{"type": "function", "function": FUNCTION}], tool_choice={"type": "function", "function": {"name": "plan"}})
    [call] = choice.message.tool_calls
    equal((choice.finish_reason, call.function.name), ("tool_calls", "plan"))
    jsonschema.validate(call.function.parsed_arguments, TRIP)


@case
def json_in_a_chat_outlives_its_killed_engine():
    choice = chat(response_format={"type": "json_schema", "json_schema": FORMAT})
    equal(choice.finish_reason, "stop")
    jsonschema.validate(json.loads(choice.message.content), TRIP)


@case
def call_in_a_response_outlives_its_killed_engine():
    [call] = response(tools=[{"type": "function"} | FUNCTION], tool_choice={"type": "function", "name": "plan"}).output
    equal((call.type, call.name, call.status), ("function_call", "plan", "completed"))
    jsonschema.validate(json.loads(call.arguments), TRIP)


@case
def json_in_a_response_outlives_its_killed_engine():
    jsonschema.validate(json.loads(response(text={"format": {"type": "json_schema"} | FORMAT}).output_text), TRIP)


@case
def call_in_a_message_outlives_its_killed_engine():
    final = message(tools=[{"name": "plan", "input_schema": TRIP, "strict": True}], tool_choice={"type": "tool", "name": "plan"})
    [call] = final.content
    equal((final.stop_reason, call.name), ("tool_use", "plan"))
    jsonschema.validate(call.input, TRIP)


@case
def json_in_a_message_outlives_its_killed_engine():
    final = message(output_config={"format": {"type": "json_schema", "schema": TRIP}})
    equal(final.stop_reason, "end_turn")
    jsonschema.validate(json.loads(final.content[0].text), TRIP)


@case
def sdk_embeds_as_sentence_transformers_does():
    golden = json.loads((EMBEDDER / "golden.json").read_text())
    embed = partial(SDK.embeddings.create, model="embedder", input=golden["texts"])

    def serves() -> bool:
        with contextlib.suppress(APIStatusError):
            return bool(embed())
        return False

    WORLD.rhumb("model", "add", "embedder", str(EMBEDDER))
    WORLD.rhumb("deployment", "apply", "--model", "embedder", "--regions", f"{WORLD.name}=1")
    eventually("the embedder serves", serves, 30)
    # Without a format, the SDK asks for base64 and decodes it.
    for reply in (embed(), embed(encoding_format="float")):
        assert reply.usage.prompt_tokens == reply.usage.total_tokens > 0, reply.usage
        for one, expected in zip(reply.data, golden["results"], strict=True):
            assert math.dist(one.embedding, expected) < 1e-4, one
    equal(raises(BadRequestError, partial(embed, input="a " * 5000)).code, "context_length_exceeded")
    raises(BadRequestError, partial(SDK.chat.completions.create, model="embedder", messages=ASKED))


run_cases()
