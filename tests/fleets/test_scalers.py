"""Replicas that Kubernetes, AWS, KEDA and the receiver of a webhook start and stop."""

import base64
import hmac
import json
import queue
import re
import ssl
import subprocess
from pathlib import Path
from urllib.parse import urlencode, urljoin
from urllib.request import HTTPCookieProcessor, HTTPSHandler, Request, build_opener

import cache
import pytest
from harness import Clients, Cluster, aws, engines, eventually, kubernetes
from harness.cluster import replicas
from harness.servers import Exchange, Server


def drain_in_the_console(cluster: Cluster, scope: str) -> None:
    browser = build_opener(HTTPCookieProcessor(), HTTPSHandler(context=ssl._create_unverified_context()))

    def submit(page: str, action: str) -> None:
        fields = re.findall(r'type="hidden" name="(\w+)" value="(.*?)"', browser.open(page).read().decode())
        browser.open(Request(action, urlencode(fields).encode(), {"sec-fetch-site": "same-origin"}))

    link = cluster.run("console").strip()
    submit(link, link.split("?")[0])
    change = urljoin(link, f"change?drain={scope}")
    submit(change, change)


def test_a_terminated_instance_leaves_no_host(new_cluster: Cluster) -> None:
    def hosts() -> set[str]:
        return {one["name"].split("/")[1] for one in cluster.json("host", "list")} - {"c1"}

    def boot(count: int) -> None:
        eventually(f"the group has {count} instances", lambda: len(group.instances()) == count)
        for instance in group.instances().keys() - cluster.hosts.keys():
            cluster.agent(instance, gpus=1)
        eventually("they serve", lambda: sum(replicas(cluster.region()).values(), []) and
                         set(sum(replicas(cluster.region()).values(), [])) == group.instances().keys())

    with aws.Aws() as group:
        cluster = new_cluster.start(group.env)
        cluster.deploy({"min": 2, "max": 2}, regions={"us-east": {"scaler": group.scaler}}, gpus=1)
        boot(2)
        assert all(group.instances().values()), "AWS must not choose which one goes"
        with Clients(cluster, 1):
            cluster.run("deployment", "scale", "m", 1)
            eventually("one is terminated", lambda: group.desired() == 1 and hosts() == group.instances().keys())
        [lost] = group.instances()
        cluster.hosts[lost].kill()
        group.terminate(lost)
        boot(1)
        eventually("only the new host is left", lambda: hosts() == group.instances().keys())


@pytest.mark.isolated(needs=[kubernetes.install])
def test_a_drained_pod_gets_no_requests_and_is_replaced(new_cluster: Cluster) -> None:
    script = Path(engines.__file__).with_name("imitation.py")
    with kubernetes.Cluster() as k8s:
        command = ["/usr/bin/python3", script, "serve", "--host", "0.0.0.0", "--port", 8000, "--settings", '{"step": 0.01}']
        k8s.deployment("m", command, [script])
        cluster = new_cluster.start({"KUBECONFIG": str(k8s.kubeconfig)})
        scaler = {"kind": "kubernetes", "namespace": "default", "deployment": "m", "port": 8000}
        cluster.deploy({"min": 2, "max": 2}, {"args": []}, {"us-east": {"scaler": scaler}})
        drained, other = replicas(cluster.until(serving=2))
        with Clients(cluster, 3):
            # Without the planner, only the edge can keep requests away from it.
            cluster.run("deployment", "pause", "m")
            drain_in_the_console(cluster, f"us-east/{drained}")
            assert drained in cluster.run("get", "drain")
            cluster.run("node", "drain", f"us-east/{drained}", "--wait")
            assert drained in k8s.pods("m")
            cluster.run("deployment", "resume", "m")
            eventually("it is replaced", lambda: len(pods := set(replicas(cluster.region())) - {drained}) == 2 and other in pods)
        assert drained not in k8s.pods("m")
        eventually("the drain has ended with it", lambda: drained not in cluster.run("get", "drain"))


def test_a_webhook_is_signed_and_names_what_has_drained(new_cluster: Cluster) -> None:
    secret, wishes = b"0123456789abcdef01234567", queue.Queue()

    def receive(exchange: Exchange) -> None:
        body, headers = exchange.body, exchange.headers
        signed = hmac.digest(secret, f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body, "sha256")
        if is_signed := headers["webhook-signature"] == f"v1,{base64.b64encode(signed).decode()}":
            wishes.put(json.loads(body)["data"])
        exchange.begin(204 if is_signed else 401)

    def wish(replicas: int) -> dict:
        while (data := wishes.get(timeout=60))["replicas"] != replicas:
            pass
        return data

    server = new_cluster.enter_context(Server(receive))
    cluster = new_cluster.start({"RHUMB_SECRET_HOOK": f"whsec_{base64.b64encode(secret).decode()}"})
    scaler = {"kind": "webhook", "url": f"http://{server.address}/", "secret": "RHUMB_SECRET_HOOK"}
    cluster.deploy({"max": 1}, {"args": [], "start_seconds": 10}, {"us-east": {"scaler": scaler}})
    wish(0)
    with Clients(cluster, 1):
        wish(1)
        cluster.add(cluster.engine().address, "--name", "mine", "--region", "us-east")
        cluster.until(serving=1)
    assert wish(0)["drained"] == ["mine"]
    cluster.run("node", "remove", "us-east/mine", "--yes")
    # It says yes, and does nothing.
    cluster.run("deployment", "scale", "m", 1)
    cluster.until_said("the webhook has 0 of 1 replicas")


@pytest.mark.short
def test_keda_reads_the_number(new_cluster: Cluster) -> None:
    """With Google's gRPC client, and the messages by their field numbers."""
    python, address = cache.pip("grpcio", "grpcio==1.86.1") / "bin/python", f"{new_cluster.subnet}.1:7002"

    def field(number: int, value: bytes) -> bytes:
        return bytes([number << 3 | 2, len(value)]) + value

    def call(method: str, request: bytes) -> bytes:
        client = f"""import grpc, sys
channel = grpc.insecure_channel("{address}", [("grpc.enable_http_proxy", 0)])
sys.stdout.buffer.write(channel.unary_unary("/externalscaler.ExternalScaler/{method}")({request!r}, timeout=10))"""
        return subprocess.run([python, "-c", client], capture_output=True, check=False).stdout

    cluster = new_cluster.start(keda_listen=address)
    cluster.deploy({"min": 12, "max": 20}, {"args": []}, {"us-east": {"scaler": {"kind": "keda"}}})
    metadata = field(3, field(1, b"model") + field(2, b"m")) + field(3, field(1, b"region") + field(2, b"us-east"))
    eventually("it is active", lambda: call("IsActive", metadata) == b"\x08\x01")
    assert field(1, b"rhumb-replicas") + b"\x10\x0c" in call("GetMetrics", field(1, metadata))
