"""Agents that run jobs, and a driver that frees the memory of their fake GPUs when their processes end."""

import fcntl
import sys
import threading
from pathlib import Path
from typing import Any

from . import trainer
from .cluster import Cluster, Host
from .waiting import eventually
from .web import Json

DATA = b'{"text": "a secret of the input"}\n'


class Driver:
    def __init__(self, cluster: Cluster, gpus: Path) -> None:
        self.gpus = gpus
        # The GPUs whose memory stays in use.
        self.leaking: set[str] = set()
        self.has_ended = threading.Event()
        thread = threading.Thread(target=self.run)
        thread.start()
        cluster.callback(thread.join)
        cluster.callback(self.has_ended.set)

    def is_held(self, index: str = "0") -> bool:
        with open(self.gpus / index / "held", "a") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return True
        return False

    def run(self) -> None:
        while not self.has_ended.wait(0.05):
            for gpu in self.gpus.iterdir():
                (new := gpu / "new").write_text("70000" if gpu.name in self.leaking or self.is_held(gpu.name) else "0")
                new.rename(gpu / "used_mib")


class Jobs:
    """The programs `train` and `sh` in us-east, whose store is a directory unless one is given."""

    def __init__(self, cluster: Cluster, store: str | None = None) -> None:
        self.cluster = cluster
        self.store = cluster.directory / "store"
        self.input = cluster.directory / "input"
        self.input.mkdir()
        (self.input / "train.jsonl").write_bytes(DATA)
        self.gate = cluster.directory / "gate"
        self.drivers: dict[str, Driver] = {}
        cluster.run("region", "set", "us-east", "--store", store or f"file://{self.store}")

    def agent(self, name: str, gpus: int = 1, programs: Json = {}, **settings: Any) -> Host:
        train = [sys.executable, "-I", trainer.__file__, "--gpus", str(self.cluster.directory / name / "gpus")]
        host = self.cluster.agent(name, gpus=gpus, programs={"train": train, "sh": ["sh", "-euc"]} | programs, job_idle_seconds=1, **settings)
        self.drivers[name] = Driver(self.cluster, host.gpus)
        return host

    def train(self, name: str, *options: object, steps: int = 5, source: object = None) -> None:
        """It ends once `gate` exists."""
        self.cluster.run("job", "run", name, "--program", "train", "--region", "us-east", "--input", source or self.input, *options, "--",
                         "--input", "{input}", "--output", "{output}", "--resume={checkpoint}", "--steps", steps, "--end-when", self.gate)

    def shell(self, name: str, script: str, *options: object) -> None:
        self.cluster.run("job", "run", name, "--program", "sh", "--region", "us-east", *options, "--", script)

    def show(self, name: str) -> Json:
        job: Json = self.cluster.json("job", "show", name)
        return {"nodes": [], "checkpoint": 0, "preemptions": 0} | job | dict(job.get("tally", {}))

    def until(self, name: str, state: str, checkpoint: int = 0, seconds: int = 60) -> Json:
        def has_come() -> Json | None:
            job = self.show(name)
            assert job["state"] == state or "end" not in job, job
            return job if job["state"] == state and job["checkpoint"] >= checkpoint else None

        return eventually(f"job {name} is {state}", has_come, seconds)

    def fetch(self, name: str) -> Path:
        self.cluster.run("job", "fetch", name, result := self.cluster.directory / f"result-{next(self.cluster.numbers)}")
        return result

    def assert_trained(self, name: str, steps: int = 5, data: bytes = DATA) -> None:
        self.gate.touch()
        self.until(name, "succeeded", seconds=120)
        result = self.fetch(name)
        assert sorted(it.name for it in result.iterdir()) == ["adapter_config.json", "adapter_model.safetensors"]
        assert trainer.expected(data, steps).encode() in (result / "adapter_model.safetensors").read_bytes()

    def stored(self, pattern: str) -> list[Path]:
        """The files of jobs in the store."""
        return sorted(it for it in self.store.glob(f"rhumb-jobs/*/us-east/gpu_jobs/*/*/{pattern}") if it.is_file())
