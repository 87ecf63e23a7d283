"""What name servers answer."""

import json
import signal
import socket
import time

import peers
from peers import eventually
from world import AP, EU, HOSTS, NAME, RESOLVER, US, World, addresses, needs, output, show, unbound, until_answered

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


def the_sandbox_has_a_name(world: World) -> None:
    sandbox = peers.Sandbox(world.folder / "sandbox", binary=world.binary)
    world.callback(sandbox.end)
    server, port = sandbox.facts["dns"].split(":")
    us, eu, ap = (region["edge"].split("//")[1].split(":")[0] for region in sandbox.facts["regions"])
    dig = lambda: show("dig", f"@{server}", "-p", port, NAME, "+short").split()
    assert dig() == [us] and addresses(server, ap, port=port) == {ap}, "it answers as soon as the sandbox is up"
    sandbox.stop("edge", "us-east", signal.SIGKILL)
    eventually("the region leaves", lambda: addresses(server, us, port=port) == {eu})
    assert dig() == [eu]
    sandbox.run("sandbox", "start", "edge", "us-east")
    eventually("it returns", lambda: addresses(server, us, port=port) == {us})
    assert dig() == [us]


def validates(world: World, ds: str, *question: str) -> bool:
    tag, algorithm, kind, digest = ds.split()
    (anchor := world.folder / "anchor").write_text(f'trust-anchors {{ {NAME}. static-ds {tag} {algorithm} {kind} "{digest}"; }};')
    return "fully validated" in output("delv", f"@{EU}", "-a", anchor, f"+root={NAME}", *question)


def edit(world: World, more: str) -> list:
    (file := world.folder / "domain.toml").write_text(world.run("get", "domain") + more)
    return ["apply", "-f", file, "--yes"]


@needs(unbound)
def signed_answers_follow_the_intent_and_outlast_the_control_plane(world: World) -> None:
    world.found()
    domain = world.set_up("--dnssec", "--residency", "west=us-east,eu-west")
    for address in HOSTS.values():
        until_answered(address, address)
    until_answered(AP, EU, name=f"west.{NAME}")
    assert "CLIENT-SUBNET: 127.0.2.0/24/24" in show("dig", f"@{US}", NAME, "+subnet=127.0.2.0/24", "+dnssec", "+norec")
    # Frankfurt and Tokyo at AWS, which is an American company.
    until_answered("3.120.0.0", EU)
    until_answered("13.112.0.0", AP)
    assert "nearest is eu-west, by the map" in world.show("geo", "lookup", "3.120.0.1")

    world.delegate([])
    world.fails("NS", "domain", "check")
    world.delegate(domain["parent_records"])
    assert "error" not in world.show("domain", "setup", NAME) and world.run("domain", "check")
    assert " ad;" in show("dig", f"@{RESOLVER}", NAME, "+dnssec")

    world.fails("must be like 192.0.2.7", *edit(world, '[[domain.records]]\nname = "www"\ntype = "A"\nvalue = "here"'))
    world.fails("from the cluster's hosts", *edit(world, '[[domain.records]]\nname = "west"\ntype = "A"\nvalue = "10.0.0.1"'))
    world.fails("overlaps", "domain", "setup", f"eu.{NAME}")
    world.run(*edit(world, RECORDS))
    eventually("it has the records", lambda: "letsencrypt.org" in output("dig", f"@{EU}", NAME, "CAA", "+short"))
    assert output("dig", f"@{EU}", NAME, "HTTPS", "+short") == '1 . alpn="h2"\n'
    [old] = domain["ds"]
    for question in [*([NAME, kind] for kind in ("A", "AAAA", "NS", "SOA", "CAA", "HTTPS")), [f"_proof.deep.{NAME}", "TXT"],
                     [f"deep.{NAME}", "TXT"], [f"missing.{NAME}", "A"]]:
        assert validates(world, old, *question), question

    world.show("dnssec", "roll")
    [_, new] = world.domain()["ds"]
    eventually("the new key validates", lambda: validates(world, new, NAME))
    assert validates(world, old, NAME)
    world.fails("still has the DS record", "dnssec", "finish")
    assert world.domain()["parent_records"] == domain["parent_records"], "resolvers do not have the new key yet"
    world.delegate([record.replace(old, new) for record in domain["parent_records"]])
    world.fails("may need the old key until", "dnssec", "finish")
    world.run("dnssec", "finish", "--force")
    eventually("the old key is gone", lambda: not validates(world, old, NAME))
    world.assert_hidden()

    world.run("region", "drain", "eu-west")
    until_answered(EU, US)
    world.run("domain", "weight", "us-east", 0)
    until_answered(EU, AP)
    assert addresses(EU, EU, f"west.{NAME}") <= {US, EU}
    world.run("domain", "weight", "us-east", 100)
    world.run("region", "undrain", "eu-west")
    until_answered(EU, EU)
    world.show("domain", "show")

    saved = world.folder / "eu-west/var/lib/rhumb/dns/data"
    # It writes a snapshot within a second of a change.
    newest = lambda: max(file.stat().st_mtime for file in (saved / "zones").iterdir())
    eventually("its zones are on disk", lambda: time.time() - newest() > 2)
    for region in HOSTS:
        world.kill(region, "control-plane")
    world.kill("us-east", "edge")
    until_answered(US, EU)
    eventually("it has noted that", lambda: json.loads((saved / "down.json").read_text()) == [f"{US}:443"])
    world.kill("eu-west", "dns")
    print(f"cold start to the first answer: {cold_start(world) * 1000:.0f} ms")
    assert addresses(EU, US) == {EU} and validates(world, new, NAME)
    world.start("us-east", "edge")
    until_answered(US, US)


def cold_start(world: World) -> float:
    query = b"\0\1\0\0\0\1\0\0\0\0\0\0\3api\5rhumb\4test\0\0\1\0\1"
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(0.005)
        began = time.monotonic()
        world.start("eu-west", "dns")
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


def maps_are_swapped_and_measurements_beat_them(world: World) -> None:
    (file := world.folder / "map.mmdb").write_bytes(mmdb("IN"))
    world.found("control-plane,edge,dns", f"dns.geo_database={file}")
    world.set_up()
    until_answered("3.120.0.0", AP, servers=[US])
    file.write_bytes(mmdb("IE"))
    until_answered("13.112.0.0", EU, servers=[US])
    file.write_bytes(mmdb("IN")[:-20])
    world.until_doctor_says("the previous one stays")
    assert addresses(US, "13.112.0.0") == {EU}

    # The map has this client in Ireland, but it is microseconds from the edge in India.
    peers.cache.run("ip", "address", "add", "11.0.0.1/32", "dev", "lo")
    socket.create_connection((AP, 443), source_address=("11.0.0.1", 0)).close()
    until_answered("11.0.0.1", AP)
    assert addresses(US, "11.0.1.1") == {EU} and "by measured round trips" in world.show("geo", "lookup", "11.0.0.1")


CASES = [the_sandbox_has_a_name, signed_answers_follow_the_intent_and_outlast_the_control_plane,
         maps_are_swapped_and_measurements_beat_them]
