#!/usr/bin/env python3
"""Tests the Helm chart, on a real Kubernetes under the Pod Security Standard "restricted". It needs root.

  tests/terraform/helm.py --binary PATH     builds the image, installs releases, and breaks and upgrades one under load
  tests/terraform/helm.py --short           only what needs no Kubernetes: lint, rendering, the schema and bad values
"""

import argparse
import base64
import contextlib
import gzip
import http.client
import json
import os
import re
import shlex
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

sys.dont_write_bytecode = True
ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / name) for name in ["tests", "tests/hosts", "scripts"]]

import helm_clouds
import machines
import requirements
import tools
from harness import kubernetes
from machines import call

CHART = ROOT / "packaging/helm/rhumb"
IMAGE = "registry.example.com/rhumb"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
REQUIRED = {"region": "us-east", "image": {"repository": IMAGE}}
PEER = [{"namespaceSelector": {"matchLabels": {"team": "sre"}}}]
POD = {"podAnnotations": {"a": "b"}, "podLabels": {"a": "b"}, "priorityClassName": "high", "nodeSelector": {"pool": "a"},
       "tolerations": [{"operator": "Exists"}], "affinity": {"nodeAffinity": {}}, "extraEnv": [{"name": "A", "value": "b"}],
       "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "DoNotSchedule"}],
       "extraEnvFrom": [{"secretRef": {"name": "a"}}], "extraVolumes": [{"name": "a", "emptyDir": {}}],
       "extraVolumeMounts": [{"name": "a", "mountPath": "/a"}]}
# What the installed releases leave out.
OPTIONAL = {
    "image": {"digest": "sha256:" + "0" * 64}, "imagePullSecrets": [{"name": "a"}], "serviceAccount": {"annotations": {"a": "b"}},
    "controlPlane": POD | {"replicaCount": 5, "domain": "us-east.example.com", "persistence": {"storageClass": "fast"},
                           "settings": {"keda_listen": "[::]:7002"}},
    "edge": POD | {"autoscaling": {"enabled": True}, "http": {"enabled": True},
                   "service": {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "loadBalancerSourceRanges": ["10.0.0.0/8"]},
                   "ingress": {"enabled": True, "className": "a", "hosts": [{"host": "api.example.com"}], "tls": [{"secretName": "a"}]}},
    "agent": POD | {"enabled": True, "image": {"repository": "registry.example.com/vllm"}, "runtimeClassName": "nvidia"},
    "networkPolicy": {"clientsFrom": PEER, "peersFrom": PEER, "apiFrom": PEER, "metricsFrom": PEER, "extraRules": [{"ports": [{"port": 7002}]}]},
    "prometheusRule": {"enabled": True, "docsUrl": "https://docs.example.net/rhumb/"},
    "serviceMonitor": {"enabled": True, "additionalLabels": {"release": "prometheus"}}}
BAD = {
    "region=": "name the region", "region=US_East": "region", "image.repository=": "name the repository",
    "image.digest=latest": "digest", "controlPlane.replicaCount=4": "an even number", "controlPlane.replicaCount=7": "must be 3 or 5",
    "controlPlane.replicaCount=1": "needs 3 or 5 voters", "controlPlane.enabled=false": "set join.voters",
    "join.voters={10.0.0.4}": "name the Secret", "rbac.create=false": "no right to create the Secret",
    "serviceAccount.create=false": "name an account", "edge.replicas=3": "'replicas' not allowed", "token=rhj1_a": "'token' not allowed",
    "edge.drainSeconds=0": "drainSeconds", "edge.ingress.enabled=true": "at least one", "agent.kind=Job": "DaemonSet",
    "edge.tls.secretName=a,edge.tls.hostname=a": "leave it out", "edge.autoscaling.minReplicas=11": "above maxReplicas",
    "edge.service.externalTrafficPolicy=Local": "needs the type", "serviceMonitor.enabled=true": "name the pods of Prometheus",
    "edge.settings.identity=/a": "the chart sets this", r"edge.podLabels.app\.kubernetes\.io/name=a": "the chart sets",
    "serviceAccount.name=s,workerServiceAccount.name=s": "of their own", "serviceAccount.name=default": "of their own",
    "image.repository=example.com:5000/rhumb:1": "has a tag", "agent.image.repository=a@sha256:0": "has a tag",
    "edge.http.enabled=true,edge.service.httpPort=443": "must differ", "fullnameOverride=a.b": "fullnameOverride",
    "edge.service.loadBalancerClass=a": "need the type LoadBalancer", "edge.service.loadBalancerSourceRanges={10.0.0.1}": "does not match",
    "image.tag=1.0+b": "/image/tag", "secret.existingSecret=My_Tokens": "existingSecret", "controlPlane.persistence.size=0Gi": "size",
    "agent.extraEnv[0].name=A,agent.extraEnv[0].secretKeyRef.name=a": "'secretKeyRef' not allowed", "edge.extraEnv[0].name=A,edge.extraEnv[0].value=1": "want null or string",
    "edge.extraVolumes[0].name=tmp": "has a volume named", "agent.extraVolumeMounts[0].name=a,agent.extraVolumeMounts[0].mountPath=/data": "mounts /data",
    r"agent.resources.requests.nvidia\.com/gpu=1": "in the limits", "networkPolicy.apiFrom[0].namespaceSelector.team=sre": "invalid propertyName",
    "networkPolicy.clientsFrom[0].cidr=10.0.0.0/8": "'cidr' not allowed", "edge.settings.idleSeconds=900": "edge.toml has no such setting"}
# For a busy machine.
PATIENCE_SECONDS = 600
is_shown = False


def show(line: str, output: str = "") -> None:
    if is_shown:
        print(f"    $ {line}", *output.rstrip().splitlines(), sep="\n    ", flush=True)


def merged(values: dict, changes: dict) -> dict:
    return values | {name: merged(values.get(name, {}), it) if isinstance(it, dict) else it for name, it in changes.items()}


def helm(*arguments: object, values: dict | None = None, fails_with: str = "") -> str:
    command = [*map(str, arguments), *["--values", "-"] * (values is not None)]
    done = subprocess.run([tools.helm(), *command], input=json.dumps(values), capture_output=True, text=True, check=False)
    if arguments[0] != "template" or fails_with:
        output = done.stdout if arguments[0] == "install" else done.stdout.partition("NOTES:")[0]
        show(f"helm {shlex.join(command)}".replace(f"{ROOT}/", ""), output + done.stderr)
    assert bool(done.returncode) == bool(fails_with) and fails_with in done.stderr, f"helm {shlex.join(command)}: {done.stderr or 'no error'}"
    assert "PodSecurity" not in done.stderr, done.stderr
    return done.stdout


def kinds(rendered: str) -> Counter:
    return Counter(re.findall(r"(?m)^kind: (\w+)", rendered))


def the_chart_renders() -> None:
    for values in REQUIRED, merged(REQUIRED, OPTIONAL):
        helm("lint", "--strict", CHART, values=values)
    usual, everything = (helm("template", "rhumb", CHART, values=it) for it in (REQUIRED, merged(REQUIRED, OPTIONAL)))
    assert f'"{IMAGE}:{VERSION}"' in usual and f"\nversion: {VERSION}\n" in (CHART / "Chart.yaml").read_text(), "Chart.yaml has another version"
    assert {"StatefulSet": 1, "Deployment": 1, "PodDisruptionBudget": 2, "NetworkPolicy": 1}.items() <= kinds(usual).items()
    assert kinds(everything).keys() - kinds(usual) == {"DaemonSet", "HorizontalPodAutoscaler", "Ingress", "ServiceMonitor", "PrometheusRule"}
    assert f'"{IMAGE}@sha256:' in everything and f'"registry.example.com/vllm:{VERSION}"' in everything
    joining = {"join": {"voters": ["10.0.0.4"]}, "secret": {"existingSecret": "a"}, "controlPlane": {"enabled": False}}
    assert not kinds(helm("template", "rhumb", CHART, values=REQUIRED | joining)).keys() & {"StatefulSet", "Job", "Role"}

    def rules(text: str) -> list[str]:
        return re.findall(r"- apiGroups: .*\n.*\n.*", text)

    assert rules(usual) == rules((ROOT / "packaging/kubernetes/rbac.yaml").read_text()), "the scaler has other rights"


def bad_values_are_named() -> None:
    for values, words in BAD.items():
        helm("template", "rhumb", CHART, "--set", values, values=REQUIRED, fails_with=words)


def render(values: dict, *options: str) -> str:
    return helm("template", "rhumb", CHART, *options, values=merged(REQUIRED, values))


def the_chart_has_what_features_need(binary: Path) -> None:
    requirements.check_chart(requirements.read(binary), render)


def the_chart_fits_the_clouds() -> None:
    helm_clouds.no_balancer_cuts_a_response(render)
    helm_clouds.the_policy_allows_what_the_manual_asks(render)
    helm_clouds.engines_get_shared_memory_once(render)
    helm_clouds.edges_share_a_claim_only_on_request(render)


def build_image(binary: Path, folder: Path) -> Path:
    """From packaging/Dockerfile. Its base is the clean Debian of tests/hosts, so no registry is needed."""
    call("strip", "-o", folder / "rhumb", binary)
    call(ROOT / "packaging/build", "--fast", folder / "rhumb", folder / "packages")
    buildah = ["buildah", "--storage-driver", "overlay", "--root", folder / "images", "--runroot", folder / "run"]
    base = call(*buildah, "from", "scratch").strip()
    call("cp", "--archive", f"{machines.clean_root()}/.", call(*buildah, "mount", base).strip())
    call(*buildah, "commit", "--disable-compression", "--rm", base, "base")
    call(*buildah, "build", "--isolation", "chroot", "--pull-never", "--build-arg", "BASE=localhost/base", "--tag", "built", folder / "packages")
    call(*buildah, "push", "built", f"docker-archive:{folder}/image.tar:{IMAGE}:{VERSION}")
    call(*buildah, "rmi", "--all")
    return folder / "image.tar"


def eventually(what: str, is_so: Callable[[], object]) -> None:
    def holds() -> object:
        with contextlib.suppress(RuntimeError):
            return is_so()

    machines.eventually(what, holds, PATIENCE_SECONDS)


class Release:
    """Named `rhumb`, in the namespace with the name of its region."""

    def __init__(self, k8s: kubernetes.Cluster, region: str, values: dict) -> None:
        small = {"resources": {"requests": {"cpu": "10m", "memory": "10Mi"}}}
        quick = {"image": {"pullPolicy": "Never"}, "controlPlane": small, "edge": small, "agent": small | {"enabled": True, "minReadySeconds": 10}}
        self.k8s, self.region, self.values = k8s, region, merged(REQUIRED | {"region": region}, merged(quick, values))
        self.hostname, self.authority = f"rhumb-edge.{region}.svc", ""
        # Where commands run. Voter 0 loses its volume, and the login with it.
        self.shell = "rhumb-control-plane-1"
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        k8s.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": region, "labels": labels}})

    def helm(self, *arguments: object, **options: object) -> str:
        return helm(*arguments, "--namespace", self.region, **options)

    def deploy(self, verb: str, changes: dict = {}) -> None:
        self.values = merged(self.values, changes)
        self.helm(verb, "rhumb", CHART, "--wait", "--timeout", f"{PATIENCE_SECONDS}s", values=self.values)
        self.until_settled()

    def kubectl(self, *arguments: object, stdin: str = "", is_quiet: bool = False) -> str:
        output = self.k8s.kubectl("--namespace", self.region, *arguments, stdin=stdin)
        if not is_quiet:
            show(f"kubectl --namespace {self.region} {shlex.join(map(str, arguments))}", output)
        return output

    def get(self, *arguments: object) -> dict:
        return self.k8s.get("--namespace", self.region, *arguments)

    def pods(self, component: str = "") -> dict[str, dict]:
        selector = f"app.kubernetes.io/component{component and '='}{component}"
        return {pod["metadata"]["name"]: pod for pod in self.get("pods", "--selector", selector)["items"]}

    def until_settled(self) -> None:
        def is_settled() -> bool:
            sets = self.get("statefulsets")["items"]
            return all(it["status"].get("availableReplicas") == it["spec"]["replicas"] for it in sets) and all(map(is_ready, self.pods().values()))

        eventually(f"all pods in {self.region} are ready", is_settled)

    def rhumb(self, *arguments: object, stdin: str = "") -> str:
        output = self.kubectl("exec", "-i", self.shell, "--", "rhumb", *arguments, stdin=stdin, is_quiet=True)
        if "--json" not in arguments:
            show(f"rhumb {shlex.join(map(str, arguments))}", output)
        return output

    def json(self, *arguments: object) -> dict:
        return json.loads(self.rhumb(*arguments, "--json"))

    def voters(self) -> dict[str, int]:
        """The ids of those that vote and respond."""
        return {f"{it['region']}/{it['name']}": it["id"] for it in self.json("member", "list") if it["votes"] and it["lag"] is not None}

    def hosts(self) -> set[str]:
        return {host["name"] for host in self.json("host", "list")}

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret", name)["data"].items()}

    def connect(self) -> Callable[[], http.client.HTTPSConnection]:
        """Connections through the Service, which verify the certificate."""
        address, context = self.get("service", "rhumb-edge")["spec"]["clusterIP"], ssl.create_default_context(cadata=self.authority)

        def connection() -> http.client.HTTPSConnection:
            new = http.client.HTTPSConnection(self.hostname, timeout=120, context=context)
            new._create_connection = lambda _, *options: socket.create_connection((address, 443), *options)
            return new

        return connection


def is_ready(pod: dict) -> bool:
    conditions = {it["type"]: it["status"] for it in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def stream(connection: http.client.HTTPSConnection, key: str, model: str) -> str:
    """`complete`, or what went wrong. It never retries."""
    # Engine pods need 2 s for `m`, and 16 s for `long`, which outlasts the notice of an edge.
    model, tokens = {"m": ("m", 100), "long": ("m", 800), "house": ("house", 16)}[model]
    body = {"model": model, "prompt": "Rhumb", "stream": True, "max_tokens": tokens, "ignore_eos": True, "stream_options": {"include_usage": True}}
    try:
        connection.request("POST", "/v1/completions", json.dumps(body), {"authorization": f"Bearer {key}", "content-type": "application/json"})
        text = connection.getresponse().read().decode()
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return f"{model}: {error!r}"
    is_complete = text.endswith("data: [DONE]\n\n") and f'"completion_tokens":{tokens}' in text.replace(" ", "") and '"error"' not in text
    return "complete" if is_complete else f"{model}: {text[-200:]}"


class World:
    """The steps, in the order of STEPS. Each builds on those before."""

    def __init__(self, k8s: kubernetes.Cluster, folder: Path) -> None:
        self.k8s, self.folder, self.releases, self.completed = k8s, folder, [], 0
        for number in range(9):
            (path := folder / f"volume-{number}").mkdir()
            node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            k8s.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": path.name}, "spec": {
                "capacity": {"storage": "20Gi"}, "accessModes": ["ReadWriteOnce"], "local": {"path": str(path)},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [node]}}}})

    def until_answered(self, release: Release, model: str) -> None:
        connect, seen = release.connect(), []
        try:
            eventually(f"{model} responds in {release.region}", lambda: seen.append(stream(connect(), self.key, model)) or seen[-1] == "complete")
        except TimeoutError as error:
            raise AssertionError(seen[-1]) from error

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Clients of the first region stream without a pause, and no request may fail. Half of them keep their connection."""
        results, connect, stop = [], self.us.connect(), threading.Event()

        def send(model: str, is_kept: bool) -> None:
            connection = connect()
            while True:
                results.append(stream(connection, self.load_key, model))
                if not is_kept:
                    connection.close()
                if stop.wait(0 if results[-1] == "complete" and model != "house" else 0.5):
                    return

        models = ["m", "m", "long", "house"]
        clients = [threading.Thread(target=send, args=[model, is_kept], daemon=True) for model in models for is_kept in (False, True)]
        for client in clients:
            client.start()
        try:
            yield
        finally:
            stop.set()
        for client in clients:
            client.join()
        failed = Counter(result for result in results if result != "complete")
        print(f"    {len(results)} streams of {len(clients)} clients: {failed.total()} failed")
        assert not failed, failed.most_common(5)
        self.completed += len(results)

    def kubernetes_accepts_all_optional_parts(self) -> None:
        release = Release(self.k8s, "dry-run", OPTIONAL)
        # Nothing here knows the kinds of the Prometheus Operator.
        documents = [it for it in release.helm("template", "rhumb", CHART, values=release.values).split("\n---\n") if "monitoring.coreos.com" not in it]
        release.kubectl("apply", "--dry-run=server", "--warnings-as-errors", "-f", "-", stdin="\n---\n".join(documents), is_quiet=True)

    def a_release_founds_its_cluster(self) -> None:
        values = {"rbac": {"engineNamespaces": ["default"]}, "edge": {"settings": {"cors_origins": ["https://app.example.com"]}},
                  "agent": {"kind": "Deployment", "replicaCount": 2, "extraEnvFrom": [{"secretRef": {"name": "hub"}}]}}
        us = self.us = Release(self.k8s, "us-east", values)
        us.kubectl("create", "secret", "generic", "hub", "--from-literal=HF_TOKEN=hf_only_for_agents", is_quiet=True)
        self.releases.append(us)
        us.deploy("install")
        us.kubectl("get", "pods")
        eventually("an admin logs in", lambda: us.rhumb("login", "--root", "/data") is not None)
        eventually("three voters vote", lambda: len(us.voters()) == 3)
        us.authority = us.kubectl("exec", "service/rhumb-edge", "--", "cat", "/data/etc/rhumb/ca.pem", is_quiet=True)

    def the_path_of_balancers_responds(self) -> None:
        for path, status in ("/readyz", 200), ("/", 404):
            with contextlib.closing(self.us.connect()()) as connection:
                connection.request("GET", path)
                assert connection.getresponse().status == status

    def secrets_stay_with_the_voters(self) -> None:
        record = gzip.decompress(base64.b64decode(self.us.secret("sh.helm.release.v1.rhumb.v1")["release"])).decode()
        secret = self.us.secret("rhumb-tokens")
        assert not any(value in record for key, value in secret.items() if key.endswith(".token")) and "PRIVATE KEY" not in record
        assert "hf_only_for_agents" not in record and self.us.kubectl("exec", "deployment/rhumb-agent", "--", "printenv", "HF_TOKEN") == "hf_only_for_agents\n"
        for component in "edge", "agent":
            assert self.us.kubectl("exec", f"deployment/rhumb-{component}", "--", "ls", "/secret").split() == [f"{component}.token"]

    def it_finds_engine_pods_and_responds(self) -> None:
        us, engine = self.us, ROOT / "tests/harness/imitation.py"
        command = [sys.executable, engine, "serve", "--host", "0.0.0.0", "--port", 8000, "--settings", '{"step": 0.02}']
        self.k8s.deployment("m", command, [engine.parent, Path(sys.base_prefix)])
        us.rhumb("apply", "--yes", "-f", "-", stdin="""
            [[model]]
            name = "m"
            [[deployment]]
            model = "m"
            engine = { kind = "vllm" }
            scaling = { min = 2, max = 2 }
            placements = [{ region = "us-east", scaler = { kind = "kubernetes", namespace = "default", deployment = "m", port = 8000 } }]""")
        us.kubectl("cp", ROOT / "engine/model/house", f"{us.shell}:/tmp/house", is_quiet=True)
        us.rhumb("model", "add", "house", "/tmp/house", "--name", "v1")
        us.rhumb("deployment", "apply", "--model", "house", "--version", "v1", "--regions", "us-east=1")
        for tenant in "acme", "load":
            us.rhumb("tenant", "create", tenant)
        self.key, self.load_key = (us.json("key", "create", "--tenant", tenant)["key"] for tenant in ("acme", "load"))
        for model in "m", "house":
            self.until_answered(us, model)

        def serving() -> list[str]:
            regions = [region for plan in us.json("plan", "explain") if plan["model"] == "m" for region in plan["regions"]]
            return sorted(it["name"] for region in regions for it in region["replicas"] if it["state"] == "serving")

        eventually("both engine pods serve", lambda: len(serving()) == 2 and serving() == sorted(self.k8s.pods("m")))
        us.rhumb("status")

    def the_leader_is_deleted_under_load(self) -> None:
        us, before = self.us, self.us.voters()
        [leader] = [it["name"].replace("voter", "rhumb-control-plane") for it in us.json("member", "list") if it["leads_intent"]]
        address = us.pods()[leader]["status"]["podIP"]
        with self.load():
            us.kubectl("delete", "pod", leader)
            us.until_settled()
            eventually("it votes again", lambda: us.voters() == before)
        assert us.pods()[leader]["status"]["podIP"] != address

    def the_founder_loses_its_volume_under_load(self) -> None:
        us, before = self.us, self.us.voters()
        with self.load():
            us.kubectl("delete", "pvc/data-rhumb-control-plane-0", "pod/rhumb-control-plane-0")
            us.helm("upgrade", "rhumb", CHART, values=us.values, fails_with="rhumb-control-plane-0 is not ready")
            us.until_settled()
            eventually("a new voter has its place", lambda: us.voters().get("us-east/voter-0", 0) > max(before.values()))
        us.rhumb("member", "list")
        assert us.voters().keys() == before.keys()

    def an_upgrade_replaces_every_pod_under_load(self) -> None:
        us, before, hosts, ready, stop = self.us, self.us.pods(), self.us.hosts(), [], threading.Event()

        def count_voters() -> None:
            while not stop.wait(0.5):
                ready.append(sum(map(is_ready, us.pods("control-plane").values())))

        threading.Thread(target=count_voters, daemon=True).start()
        del us.values["edge"]["settings"]
        with self.load():
            us.deploy("upgrade", {"controlPlane": {"settings": {"snapshot_every": 5000}}, "agent": {"settings": {"queue_max": 100}},
                                  "edge": {"settings": {"usage": {"spool_bytes": 2_000_000_000}}, "http": {"enabled": True}}})
        stop.set()
        us.kubectl("get", "pods")
        assert not {pod["metadata"]["uid"] for pod in before.values()} & {pod["metadata"]["uid"] for pod in us.pods().values()}
        assert min(ready) == 2, f"only {min(ready)} voters were ready"
        voter, edge = (tomllib.loads(us.kubectl("exec", it, "--", "cat", "/data/etc/rhumb/running.toml", is_quiet=True))
                       for it in ("rhumb-control-plane-0", "service/rhumb-edge"))
        assert (voter["snapshot_every"], edge["usage"]["spool_bytes"], edge.get("cors_origins", [])) == (5000, 2_000_000_000, [])
        assert us.hosts() & hosts == us.voters().keys(), f"the old edges and agents have not left: {us.hosts() & hosts}"
        eventually(f"the ledger has all {self.completed} requests", lambda: us.json("usage", "--tenant", "load")["requests"] == self.completed)
        us.rhumb("doctor")

    def harmful_upgrades_stop(self) -> None:
        us, hosts = self.us, self.us.hosts()
        for values, words in ("region=eu-west", "cannot change"), ("controlPlane.replicaCount=5", "has 3 voters"):
            us.helm("upgrade", "rhumb", CHART, "--set", values, values=us.values, fails_with=words)
        with self.load():
            us.helm("upgrade", "rhumb", CHART, "--set", "edge.settings.usage.idle=1,controlPlane.settings.api.idle=1", values=us.values)
            eventually("two pods name the setting", lambda: sum("unknown field `idle`" in json.dumps(it["status"]) for it in us.pods().values()) == 2)
            assert us.hosts() == hosts
            us.deploy("upgrade")

    def a_removed_edge_joins_again(self) -> None:
        us, hosts = self.us, self.us.hosts()
        edge = next(host for host in hosts if "edge" in host)
        us.rhumb("host", "remove", edge, "--yes")
        eventually("it has a new name", lambda: us.hosts() - hosts)
        us.until_settled()

    def a_second_release_joins_and_renews_its_tokens(self) -> None:
        us, voters = self.us, ["rhumb-control-plane.us-east.svc"]
        eu = Release(self.k8s, "eu-west", {"join": {"voters": voters}, "secret": {"existingSecret": "tokens"}, "controlPlane": {"replicaCount": 1},
                                           "edge": {"replicaCount": 1, "persistence": {"enabled": True}, "tls": {"secretName": "tls"}}})
        self.releases.append(eu)
        group = ["--region", "eu-west", "--uses", 1000, "--roles"]
        invitations = {"voter-0": ["--host", "eu-west/voter-0", "--reusable", "--roles", "control-plane"],
                       "edge": [*group, "edge"], "agent": [*group, "region-agent"]}
        tokens = {f"{name}.token": us.json("invite", *options, "--for", "1d")["token"] for name, options in invitations.items()}
        eu.kubectl("create", "secret", "generic", "tokens", *(f"--from-literal={name}={it}" for name, it in tokens.items()), is_quiet=True)
        eu.hostname, certificate, key = "api.example.com", self.folder / "tls.crt", self.folder / "tls.key"
        call("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-addext", f"subjectAltName=DNS:{eu.hostname}",
             "-out", certificate, "-keyout", key)
        eu.kubectl("create", "secret", "tls", "tls", "--cert", certificate, "--key", key)
        eu.authority = certificate.read_text()
        eu.deploy("install")
        assert not any(pod["status"]["containerStatuses"][0]["restartCount"] for pod in eu.pods().values()), "a join has not waited"
        self.until_answered(eu, "m")
        us.rhumb("member", "list")

        eventually("all tokens are new", lambda: not eu.secret("tokens").items() & tokens.items())
        for token in us.json("token", "list"):
            if token["expires_unix_ms"] / 1000 < time.time() + 360 * 86400:
                us.rhumb("token", "withdraw", token["digest"][:12])
        before = us.hosts()
        eu.kubectl("delete", "pods", "--selector", "app.kubernetes.io/component in (edge, agent)")
        eventually("a new agent joins", lambda: us.hosts() - before)
        eu.until_settled()
        assert all("edge" not in host for host in us.hosts() ^ before), "an edge with a volume keeps its name"
        self.until_answered(eu, "m")

        eu.helm("uninstall", "rhumb", "--wait")
        eventually("its pods have ended", lambda: not eu.pods())
        us.rhumb("host", "remove", "--yes", *(host for host in us.hosts() if host.startswith("eu-west/")))

    def uninstall_and_install_keep_the_cluster(self) -> None:
        us, voters, secret = self.us, self.us.voters(), self.us.secret("rhumb-tokens")
        us.helm("uninstall", "rhumb", "--wait")
        eventually("its pods have ended", lambda: not us.pods())
        us.kubectl("get", "all,secrets,pvc,roles")
        us.deploy("install")
        assert us.secret("rhumb-tokens") == secret
        eventually("the same voters vote", lambda: us.voters() == voters)
        for model in "m", "house":
            self.until_answered(us, model)

    def three_releases_found_one_cluster(self) -> None:
        regions, authority = ["us-west", "eu-north", "ap-south"], self.folder / "ca"
        values = {"join": {"voters": [f"rhumb-control-plane-0.rhumb-control-plane.{it}.svc.cluster.local" for it in regions]},
                  "secret": {"existingSecret": "tokens"}, "controlPlane": {"replicaCount": 1},
                  "edge": {"enabled": False}, "agent": {"enabled": False}}
        self.us.helm("uninstall", "rhumb")
        self.releases = [Release(self.k8s, region, values) for region in regions]
        tokens = [call(self.folder / "rhumb", "invite", "--offline", authority, "--host", f"{it}/voter-0", "--roles", "control-plane") for it in regions]
        for release, token in zip(self.releases, tokens):
            release.kubectl("create", "secret", "generic", "tokens", "--from-file", authority, f"--from-literal=voter-0.token={token}", is_quiet=True)
            release.helm("install", "rhumb", CHART, values=release.values)
        release.shell = "rhumb-control-plane-0"
        eventually("an admin logs in", lambda: release.rhumb("login", "--root", "/data") is not None)
        eventually("each region has a voter", lambda: release.voters().keys() == {f"{it}/voter-0" for it in regions})
        release.rhumb("member", "list")

    def report(self) -> None:
        for release in self.releases:
            print(release.kubectl("get", "pods", "--output", "wide", is_quiet=True))
            print(release.kubectl("get", "events", "--field-selector", "type=Warning", is_quiet=True)[-2000:])
            for pod in release.pods():
                with contextlib.suppress(RuntimeError):
                    print(f"--- {pod}", *(line[:300] for line in release.kubectl("logs", "--tail", 12, pod, is_quiet=True).splitlines()), sep="\n")


STEPS = ["kubernetes_accepts_all_optional_parts", "a_release_founds_its_cluster", "the_path_of_balancers_responds",
         "secrets_stay_with_the_voters", "it_finds_engine_pods_and_responds", "the_leader_is_deleted_under_load", "the_founder_loses_its_volume_under_load",
         "an_upgrade_replaces_every_pod_under_load", "harmful_upgrades_stop", "a_removed_edge_joins_again",
         "a_second_release_joins_and_renews_its_tokens", "uninstall_and_install_keep_the_cluster", "three_releases_found_one_cluster"]


def run(step: Callable[..., None], *arguments: object) -> None:
    began = time.monotonic()
    step(*arguments)
    print(f"ok {step.__name__.replace('_', ' ')} ({time.monotonic() - began:.0f} s)", flush=True)


def main() -> None:
    global is_shown
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--binary", type=Path, default=ROOT / "target/debug/rhumb")
    parser.add_argument("--short", action="store_true", help="for CI")
    parser.add_argument("--show", action="store_true", help="print the commands and their output")
    options = parser.parse_args()
    is_shown = options.show
    if kubernetes.ISOLATED not in os.environ:
        run(the_chart_renders)
        run(bad_values_are_named)
        run(the_chart_fits_the_clouds)
        run(the_chart_has_what_features_need, options.binary.resolve())
        if options.short:
            return
        call(ROOT / "scripts/prepare", "nft=nftables")
        machines.clean_root()
        kubernetes.isolate()
    # In memory, and gone with the namespace.
    folder = Path(tempfile.mkdtemp(dir="/run"))
    with kubernetes.Cluster([build_image(options.binary, folder)], has_services=True) as k8s:
        os.environ.update(KUBECONFIG=str(k8s.admin), KUBECACHEDIR=str(folder / "cache"), HELM_CACHE_HOME=str(folder / "helm"))
        world = World(k8s, folder)
        try:
            for step in STEPS:
                run(getattr(world, step))
        except Exception:
            world.report()
            raise


if __name__ == "__main__":
    main()
