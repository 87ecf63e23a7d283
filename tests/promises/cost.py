"""The column "cost" of the first table: what the costliest request of each way in takes of an edge that it shares.

The edge has one worker here, and a quiet tenant keeps asking it for the list of models. Stalls are measured in the CPU time
of that worker, so they do not depend on the load of the host.
"""

import contextlib
import http.client
import json
import os
import re
import select
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from harness.web import metric

from .server import AT_LENGTH, LONG_REPLY
from .ways import Trial, Way
from .world import World, new_text

WORKER_CHECK = "cost: worker"
MEMORY_CHECK = "cost: memory"
HELD_MS_MAX = 20
# The manual has these figures: for buffers of connections, and for the copies that exist while a request or its response
# is parsed, searched or translated. Those are bounded by the turns of its tenant, and not by its count.
BUFFERS_MIB_MAX = 16
WORKING_COPIES_MAX = 5
LONG_REPLY_BYTES = len("".join(LONG_REPLY).encode())
# It matches nothing, so it reads all of each text.
GUARD = {"name": "thorough", "patterns": [r"[a-z0-9._]+@[a-z0-9.]+\.example"], "allow_unreadable": True}


@dataclass
class Cost:
    # The most CPU time that the worker has spent on others while one request of the quiet tenant waited.
    held_ms: float = 0
    # The peaks of resident memory and of what the edge has counted for tenants, above the start.
    added_mib: float = 0
    counted_mib: float = 0
    # The texts of its requests and their responses.
    text_mib: float = 0

    def faults(self) -> dict[str, str]:
        faults = {}
        if self.held_ms > HELD_MS_MAX:
            faults[WORKER_CHECK] = f"it holds the worker for {self.held_ms:.0f} ms of CPU time"
        if self.added_mib > self.counted_mib + BUFFERS_MIB_MAX + WORKING_COPIES_MAX * self.text_mib:
            faults[MEMORY_CHECK] = f"it takes {self.added_mib:.0f} MiB, and {self.counted_mib:.0f} MiB are counted"
        return faults


def costly_text(size: int) -> str:
    """About this many bytes in JSON. It has escapes, and letters outside of ASCII."""
    sentence = 'Voilà, dit-elle: "une phrase ordinaire".\n'
    return new_text(AT_LENGTH) + "\n" + sentence * (size // 52)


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
        tasks = list((self.process / "task").iterdir())
        self.worker = min((task for task in tasks if (task / "comm").read_text() == "edge-0\n"), key=lambda task: int(task.name))
        for task in tasks:
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(task.name), cores)

    def cost_of(self, way: Way, trial: Trial) -> Cost:
        cost = Cost(text_mib=(len(json.dumps(trial.text)) + LONG_REPLY_BYTES) / 2**20)
        is_over = threading.Event()
        watchers = [threading.Thread(target=watch, args=(cost, is_over)) for watch in (self.watch_worker, self.watch_count)]
        # This resets the peak.
        (self.process / "clear_refs").write_text("5")
        before = self.mib("VmRSS")
        counted_before = self.counted_mib()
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
        while not is_over.wait(0.01):
            cost.counted_mib = max(cost.counted_mib, self.counted_mib())

    def counted_mib(self) -> float:
        return metric(self.admin, "rhumb_edge_tenant_memory_bytes", "rhumb_edge_kept_response_bytes") / 2**20

    def worker_ms(self) -> float:
        return int((self.worker / "schedstat").read_text().split()[0]) / 1e6

    def mib(self, field: str) -> float:
        [kib] = re.findall(rf"{field}:\s+(\d+)", (self.process / "status").read_text())
        return int(kib) / 1024
