"""Edges share the work of watching nodes, and use regions that they hardly watch."""

import os
import signal
import time

import pytest

from harness import Clients, Cluster, eventually
from harness.cluster import replicas
from harness.servers import Stage

PAGE = 'vllm:num_requests_running{engine="0"} 0.0\nvllm:generation_tokens_total{engine="0"} 1.0\n'


def rates(servers: list[Stage], path: str) -> list[float]:
    """Requests a second, over as long as the first server takes to get twelve for its list of models."""
    began, before = time.monotonic(), [server.paths.count(path) for server in servers]
    wanted = servers[0].paths.count("/v1/models") + 12
    eventually("it is probed", lambda: servers[0].paths.count("/v1/models") >= wanted)
    return [(server.paths.count(path) - count) / (time.monotonic() - began) for server, count in zip(servers, before)]


@pytest.mark.short
def test_five_edges_read_a_page_twice_a_second_and_an_agent_answers_for_its_servers(cluster: Cluster) -> None:
    hosted, *added = [cluster.enter_context(Stage("vllm", pages={"/metrics": PAGE})) for _ in range(5)]
    others = [cluster.join(f"e{number}", "us-east", "edge") for number in range(4)]
    for host in others:
        host.configure("edge", listen=f"{host.address}:8080")
        host.start("edge")
    cluster.agent("n1")
    nodes = [{"node": f"us-east/s{number}", "kind": "openai", "base_url": f"http://{server.address}/v1"}
             for number, server in enumerate(added)] + [{"node": "us-east/h", "kind": "attach", "agent": "n1", "address": hosted.address}]
    cluster.apply({"model": [{"name": "m"}], "node": [node | {"zone": "a", "models": ["m"]} for node in nodes]})
    cluster.until_server("us-east/h", state="serving", running=0)
    eventually("the edges share the work", lambda: all(0.5 < rate < 2.5 for rate in rates([hosted, *added], "/metrics")))
    assert rates([hosted], "/v1/models")[0] < 4, "the edges ask beside its agent"

    hosted.pages["/v1/models"]["data"][0]["id"] = "other"
    cluster.until_server("us-east/h", 10, state="wrong-model")
    for host in others:
        host.kill()
    eventually("the last edge reads all pages", lambda: min(rates([hosted, *added], "/metrics")) > 0.5)


def test_a_large_region_without_edges_is_planned_and_takes_over_every_stream(cluster: Cluster) -> None:
    near, far = cluster.agent("n1"), cluster.agent("n2", "eu-west")
    cluster.deploy({"min": 14, "max": 14}, regions={"us-east": {"min": 2, "max": 2}, "eu-west": {"min": 12, "max": 12}})
    cluster.until(serving=2)
    cluster.until("eu-west", serving=12)
    with Clients(cluster, 4) as clients:
        eventually("they stream", lambda: len(clients.responses) > 8)
        unused = [server for server in far.servers().values() if server["running"] == 0]
        for server in unused[:4]:
            os.kill(server["pid"], signal.SIGKILL)
        near.kill()
        clients.set(12)
        eventually("they spread", lambda: sum(server["running"] > 0 for server in far.servers().values()) > 8)
    assert len(replicas(cluster.until("eu-west", serving=12))) == 12
