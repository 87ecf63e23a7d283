"""What servers reject, and how they write. One row for each, in its own words and statuses.

The rows of vLLM 0.32, SGLang 1.0.1, llama.cpp and Ollama follow the real servers, or their source. The others follow what
their users have reported. No row follows what Rhumb does: that is what they test.
"""

import json
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import NamedTuple

CONTEXT = 32768


class Chat:
    """A request, as the rules see it."""

    def __init__(self, body: dict) -> None:
        self.body, self.messages, self.tools = body, body["messages"], body.get("tools") or []
        self.roles = [message["role"] for message in self.messages]
        self.effort, self.choice = body.get("reasoning_effort"), body.get("tool_choice") or "auto"
        self.limit_name = "max_completion_tokens" if "max_completion_tokens" in body else "max_tokens"
        self.limit = body.get(self.limit_name) or 0
        # More than the usual estimate of four bytes for a token, as with source code.
        self.tokens = len(json.dumps([self.messages, self.tools])) // 3
        self.total = self.tokens + self.limit
        self.calling = [message for message in self.messages if message.get("tool_calls")]
        self.calls = [call for message in self.calling for call in message["tool_calls"]]
        self.names = [one["function"]["name"] for one in self.tools + self.calls]


class Rule(NamedTuple):
    # Returns what is wrong, which is `{0}` in the words. The request is `{1}`.
    finds: Callable[[Chat], object]
    words: str
    status: int = 400
    # Makes the body of the error, if the server has another form for this one.
    form: Callable[[str, int], object] | None = None


class GiveUp(NamedTuple):
    """How a server ends a response that it cannot finish."""

    # `reason`: the words are its `finish_reason`. `error`: they are an event, or a whole response with the status.
    # `blank`: the same for a whole response, but a stream just ends. `break`: the connection is closed.
    how: str
    words: str = ""
    # With 400, it may count as the request's fault, and need not be retried.
    status: int = 500


def openai_error(words: str, status: int) -> object:
    kind = "invalid_request_error" if status < 500 else "server_error"
    return {"error": {"message": words, "type": kind, "param": None, "code": None}}


@dataclass(frozen=True)
class Dialect:
    owner: str
    rules: list[Rule] = field(default_factory=list)
    gives_up: list[GiveUp] = field(default_factory=list)
    error: Callable[[str, int], object] = openai_error
    # It has sent the head of a stream before it checks the request.
    rejects_in_stream: bool = False
    ignores: tuple[str, ...] = ()
    # The field with its thoughts. `content` is a list of parts, and `hidden` are only counted.
    thinks_in: str | None = "reasoning_content"
    takes_thoughts_back: bool = True
    # From a random number, the tool's name, and the position in the turn.
    call_id: Callable[[int, str, int], str] = lambda number, name, position: f"call_{number:024x}"
    calls_at_once: int = 2
    no_arguments: str = "{}"
    # Its last `finish_reason` after text, after streamed calls, and after calls in a whole response.
    ends: tuple[str, str, str] = ("stop", "tool_calls", "tool_calls")
    # In a stream: `if asked`, `with the end`, `in the choice`, `in each chunk`, `zeros` or `never`.
    usage: str = "if asked"
    # The habits that `strict.py` asks for by name.
    habits: tuple[str, ...] = ()


def first(values: object) -> object:
    return next(iter(values), None)


def has(*names: str) -> Callable[[Chat], object]:
    return lambda chat: all(name in chat.body for name in names)


def field_besides(known: str) -> Callable[[Chat], object]:
    known = f"model messages stream max_tokens temperature top_p stop tools tool_choice {known}".split()
    return lambda chat: first(name for name in chat.body if name not in known)


def message_field_besides(known: str = "") -> Callable[[Chat], object]:
    known = f"role content name tool_calls tool_call_id {known}".split()
    return lambda chat: first(name for message in chat.messages for name in message if name not in known)


def effort_besides(known: str) -> Callable[[Chat], object]:
    return lambda chat: chat.effort not in known.split() and chat.effort


def id_unlike(pattern: str) -> Callable[[Chat], object]:
    return lambda chat: first(call["id"] or '""' for call in chat.calls if not re.fullmatch(pattern, call["id"]))


def long_name(chat: Chat) -> object:
    return first(len(name) for name in chat.names if len(name) > 64)


def odd_temperature(chat: Chat) -> object:
    return chat.body.get("temperature", 1) != 1 and str(chat.body["temperature"])


def lacks_thoughts(chat: Chat) -> object:
    return first(chat.messages.index(message) for message in chat.calling if not message.get("reasoning_content"))


def unanswered_calls(chat: Chat) -> object:
    results = [message["tool_call_id"] for message in chat.messages if message["role"] == "tool"]
    return results != [call["id"] for call in chat.calls]


def arguments_are_not_json(chat: Chat) -> object:
    try:
        return not all(isinstance(json.loads(call["function"]["arguments"]), dict) for call in chat.calls)
    except (TypeError, ValueError):
        return True


def roles_do_not_alternate(chat: Chat) -> object:
    """Gemma's template, as those versions have it that know tools: the results of a turn are one turn of the user."""
    return not re.fullmatch("s?(u|t+)(a(u|t+))*", "".join(role[0] for role in chat.roles))


def sglang_error(words: str, status: int) -> object:
    return {"object": "error"} | vllm_error(words, status)["error"]


def vllm_error(words: str, status: int) -> object:
    kind = "BadRequestError" if status < 500 else "InternalServerError"
    return {"error": {"message": words, "type": kind, "param": None, "code": status}}


def mistral_error(words: object, status: int) -> object:
    return {"object": "error", "message": words, "type": "invalid_request_error", "param": None, "code": None}


def mistral_extra(place: str, status: int) -> object:
    detail = {"type": "extra_forbidden", "loc": place.split(), "msg": "Extra inputs are not permitted"}
    return mistral_error({"detail": [detail]}, status)


QWEN_EFFORT = Rule(effort_besides("none low medium xhigh"),
                   "Unexpected reasoning effort {0}. Supported types are xhigh (default), medium, and low.")
QWEN_SYSTEM = Rule(lambda chat: "system" in chat.roles[1:], "System message must be at the beginning.")
VLLM = Dialect(
    "vllm", error=vllm_error, thinks_in="reasoning", habits=("token ids",),
    call_id=lambda number, name, position: f"chatcmpl-tool-{number % 2**64:016x}",
    rules=[Rule(arguments_are_not_json, "Expecting value: line 1 column 1 (char 0)"), QWEN_EFFORT, QWEN_SYSTEM,
           Rule(lambda chat: chat.tokens > CONTEXT,
                "This model's maximum context length is 32768 tokens. However, your prompt contains at least 32769 input "
                "tokens, which exceeds this limit even without any output tokens. Please reduce the length of the input "
                "prompt. (parameter=input_tokens, value=32769)"),
           Rule(lambda chat: chat.limit > CONTEXT,
                "{1.limit_name}={1.limit} cannot be greater than max_model_len=32768. Please request fewer output tokens. "
                "(parameter={1.limit_name}, value={1.limit})")],
    gives_up=[GiveUp("reason", "abort"),
              GiveUp("error", "EngineCore encountered an issue. See stack trace (above) for the root cause.")])
OPENAI = Dialect(
    "system", thinks_in="hidden",
    rules=[Rule(field_besides("max_completion_tokens stream_options reasoning_effort verbosity parallel_tool_calls user store "
                              "metadata prompt_cache_key safety_identifier response_format service_tier seed n"),
                "Unknown parameter: '{0}'."),
           Rule(lambda chat: "stream_options" in chat.body and not chat.body.get("stream"),
                "The 'stream_options' parameter is only allowed when 'stream' is enabled."),
           Rule(has("max_tokens", "max_completion_tokens"),
                "Setting 'max_tokens' and 'max_completion_tokens' at the same time is not supported."),
           Rule(has("max_tokens"), "Unsupported parameter: 'max_tokens' is not supported with this model. "
                                   "Use 'max_completion_tokens' instead."),
           Rule(odd_temperature, "Unsupported value: 'temperature' does not support {0} with this model. "
                                 "Only the default (1) value is supported."),
           Rule(long_name, "Invalid 'tools[0].function.name': string too long. "
                           "Expected a string with maximum length 64, but got a string with length {0} instead."),
           Rule(lambda chat: first(len(call["id"]) for call in chat.calls if len(call["id"]) > 40),
                "Invalid 'messages[2].tool_calls[0].id': string too long. "
                "Expected a string with maximum length 40, but got a string with length {0} instead."),
           Rule(unanswered_calls, "An assistant message with 'tool_calls' must be followed by tool messages responding "
                                  "to each 'tool_call_id'.")],
    gives_up=[GiveUp("error", "The server had an error while processing your request. Sorry about that!")])

DIALECTS = {
    "vLLM 0.32, Qwen": VLLM,
    # The count in its message is the least that would be too many, not that of the prompt.
    "older vLLM, Qwen": replace(VLLM, thinks_in="reasoning_content", rules=[
        QWEN_EFFORT._replace(status=500), QWEN_SYSTEM._replace(status=500),
        Rule(lambda chat: chat.limit >= CONTEXT,
             "{1.limit_name}={1.limit} cannot be greater than max_model_len=max_total_tokens=32768. "
             "Please request fewer output tokens."),
        Rule(lambda chat: chat.total > CONTEXT and CONTEXT + 1 - chat.limit,
             "This model's maximum context length is 32768 tokens. However, you requested {1.limit} output tokens and your "
             "prompt contains at least {0} input tokens, for a total of at least 32769 tokens. Please reduce the length of "
             "the input prompt or the number of requested output tokens. (parameter=input_tokens, value={0})")]),
    "llama.cpp, Gemma": Dialect(
        "llamacpp", thinks_in=None, ignores=("named tool_choice",), call_id=lambda number, name, position: f"{number:032x}",
        error=lambda words, status: {"error": {
            "code": status, "message": words, "type": "invalid_request_error" if status < 500 else "server_error"}},
        rules=[Rule(lambda chat: chat.body.get("logprobs") and chat.tools and chat.body.get("stream"),
                    "logprobs is not supported with tools + stream"),
               Rule(lambda chat: '"image_url"' in json.dumps(chat.messages),
                    "image input is not supported - hint: if this is unexpected, you may need to provide the mmproj", 500),
               Rule(lambda chat: chat.tokens > CONTEXT,
                    "request ({1.tokens} tokens) exceeds the available context size (32768 tokens), try increasing it"),
               Rule(roles_do_not_alternate,
                    "Unable to generate parser for this template. Automatic parser generation failed: \n------------\n"
                    "While executing CallExpression at line 19, column 27 in source:\n"
                    "Error: Jinja Exception: Conversation roles must alternate user/assistant/user/assistant/...")],
        gives_up=[GiveUp("break"), GiveUp("error", "Compute error.")]),
    "SGLang": Dialect(
        "sglang", habits=("nulls",), no_arguments="", error=sglang_error,
        rules=[Rule(lambda chat: chat.tokens > CONTEXT - 6,
                    "Input length ({1.tokens} tokens) exceeds the maximum allowed length (32762 tokens). This model's maximum "
                    "context length is 32762 tokens on this server. Use a shorter input or enable --allow-auto-truncate."),
               Rule(lambda chat: chat.total > CONTEXT,
                    "Requested token count exceeds the model's maximum context length. This model's maximum context length is "
                    "32768 tokens on this server. You requested a total of {1.total} tokens: {1.tokens} tokens from the input "
                    "messages and {1.limit} tokens for the completion. Please reduce the number of tokens in the input "
                    "messages or the completion to fit within the limit."),
               Rule(lambda chat: chat.body.get("stream") and chat.body.get("return_token_ids"),
                    "return_token_ids is not supported with streaming on /v1/chat/completions. Please set stream=false when "
                    "using return_token_ids=true.")],
        gives_up=[GiveUp("reason", "abort")]),
    "older SGLang": Dialect(
        "sglang", rejects_in_stream=True, habits=("nulls",), no_arguments="", error=sglang_error,
        rules=[Rule(lambda chat: chat.total > CONTEXT,
                    "Requested token count exceeds the model's maximum context length of 32768 tokens. You requested a total "
                    "of {1.total} tokens: {1.tokens} tokens from the input messages and {1.limit} tokens for the completion. "
                    "Please reduce the number of tokens in the input messages or the completion to fit within the limit.")],
        gives_up=[GiveUp("reason", "abort")]),
    # The owner is the first part of the model's name.
    "Ollama": Dialect(
        "unsloth", thinks_in=None, ignores=("max_completion_tokens", "tool_choice"),
        habits=("whole calls", "role in each chunk", "ollama"),
        call_id=lambda number, name, position: f"call_{number % 2**32:08x}",
        rules=[Rule(arguments_are_not_json, "invalid tool call arguments"),
               Rule(effort_besides("high medium low max none"),
                    """invalid reasoning value: '{0}' (must be "high", "medium", "low", "max", or "none")"""),
               Rule(effort_besides("none"), '"m" does not support thinking')],
        gives_up=[GiveUp("break"), GiveUp("blank", "model runner has unexpectedly stopped")]),
    "OpenAI o3": replace(OPENAI, rules=[
        *OPENAI.rules,
        Rule(effort_besides("low medium high"), "Unsupported value: 'reasoning_effort' does not support '{0}' with this "
                                                "model. Supported values are: 'low', 'medium', and 'high'."),
        Rule(lambda chat: chat.body.get("verbosity", "medium") != "medium" and chat.body["verbosity"],
             "Unsupported value: 'verbosity' does not support '{0}' with this model. Supported values are: 'medium'.")]),
    # Its default is not `none`, so it rejects a request without the field too.
    "OpenAI GPT-5.6": replace(OPENAI, rules=[
        *OPENAI.rules,
        Rule(lambda chat: chat.tools and chat.effort != "none",
             "Function tools with reasoning_effort are not supported for m in /v1/chat/completions. "
             "To use function tools, use /v1/responses or set reasoning_effort to 'none'.")]),
    "DeepSeek": Dialect(
        "deepseek", ignores=("max_completion_tokens",), usage="with the end", habits=("nulls", "keep-alives"),
        rules=[Rule(lambda chat: chat.body.get("max_tokens", 1) > 8192,
                    "Invalid max_tokens value, the valid range of max_tokens is [1, 8192]"),
               Rule(lambda chat: isinstance(chat.choice, dict), "deepseek-reasoner does not support this tool_choice"),
               Rule(lacks_thoughts, "The `reasoning_content` in the thinking mode must be passed back to the API."),
               Rule(unanswered_calls, "Messages with role 'tool' must be a response to a preceding message with 'tool_calls'")],
        gives_up=[GiveUp("reason", "insufficient_system_resource")]),
    "Gemini": Dialect(
        "google", thinks_in="hidden", usage="in each chunk", ends=("stop", "stop", "tool_calls"),
        habits=("whole calls", "no index", "signature", "thoughts beside", "role in each chunk", "CRLF"),
        call_id=lambda number, name, position: f"function-call-{number % 10**19}",
        error=lambda words, status: [{"error": {
            "code": status, "message": words, "status": "INVALID_ARGUMENT" if status < 500 else "INTERNAL"}}],
        rules=[Rule(field_besides("max_completion_tokens stream_options reasoning_effort parallel_tool_calls user n "
                                  "response_format"), 'Invalid JSON payload received. Unknown name "{0}": Cannot find field.'),
               Rule(has("max_tokens", "max_completion_tokens"), "max_tokens and max_completion_tokens cannot both be set"),
               Rule(long_name, "* GenerateContentRequest.tools[0].function_declarations[0].name: Invalid function name. "
                               "Must be alphameric, with a maximum length of 64."),
               Rule(lambda chat: any("extra_content" not in message["tool_calls"][0] for message in chat.calling),
                    "Function call is missing a thought_signature in functionCall parts. This is required for tools to "
                    "work correctly, and missing thought_signature may lead to degraded model performance.")],
        gives_up=[GiveUp("reason", "function_call_filter: MALFORMED_FUNCTION_CALL"),
                  GiveUp("error", "Internal error encountered.")]),
    "Mistral": Dialect(
        "mistralai", error=mistral_error, thinks_in="content", takes_thoughts_back=False, usage="with the end",
        habits=("whole calls",), call_id=lambda number, name, position: f"{number % 16**9:09x}",
        rules=[Rule(field_besides("parallel_tool_calls response_format random_seed n reasoning_effort prompt_cache_key"),
                    "body {0}", 422, mistral_extra),
               Rule(message_field_besides("prefix"), "body messages 2 assistant {0}", 422, mistral_extra),
               Rule(has("reasoning_effort"), "reasoning_effort is not enabled for this model"),
               Rule(id_unlike("[a-zA-Z0-9]{9}"), "Tool call id was {0} but must be a-z, A-Z, 0-9, with a length of 9."),
               Rule(lambda chat: "tool user" in " ".join(chat.roles), "Unexpected role 'user' after role 'tool'"),
               Rule(lambda chat: any(message["role"] == "assistant" and not (message.get("content") or message.get("tool_calls"))
                                     for message in chat.messages),
                    "Assistant message must have either content or tool_calls, but not none."),
               Rule(unanswered_calls, "Not the same number of function calls and responses")],
        gives_up=[GiveUp("reason", "error")]),
    "Kimi": Dialect(
        "moonshot", usage="in the choice", call_id=lambda number, name, position: f"{name}:{position}",
        rules=[Rule(odd_temperature, "invalid temperature: only 1 is allowed for this model"),
               Rule(lambda chat: isinstance(chat.choice, dict), "tool_choice specified is incompatible with thinking enabled"),
               Rule(lacks_thoughts,
                    "thinking is enabled but reasoning_content is missing in assistant tool call message at index {0}"),
               Rule(unanswered_calls, "Invalid request: tool_call_id is not found")],
        gives_up=[GiveUp("reason", "engine_overloaded")]),
    "GLM": Dialect(
        "z-ai", ignores=("max_completion_tokens", "tool_choice"), usage="with the end",
        habits=("late name", "role in each chunk"), call_id=lambda number, name, position: f"call_-{number % 10**19}",
        error=lambda words, status: {"error": {"code": "1214" if status < 500 else "500", "message": words}},
        rules=[Rule(lambda chat: "user" not in chat.roles, "The messages parameter is illegal. Please check the documentation.")],
        gives_up=[GiveUp("reason", "network_error")]),
    "TGI": Dialect(
        "example/weights", thinks_in=None, calls_at_once=1, call_id=lambda number, name, position: "0", ends=("eos_token",) * 3,
        habits=("arguments as object", "id in each chunk", "role in each chunk"), rejects_in_stream=True,
        error=lambda words, status: {"error": words, "error_type": "validation" if status == 422 else "generation"},
        rules=[Rule(has("max_tokens", "max_completion_tokens"), "Failed to deserialize the JSON body into the target type: "
                    "duplicate field `max_tokens` at line 1 column 80", 422, lambda words, status: words),
               Rule(lambda chat: chat.total > CONTEXT, "Input validation error: `inputs` tokens + `max_new_tokens` must be "
                    "<= 32768. Given: {1.tokens} `inputs` tokens and {1.limit} `max_new_tokens`", 422)],
        gives_up=[GiveUp("error", "Request failed during generation: Server error: CUDA error", 424)]),
    "LM Studio": Dialect(
        "organization_owner", usage="zeros", ignores=("max_completion_tokens",), no_arguments="",
        error=lambda words, status: {"error": words}, call_id=lambda number, name, position: str(number % 10**9),
        rules=[Rule(lambda chat: isinstance(chat.choice, dict),
                    "Invalid tool_choice type: 'object'. Supported string values: none, auto, required")],
        gives_up=[GiveUp("error", "The model has crashed without additional information. (Exit code: null)", 400)]),
    "Groq": Dialect(
        "Groq", thinks_in="reasoning", takes_thoughts_back=False, usage="with the end", habits=("whole calls",),
        rules=[Rule(field_besides("max_completion_tokens stream_options reasoning_effort parallel_tool_calls user store"),
                    "property '{0}' is unsupported"),
               Rule(message_field_besides("reasoning"), "'messages.2' : for 'role:assistant' the following must be "
                                                        "satisfied[('messages.2' : property '{0}' is unsupported)]"),
               Rule(effort_besides("none default"), "`reasoning_effort` must be one of `none` or `default`"),
               Rule(lambda chat: chat.limit > 16384 and chat.limit_name,
                    "`{0}` must be less than or equal to `16384`, the maximum value for `{0}` is less than the "
                    "`context_window` for this model")],
        gives_up=[GiveUp("error", "Failed to call a function. Please adjust your prompt.", 400)]),
    "xAI": Dialect(
        "xai", thinks_in="hidden", habits=("whole calls", "thoughts beside"),
        error=lambda words, status: {"code": "Client specified an invalid argument" if status < 500 else "Internal error",
                                     "error": words},
        rules=[Rule(has("reasoning_effort"), "Model m does not support parameter reasoningEffort.")],
        gives_up=[GiveUp("error", "Internal error during token generation")]),
    # Not one product, but the least that gateways offer.
    "a server that names no field": Dialect(
        "acme", usage="never", takes_thoughts_back=False, habits=("no [DONE]",),
        rules=[Rule(field_besides(""), "Bad request"), Rule(message_field_besides(), "Bad request"),
               Rule(lambda chat: any("strict" in tool["function"] for tool in chat.tools), "Bad request")],
        gives_up=[GiveUp("blank", "Something went wrong")]),
}
