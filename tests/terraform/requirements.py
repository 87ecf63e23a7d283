"""Holds the region modules, the locks of engines and the chart against `rhumb host requirements --json`.

Each check names every row that is not provided. A kind of row, a role or a right that it does not know fails too.
"""

import json
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

import helm_clouds
from planned import FAR, INTERNET, MONITORING, NEAR, OFFICE, Host, Region

Row = dict
KINDS = {"inbound", "outbound", "bucket", "package", "disk", "memory", "request-body"}
# Name servers run on voters, and so do the commands of operators.
HOSTS = {"control-plane": "voter", "dns": "voter", "operator": "voter", "edge": "edge", "region-agent": "agent"}
OUTSIDERS = {"clients": INTERNET, "api-clients": OFFICE, "monitoring": MONITORING}
RIGHTS = ["list", "read", "write", "multipart", "delete"]
# Edges have no public address of their own, as docs/tasks/terraform.md says.
NOT_IN_MODULES = {"dial-out"}
# The default instance types, in GiB.
MEMORY = {"c7i.large": 4, "g6.xlarge": 16, "g2-standard-8": 32, "Standard_NC24ads_A100_v4": 220, "n2-standard-2": 8, "Standard_D2s_v5": 8}


def read(binary: Path) -> list[Row]:
    rows = json.loads(subprocess.check_output([binary, "requirements", "--json"]))
    assert not (other := {it["kind"] for it in rows} ^ KINDS), f"each kind of row needs its checks: {other}"
    return rows


def of_kind(rows: list[Row], kind: str) -> list[Row]:
    return [it for it in rows if it["kind"] == kind]


def report(subject: str, problems: Iterable[str]) -> None:
    found = list(dict.fromkeys(problems))
    assert not found, "\n  ".join([f"{subject} does not match `rhumb host requirements`:", *found])


def ports_of(row: Row) -> range:
    return range(row["first_port"], row["last_port"] + 1)


def path_of(row: Row, user: str) -> str:
    return f"{row['feature']}: {row['protocol']} {row['first_port']}-{row['last_port']} of {row['role']} from {user}"


def sizes(rows: list[Row], kind: str) -> dict[str, int]:
    """The sum for each kind of host."""
    rows = of_kind(rows, kind)
    return {HOSTS[row["role"]]: sum(it["bytes"] for it in rows if HOSTS[it["role"]] == HOSTS[row["role"]]) for row in rows}


def check_lock(rows: list[Row], lock: Path) -> None:
    engine = lock.name.rpartition("-")[0]
    names = {line.partition("==")[0] for line in lock.read_text().splitlines()}
    missing = [it for it in of_kind(rows, "package") if it["engine"] == engine and it["name"] not in names]
    report(lock.name, (f"{it['feature']}: {it['name']} is missing; add it in scripts/lock-engines" for it in missing))


def check_module(rows: list[Row], name: str, region: Region) -> None:
    """Their balancers pass TCP on, so they limit no body."""
    rows = [it for it in rows if it["feature"] not in NOT_IN_MODULES]
    report(name, [*firewall_problems(rows, region), *bucket_problems(rows, region), *size_problems(rows, region)])


def firewall_problems(rows: list[Row], region: Region) -> Iterator[str]:
    for row in of_kind(rows, "inbound"):
        kind, protocol, ports = HOSTS[row["role"]], row["protocol"], ports_of(row)
        for user in row["from"]:
            # Pairs of a kind of host in this region, and the other end.
            if user in OUTSIDERS:
                inbound, outbound = [(kind, Host(None, OUTSIDERS[user]))], []
            elif user == "engines":
                inbound = outbound = [(kind, Host("agent", NEAR))]
                for other in Host("edge", NEAR), Host("voter", NEAR), Host(None, FAR), Host(None, INTERNET):
                    if not region.open_ports("in", kind, protocol, other).isdisjoint(ports):
                        yield f"{path_of(row, user)} is also open to {other}"
            else:
                inbound = [(kind, Host(HOSTS[user], NEAR)), (kind, Host(None, FAR))]
                outbound = [(HOSTS[user], Host(kind, NEAR)), (HOSTS[user], Host(None, FAR))]
            for direction, pairs in ("in", inbound), ("out", outbound):
                for own, other in pairs:
                    # Another region may be in a cloud that has not moved the port.
                    moved = {} if direction == "out" and other.address == FAR else region.moved_ports
                    if not region.open_ports(direction, own, protocol, other) >= {moved.get(it, it) for it in ports}:
                        yield f"{path_of(row, user)} is closed {direction}bound"
    # The variable `outbound` opens the ports that operators choose.
    for row in of_kind(rows, "outbound"):
        if row["port"] and row["port"] not in region.open_ports("out", HOSTS[row["role"]], row["protocol"], Host(None, INTERNET)):
            yield f"{row['feature']}: {row['protocol']} {row['port']} from {row['role']} to {row['to']} is closed"


def bucket_problems(rows: list[Row], region: Region) -> Iterator[str]:
    rows = of_kind(rows, "bucket")
    for row in rows:
        for is_far in {False, row["all_regions"]}:
            if denied := [it for it in row["rights"] if not region.allows(HOSTS[row["role"]], is_far, row["bucket"], f"{row['prefix']}a", it)]:
                yield f"{row['feature']}: {row['role']} lacks {denied} in {row['bucket']}/{row['prefix']}{' of another region' * is_far}"
    # Stores have tenants' data, so there a host may also do no more than its rows say.
    rows = [it for it in rows if it["bucket"] == "store"]
    for kind in set(HOSTS.values()):
        for prefix in {it["prefix"] for it in rows}:
            own = [it for it in rows if HOSTS[it["role"]] == kind and prefix.startswith(it["prefix"])]
            for is_far in False, True:
                needed = {right for it in own if it["all_regions"] or not is_far for right in it["rights"]}
                needed |= {implied for right, implied in region.implied_rights.items() if right in needed}
                if spare := [it for it in RIGHTS if it not in needed and region.allows(kind, is_far, "store", f"{prefix}a", it)]:
                    yield f"no feature needs {spare} of {kind} in store/{prefix}"


def size_problems(rows: list[Row], region: Region) -> Iterator[str]:
    for kind, needed in sizes(rows, "disk").items():
        if region.disk_gib(kind) << 30 < needed:
            yield f"the disk of {kind} has less than {needed} bytes"
    for kind, needed in sizes(rows, "memory").items():
        if MEMORY.get(name := region.instance_type(kind), 0) << 30 < needed:
            yield f"{name} of {kind} has less than {needed} bytes of memory, or is not in MEMORY"


def check_chart(rows: list[Row], render: helm_clouds.Render) -> None:
    """Rights in buckets and the image with engines are the operator's. The chart has no name servers."""
    def namespace(name: str) -> list[dict]:
        return [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": name}}}]

    # As narrow as the values can make it.
    policy = {"clientsFrom": namespace("clients"), "peersFrom": namespace("peers"), "apiFrom": namespace("api-clients"),
              "metricsFrom": namespace("monitoring")}
    edge = helm_clouds.INGRESS | {"persistence": {"enabled": True}}
    # What docs/tasks/kubernetes.md says for one search replica. A larger default would leave the agents of small nodes pending.
    agent = {"enabled": True, "resources": {"requests": {"memory": "2560Mi"}}}
    objects = helm_clouds.parse(render({"agent": agent, "edge": edge, "networkPolicy": policy}))
    report("the chart", chart_problems([it for it in rows if it["role"] != "dns"], objects))


def chart_problems(rows: list[Row], objects: helm_clouds.Objects) -> Iterator[str]:
    specs = {"voter": objects["StatefulSet", "rhumb-control-plane"]["spec"], "edge": objects["StatefulSet", "rhumb-edge"]["spec"],
             "agent": objects["DaemonSet", "rhumb-agent"]["spec"]}
    labels = {kind: it["template"]["metadata"]["labels"] for kind, it in specs.items()}
    for row in of_kind(rows, "inbound"):
        for user in row["from"]:
            source = (user, {}) if user in OUTSIDERS else ("default", labels["agent" if user == "engines" else HOSTS[user]])
            if not helm_clouds.open_ports(objects, *source, labels[HOSTS[row["role"]]], row["protocol"].upper()).issuperset(ports_of(row)):
                yield f"{path_of(row, user)} is closed"
    if any("Egress" in it["spec"]["policyTypes"] for (kind, _), it in objects.items() if kind == "NetworkPolicy"):
        yield "a NetworkPolicy limits outbound connections"
    for kind, needed in sizes(rows, "disk").items():
        # Without a claim, a pod has the disk of its node.
        if any(quantity(it["spec"]["resources"]["requests"]["storage"]) < needed for it in specs[kind].get("volumeClaimTemplates", [])):
            yield f"the claim of {kind} has less than {needed} bytes"
    for kind, needed in sizes(rows, "memory").items():
        if quantity(specs[kind]["template"]["spec"]["containers"][0]["resources"]["requests"]["memory"]) < needed:
            yield f"{kind} requests less than {needed} bytes of memory"
    limit = helm_clouds.notes(objects, "Ingress", "nginx.ingress.kubernetes.io/").get("proxy-body-size", "1m")
    for row in of_kind(rows, "request-body"):
        if quantity(limit) < row["bytes"]:
            yield f"{row['feature']}: ingress-nginx passes bodies of {limit}, not of {row['bytes']} bytes"


def quantity(text: str) -> int:
    """A size of Kubernetes or nginx, in bytes."""
    number, unit = re.fullmatch(r"(\d+)(\D+)", text).groups()
    return int(number) << {"m": 20, "Mi": 20, "Gi": 30}[unit]
