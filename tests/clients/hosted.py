"""Hosted tools, as the SDKs of OpenAI and Anthropic see them. Both validate each event against their types here."""

import os

import anthropic
import openai
import puppet
from cases import case, equal, run_cases
from world import World

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
STRICT = {"api_key": WORLD.key, "max_retries": 0, "timeout": 30, "_strict_response_validation": True}
OPENAI = openai.OpenAI(base_url=WORLD.endpoint, **STRICT)
ANTHROPIC = anthropic.Anthropic(base_url=WORLD.endpoint.removesuffix("/v1"), **STRICT)
# What the model calls, and what it then repeats.
CALLS = {'web_search {"query": "voters"}': "by Raft", "web_search {}": "The tool failed", "counter__count {}": "The tool said: ",
         'counter__count {"a" 1}': "The tool failed"}


@case
def openais_sdk_reads_searches_and_calls_and_sends_them_back() -> None:
    asked = {"model": puppet.MODEL, "tools": [{"type": "web_search"}, {"type": "mcp", "server_label": "counter", "require_approval": "never"}]}
    for call, words in CALLS.items():
        with OPENAI.responses.stream(input=f"CALL {call}", **asked) as stream:
            streamed = stream.get_final_response()
        for response in streamed, OPENAI.responses.create(input=f"CALL {call}", **asked):
            assert words in response.output_text, response
            equal(OPENAI.responses.create(input="And?", previous_response_id=response.id, **asked).output_text, "5 messages")


@case
def anthropics_sdk_reads_searches_and_calls_and_sends_them_back() -> None:
    asked = {"model": puppet.MODEL, "max_tokens": 99, "mcp_servers": [{"type": "url", "name": "counter", "url": ""}],
             "tools": [{"type": "web_search_20250305", "name": "web_search"}, {"type": "mcp_toolset", "mcp_server_name": "counter"}]}
    for call, words in CALLS.items():
        messages = [{"role": "user", "content": f"CALL {call}"}]
        with ANTHROPIC.beta.messages.stream(messages=messages, **asked) as stream:
            streamed = stream.get_final_message()
        for message in streamed, ANTHROPIC.beta.messages.create(messages=messages, **asked):
            assert words in message.content[-1].text, message
            later = [*messages, {"role": "assistant", "content": message.content}, {"role": "user", "content": "And?"}]
            equal(ANTHROPIC.beta.messages.create(messages=later, **asked).content[0].text, "5 messages")


run_cases()
