"""Frameworks and Anthropic's SDK, unmodified, in their newest and their oldest supported versions."""

import json
import os

import anthropic
import litellm
import openai
from cases import case, equal, raises, run_cases
from langchain_core.messages import HumanMessage, ToolMessage
from langchain_openai import ChatOpenAI
from llama_index.core.llms import ChatMessage
from llama_index.core.tools import FunctionTool
from llama_index.llms.openai_like import OpenAILike
from puppet import MODEL, THOUGHTS
from world import World

WORLD = World(os.environ["RHUMB_CLIENTS_WORLD"])
CALL, RESULT = 'CALL weather {"city": "Oslo"}', "The tool said: rain"
SCHEMA = {"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}
OPENAI = openai.OpenAI(base_url=WORLD.endpoint, api_key=WORLD.key, max_retries=0)
ANTHROPIC = anthropic.Anthropic(base_url=WORLD.endpoint.removesuffix("/v1"), api_key=WORLD.key, max_retries=0)


def weather(city: str) -> str:
    """The weather in a city."""
    return "rain" if city == "Oslo" else "unknown"


def user(content: object) -> list:
    return [{"role": "user", "content": content}]


@case
def openai_responses_stream_thoughts_and_calls_and_go_on_by_id() -> None:
    tools = [{"type": "web_search"}, {"type": "function", "name": "weather", "parameters": SCHEMA}]
    with OPENAI.responses.stream(model=MODEL, input=CALL, tools=tools, reasoning={"effort": "low"}) as stream:
        first = stream.get_final_response()
    thoughts, call = first.output
    equal((thoughts.content[0].text, call.name, json.loads(call.arguments)), (THOUGHTS, "weather", {"city": "Oslo"}))
    result = [{"type": "function_call_output", "call_id": call.call_id, "output": "rain"}]
    equal(OPENAI.responses.create(model=MODEL, input=result, previous_response_id=first.id).output_text, RESULT)


@case
def openai_responses_take_files_and_name_their_own_fields() -> None:
    file = {"type": "input_file", "filename": "a.pdf", "file_data": "data:application/pdf;base64,AA=="}
    answer = OPENAI.responses.create(model=MODEL, input=user([file]))
    equal(answer.output_text, "1 messages, file")
    assert "server-1" in WORLD.rhumb("request", "explain", answer.id)
    # The built-in engine cannot enforce this, and calls the field `response_format`.
    schema = {"format": {"type": "json_schema", "name": "set", "strict": True, "schema": {"type": "array", "uniqueItems": True}}}
    error = raises(openai.BadRequestError, lambda: OPENAI.responses.create(model=WORLD.model, input="Hi", text=schema))
    equal(error.param, "text.format")


@case
def anthropic_streams_thoughts_and_calls() -> None:
    asked = {"model": "claude-sonnet-4-5", "max_tokens": 2048, "system": "Be brief.",
             "tools": [{"name": "weather", "input_schema": SCHEMA}]}
    with ANTHROPIC.messages.stream(messages=user(CALL), thinking={"type": "enabled", "budget_tokens": 1024}, **asked) as stream:
        first = stream.get_final_message()
    thoughts, call = first.content
    equal((thoughts.thinking, call.input, first.stop_reason), (THOUGHTS, {"city": "Oslo"}, "tool_use"))
    equal((first.usage.input_tokens, first.usage.output_tokens), (10, 2))
    result = user([{"type": "tool_result", "tool_use_id": call.id, "content": "rain"}])
    second = ANTHROPIC.messages.create(messages=[*user(CALL), {"role": "assistant", "content": first.content}, *result], **asked)
    equal(([block.text for block in second.content], second.stop_reason), ([RESULT], "end_turn"))
    equal(second.id, f"msg_{second._request_id}")


@case
def anthropic_sends_images_counts_tokens_and_lists_models() -> None:
    image = {"type": "image", "source": {"type": "base64", "media_type": "image/png", "data": "AA=="}}
    equal(ANTHROPIC.messages.create(model=MODEL, max_tokens=9, messages=user([image])).content[0].text, "1 messages, image_url")
    text = user("An edge routes each request to a region that has room. " * 20)
    answer = ANTHROPIC.messages.create(model=WORLD.model, max_tokens=2, messages=text)
    equal(answer.stop_reason, "max_tokens")
    counted = ANTHROPIC.messages.count_tokens(model=WORLD.model, messages=text).input_tokens
    prompt_tokens = answer.usage.input_tokens + (answer.usage.cache_read_input_tokens or 0)
    assert 0.5 < counted / prompt_tokens < 2, (counted, answer.usage)
    equal({model.id for model in ANTHROPIC.models.list()}, {"claude-sonnet-4-5", MODEL, WORLD.model})
    assert ANTHROPIC.models.retrieve(MODEL).created_at.year > 2025


@case
def anthropic_raises_the_classes_that_it_documents() -> None:
    for client, fields, kind, name, message in [
        (ANTHROPIC.with_options(api_key="rk_no"), {}, anthropic.AuthenticationError, "authentication_error", ""),
        (ANTHROPIC, {"model": "none"}, anthropic.NotFoundError, "not_found_error", "the model"),
        (ANTHROPIC, {"max_tokens": 0}, anthropic.BadRequestError, "invalid_request_error", "max_tokens"),
        (ANTHROPIC, {"messages": user("TOO LONG")}, anthropic.BadRequestError, "invalid_request_error", "prompt is too long"),
    ]:
        asked = {"model": MODEL, "max_tokens": 9, "messages": user("Hi")} | fields
        error = raises(kind, lambda client=client, asked=asked: client.messages.create(**asked)).body["error"]
        assert error["type"] == name and error["message"].startswith(message), error


@case
def langchain_streams_and_calls_tools_by_both_apis() -> None:
    for use_responses_api in (False, True):
        model = ChatOpenAI(model=MODEL, base_url=WORLD.endpoint, api_key=WORLD.key, use_responses_api=use_responses_api)
        model = model.bind_tools([weather])
        first, *more = model.stream(CALL)
        first = sum(more, first)
        [call] = first.tool_calls
        result = ToolMessage(weather(**call["args"]), tool_call_id=call["id"])
        assert RESULT in str(model.invoke([HumanMessage(CALL), first, result]).content)


@case
def llama_index_streams_and_calls_tools() -> None:
    settings = {"model": MODEL, "api_base": WORLD.endpoint, "api_key": WORLD.key, "max_retries": 0}
    model = OpenAILike(is_chat_model=True, is_function_calling_model=True, **settings)
    equal("".join(piece.delta for piece in model.stream_chat([ChatMessage(content="Hi")])), "1 messages")
    equal(model.predict_and_call([FunctionTool.from_defaults(weather)], CALL).response, "rain")
    # Without `is_chat_model` it asks for a completion, which this server does not have.
    raises(openai.NotFoundError, lambda: OpenAILike(**settings).complete("Hi"))


@case
def litellm_streams_calls_tools_and_knows_a_full_context() -> None:
    settings = {"model": f"openai/{MODEL}", "api_base": WORLD.endpoint, "api_key": WORLD.key}
    tools = [{"type": "function", "function": {"name": "weather", "parameters": SCHEMA}}]
    chunks = list(litellm.completion(messages=user(CALL), tools=tools, stream=True, **settings))
    first = litellm.stream_chunk_builder(chunks).choices[0].message
    [call] = first.tool_calls
    result = {"role": "tool", "tool_call_id": call.id, "content": weather(**json.loads(call.function.arguments))}
    equal(litellm.completion(messages=[*user(CALL), first, result], tools=tools, **settings).choices[0].message.content, RESULT)
    raises(litellm.ContextWindowExceededError, lambda: litellm.completion(messages=user("TOO LONG"), **settings))


litellm.suppress_debug_info = True
run_cases()
