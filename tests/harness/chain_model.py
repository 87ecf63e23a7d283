"""A model that thinks, writes and calls the tool `note`, for engines that take no plugin to steer them.

Its weights are written by hand, so that a token depends only on the one before it. Each word is one of two, and has its
place in its name. So a test can see that a sampled turn has lost and repeated nothing.
"""

import json
import math
from pathlib import Path

import cache

from .tools import MODEL

OPENING = "<think>\n"
WORDS = 6
# It ends the text. Parsers hold each `<` back until they see that it begins no marker.
CODE = [" cout", "<", "<t", "ext;"]
CALL = '<tool_call>\n{"name": "note", "arguments": {"text": "'
# `opening` is empty, or begins the thoughts as the templates of DeepSeek do.
TEMPLATE = r"""{{ bos_token }}{% if tools %}<|system|>{{ tools | tojson }}<|end|>{% endif %}
{%- for message in messages %}<|{{ message.role }}|>
{%- if message.reasoning_content %}{{ '<think>\n' + message.reasoning_content + '\n</think>\n\n' }}{% endif %}
{{- message.content or '' }}
{%- for call in message.tool_calls or [] %}
{{- '<tool_call>\n{"name": "' + call.function.name + '", "arguments": ' }}{{ call.function.arguments | tojson }}{{ '}\n</tool_call>' }}
{%- endfor %}<|end|>{% endfor %}
{%- if add_generation_prompt %}<|assistant|>{{ opening }}{% endif %}"""


def words(part: str) -> list[list[str]]:
    return [[f"{' ' * bool(place)}{part}{place}{letter}" for letter in "ab"] for place in range(WORDS)]


def pattern(part: str) -> str:
    return " ".join(f"{part}{place}[ab]" for place in range(WORDS))


def directory(opens_thoughts: bool) -> Path:
    return cache.cached("chain-model", [Path(__file__).read_text(), opens_thoughts], lambda model: write(model, opens_thoughts))


def write(model: Path, opens_thoughts: bool) -> None:
    config, tokenizer, about = (json.loads((MODEL / f"house/{name}.json").read_text()) for name in ("config", "tokenizer", "tokenizer_config"))
    steps = [["<|assistant|>"], [OPENING], *words("thought"), ["\n</think>\n\n"], *words("text"), *([text] for text in CODE),
             [CALL], *words("note"), ['"}}\n</tool_call>'], ["<|end|>"]]
    ids = tokenizer["model"]["vocab"].copy()
    for text in (text for step in steps for text in step if text not in ids):
        ids[text] = len(ids)
        flags = dict.fromkeys(["single_word", "lstrip", "rstrip", "normalized", "special"], False)
        tokenizer["added_tokens"].append({"id": ids[text], "content": text, **flags})
    config |= {"vocab_size": len(ids), "num_hidden_layers": 1, "tie_word_embeddings": False, "max_position_embeddings": 1 << 15}
    about["chat_template"] = TEMPLATE.replace("opening", json.dumps(OPENING if opens_thoughts else ""))
    for name, content in {"config": config, "tokenizer": tokenizer, "tokenizer_config": about}.items():
        (model / f"{name}.json").write_text(json.dumps(content))
    places = {ids[text]: place for place, step in enumerate(steps) for text in step}
    # Any other token goes on with the text.
    elsewhere = steps.index(words("text")[0])
    (model / "model.safetensors").write_bytes(weights(config, places, elsewhere))


def weights(config: dict[str, int], places: dict[int, int], elsewhere: int) -> bytes:
    """A token's embedding has a one at its place, the layer adds nothing, and the head picks the tokens of the next place."""
    tokens, hidden, inner = config["vocab_size"], config["hidden_size"], config["intermediate_size"]
    shared = config["num_key_value_heads"] * config["head_dim"]
    layer = {"input_layernorm": [hidden], "post_attention_layernorm": [hidden], "mlp.gate_proj": [inner, hidden],
             "mlp.up_proj": [inner, hidden], "mlp.down_proj": [hidden, inner], "self_attn.q_proj": [hidden, hidden],
             "self_attn.k_proj": [shared, hidden], "self_attn.v_proj": [shared, hidden], "self_attn.o_proj": [hidden, hidden]}
    # The shape of each tensor, and where it has a two.
    tensors: dict[str, tuple[list[int], list[int]]] = {f"model.layers.0.{name}": (shape, []) for name, shape in layer.items()}
    tensors["model.embed_tokens"] = [tokens, hidden], [token * hidden + places.get(token, elsewhere) for token in range(tokens)]
    tensors["model.norm"] = [hidden], [*range(hidden)]
    tensors["lm_head"] = [tokens, hidden], [token * hidden + place - 1 for token, place in places.items() if place]
    header, data = {}, bytearray()
    for name, (shape, twos) in tensors.items():
        begin = len(data)
        data += bytes(2 * math.prod(shape))
        for at in twos:
            data[begin + 2 * at + 1] = 0x40
        header[f"{name}.weight"] = {"dtype": "BF16", "shape": shape, "data_offsets": [begin, len(data)]}
    text = json.dumps(header).encode()
    return len(text).to_bytes(8, "little") + text + data
