"""Writes variants/: a tiny model of each decoder with random weights, and its results in transformers.

Each directory has config.json and model.safetensors as transformers saves them, and golden.json:

{"made_with": {…}, "ids": [96], "logits": [12][vocabulary]}    the logits after every eighth token

The bf16 weights are widened to f32 and everything is computed in f32, with eager attention on one thread. No size is a
multiple of a kernel's block.
"""

import json
from pathlib import Path

import torch
import transformers
from transformers import AutoModelForCausalLM, LlamaConfig, PreTrainedConfig, PreTrainedModel, Qwen2Config, Qwen3Config

TOKENS, EVERY = 96, 8
SHAPE = dict(vocab_size=50, hidden_size=40, intermediate_size=44, num_hidden_layers=2, num_attention_heads=4,
             num_key_value_heads=2, max_position_embeddings=128, bos_token_id=0, eos_token_id=1)
# Two of the ten waves stay, two are blended and six are slowed.
LLAMA3 = dict(rope_type="llama3", rope_theta=500.0, factor=8.0, low_freq_factor=1.0, high_freq_factor=4.0,
              original_max_position_embeddings=64)
VARIANTS = {
    "llama3": LlamaConfig(**SHAPE, head_dim=20, rope_parameters=LLAMA3, tie_word_embeddings=True),
    "qwen2": Qwen2Config(**SHAPE, rope_parameters=dict(rope_type="default", rope_theta=1e6)),
    "qwen3": Qwen3Config(**SHAPE, head_dim=18, tie_word_embeddings=True),
}


def rounded(numbers: torch.Tensor) -> list[float]:
    return [round(number, 6) for number in numbers.tolist()]


def decoded(model: PreTrainedModel) -> dict[str, object]:
    ids = torch.randint(model.config.vocab_size, (1, TOKENS))
    return {"ids": ids[0].tolist(), "logits": [*map(rounded, model(input_ids=ids).logits[0, EVERY - 1::EVERY])]}


def randomize(model: PreTrainedModel) -> PreTrainedModel:
    # transformers starts with norms of one and biases of zero, which would hide that they are ignored.
    for name, weights in model.named_parameters():
        if weights.dim() == 2:
            weights.normal_(0, weights.shape[1] ** -0.5)
        else:
            weights.normal_(0 if name.endswith("bias") else 1, 0.3)
    return model.to(torch.bfloat16)


def write(directory: Path, config: PreTrainedConfig) -> None:
    torch.manual_seed(1)
    randomize(AutoModelForCausalLM.from_config(config)).save_pretrained(directory)
    (directory / "generation_config.json").unlink(missing_ok=True)
    model = AutoModelForCausalLM.from_pretrained(directory, dtype=torch.float32, attn_implementation="eager")
    golden = {"made_with": {"torch": torch.__version__, "transformers": transformers.__version__}, **decoded(model)}
    (directory / "golden.json").write_text(json.dumps(golden, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    torch.set_num_threads(1)
    torch.set_grad_enabled(False)
    for variant, settings in VARIANTS.items():
        write(Path(__file__).parent / "variants" / variant, settings)
