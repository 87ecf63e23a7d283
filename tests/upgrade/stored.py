"""What an old release stores, and what must work with each mix of releases afterwards.

Each function stores one thing through the old command line, and returns its check."""

import json
from collections.abc import Callable

from harness import Agent, ask, eventually
from harness.batches import Batches, line
from harness.issuer import Issuer
from harness.web import Json

from .cluster import MixedCluster
from .roles import REGIONS

Check = Callable[[], None]


def guard(cluster: MixedCluster) -> Check:
    cluster.old.run("guard", "set", "passwords", "--pattern", "swordfish")
    key = cluster.key_of_new_tenant(cluster.old, "--guards", "passwords")
    cluster.until_accepted(key)

    def check() -> None:
        for edge in cluster.edges:
            assert edge.accepts(key), f"{edge} rejects a guarded tenant"
            blocked = ask(edge.address, {"prompt": "It is swordfish."}, key)
            assert blocked.error == "content_policy_violation", (str(edge), blocked)

    return check


def issuer(cluster: MixedCluster) -> Check:
    provider = cluster.enter_context(Issuer())
    provider.admit(cluster.old, cluster.first_tenant, name="staff")

    def check() -> None:
        for edge in cluster.edges:
            eventually(f"{edge} accepts a token", lambda: edge.chat(provider.token()).status == 200)
            assert edge.chat(provider.token(groups=["sales"])).error == "no_matching_rule", f"{edge} accepts a token that no rule allows"

    return check


def batches(cluster: MixedCluster) -> Check:
    """Each check runs another batch, and reads all earlier ones at each edge."""
    for region in REGIONS:
        cluster.old.run("region", "set", region, "--store", f"file://{cluster.directory}/stores/{region}")
    key = cluster.key_of_new_tenant(cluster.old, "--keep-files", "1d")
    cluster.until_accepted(key)
    clients = [Batches(edge.address, key) for edge in cluster.edges]
    finished: list[tuple[Json, dict[str, Json]]] = []

    def check() -> None:
        client = clients[len(finished) % len(clients)]
        batch = client.until(client.create([line("first"), line("second")]))
        results = client.results(batch)
        assert results.keys() == {"first", "second"}, results
        finished.append((batch, results))
        for reader in clients:
            for batch, results in finished:
                assert reader.call("GET", f"batches/{batch['id']}") == batch, (reader.edge, batch)
                assert reader.results(batch) == results, (reader.edge, batch)

    check()
    return check


def adapter(cluster: MixedCluster) -> Check:
    """Its base has one replica, which is down for a moment after its agent was replaced."""
    # This puts the imitation of vLLM on the agents' PATH.
    Agent(cluster)
    deployment = {"model": "base", "engine": {"kind": "vllm", "args": ["--enable-lora"]}, "scaling": {"min": 1, "max": 1},
                  "placements": [{"region": "us-east"}]}
    cluster.old.apply({"model": [{"name": "base"}], "deployment": [deployment]})
    files = cluster.directory / "adapter"
    files.mkdir()
    (files / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8}))
    (files / "adapter_model.safetensors").write_bytes(b"\2\0\0\0\0\0\0\0{}")
    owner = cluster.old.tenant(name="tuned")
    name = cluster.old.json("adapter", "add", "otter", files, "--base", "base", "--tenant", owner.name)["name"]

    def text(address: str, model: str) -> str:
        return str(eventually(f"{address} serves {model}", lambda: ask(address, {"model": model}, owner.key).joined().get("content")))

    tuned = text(cluster.edge, name)
    assert tuned != text(cluster.edge, "base")

    def check() -> None:
        for edge in cluster.edges:
            assert text(edge.address, name) == tuned, f"{edge} does not use the adapter"
            assert edge.chat(cluster.key, name).status == 404, f"{edge} serves the adapter to another tenant"

    return check


# With the cluster version that each needs.
STORED: dict[Callable[[MixedCluster], Check], int] = {guard: 16, issuer: 18, batches: 19, adapter: 21}


def store_all(cluster: MixedCluster) -> None:
    """Stores all that the cluster's release knows. `MixedCluster.check` then checks it."""
    cluster.stored += [store(cluster) for store, version in STORED.items() if version <= cluster.release.version]
