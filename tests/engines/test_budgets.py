"""Budgets while no voter answers."""

import json
import re
import signal
import time
from collections import Counter

import pytest
from harness import Cluster, ask, eventually, throughout
from harness.processes import send
from harness.servers import Stage, stream
from harness.web import metric

BUDGET = 1_000
# Each request costs its ten tokens.
USAGE = {"prompt_tokens": 7, "completion_tokens": 3, "total_tokens": 10}


def serve_priced_model(cluster):
    server = cluster.enter_context(Stage(generate=lambda _: (200, stream({"content": "Hi"}, usage=USAGE))))
    cluster.until_server(cluster.add(server.address, "--region", "us-east"), state="serving")
    cluster.run("model", "price", "m", "--input", 10**6, "--output", 10**6)


@pytest.mark.short
def test_edges_that_are_alone_spend_their_shares_of_what_was_left_once_and_pay_afterwards(cluster: Cluster) -> None:
    serve_priced_model(cluster)
    home, other = cluster.hosts["c1"], cluster.join("e2", "us-east", "edge")
    other.configure("edge", listen=f"{other.address}:8080")
    other.start("edge")
    fresh, spent, daily = (cluster.tenant(*limit) for limit in (["--budget-per-month", BUDGET], ["--budget-per-month", 100], ["--tokens-per-day", 100]))

    def error(host, tenant):
        return ask(f"{host.address}:8080", {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, tenant.key).error

    def flood(host, tenant):
        """What it spends until its first error."""
        for amount in range(0, 10 * BUDGET, 10):
            # A request returns the rest of its estimate just after its last byte.
            eventually("the last request has ended", lambda: metric(f"{host.address}:9101", "rhumb_edge_requests_in_flight") == 0)
            if error(host, tenant):
                return amount
        pytest.fail("nothing limits it")

    def saved(host, name):
        return {limit["tenant"]: amount for limit, _, amount, *_ in json.loads((host.root / "var/lib/rhumb/edge/data" / name).read_text())}

    # The second edge serves none of them before it is alone.
    for tenant in spent, daily:
        eventually("the limit applies", lambda: flood(home, tenant))
    cluster.run("tenant", "set", spent.name, "--budget-per-month", 50)
    cluster.run("tenant", "set", daily.name, "--tokens-per-day", 50)
    for host in home, other:
        eventually("the edge has saved what is spent", lambda: saved(host, "quota-drawn") == {spent.name: 50 * 10**9, daily.name: 50 * 10**6})
        eventually("it has its share", lambda: (host.root / "var/lib/rhumb/edge/data/quota-share").read_text() == "250000 1")
    home.kill("control-plane")

    for host in home, other:
        eventually("a spent budget is spent", lambda: error(host, spent) == "insufficient_quota")
        assert error(host, daily) == "rate_limit_exceeded"
    # Each has a quarter of the 750 that are surely left, or twice that, and gets a sixth at once.
    alone = [flood(host, fresh) for host in (home, other)]
    assert all(30 <= amount <= 70 for amount in alone), alone
    eventually("the debt is saved", lambda: saved(other, "quota-debts").get(fresh.name) == alone[1] * 10**9)
    other.kill("edge")
    other.start("edge")
    eventually("it serves again", lambda: error(other, spent) == "insufficient_quota")
    alone[1] += flood(other, fresh)
    assert alone[1] <= 70

    home.start("control-plane")
    for host in home, other:
        eventually("the debt is paid", lambda: not saved(host, "quota-debts"))
    rest = 0

    def is_used_up():
        nonlocal rest
        rest += flood(home, fresh)
        return error(home, fresh) == "insufficient_quota" and sum(cluster.billed(fresh.name)) >= 0.97 * BUDGET

    eventually("the rest is spent", is_used_up)
    eventually("the ledger has it all", lambda: sum(cluster.billed(fresh.name)) >= sum(alone) + rest)
    assert 0.97 * BUDGET <= sum(cluster.billed(fresh.name)) <= BUDGET


@pytest.mark.short
def test_a_spent_budget_stays_spent_with_older_routes_and_with_damaged_debts(cluster: Cluster) -> None:
    server = cluster.enter_context(Stage(generate=lambda _: (200, stream({"content": "Hi"}, usage=USAGE))))
    cluster.until_server(cluster.add(server.address, "--region", "us-east"), state="serving")
    home = cluster.hosts["c1"]
    data = home.root / "var/lib/rhumb/edge/data"
    tenant = cluster.tenant("--budget-per-month", 100)

    def error(key):
        return ask(cluster.edge, {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, key).error

    def newest_routes():
        return max(data.glob("routing/good-*.picture"))

    def restart():
        home.kill("edge")
        home.start("edge")
        eventually("it serves again", lambda: error(cluster.key) is None)

    eventually("the server is saved", lambda: server.address.encode() in newest_routes().read_bytes())
    free = newest_routes()
    cluster.run("model", "price", "m", "--input", 10**6, "--output", 10**6)
    eventually("the price is saved", lambda: newest_routes() != free)
    eventually("the budget is spent", lambda: error(tenant.key) == "insufficient_quota")
    cluster.run("tenant", "set", tenant.name, "--budget-per-month", 50)
    cluster.tenant(name="created-later")
    eventually("the lower budget is saved", lambda: b"created-later" in max(data.glob("tenants/good-*.picture")).read_bytes())
    eventually("what is spent is saved", lambda: str(50 * 10**9) in (data / "quota-drawn").read_text())
    home.kill("control-plane")
    # As after two crashes.
    newest_routes().with_suffix(".trials").write_text("2")
    restart()
    assert "an older snapshot is in use" in (cluster.directory / "c1/edge.log").read_text()
    assert error(tenant.key) == "insufficient_quota"
    (data / "quota-debts").write_text("[[")
    restart()
    assert error(tenant.key) == "insufficient_quota"


@pytest.mark.short
def test_a_silent_edge_keeps_its_share_over_restarts_of_its_voter_until_its_host_is_removed(cluster: Cluster) -> None:
    serve_priced_model(cluster)
    home = cluster.hosts["c1"]
    other = cluster.join("e2", "us-east", "edge")
    other.configure("edge", listen=f"{other.address}:8080")
    other.start("edge")
    tenant = cluster.tenant("--budget-per-month", BUDGET)
    spent = 0

    def saved():
        rows = json.loads((home.root / "var/lib/rhumb/control-plane/data/quota-shares").read_text())
        return {edge: (millionths, since and time.time() - since / 1000 > 5) for edge, millionths, since in rows}.get("us-east/e2")

    def is_used_up():
        nonlocal spent
        while not (error := ask(cluster.edge, {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, tenant.key).error):
            spent += 10
        return error == "insufficient_quota"

    def restart_voter():
        home.kill("control-plane")
        home.start("control-plane")
        eventually("the voter has the edge back", lambda: metric(f"{home.address}:9103", "rhumb_control_plane_quota_customers") == 1)

    eventually("the second edge has a quarter", lambda: saved() == (250_000, None))
    other.kill("edge")
    eventually("it has been silent for longer than a restart takes", lambda: saved() == (250_000, True))
    # It may spend a quarter of the 750 that were surely left. The second leader finds only that left.
    for _ in range(2):
        restart_voter()
        eventually("the rest is spent", lambda: is_used_up() and spent >= 780)
        throughout("its share stays", lambda: is_used_up() is not None and spent <= BUDGET - 750 / 4, 2)
    cluster.run("host", "remove", "us-east/e2", "--yes")
    eventually("its share is spent too", lambda: is_used_up() and spent >= 0.95 * BUDGET)
    assert spent <= BUDGET


def test_an_edge_behind_a_cut_keeps_its_share_over_new_leaders_and_the_loss_of_its_voter(cluster: Cluster) -> None:
    serve_priced_model(cluster)
    tenant = cluster.tenant("--budget-per-month", BUDGET)
    cluster.add_two_voters("eu-west")
    home, second, lost = (cluster.hosts[name] for name in ("c1", "c2", "c3"))
    other = cluster.join("e2", "eu-west", "edge")
    other.configure("edge", listen=f"{other.address}:8080")
    joined = other.config("edge").read_text()
    spent = Counter()

    def start_other(voter, region="eu-west"):
        """It knows only this one."""
        listed = f'{{ address = "{voter.address}:7001", server_name = "{voter.name}.control-plane.{region}.rhumb.internal" }}'
        other.config("edge").write_text(re.sub(r"(?s)control_plane = \[.*?\]", f"control_plane = [{listed}]", joined))
        (other.root / "var/lib/rhumb/edge/data/voters").unlink(missing_ok=True)
        other.start("edge")

    def has_a_sixth(is_silent):
        lists = [json.loads((voter.root / "var/lib/rhumb/control-plane/data/quota-shares-all").read_text()) for voter in (home, second)]
        return [(share, bool(since) and time.time() - since / 1000 > 5) for rows in lists for edge, share, since in rows
                if edge == "eu-west/e2"] == [(166_666, is_silent)] * 2

    def flood(host):
        while not ask(f"{host.address}:8080", {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, tenant.key).error:
            spent[host] += 10
        return spent[host]

    def assert_reserved(when):
        # A new tenant can spend more than a share only once a leader draws credit.
        probe = cluster.tenant("--budget-per-month", BUDGET)
        eventually("a leader draws", lambda: ask(cluster.edge, {"max_tokens": 400}, probe.key).is_done)
        throughout(f"its share stays {when}", lambda: flood(home) <= BUDGET - 750 / 6, 3)

    start_other(lost)
    eventually("the other voters know its share", lambda: has_a_sixth(False) and (other.root / "var/lib/rhumb/edge/data/quota-drawn").exists())
    other.kill("edge")
    start_other(other)
    eventually("it serves alone", lambda: flood(other))
    eventually("it has been silent for longer than a restart takes", lambda: has_a_sixth(True))
    eventually("the rest is spent", lambda: flood(home) >= 850)
    lost.kill()
    for voter in home, second:
        voter.kill("control-plane")
        voter.start("control-plane")
    assert_reserved("under a new leader")
    cluster.run("host", "remove", "eu-west/c3", "--yes")
    assert_reserved("without its voter")

    other.kill("edge")
    start_other(second, "us-east")
    eventually("the rest of its share is spent too", lambda: flood(home) + flood(other) >= 0.95 * BUDGET)
    throughout("nothing is spent twice", lambda: flood(home) + flood(other) <= BUDGET, 3)
    eventually("its debt is paid", lambda: (other.root / "var/lib/rhumb/edge/data/quota-debts").read_text() == "[]")
    eventually("the ledger has it all", lambda: sum(cluster.billed(tenant.name)) == spent.total())


@pytest.mark.short
def test_debts_are_paid_however_little_is_left_and_however_many_they_are(cluster: Cluster) -> None:
    serve_priced_model(cluster)
    home = cluster.hosts["c1"]
    debts = home.root / "var/lib/rhumb/edge/data/quota-debts"
    most, lowered, removed = (cluster.tenant("--budget-per-month", BUDGET) for _ in range(3))
    spent = Counter()

    def flood(tenant):
        while not ask(cluster.edge, {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, tenant.key).error:
            spent[tenant.name] += 10
        return spent[tenant.name]

    home.kill("edge")
    cluster.run("tenant", "set", lowered.name, "--budget-per-month", 500)
    cluster.run("tenant", "set", removed.name, "--no-limit", "budget-per-month")
    # As after three days alone.
    today = time.gmtime()
    names = [most.name, lowered.name, removed.name, *(f"other-{number}" for number in range(2_500))]
    rest = [today.tm_year * 12 + today.tm_mon - 1, 900 * 10**9, 0]
    debts.write_text(json.dumps([[{"tenant": name, "subject": "tenant", "limit": "budget-per-month"}, *rest] for name in names]))
    home.start("edge")
    eventually("all are paid", lambda: debts.read_text() == "[]")
    cluster.run("tenant", "set", removed.name, "--budget-per-month", BUDGET)
    cluster.tenant(name="known-after-that")
    # The estimate of a last request does not fit.
    eventually("the rest is spent", lambda: min(flood(most), flood(removed)) >= 70)
    throughout("nothing is spent twice", lambda: max(flood(most), flood(removed)) <= 100 and flood(lowered) == 0, 2)


def test_a_debt_is_charged_once_after_a_short_outage(cluster: Cluster) -> None:
    """Its usage and its payment race to the ledger, so it takes many outages."""
    serve_priced_model(cluster)
    home = cluster.hosts["c1"]
    data = home.root / "var/lib/rhumb/edge/data"
    voter = home.processes["control-plane"].pids()
    spent = Counter()

    def flood(tenant):
        while not ask(cluster.edge, {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, tenant.key).error:
            spent[tenant.name] += 10
        return spent[tenant.name]

    eventually("it has its share", lambda: (data / "quota-share").read_text() == "500000 1" and (data / "quota-drawn").exists())
    for _ in range(40):
        tenant = cluster.tenant("--budget-per-month", BUDGET)
        send(signal.SIGSTOP, voter)
        eventually("it serves alone", lambda: flood(tenant) >= 30)
        eventually("the debt is saved", lambda: json.loads((data / "quota-debts").read_text()))
        send(signal.SIGCONT, voter)
        eventually("the debt is paid", lambda: (data / "quota-debts").read_text() == "[]")
        # The estimate of a last request does not fit.
        eventually("the rest is spent", lambda: flood(tenant) >= BUDGET - 20)
    assert max(spent.values()) <= BUDGET


@pytest.mark.parametrize("store", ["edge", "redis"])
def test_each_limit_of_tenants_and_keys_is_usable_without_a_voter_and_is_charged_once(cluster: Cluster, store: str) -> None:
    serve_priced_model(cluster)
    home = cluster.hosts["c1"]
    data = home.root / "var/lib/rhumb/edge/data"
    if store == "redis":
        cluster.spawn("redis", ["redis-server", "--bind", home.address, "--port", 6391, "--save", "", "--protected-mode", "no"])
        home.config("edge").write_text(home.config("edge").read_text() + f'\n[quota]\nredis = "redis://{home.address}:6391"\n')
        home.kill("edge")
        home.start("edge")
    keys = {}
    for limit in "--budget-per-month", "--tokens-per-day":
        keys["key", limit] = cluster.json("key", "create", "--tenant", cluster.tenant().name, limit, BUDGET)["key"]
        keys["tenant", limit] = cluster.tenant(limit, BUDGET).key
    spent = Counter()

    def flood():
        for name, key in keys.items():
            while spent[name] <= BUDGET and not ask(cluster.edge, {"max_tokens": 3, "messages": [{"role": "user", "content": "a"}]}, key).error:
                spent[name] += 10
        return [spent[name] for name in keys]

    eventually("it has its share", lambda: (data / "quota-share").read_text() == "500000 1" and (data / "quota-drawn").exists())
    home.kill("control-plane")
    eventually("each is usable", lambda: min(flood()) >= 60)
    eventually("the debts are saved", lambda: len(json.loads((data / "quota-debts").read_text())) == len(keys))
    home.start("control-plane")
    eventually("they are paid", lambda: (data / "quota-debts").read_text() == "[]")
    eventually("the rest is spent", lambda: min(flood()) >= 0.96 * BUDGET)
    throughout("nothing is spent twice", lambda: max(flood()) <= BUDGET, 2)
