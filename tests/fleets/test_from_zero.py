"""llama.cpp that is scaled from zero and back, under agents and in pods."""

import contextlib
import re
import statistics
import time

import pytest
from harness import Clients, Cluster, engines, eventually, free_port, kubernetes, request, tools
from harness.cluster import replicas

ONE_TOKEN = {"max_tokens": 1}
LONG = {"max_tokens": 400, "ignore_eos": True}


def llama_cpp() -> dict:
    return {"kind": "llama.cpp", "args": list(map(str, engines.llama_cpp(slots=2).args)), "slots": 2}


def up_and_down(cluster: Cluster, idle: dict) -> None:
    """0, 3, 1 and 0 replicas, of which all but the last go while streams run."""
    cluster.until(serving=0, starting=0, **idle)
    with Clients(cluster, 6, LONG) as clients:
        cluster.until(serving=3, seconds=120)
        cluster.show("plan", "explain", "m")
        clients.set(1)
        cluster.until(serving=1, draining=0, seconds=240)
    cluster.until(serving=0, draining=0, seconds=240, **idle)


def test_llama_cpp_from_zero_to_three_and_back(cluster: Cluster) -> None:
    hosts = [cluster.agent(f"n{number}", gpus=2, zone=zone, engine="llama.cpp") for number, zone in enumerate("ab")]
    cluster.deploy({"max": 3}, llama_cpp(), gpus=1)
    up_and_down(cluster, {"standby": 1})
    eventually("no engine is left", lambda: not any(host.servers() for host in hosts))
    assert all((host.gpus / "0/launches").exists() for host in hosts), "each GPU is tested"


@pytest.mark.alone
def test_wake_time(cluster: Cluster) -> None:
    """Prints what Rhumb adds to the start of llama.cpp. Both are measured in turn, to the first token."""
    cluster.agent("n1", gpus=1, engine="llama.cpp")
    cluster.deploy({"max": 1, "scale_down_seconds": 1, "idle_seconds": 4}, engine := llama_cpp(), gpus=1)

    def alone() -> float:
        def responds() -> bool:
            with contextlib.suppress(OSError), request(f"127.0.0.1:{port}", "/v1/completions", {"prompt": "a"} | ONE_TOKEN) as response:
                return response.status == 200

        process = cluster.spawn("alone", [tools.llama_server(), *engine["args"], "--port", port := free_port()])
        began = time.monotonic()
        while not responds():
            process.assert_running()
            time.sleep(0.005)
        took = time.monotonic() - began
        process.end()
        return took

    def woken() -> float:
        cluster.until(serving=0, starting=0, draining=0, standby=1)
        eventually("the engine has ended", lambda: not cluster.hosts["n1"].servers())
        began, answer = time.monotonic(), cluster.ask(body=ONE_TOKEN)
        assert answer.is_done, answer
        took = time.monotonic() - began
        cluster.until(serving=1)
        return took

    eventually("a first start has been seen", lambda: cluster.region().get("start_seconds"))
    own, whole = zip(*[(alone(), woken()) for _ in range(7)])
    added = [1000 * (one - other) for one, other in zip(whole, own)]
    print(f"llama.cpp alone {1000 * statistics.median(own):.0f} ms; Rhumb adds {statistics.median(added):.0f} ms, at most {max(added):.0f}")


@pytest.mark.isolated(needs=[kubernetes.install, engines.llama_cpp])
def test_pods_of_llama_cpp_from_zero_to_three_and_back(new_cluster: Cluster) -> None:
    program, engine = tools.llama_server(), llama_cpp()
    with kubernetes.Cluster() as k8s:
        k8s.deployment("m", [program, *engine["args"], "--host", "0.0.0.0", "--port", 8000], [program.parents[1], tools.gguf()])
        cluster = new_cluster.start({"KUBECONFIG": str(k8s.kubeconfig)})
        scaler = {"kind": "kubernetes", "namespace": "default", "deployment": "m", "port": 8000}
        cluster.deploy({"max": 3}, engine | {"args": []}, {"us-east": {"scaler": scaler}})
        up_and_down(cluster, {"wanted": 0})
        assert not k8s.pods("m")

        cluster.run("deployment", "scale", "m", 1)
        [pod] = replicas(cluster.until(serving=1))
        assert pod in k8s.pods("m") and f"us-east/{pod}" in cluster.run("status")
        k8s.kubectl("scale", "deployment/m", "--replicas", 2)
        cluster.until_said("also sets the replicas")
        cluster.until(serving=2)
        assert "also sets the replicas" in cluster.run("plan", "explain"), "Rhumb does not fight"

        # A wrong port is named, and costs no pod.
        k8s.deployment("other", ["/busybox", "httpd", "-f", "-p", "8000"], replicas=1)
        wrong = {"scaler": scaler | {"deployment": "other", "port": 8001}}
        cluster.deploy({"min": 3, "max": 3}, engine | {"args": [], "start_seconds": 1},
                       {"us-east": {"scaler": scaler}, "eu-west": wrong})
        cluster.until_said("refused")
        eventually("it has stalled for a while", lambda: re.search(r"does not serve after \d\d s", cluster.run("plan", "explain")))
        assert len(k8s.pods("other")) == 1
