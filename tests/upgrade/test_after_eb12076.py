"""The features of cluster versions 11 to 21, beside an edge, an agent and a command line that know none of them."""

import pytest
from harness import eventually

from .cluster import MixedCluster
from .releases import last_before
from .unknown import ISSUER, SCALERS, add_second_version, evaluation, scaled_by

pytestmark = [pytest.mark.upgrade, pytest.mark.alone, pytest.mark.parametrize("release", [last_before(11)])]


def test_old_edges_and_agents_follow_an_intent_with_an_evaluation_and_the_scalers_of_clouds(raised: MixedCluster) -> None:
    add_second_version(raised)
    raised.new.run(*evaluation(raised))
    raised.new.run("tenant", "create", "router", "--engine-fields")
    second_url = raised.server_url.replace("127.0.0.1", "localhost")
    raised.new.run("node", "add", second_url, "--region", "us-east", "--name", "second", "--version", "v2")
    eventually("a new edge has run the evaluation", lambda: raised.old.json("rollout", "status", "m")["percents"].get("us-east"))
    assert all(edge.accepts(raised.key) for edge in raised.edges)
    raised.old.run("get")
    raised.old.run("status")
    assert "mix_vectors: is set" in raised.old.rejection("rollout", "pause", "m")

    for scaler in SCALERS:
        raised.new.apply(scaled_by(scaler))
        raised.new.until_said(scaler["kind"], "get", "pool")
        assert "scaler: is set" in raised.old.rejection("deployment", "pause", scaler["kind"])
    # Only an edge that still follows the intent confirms a drain.
    assert raised.new.json("node", "drain", "us-east/second", "--yes")["unconfirmed_edges"] == []
    raised.new.run("node", "undrain", "us-east/second")
    raised.assert_no_update_was_rejected()


def test_an_old_edge_serves_a_tenant_with_a_cache_beside_an_issuer(raised: MixedCluster) -> None:
    raised.new.run("tenant", "create", "cached", "--cache", "1m")
    key_id = raised.new.new_key("cached").split("_")[1]
    raised.new.apply({"issuer": [ISSUER | {"rules": [{"claim": "groups", "has": "ml", "key": key_id}]}]})
    raised.until_accepted(raised.new.new_key("cached"))
    assert "cache_seconds: is set" in raised.old.rejection("tenant", "set", "cached", "--priority", "interactive")


def test_a_suspension_names_the_old_edge_which_enforces_it_after_its_upgrade(raised: MixedCluster) -> None:
    late = raised.edges[0]
    raised.new.run("tenant", "create", "blocked", "--models", "m")
    key = raised.new.new_key("blocked", "--name", "first")
    unconfirmed = raised.new.json("tenant", "suspend", "blocked")["unconfirmed_edges"]
    assert [edge["edge"].split("/")[0] for edge in unconfirmed if edge["outdated"]] == [late.region]
    assert "suspended: is set" in raised.old.rejection("tenant", "set", "blocked", "--tokens-per-day", "9")
    raised.replace([late], raised.new)
    for edge in raised.edges:
        eventually(f"{edge} rejects a suspended tenant", lambda: edge.chat(key).error == "tenant_suspended")


def test_a_guard_waits_for_the_old_edge_which_rejects_what_it_cannot_check_after_a_rollback(raised: MixedCluster) -> None:
    late = raised.edges[0]
    raised.new.run("guard", "set", "words", "--pattern", "secret")
    raised.new.run("tenant", "create", "guarded")
    assert f"edge {late.region}/" in raised.new.rejection("tenant", "set", "guarded", "--guards", "words")
    guarded_key = raised.new.new_key("guarded")

    raised.replace([late], raised.new)
    # Voters learn of the upgrade from the edge's next report.
    eventually("the guard is accepted", lambda: raised.new.attempt("tenant", "set", "guarded", "--guards", "words").returncode == 0)
    assert "guards: is set" in raised.old.rejection("tenant", "set", "guarded", "--tokens-per-day", "9")
    keys = [guarded_key, raised.new.new_key(raised.first_tenant, "--from", "127.0.0.0/8")]

    raised.replace([late], raised.old)
    eventually(f"the old {late} rejects both keys", lambda: not any(map(late.accepts, keys)))
    raised.replace([late], raised.new)
    eventually(f"the new {late} accepts both keys", lambda: all(map(late.accepts, keys)))
