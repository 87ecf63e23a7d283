"""How clients that only know the name fare when edges and regions fail. Times are printed, not asserted."""

import json
import signal
import time

from certificates import Pebble, until_trusted
from peers import cache, eventually
from world import AP, EU, HOSTS, NAME, US, World, addresses, needs, output, unbound, until_answered

# Each of four threads sends requests without retries, and prints when each began and whether it was served.
CLIENTS = """
import json, os, sys, threading, time, openai

def ask():
    client = openai.OpenAI(timeout=3, max_retries=0)
    while True:
        began = time.monotonic()
        try:
            served = bool(client.chat.completions.create(model=sys.argv[1], messages=[{"role": "user", "content": "Hi"}], max_tokens=2).choices)
        except openai.OpenAIError:
            served = False
        os.write(1, (json.dumps([began, served]) + "\\n").encode())
        time.sleep(0.2)

for _ in range(4):
    threading.Thread(target=ask).start()
"""


def sdk() -> object:
    return cache.pip("openai", "openai==3.76.1") / "bin/python"


def region_fails(world: World, how: signal.Signals) -> None:
    roles = "control-plane,edge,region-agent,dns"
    world.found(roles)
    pebble = Pebble(world)
    root = pebble.start()
    world.delegate(world.set_up("--dnssec", *pebble.options)["parent_records"])
    until_trusted(root, NAME)
    until_answered(US, US)
    world.run("tenant", "create", "acme")
    env = {"OPENAI_BASE_URL": f"https://{NAME}/v1", "OPENAI_API_KEY": world.json("key", "create", "--tenant", "acme")["key"], "SSL_CERT_FILE": str(root)}
    world.spawn(("clients",), sdk(), "-c", CLIENTS, "rhumb-house", env=env)
    requests = lambda: [json.loads(line) for line in (world.folder / "clients.log").read_text().splitlines()]
    eventually("clients are served", lambda: [served for _, served in requests()[-20:]] == [True] * 20)

    # The worst moment: the resolver has just fetched the address for a whole TTL.
    world.delegate(world.domain()["parent_records"])
    assert addresses("127.0.0.53", "0.0.0.0") == {US}
    died = time.monotonic()
    for role in roles.split(","):
        world.signal(how, "us-east", role)
    until_answered(US, EU, servers=[EU, AP])
    print(f"{time.monotonic() - died:5.1f} s  the region is in no answer")
    since = lambda: sorted((began - died, served) for began, served in requests() if began > died)
    last_failure = lambda: max((began for began, served in since() if not served), default=0)
    eventually("all are served again", lambda: since() and since()[-1][0] > last_failure() + 8, 90)
    print(f"{min(began for began, served in since() if served):5.1f} s  the first request is served in another region")
    print(f"{last_failure():5.1f} s  the last request that fails begins")


@needs(unbound, sdk)
def a_region_dies(world: World) -> None:
    region_fails(world, signal.SIGKILL)


@needs(unbound, sdk)
def a_region_hangs(world: World) -> None:
    region_fails(world, signal.SIGSTOP)


def a_name_server_that_reaches_no_edge_fails_open(world: World) -> None:
    world.found()
    world.set_up("--residency", "eu=eu-west")
    until_answered(EU, EU)
    world.signal(signal.SIGSTOP, "eu-west", "edge")
    print(f"{until_answered(EU, US):5.1f} s  an edge that hangs is in no answer")
    assert addresses(US, US, f"eu.{NAME}") == {EU}, "residency holds although its only edge is down"
    for region in "us-east", "ap-south":
        world.signal(signal.SIGSTOP, region, "edge")
    world.until_doctor_says("it reaches no edge")
    assert [addresses(US, near) for near in HOSTS.values()] == [{US}, {EU}, {AP}]

    for region in HOSTS:
        world.signal(signal.SIGCONT, region, "edge")
    world.run("certificate", "revoke", "edge/ap-south/h1")
    eventually("a revoked edge is no longer listed", lambda: len(world.domain()["edges"]) == 2)
    world.run("certificate", "revoke", "dns/ap-south/h1")
    eventually("a revoked name server refuses queries", lambda: "REFUSED" in output("dig", f"@{AP}", NAME))


def an_address_leads_to_one_region(world: World) -> None:
    world.found()
    world.set_up("--residency", "eu=eu-west", "--residency", "us=us-east")
    for name, address, public in ("second", "127.0.2.2", "127.0.2.2"), ("mistaken", "127.0.2.3", US):
        token = world.json("invite", "--region", "eu-west", "--roles", "edge")["token"]
        world.run("join", US, token, "--name", name, "--address", address, "--root", world.folder / name,
                  "--set", f"edge.tls.listen={address}:443", "--set", f'edge.public_addresses=["{public}"]')
        world.start(name, "edge")
    world.until_doctor_says(f"no name leads to the edge on eu-west/mistaken at {US}")
    until_answered(US, EU, "127.0.2.2", name=f"eu.{NAME}")
    assert addresses(US, EU, f"us.{NAME}") == {US}
    firsts = {output("dig", f"@{US}", f"eu.{NAME}", "+short").split()[0] for _ in range(30)}
    assert len(firsts) == 2, "each edge comes first now and then"


CASES = [a_region_dies, a_region_hangs, a_name_server_that_reaches_no_edge_fails_open, an_address_leads_to_one_region]
