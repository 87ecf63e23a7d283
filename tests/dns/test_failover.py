"""How clients that only know the name fare when edges and regions fail. Times are printed, not asserted."""

import json
import signal
import time

import pytest

from harness import Cluster, eventually, tools
from harness.cluster import Host
from harness.processes import send

from .domain import AP, EU, HOSTS, NAME, US, ParentZone, addresses, domain, found, output, set_up, until_answered, until_doctor_says
from .pebble import Pebble, until_trusted

pytestmark = pytest.mark.dns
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


def region_fails(cluster: Cluster, how: signal.Signals) -> None:
    roles = "control-plane,edge,region-agent,dns"
    found(cluster, roles)
    pebble = Pebble(cluster)
    root = pebble.start()
    parent = ParentZone(cluster)
    parent.delegate(set_up(cluster, "--dnssec", *pebble.options)["parent_records"])
    until_trusted(root, NAME)
    until_answered(US, US)
    cluster.run("tenant", "create", "acme")
    env = {"OPENAI_BASE_URL": f"https://{NAME}/v1", "OPENAI_API_KEY": cluster.json("key", "create", "--tenant", "acme")["key"], "SSL_CERT_FILE": str(root)}
    clients = cluster.spawn("clients", [tools.openai(), "-c", CLIENTS, "rhumb-house"], env)
    requests = lambda: [json.loads(line) for line in clients.log.read_text().splitlines()]
    eventually("clients are served", lambda: [served for _, served in requests()[-20:]] == [True] * 20)

    # The worst moment: the resolver has just fetched the address for a whole TTL.
    parent.delegate(domain(cluster)["parent_records"])
    assert addresses("127.0.0.53", "0.0.0.0") == {US}
    died = time.monotonic()
    for role in roles.split(","):
        send(how, cluster.hosts["us-east"].processes[role].pids())
    until_answered(US, EU, servers=[EU, AP])
    print(f"{time.monotonic() - died:5.1f} s  the region is in no answer")
    since = lambda: sorted((began - died, served) for began, served in requests() if began > died)
    last_failure = lambda: max((began for began, served in since() if not served), default=0)
    eventually("all are served again", lambda: since() and since()[-1][0] > last_failure() + 8, 90)
    print(f"{min(began for began, served in since() if served):5.1f} s  the first request is served in another region")
    print(f"{last_failure():5.1f} s  the last request that fails begins")


@pytest.mark.isolated(needs=[tools.unbound, tools.openai])
def test_a_region_dies(new_cluster: Cluster) -> None:
    region_fails(new_cluster, signal.SIGKILL)


@pytest.mark.isolated(needs=[tools.unbound, tools.openai])
def test_a_region_hangs(new_cluster: Cluster) -> None:
    region_fails(new_cluster, signal.SIGSTOP)


@pytest.mark.isolated()
def test_a_name_server_that_reaches_no_edge_fails_open(new_cluster: Cluster) -> None:
    cluster = new_cluster
    found(cluster)
    set_up(cluster, "--residency", "eu=eu-west")
    until_answered(EU, EU)
    send(signal.SIGSTOP, cluster.hosts["eu-west"].processes["edge"].pids())
    print(f"{until_answered(EU, US):5.1f} s  an edge that hangs is in no answer")
    assert addresses(US, US, f"eu.{NAME}") == {EU}, "residency holds although its only edge is down"
    for region in "us-east", "ap-south":
        send(signal.SIGSTOP, cluster.hosts[region].processes["edge"].pids())
    until_doctor_says(cluster, "it reaches no edge")
    assert [addresses(US, near) for near in HOSTS.values()] == [{US}, {EU}, {AP}]

    for region in HOSTS:
        send(signal.SIGCONT, cluster.hosts[region].processes["edge"].pids())
    cluster.run("certificate", "revoke", "edge/ap-south/ap-south")
    eventually("a revoked edge is no longer listed", lambda: len(domain(cluster)["edges"]) == 2)
    cluster.run("certificate", "revoke", "dns/ap-south/ap-south")
    eventually("a revoked name server refuses queries", lambda: "REFUSED" in output("dig", f"@{AP}", NAME))


@pytest.mark.isolated()
def test_an_address_leads_to_one_region(new_cluster: Cluster) -> None:
    cluster = new_cluster
    found(cluster)
    set_up(cluster, "--residency", "eu=eu-west", "--residency", "us=us-east")
    for name, address, public in ("second", "127.0.2.2", "127.0.2.2"), ("mistaken", "127.0.2.3", US):
        token = cluster.json("invite", "--region", "eu-west", "--roles", "edge")["token"]
        host = Host(cluster, name, address)
        cluster.run("join", US, token, *host.options, "--set", f"edge.tls.listen={address}:443", "--set", f'edge.public_addresses=["{public}"]')
        host.start("edge")
    until_doctor_says(cluster, f"no name leads to the edge on eu-west/mistaken at {US}")
    until_answered(US, EU, "127.0.2.2", name=f"eu.{NAME}")
    assert addresses(US, EU, f"us.{NAME}") == {US}
    firsts = {output("dig", f"@{US}", f"eu.{NAME}", "+short").split()[0] for _ in range(30)}
    assert len(firsts) == 2, "each edge comes first now and then"
