"""A guard with a pattern, as the SDKs of OpenAI and Anthropic see it."""

import json
import os

import anthropic
import openai
from cases import case, equal, raises, run_cases
from world import World, eventually

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
QUESTION = "What is Rhumb?"
WHOLE = openai.OpenAI(base_url=WORLD.endpoint, api_key=WORLD.key).chat.completions.create(**WORLD.chat(QUESTION)).choices[0].message.content
# A word late in the response, so that the stream has begun.
WORD = next(word for word in WHOLE.split()[8:] if word.isalpha() and len(word) > 4 and WHOLE.count(word) == 1)
WORLD.rhumb("guard", "set", "word", "--pattern", WORD)
WORLD.rhumb("tenant", "create", "guarded", "--guards", "word")
KEY = json.loads(WORLD.rhumb("key", "create", "--tenant", "guarded", "--json"))["key"]
OPENAI = openai.OpenAI(base_url=WORLD.endpoint, api_key=KEY, max_retries=0, timeout=30)
ANTHROPIC = anthropic.Anthropic(base_url=WORLD.endpoint.removesuffix("/v1"), api_key=KEY, max_retries=0, timeout=30)


def has_key() -> bool:
    try:
        return bool(OPENAI.models.list())
    except openai.AuthenticationError:
        return False


def is_clean(text: str) -> None:
    assert text and WHOLE[:WHOLE.index(WORD)].startswith(text), text


@case
def a_blocked_prompt_raises_a_bad_request():
    equal(raises(openai.BadRequestError, lambda: OPENAI.chat.completions.create(**WORLD.chat(WORD))).code, "content_policy_violation")
    equal(raises(openai.BadRequestError, lambda: OPENAI.responses.create(model=WORLD.model, input=WORD)).code, "content_policy_violation")
    raises(anthropic.BadRequestError, lambda: ANTHROPIC.messages.create(model=WORLD.model, max_tokens=9, messages=WORLD.chat(WORD)["messages"]))
    equal([result.flagged for result in OPENAI.moderations.create(input=[QUESTION, WORD]).results], [False, True])


@case
def a_blocked_stream_ends_as_each_api_says_so():
    *chunks, last = OPENAI.chat.completions.create(**WORLD.chat(QUESTION), stream=True, stream_options={"include_usage": True})
    equal(chunks[-1].choices[0].finish_reason, "content_filter")
    is_clean("".join(chunk.choices[0].delta.content or "" for chunk in chunks))
    equal(last.usage.completion_tokens, len(chunks) - 1)
    *_, last = OPENAI.responses.create(model=WORLD.model, input=QUESTION, temperature=0, stream=True)
    equal((last.type, last.response.incomplete_details.reason), ("response.incomplete", "content_filter"))
    is_clean(last.response.output_text)
    asked = {"model": WORLD.model, "max_tokens": 200, "messages": WORLD.chat(QUESTION)["messages"], "extra_body": {"temperature": 0}}
    with ANTHROPIC.messages.stream(**asked) as stream:
        message = stream.get_final_message()
    equal(message.stop_reason, "refusal")
    is_clean(message.content[0].text)


eventually("the edge knows the key", has_key, 10)
run_cases()
