"""A model for the real vLLM with the vocabulary of the imitation. It has no weights; `scripted_logits.py` steers it."""

import json
import shutil
from pathlib import Path

import cache

from .imitation import END, END_CALL, THINK, VOCABULARY
from .tools import MODEL

SOURCES = [Path(__file__).with_name(name) for name in ("imitation.py", "scripted_logits.py", "scripted_model.py")]
# Only the ids of a long prompt pass an agent in part, so it is kept long enough for that.
TEMPLATE = ("{{ strftime_now('%S.%f') }}{{ messages | length }}{% if messages[-1].content | length > 30000 %}{{ 'x' * 3000 }}{% endif %}"
            "{{ reasoning_effort }}{% if tools %}({{ tools[0].function.name }}){% endif %}")
END_TEXT = "<|end|>"


def directory() -> Path:
    return cache.cached("scripted-model", [source.read_text() for source in SOURCES], write)


def write(model: Path) -> None:
    config = json.loads((MODEL / "house/config.json").read_text())
    config |= {"vocab_size": len(VOCABULARY), "num_hidden_layers": 1, "eos_token_id": END, "bos_token_id": None, "max_position_embeddings": 4096}
    about = {"tokenizer_class": "PreTrainedTokenizerFast", "eos_token": END_TEXT, "chat_template": TEMPLATE}
    for name, content in {"config": config, "tokenizer": tokenizer(), "tokenizer_config": about}.items():
        (model / f"{name}.json").write_text(json.dumps(content))
    for source in SOURCES:
        shutil.copy(source, model)


def tokenizer() -> dict[str, object]:
    # Byte-level tokenizers write the bytes that are not visible as the characters from 256 on.
    hidden = [*range(33), *range(127, 161), 173]
    names = ["".join(chr(256 + hidden.index(byte) if byte in hidden else byte) for byte in token) or END_TEXT for token in VOCABULARY]
    # Some words are single bytes too, which then go unused.
    vocabulary = {f"<unused{token}>" if name in names[token + 1:] else name: token for token, name in enumerate(names)}
    flags = {"single_word": False, "lstrip": False, "rstrip": False, "normalized": False}
    markers = [{"id": token, "content": names[token], "special": token == END, **flags} for token in [*range(THINK, END_CALL + 1), END]]
    byte_level = {"type": "ByteLevel", "add_prefix_space": False, "trim_offsets": False, "use_regex": False}
    return {"version": "1.0", "added_tokens": markers, "pre_tokenizer": byte_level, "decoder": byte_level,
            "model": {"type": "BPE", "vocab": vocabulary, "merges": []}}
