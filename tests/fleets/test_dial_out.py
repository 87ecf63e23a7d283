"""An agent that dials out takes as many streams as one with an open port."""

import os
import resource
from concurrent.futures import ThreadPoolExecutor

from harness import Cluster, eventually, request
from harness.engines import control


def test_an_edge_with_one_thread_has_more_streams_than_one_connection_holds(cluster: Cluster) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    cores = os.sched_getaffinity(0)
    cluster.hosts["c1"].kill("edge")
    os.sched_setaffinity(0, [min(cores)])
    try:
        cluster.hosts["c1"].start("edge")
    finally:
        os.sched_setaffinity(0, cores)
    host = cluster.agent("n1", dials_out=True)
    cluster.deploy({"min": 1, "max": 1}, {"args": ["--settings", '{"step": 0, "slots": 4096}'], "slots": 4096})
    eventually("it serves", lambda: cluster.ask("m", {"max_tokens": 1}).is_done)
    [server] = host.servers().values()
    control(server["addr"], step=2)

    def begin(number):
        body = {"model": "m", "prompt": f"{number}", "max_tokens": 100, "stream": True}
        return cluster.enter_context(request(cluster.edge, "/v1/completions", body, key=cluster.key)).status

    with ThreadPoolExecutor(130) as pool:
        assert set(pool.map(begin, range(1040))) == {200}
    eventually("all run", lambda: [it["running"] for it in host.servers().values()] == [1040], 10)
