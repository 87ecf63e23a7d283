"""Replicas that Kubernetes, AWS, KEDA and the receiver of a webhook start and stop."""

import base64
import hmac
import json
import queue
import re
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import agents
import aws
import engines
import kubernetes
import peers
from cluster import Clients, Cluster, replicas


def pods_of_llama_cpp_from_zero_to_three_and_back(cluster: Cluster) -> None:
    [program], engine = engines.llama_cpp().program, agents.llama_cpp()
    kubernetes.isolate()
    with kubernetes.Cluster() as k8s:
        k8s.deployment("m", [program, *engine["args"], "--host", "0.0.0.0", "--port", 8000], [program.parents[1], engines.gguf()])
        cluster.start({"KUBECONFIG": str(k8s.kubeconfig)})
        scaler = {"kind": "kubernetes", "namespace": "default", "deployment": "m", "port": 8000}
        cluster.deploy({"max": 3}, engine | {"args": []}, {"us-east": {"scaler": scaler}})
        agents.up_and_down(cluster, {"wanted": 0})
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
        peers.eventually("it has stalled for a while", lambda: re.search(r"does not serve after \d\d s", cluster.run("plan", "explain")))
        assert len(k8s.pods("other")) == 1


def a_terminated_instance_leaves_no_host(cluster: Cluster) -> None:
    def hosts() -> set[str]:
        return {one["name"].split("/")[1] for one in cluster.json("host", "list")} - {"c1"}

    def boot(count: int) -> None:
        peers.eventually(f"the group has {count} instances", lambda: len(group.instances()) == count)
        for instance in group.instances().keys() - cluster.hosts.keys():
            cluster.agent(instance, gpus=1)
        peers.eventually("they serve", lambda: sum(replicas(cluster.region()).values(), []) and
                         set(sum(replicas(cluster.region()).values(), [])) == group.instances().keys())

    with aws.Aws() as group:
        cluster.start(group.env)
        cluster.deploy({"min": 2, "max": 2}, regions={"us-east": {"scaler": group.scaler}}, gpus=1)
        boot(2)
        assert all(group.instances().values()), "AWS must not choose which one goes"
        with Clients(cluster, 1):
            cluster.run("deployment", "scale", "m", 1)
            peers.eventually("one is terminated", lambda: group.desired() == 1 and hosts() == group.instances().keys())
        [lost] = group.instances()
        cluster.hosts[lost].kill()
        group.terminate(lost)
        boot(1)
        peers.eventually("only the new host is left", lambda: hosts() == group.instances().keys())


def a_webhook_is_signed_and_names_what_has_drained(cluster: Cluster) -> None:
    secret, wishes = b"0123456789abcdef01234567", queue.Queue()

    class Receiver(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body, headers = self.rfile.read(int(self.headers["content-length"])), self.headers
            signed = hmac.digest(secret, f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body, "sha256")
            is_signed = headers["webhook-signature"] == f"v1,{base64.b64encode(signed).decode()}"
            if is_signed:
                wishes.put(json.loads(body)["data"])
            self.send_response_only(204 if is_signed else 401)
            self.end_headers()

    def wish(replicas: int) -> dict:
        while (data := wishes.get(timeout=60))["replicas"] != replicas:
            pass
        return data

    server = cluster.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    cluster.start({"RHUMB_SECRET_HOOK": f"whsec_{base64.b64encode(secret).decode()}"})
    scaler = {"kind": "webhook", "url": f"http://127.0.0.1:{server.server_port}/", "secret": "RHUMB_SECRET_HOOK"}
    cluster.deploy({"max": 1}, {"args": [], "start_seconds": 10}, {"us-east": {"scaler": scaler}})
    wish(0)
    with Clients(cluster, 1):
        wish(1)
        cluster.callback((engine := engines.Engine("imitation", cluster.folder)).kill)
        cluster.run("node", "add", f"http://{engine.address}", "--name", "mine", "--region", "us-east")
        cluster.until(serving=1)
    assert wish(0)["drained"] == ["mine"]
    cluster.run("node", "remove", "us-east/mine", "--yes")
    # It says yes, and does nothing.
    cluster.run("deployment", "scale", "m", 1)
    cluster.until_said("the webhook has 0 of 1 replicas")


def keda_reads_the_number(cluster: Cluster) -> None:
    """With Google's gRPC client, and the messages by their field numbers."""
    python, address = peers.cache.pip("grpcio", "grpcio==1.76.0") / "bin/python", f"{cluster.subnet}.1:7002"

    def field(number: int, value: bytes) -> bytes:
        return bytes([number << 3 | 2, len(value)]) + value

    def call(method: str, request: bytes) -> bytes:
        client = f"""import grpc, sys
channel = grpc.insecure_channel("{address}", [("grpc.enable_http_proxy", 0)])
sys.stdout.buffer.write(channel.unary_unary("/externalscaler.ExternalScaler/{method}")({request!r}, timeout=10))"""
        return subprocess.run([python, "-c", client], capture_output=True, check=False).stdout

    cluster.start(keda_listen=address)
    cluster.deploy({"min": 12, "max": 20}, {"args": []}, {"us-east": {"scaler": {"kind": "keda"}}})
    metadata = field(3, field(1, b"model") + field(2, b"m")) + field(3, field(1, b"region") + field(2, b"us-east"))
    peers.eventually("it is active", lambda: call("IsActive", metadata) == b"\x08\x01")
    assert field(1, b"rhumb-replicas") + b"\x10\x0c" in call("GetMetrics", field(1, metadata))


CASES = [pods_of_llama_cpp_from_zero_to_three_and_back, a_terminated_instance_leaves_no_host,
         a_webhook_is_signed_and_names_what_has_drained, keda_reads_the_number]
