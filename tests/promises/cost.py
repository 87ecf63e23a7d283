"""The column "cost" of the first table: what the costliest request of each way in takes of an edge that it shares.

The edge has one worker here, and a quiet tenant keeps asking it for the list of models. Stalls are measured in the CPU time
of that worker, so they do not depend on the load of the host.
"""

import contextlib
import http.client
import os
import re
import select
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from harness import get

from .server import AT_LENGTH
from .ways import Trial, Way
from .world import World, new_text

WORKER_CHECK = "cost: worker"
MEMORY_CHECK = "cost: memory"
HELD_MS_MAX = 20
# For the buffers of connections and the stacks of threads, which belong to no tenant.
BUFFERS_MIB_MAX = 16
# It blocks nothing, so it reads all of each text. It masks one word of each prompt and response, and so copies them.
GUARD = {"name": "thorough", "patterns": [r"[a-z0-9._]+@[a-z0-9.]+\.example"], "allow_unreadable": True,
         "rules": [{"name": "word", "pattern": "masked-|reply-", "action": "mask"}]}


@dataclass
class Cost:
    # The most CPU time that the worker has spent on others while one request of the quiet tenant waited.
    held_ms: float = 0
    # The peaks of resident memory and of what the edge has counted for tenants, above the start.
    added_mib: float = 0
    counted_mib: float = 0
    # The peak of what it has reserved for working copies.
    reserved_mib: float = 0

    def faults(self) -> dict[str, str]:
        faults = {}
        if self.held_ms > HELD_MS_MAX:
            faults[WORKER_CHECK] = f"it holds the worker for {self.held_ms:.0f} ms of CPU time"
        counted = self.counted_mib + self.reserved_mib
        if self.added_mib > counted + BUFFERS_MIB_MAX:
            faults[MEMORY_CHECK] = f"it takes {self.added_mib:.0f} MiB, and {counted:.0f} MiB are counted"
        return faults


def costly_text(size: int) -> str:
    """About this many bytes in JSON. It has escapes, and letters outside of ASCII."""
    sentence = 'Voilà, dit-elle: "une phrase ordinaire".\n'
    return new_text(AT_LENGTH) + "\nmasked- " + sentence * (size // 52)


class SharedEdge:
    def __init__(self, world: World) -> None:
        """Restarts the first edge on one core, and stops the others, which would take over its jobs."""
        cluster = world.cluster
        self.world = world
        for host in cluster.hosts.values():
            if "edge" in host.processes:
                host.kill("edge")
        world.edges = [cluster.edge]
        home = cluster.hosts["c1"]
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {max(cores)})
        # Memory that the allocator keeps would hide what the next request takes.
        cluster.env |= {"MIMALLOC_PURGE_DELAY": "0"}
        home.start("edge")
        os.sched_setaffinity(0, cores)
        world.until_edges_follow()
        self.admin = f"{home.address}:9101"
        [self.process] = [Path(f"/proc/{pid}") for pid in home.processes["edge"].pids()]
        workers = []
        for task in (self.process / "task").iterdir():
            # Threads of the pool come and go.
            with contextlib.suppress(ProcessLookupError, FileNotFoundError):
                os.sched_setaffinity(int(task.name), cores)
                if (task / "comm").read_text() == "edge-0\n":
                    workers.append(task)
        self.worker = min(workers, key=lambda task: int(task.name))

    def cost_of(self, way: Way, trial: Trial) -> Cost:
        cost = Cost()
        is_over = threading.Event()
        watchers = [threading.Thread(target=watch, args=(cost, is_over)) for watch in (self.watch_worker, self.watch_count)]
        # This resets the peak.
        (self.process / "clear_refs").write_text("5")
        before = self.mib("VmRSS")
        counted_before, _ = self.counts()
        for watcher in watchers:
            watcher.start()
        try:
            trial.prepared = way.prepare(trial)
            trial.outcome = way.use(trial)
            assert way.is_served(trial), f"it is not served: {trial.outcome}"[:400]
            way.finish(trial)
        finally:
            is_over.set()
            for watcher in watchers:
                watcher.join()
            for bodies in self.world.received.values():
                bodies.clear()
        cost.added_mib = self.mib("VmHWM") - before
        cost.counted_mib -= counted_before
        return cost

    def watch_worker(self, cost: Cost, is_over: threading.Event) -> None:
        cluster = self.world.cluster
        with contextlib.closing(http.client.HTTPConnection(cluster.edge, timeout=60)) as quiet:
            while not is_over.wait(0.004):
                quiet.request("GET", "/v1/models/none", headers={"authorization": f"Bearer {cluster.key}"})
                began = self.worker_ms()
                # Time counts only if the response was still missing afterwards, since this thread may be late.
                while (now := self.worker_ms()) and not select.select([quiet.sock], [], [], 0)[0]:
                    cost.held_ms = max(cost.held_ms, now - began)
                    time.sleep(0.002)
                quiet.getresponse().read()

    def watch_count(self, cost: Cost, is_over: threading.Event) -> None:
        was_over = False
        while not was_over:
            was_over = is_over.wait(0.01)
            counted, reserved = self.counts()
            cost.counted_mib = max(cost.counted_mib, counted)
            cost.reserved_mib = max(cost.reserved_mib, reserved)

    def counts(self) -> tuple[float, float]:
        """The MiB that are counted now, and the most that were reserved since the last call."""
        mib = {name: int(value) / 2**20 for name, value in re.findall(r"^rhumb_edge_(\w+)_bytes (\d+)$", get(self.admin, "/metrics")[1], re.M)}
        return mib["tenant_memory"] + mib["kept_response"], mib["working_copy_peak"]

    def worker_ms(self) -> float:
        return int((self.worker / "schedstat").read_text().split()[0]) / 1e6

    def mib(self, field: str) -> float:
        [kib] = re.findall(rf"{field}:\s+(\d+)", (self.process / "status").read_text())
        return int(kib) / 1024
