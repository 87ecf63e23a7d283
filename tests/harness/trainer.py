"""A program for jobs that has the habits of TRL and torchrun, without their cost.

Its result depends on its input and on every step. It deletes old checkpoints, has a worker in another session, and after
SIGTERM exits with 0 and half a result. `harness.jobs.Driver` shows its GPUs as full while any of its processes lives.
"""

import argparse
import fcntl
import hashlib
import json
import os
import shutil
import signal
import struct
import sys
import time
from pathlib import Path


def hold_gpus(gpus: Path) -> None:
    for index in os.environ["CUDA_VISIBLE_DEVICES"].split(","):
        fcntl.flock(os.open(gpus / index / "held", os.O_CREAT), fcntl.LOCK_SH)
    if os.fork() == 0:
        os.setsid()
        if os.fork() == 0:
            time.sleep(600)
        os._exit(0)


def save(directory: Path, state: str) -> None:
    directory.mkdir(exist_ok=True)
    # The imitation of vLLM loads an adapter without tensors.
    (directory / "adapter_model.safetensors").write_bytes(struct.pack("<Q", 2) + b"{}" + state.encode())
    (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8}))


def expected(data: bytes, steps: int) -> str:
    state = hashlib.sha256(data).hexdigest()
    for _ in range(steps):
        state = advance(state)
    return state


def advance(state: str) -> str:
    return hashlib.sha256(state.encode()).hexdigest()


def main() -> None:
    parser = argparse.ArgumentParser()
    for name in "--gpus", "--input", "--output", "--resume", "--end-when":
        parser.add_argument(name, type=Path)
    parser.add_argument("--steps", type=int, default=5)
    options = parser.parse_args()
    hold_gpus(options.gpus)
    first, state = 0, expected((options.input / "train.jsonl").read_bytes(), 0)
    if options.resume:
        first, state = json.loads((options.resume / "trainer_state.json").read_text())
    print(f"from step {first}", flush=True)

    def give_up(*_: object) -> None:
        save(options.output, state)
        sys.exit(0)

    signal.signal(signal.SIGTERM, give_up)
    for step in range(first + 1, options.steps + 1):
        time.sleep(0.2)
        state = advance(state)
        save(checkpoint := options.output / f"checkpoint-{step}", state)
        (checkpoint / "trainer_state.json").write_text(json.dumps([step, state]))
        shutil.rmtree(options.output / f"checkpoint-{step - 4}", ignore_errors=True)
    while options.end_when and not options.end_when.exists():
        time.sleep(0.05)
    save(options.output, state)


if __name__ == "__main__":
    main()
