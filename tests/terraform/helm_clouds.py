"""Judges the rendered chart as the controllers of EKS, GKE and AKS would: with their defaults, where it says nothing."""

import json
import sys
from collections.abc import Callable
from typing import NamedTuple

import tools

Render = Callable[..., str]
Objects = dict[tuple[str, str], dict]
# The longest that an edge waits for a response, and after which it closes an idle connection.
SILENCE_SECONDS, IDLE_SECONDS = 590, 620
AWS, AZURE = "service.beta.kubernetes.io/aws-load-balancer-", "service.beta.kubernetes.io/azure-load-balancer-"
BALANCER, INGRESS = {"service": {"type": "LoadBalancer"}}, {"ingress": {"enabled": True, "hosts": [{"host": "api.example.com"}]}}
FOREVER = sys.maxsize


class Balancer(NamedTuple):
    # None if it only connects.
    probe: str | None
    silence_seconds: int
    # How long connections to an edge last once that is unhealthy or removed.
    draining_seconds: int
    # What it speaks to the edge. None if it passes TCP on.
    protocol: str | None = None


def parse(rendered: str) -> Objects:
    sys.path += map(str, tools.cache.pip("pyyaml", "pyyaml==6.0.3").glob("lib/*/site-packages"))
    import yaml

    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.load_all(rendered, yaml.CSafeLoader) if it}


def notes(objects: Objects, kind: str, prefix: str) -> dict[str, str]:
    annotations = objects[kind, "rhumb-edge"]["metadata"].get("annotations", {})
    assert all(isinstance(it, str) for it in annotations.values())
    return {name.removeprefix(prefix): it for name, it in annotations.items() if name.startswith(prefix)}


def attributes(text: str) -> dict[str, str]:
    return dict(it.split("=") for it in text.split(",") if it)


def azure(objects: Objects) -> Balancer:
    """It probes by the port's `appProtocol`."""
    own = notes(objects, "Service", AZURE)
    return Balancer(own.get("health-probe-request-path", "/"), 60 * int(own.get("tcp-idle-timeout", 4)), FOREVER)


def aws_classic(objects: Objects) -> Balancer:
    own = notes(objects, "Service", AWS)
    assert "target-group-attributes" not in own, "it fails on this annotation"
    draining = int(own.get("connection-draining-timeout", 300)) if own.get("connection-draining-enabled") == "true" else 0
    return Balancer(None, int(own.get("connection-idle-timeout", 60)), draining)


def aws_network(objects: Objects) -> Balancer:
    own = notes(objects, "Service", AWS)
    group, unhealthy = attributes(own.get("target-group-attributes", "")), "target_health_state.unhealthy."
    is_kept = group.get(f"{unhealthy}connection_termination.enabled") == "false"
    draining = min(is_kept * int(group.get(f"{unhealthy}draining_interval_seconds", 0)), int(group.get("deregistration_delay.timeout_seconds", 300)))
    listeners = [attributes(own.get(f"listener-attributes.TCP-{it['port']}", "")) for it in objects["Service", "rhumb-edge"]["spec"]["ports"]]
    return Balancer(None, min(int(it.get("tcp.idle_timeout.seconds", 350)) for it in listeners), draining)


def aws_application(objects: Objects) -> Balancer:
    own = notes(objects, "Ingress", "alb.ingress.kubernetes.io/")
    assert own.get("target-type") == "ip" or objects["Service", "rhumb-edge"]["spec"]["type"] != "ClusterIP", "instances need a node port"
    idle = int(attributes(own.get("load-balancer-attributes", "")).get("idle_timeout.timeout_seconds", 60))
    assert idle < IDLE_SECONDS, "it would use connections that the edge is closing"
    draining = int(attributes(own.get("target-group-attributes", "")).get("deregistration_delay.timeout_seconds", 300))
    return Balancer(own.get("healthcheck-path", "/"), idle, draining, own.get("backend-protocol", "HTTP"))


def google_ingress(objects: Objects) -> Balancer:
    own = notes(objects, "Service", "cloud.google.com/")
    config = objects["BackendConfig", json.loads(own["backend-config"])["default"]]["spec"] if "backend-config" in own else {}
    protocol = json.loads(own.get("app-protocols", "{}")).get(backend_port(objects), "HTTP")
    check = config.get("healthCheck", {})
    assert check.get("type", protocol) == protocol
    return Balancer(check.get("requestPath", "/"), config.get("timeoutSec", 30), config.get("connectionDraining", {}).get("drainingTimeoutSec", 0), protocol)


def azure_gateway(objects: Objects) -> Balancer:
    own = notes(objects, "Ingress", "appgw.ingress.kubernetes.io/")
    draining = int(own.get("connection-draining-timeout", 30)) if own.get("connection-draining") == "true" else 0
    return Balancer(own.get("health-probe-path", "/"), int(own.get("request-timeout", 30)), draining, own.get("backend-protocol", "http").upper())


def nginx(objects: Objects) -> Balancer:
    own = notes(objects, "Ingress", "nginx.ingress.kubernetes.io/")
    return Balancer(None, int(own.get("proxy-read-timeout", 60)), FOREVER, own.get("backend-protocol", "HTTP"))


def backend_port(objects: Objects) -> str:
    return objects["Ingress", "rhumb-edge"]["spec"]["rules"][0]["http"]["paths"][0]["backend"]["service"]["port"]["name"]


def no_balancer_cuts_a_response(render: Render) -> None:
    plain = {"http": {"enabled": True}}
    own = {f"{AWS}type": "external", f"{AWS}target-group-attributes": "proxy_protocol_v2.enabled=true,deregistration_delay.timeout_seconds=999"}
    for edge, controllers in [
        (BALANCER, [azure, aws_classic]),
        (plain | {"service": {"type": "LoadBalancer", "loadBalancerClass": "service.k8s.aws/nlb"}, "drainSeconds": 900}, [aws_network]),
        (INGRESS, [aws_application, google_ingress, nginx]),
        (INGRESS | plain, [aws_application, google_ingress, nginx, azure_gateway]),
        ({"service": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "annotations": own}}, [aws_network]),
    ]:
        objects = parse(render({"edge": edge}, "--api-versions", "cloud.google.com/v1"))
        pod = objects["Deployment", "rhumb-edge"]["spec"]["template"]
        settings = json.loads(pod["metadata"]["annotations"]["rhumb/settings"])
        stopping = settings["notice_seconds"] + settings["drain_seconds"]
        assert settings["notice_seconds"] >= 40 and SILENCE_SECONDS <= settings["drain_seconds"] < stopping < pod["spec"]["terminationGracePeriodSeconds"]
        for controller in controllers:
            it = controller(objects)
            assert it.probe in (None, "/readyz") and it.silence_seconds >= SILENCE_SECONDS and it.draining_seconds >= stopping, (controller, it)
            assert it.protocol is None or it.protocol == backend_port(objects).upper(), (controller, it)
    assert notes(objects, "Service", AWS)["target-group-attributes"].endswith(f"=false,{own[f'{AWS}target-group-attributes']}"), "the user's stay"
    taken = parse(render({"edge": BALANCER}, "--api-versions", "elbv2.k8s.aws/v1beta1"))
    assert aws_network(taken).draining_seconds >= stopping, "AWS's controller takes a Service without a class"
    probe = pod["spec"]["containers"][0]["readinessProbe"]
    assert probe["periodSeconds"] * probe["failureThreshold"] >= settings["notice_seconds"], "its node would drop new connections"


def open_ports(objects: Objects, namespace: str, source: dict, target: dict, protocol: str = "TCP") -> set[int]:
    """The ports at which the NetworkPolicies let a pod with these labels connect to one of the release."""

    def matches(selector: dict, labels: dict) -> bool:
        return selector.get("matchLabels", {}).items() <= labels.items()

    def is_source(peer: dict) -> bool:
        spaces = peer.get("namespaceSelector", {"matchLabels": {"kubernetes.io/metadata.name": "default"}})
        return "ipBlock" not in peer and matches(spaces, {"kubernetes.io/metadata.name": namespace}) and matches(peer.get("podSelector", {}), source)

    policies = [it["spec"] for (kind, _), it in objects.items() if kind == "NetworkPolicy" and matches(it["spec"]["podSelector"], target)]
    rules = [rule for policy in policies for rule in policy["ingress"] if "from" not in rule or any(map(is_source, rule["from"]))]
    return {port for rule in rules for it in rule["ports"] if it.get("protocol", "TCP") == protocol
            for port in range(it["port"], it.get("endPort", it["port"]) + 1)}


def the_policy_allows_what_the_manual_asks(render: Render) -> None:
    office = [{"ipBlock": {"cidr": "203.0.113.0/24"}}]
    objects = parse(render({"agent": {"enabled": True}, "controlPlane": {"settings": {"keda_listen": "[::]:7002"}},
                            "networkPolicy": {"clientsFrom": office, "peersFrom": office}}))
    voter, edge, agent = (objects[it]["spec"]["template"]["metadata"]["labels"]
                          for it in [("StatefulSet", "rhumb-control-plane"), ("Deployment", "rhumb-edge"), ("DaemonSet", "rhumb-agent")])
    for namespace, source, target, ports, is_open in [
        ("default", agent, agent, [7443, 21000, 24999, 29500, 29999, 32768, 60999], True),
        ("default", agent, edge, [8443], True),
        ("default", edge, agent, [7443], True),
        ("default", edge, voter, [7001], True),
        ("keda", {}, voter, [7002], True),
        # Any pod that reaches the ports of engines can run code there.
        ("default", edge, agent, [21000, 29500, 40000], False),
        ("other", agent, agent, [29500], False),
        ("default", agent, agent, [9102], False),
        ("other", {}, voter, [7000, 7001, 7002, 9103], False),
    ]:
        for port in ports:
            assert (port in open_ports(objects, namespace, source, target)) == is_open, (namespace, source, target, port)
    assert 7002 in [it["port"] for it in objects["Service", "rhumb-api"]["spec"]["ports"]]


def engines_get_shared_memory_once(render: Render) -> None:
    own = {"extraVolumes": [{"name": "shm", "emptyDir": {"medium": "Memory"}}], "extraVolumeMounts": [{"name": "shm", "mountPath": "/dev/shm"}]}
    for values in {}, own:
        pod = parse(render({"agent": {"enabled": True} | values}))["DaemonSet", "rhumb-agent"]["spec"]["template"]["spec"]
        [name] = [it["name"] for it in pod["containers"][0]["volumeMounts"] if it["mountPath"] == "/dev/shm"]
        assert {"name": name, "emptyDir": {"medium": "Memory"}} in pod["volumes"]


def edges_share_a_claim_only_on_request(render: Render) -> None:
    assert "stores" not in render({})
    pod = parse(render({"edge": {"sharedStoresClaim": "files"}}))["Deployment", "rhumb-edge"]["spec"]["template"]
    directory = json.loads(pod["metadata"]["annotations"]["rhumb/settings"])["shared_stores"]
    [name] = [it["name"] for it in pod["spec"]["containers"][0]["volumeMounts"] if it["mountPath"] == directory]
    assert {"name": name, "persistentVolumeClaim": {"claimName": "files"}} in pod["spec"]["volumes"]
