"""What name servers answer."""

import json
import socket
import subprocess
import time

import pytest

from harness import Cluster, Sandbox, eventually, tools

from .domain import (AP, EU, HOSTS, NAME, RESOLVER, US, ParentZone, addresses, assert_hidden, domain, found, output, set_up, show,
                     until_answered, until_doctor_says, use_own_resolver)

pytestmark = pytest.mark.dns
RECORDS = f"""
[[domain.records]]
name = "@"
type = "CAA"
value = '0 issue "letsencrypt.org"'

[[domain.records]]
name = "_proof.deep"
type = "TXT"
value = 'it is "ours"; {"x" * 300}'
"""


@pytest.mark.isolated()
@pytest.mark.short
def test_the_sandbox_has_a_name(new_sandbox: Sandbox) -> None:
    use_own_resolver(new_sandbox.directory)
    sandbox = new_sandbox.start("--regions", ",".join(HOSTS))
    server, port = sandbox.facts["dns"].split(":")
    us, eu, ap = (region["edge"].split("//")[1].split(":")[0] for region in sandbox.facts["regions"])
    dig = lambda: show("dig", f"@{server}", "-p", port, NAME, "+short").split()
    assert dig() == [us] and addresses(server, ap, port=port) == {ap}, "it answers as soon as the sandbox is up"
    sandbox.kill("edge")
    eventually("the sandbox sees that the edge has stopped", lambda: not sandbox.pids("edge"))
    eventually("the region leaves", lambda: addresses(server, us, port=port) == {eu})
    assert dig() == [eu]
    sandbox.run("sandbox", "start", "edge", "us-east")
    eventually("it returns", lambda: addresses(server, us, port=port) == {us})
    assert dig() == [us]


def validates(cluster: Cluster, ds: str, *question: str) -> bool:
    tag, algorithm, kind, digest = ds.split()
    (anchor := cluster.directory / "anchor").write_text(f'trust-anchors {{ {NAME}. static-ds {tag} {algorithm} {kind} "{digest}"; }};')
    return "fully validated" in output("delv", f"@{EU}", "-a", anchor, f"+root={NAME}", *question)


def edit(cluster: Cluster, more: str) -> list:
    (file := cluster.directory / "domain.toml").write_text(cluster.run("get", "domain") + more)
    return ["apply", "-f", file, "--yes"]


@pytest.mark.isolated(needs=[tools.unbound])
@pytest.mark.short
def test_signed_answers_follow_the_intent_and_outlast_the_control_plane(new_cluster: Cluster) -> None:
    cluster = new_cluster
    found(cluster)
    first = set_up(cluster, "--dnssec", "--residency", "west=us-east,eu-west")
    for address in HOSTS.values():
        until_answered(address, address)
    until_answered(AP, EU, name=f"west.{NAME}")
    assert "CLIENT-SUBNET: 127.0.2.0/24/24" in show("dig", f"@{US}", NAME, "+subnet=127.0.2.0/24", "+dnssec", "+norec")
    # Frankfurt and Tokyo at AWS, which is an American company.
    until_answered("3.120.0.0", EU)
    until_answered("13.112.0.0", AP)
    assert "nearest is eu-west, by the map" in cluster.show("geo", "lookup", "3.120.0.1")

    parent = ParentZone(cluster)
    parent.delegate([])
    cluster.fails("NS", "domain", "check")
    parent.delegate(first["parent_records"])
    assert "error" not in cluster.show("domain", "setup", NAME) and cluster.run("domain", "check")
    assert " ad;" in show("dig", f"@{RESOLVER}", NAME, "+dnssec")

    cluster.fails("must be like 192.0.2.7", *edit(cluster, '[[domain.records]]\nname = "www"\ntype = "A"\nvalue = "here"'))
    cluster.fails("from the cluster's hosts", *edit(cluster, '[[domain.records]]\nname = "west"\ntype = "A"\nvalue = "10.0.0.1"'))
    cluster.fails("overlaps", "domain", "setup", f"eu.{NAME}")
    cluster.run(*edit(cluster, RECORDS))
    eventually("it has the records", lambda: "letsencrypt.org" in output("dig", f"@{EU}", NAME, "CAA", "+short"))
    assert output("dig", f"@{EU}", NAME, "HTTPS", "+short") == '1 . alpn="h2"\n'
    [old] = first["ds"]
    for question in [*([NAME, kind] for kind in ("A", "AAAA", "NS", "SOA", "CAA", "HTTPS")), [f"_proof.deep.{NAME}", "TXT"],
                     [f"deep.{NAME}", "TXT"], [f"missing.{NAME}", "A"]]:
        assert validates(cluster, old, *question), question

    cluster.show("dnssec", "roll")
    [_, new] = domain(cluster)["ds"]
    eventually("the new key validates", lambda: validates(cluster, new, NAME))
    assert validates(cluster, old, NAME)
    cluster.fails("still has the DS record", "dnssec", "finish")
    assert domain(cluster)["parent_records"] == first["parent_records"], "resolvers do not have the new key yet"
    parent.delegate([record.replace(old, new) for record in first["parent_records"]])
    cluster.fails("may need the old key until", "dnssec", "finish")
    cluster.run("dnssec", "finish", "--force")
    eventually("the old key is gone", lambda: not validates(cluster, old, NAME))
    assert_hidden(cluster)

    cluster.run("region", "drain", "eu-west")
    until_answered(EU, US)
    cluster.run("domain", "weight", "us-east", 0)
    until_answered(EU, AP)
    assert addresses(EU, EU, f"west.{NAME}") <= {US, EU}
    cluster.run("domain", "weight", "us-east", 100)
    cluster.run("region", "undrain", "eu-west")
    until_answered(EU, EU)
    cluster.show("domain", "show")

    saved = cluster.directory / "eu-west/var/lib/rhumb/dns/data"
    # It writes a snapshot within a second of a change.
    newest = lambda: max(file.stat().st_mtime for file in (saved / "zones").iterdir())
    eventually("its zones are on disk", lambda: time.time() - newest() > 2)
    for region in HOSTS:
        cluster.hosts[region].kill("control-plane")
    cluster.hosts["us-east"].kill("edge")
    until_answered(US, EU)
    eventually("it has noted that", lambda: json.loads((saved / "down.json").read_text()) == [f"{US}:443"])
    cluster.hosts["eu-west"].kill("dns")
    print(f"cold start to the first answer: {cold_start(cluster) * 1000:.0f} ms")
    assert addresses(EU, US) == {EU} and validates(cluster, new, NAME)
    cluster.hosts["us-east"].start("edge")
    until_answered(US, US)


def cold_start(cluster: Cluster) -> float:
    query = b"\0\1\0\0\0\1\0\0\0\0\0\0\3api\5rhumb\4test\0\0\1\0\1"
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(0.005)
        began = time.monotonic()
        cluster.hosts["eu-west"].start("dns")
        while time.monotonic() < began + 30:
            client.sendto(query, (EU, 53))
            try:
                response = client.recv(512)
            except TimeoutError:
                continue
            assert response[3] == 0 and response[7] == 1, "its first response has an address"
            return time.monotonic() - began
    raise TimeoutError("the name server does not respond")


def mmdb(country: str) -> bytes:
    """All of IPv4 is in this country."""
    text = lambda value: bytes([0x40 + len(value)]) + value.encode()
    fields = lambda **pairs: bytes([0xE0 + len(pairs)]) + b"".join(text(key) + value for key, value in pairs.items())
    number = lambda value: bytes([0xA1, value])
    metadata = fields(node_count=b"\xc1\1", record_size=number(24), ip_version=number(4), database_type=text("test"),
                      binary_format_major_version=number(2), binary_format_minor_version=number(0), build_epoch=b"\1\2\1",
                      description=fields(), languages=b"\0\4")
    return (17).to_bytes(3) * 2 + bytes(16) + fields(country=fields(iso_code=text(country))) + b"\xab\xcd\xefMaxMind.com" + metadata


@pytest.mark.isolated()
def test_maps_are_swapped_and_measurements_beat_them(new_cluster: Cluster) -> None:
    cluster = new_cluster
    (file := cluster.directory / "map.mmdb").write_bytes(mmdb("IN"))
    found(cluster, "control-plane,edge,dns", f"dns.geo_database={file}")
    set_up(cluster)
    until_answered("3.120.0.0", AP, servers=[US])
    file.write_bytes(mmdb("IE"))
    until_answered("13.112.0.0", EU, servers=[US])
    file.write_bytes(mmdb("IN")[:-20])
    until_doctor_says(cluster, "the previous one stays")
    assert addresses(US, "13.112.0.0") == {EU}

    # The map has this client in Ireland, but it is microseconds from the edge in India.
    subprocess.run(["ip", "address", "add", "11.0.0.1/32", "dev", "lo"], check=True)
    socket.create_connection((AP, 443), source_address=("11.0.0.1", 0)).close()
    until_answered("11.0.0.1", AP)
    assert addresses(US, "11.0.1.1") == {EU} and "by measured round trips" in cluster.show("geo", "lookup", "11.0.0.1")
