"""The features of cluster versions 6 to 10, beside an edge, an agent and a command line that know none of them."""

import re

import pytest
from harness import eventually

from .cluster import HOUSE, Edge, MixedCluster
from .releases import last_before
from .unknown import AUTOSCALE, add_second_version, pin

pytestmark = [pytest.mark.upgrade, pytest.mark.alone, pytest.mark.parametrize("release", [last_before(6)])]


def test_old_processes_go_on_cannot_remove_new_fields_and_get_them_with_their_upgrade(raised: MixedCluster) -> None:
    """One case, because the old edge must have seen all of these before it is upgraded."""
    late, *early = raised.edges
    assert not is_pinned(raised, early[0]), "an edge takes the server for vLLM without a pin"
    raised.new.run(*pin(raised))
    # The old command line must still read the other records of access.
    raised.new.run("api-token", "create", "shop")
    for edge in early:
        eventually(f"{edge} uses the pin", lambda: is_pinned(raised, edge))
    autoscale(raised)
    assert not is_pinned(raised, late), "the old release knows pins"
    change_pinned_node(raised)
    split_and_roll_out(raised)
    set_up_domain(raised)

    # The old edge has saved the current revision without the pin, so it must not merely resume.
    raised.replace([late, raised.agents[0]], raised.new)
    eventually(f"{late} gets the pin after its upgrade", lambda: is_pinned(raised, late))
    for command in ["route", "explain", "--model", "m", "--from", late.region], ["node", "test", "us-east/proxied"]:
        said = raised.new.run(*command)
        assert "vllm" in said and "at-most-5-tokens" in said
    raised.new.run("node", "add", raised.server_url, "--dialect", "auto", "--quirk", "none")
    assert "dialect" not in raised.new.run("get", "node")
    raised.old.run("node", "add", raised.server_url, "--slots", "7")


def is_pinned(cluster: MixedCluster, edge: Edge) -> bool:
    """Whether the server gets the extensions of vLLM, and the lower limit."""
    cluster.until_routed()
    assert edge.accepts(cluster.key)
    sent = [body for body in cluster.imitation.control() if "messages" in body][-1]
    return bool(sent.get("return_token_ids")) and sent["max_tokens"] == 5


def autoscale(cluster: MixedCluster) -> None:
    """The planner's pools are a new kind, which old edges, agents and command lines must not get."""
    cluster.new.run(*AUTOSCALE)
    cluster.new.until_said("[[pool]]", "get", "pool")
    assert "scaling: is set" in cluster.old.rejection("deployment", "apply", "--model", HOUSE, "--slots", "7")
    cluster.check()


def change_pinned_node(cluster: MixedCluster) -> None:
    """The old command line can apply a pinned node as it is, but cannot change it."""
    nodes = cluster.old.run("get", "node")
    cluster.old.apply(nodes)
    changed = cluster.old.file(nodes.replace("slots = 256", "slots = 7"))
    assert "dialect: is set" in cluster.old.rejection("apply", "-f", changed, "--yes")
    assert "dialect: is set" in cluster.old.rejection("node", "add", cluster.server_url, "--slots", "7")


def split_and_roll_out(cluster: MixedCluster) -> None:
    """The old edge goes on serving a model that has a split and a rollout."""
    add_second_version(cluster)
    for command in ["split", "set", "m", "v2=50"], ["rollout", "start", "m", "v2"], ["freeze"]:
        cluster.new.run(*command)
    assert all(edge.accepts(cluster.key) for edge in cluster.edges)
    cluster.old.run("get")
    for command in ["unfreeze"], ["rollout", "abort", "m"], ["split", "remove", "m"]:
        cluster.new.run(*command)
    cluster.new.apply(re.sub(r"(?m)^version = .*\n", "", cluster.new.run("get", "node")))


def set_up_domain(cluster: MixedCluster) -> None:
    """The old command line still lists hosts and tokens beside those of a name server."""
    cluster.new.run("domain", "setup", "api.rhumb.test", "--dnssec", "--no-check")
    cluster.new.run("invite", "--region", "us-east", "--roles", "dns")
    for command in ["get"], ["host", "list"], ["token", "list"]:
        cluster.old.run(*command)
    assert all(edge.accepts(cluster.key) for edge in cluster.edges)
    cluster.new.run("domain", "remove", "api.rhumb.test", "--yes")
    eventually("the leader has cleaned up", lambda: "[[frontend]]" not in cluster.new.run("get", "frontend"))
