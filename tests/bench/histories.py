"""The history of a coding agent, as a request of each API: 15 tools, and source code as their results."""

import functools, json, random

PATHS = {"chat": "/v1/chat/completions", "messages": "/v1/messages", "responses": "/v1/responses"}
# Shows that a response is one of that API. A proxy that passes each path on gets a chat.
TOKEN = {"chat": b"word", "messages": b"text_delta", "responses": b"response.output_text.delta"}
SIZES = {"100 KB": 100_000, "1 MB": 1_000_000}
WORDS = "request answer tenant limit node region stream token index value error state count bytes path name".split()


def prose(rng, words):
    return " ".join(rng.choices(WORDS, k=words)) + "."


def source(rng, lines):
    """Has an escape every 30 bytes or so, as real code does, and a few letters that are not ASCII."""
    forms = ["    let {0} = {1}.{2}({3}, {4})?;", '        return Err(format!("no {0} for {{{1}}}"));', "    }}", "",
             "    /// The {0} of a {1}, unless its {2} has no {3} — see `{4}`.", "    if {0}.{1}() > {2}_{3} {{",
             "pub fn {0}_{1}(&self, {2}: &str, {3}: usize) -> Option<u64> {{"]
    return "\n".join(rng.choice(forms).format(*rng.choices(WORDS, k=5)) for _ in range(lines))


@functools.cache
def body(api, size, model):
    """A streamed request of about `size` bytes. The same arguments give the same bytes."""
    rng = random.Random(size)
    fields = lambda: {name: {"type": "string", "description": prose(rng, 12)} for name in rng.sample(WORDS, 4)}
    tools = [{"name": f"{name}_file", "description": prose(rng, 70),
              "parameters": {"type": "object", "properties": fields()}} for name in WORDS[:15]]
    system, task, turns = prose(rng, 1500), prose(rng, 40), []
    left = size - len(json.dumps([tools, system, task]))
    while left > 0:
        turns.append((f"call_{len(turns)}", prose(rng, 20), {"path": f"src/{rng.choice(WORDS)}.rs"},
                      source(rng, min(rng.randrange(20, 300), left // 35 + 1))))
        left -= len(json.dumps(turns[-1], ensure_ascii=False)) + 150
    request = {"model": model, "stream": True, **globals()[api](tools, system, task, turns)}
    return json.dumps(request, ensure_ascii=False, separators=(",", ":")).encode()


def chat(tools, system, task, turns):
    said = [{"role": "system", "content": system}, {"role": "user", "content": task}]
    for call, text, arguments, result in turns:
        function = {"name": "path_file", "arguments": json.dumps(arguments)}
        said += [{"role": "assistant", "content": text, "tool_calls": [{"id": call, "type": "function", "function": function}]},
                 {"role": "tool", "tool_call_id": call, "content": result}]
    return {"max_tokens": 4096, "tools": [{"type": "function", "function": tool} for tool in tools], "messages": said}


def messages(tools, system, task, turns):
    said = [{"role": "user", "content": task}]
    for call, text, arguments, result in turns:
        said += [{"role": "assistant", "content": [{"type": "text", "text": text},
                                                   {"type": "tool_use", "id": call, "name": "path_file", "input": arguments}]},
                 {"role": "user", "content": [{"type": "tool_result", "tool_use_id": call, "content": result}]}]
    tools = [{"name": tool["name"], "description": tool["description"], "input_schema": tool["parameters"]} for tool in tools]
    return {"max_tokens": 4096, "system": system, "tools": tools, "messages": said}


def responses(tools, system, task, turns):
    items = [{"type": "message", "role": "user", "content": [{"type": "input_text", "text": task}]}]
    for call, text, arguments, result in turns:
        items += [{"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": text}]},
                  {"type": "function_call", "call_id": call, "name": "path_file", "arguments": json.dumps(arguments)},
                  {"type": "function_call_output", "call_id": call, "output": result}]
    return {"store": False, "instructions": system, "tools": [{"type": "function", **tool} for tool in tools], "input": items}
