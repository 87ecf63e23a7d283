"""Adapters for the built-in model that real engines can load."""

import json
import random
import struct
from pathlib import Path

from .tools import MODEL
from .web import Json

RANK = 8
# With these, SGLang holds two such adapters on a CPU.
SGLANG_FLAGS = ["--enable-lora", "--max-lora-rank", str(RANK), "--lora-target-modules", "o_proj", "--lora-backend", "torch_native",
                "--max-device-loras", "2", "--max-host-loras", "2"]


def write_adapter(directory: Path, width: int | None = None) -> Path:
    """Its weights follow from its name, and are large enough to change any response. With a `width`, it fits another model."""
    model = json.loads((MODEL / "house/config.json").read_text())
    width = width or model["hidden_size"]
    dice = random.Random(directory.name)
    tensors: Json = {}
    data = b""
    for layer in range(model["num_hidden_layers"]):
        for half, shape in ("A", [RANK, width]), ("B", [width, RANK]):
            values = b"".join(struct.pack("<f", dice.gauss(0, 0.4)) for _ in range(RANK * width))
            name = f"base_model.model.model.layers.{layer}.self_attn.o_proj.lora_{half}.weight"
            tensors[name] = {"dtype": "F32", "shape": shape, "data_offsets": [len(data), len(data) + len(values)]}
            data += values
    header = json.dumps(tensors).encode()
    header += b" " * (-len(header) % 8)
    directory.mkdir(parents=True)
    (directory / "adapter_model.safetensors").write_bytes(struct.pack("<Q", len(header)) + header + data)
    config = {"peft_type": "LORA", "r": RANK, "lora_alpha": RANK, "target_modules": ["o_proj"]}
    (directory / "adapter_config.json").write_text(json.dumps(config))
    return directory
