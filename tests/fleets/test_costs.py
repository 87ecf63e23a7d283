"""What replicas and providers cost, and the replay of recorded requests."""

import csv
import json
import os
import signal
import time

import pytest
from harness import Clients, Cluster, eventually, throughout

STREAM = {"max_tokens": 100, "ignore_eos": True}
PARTS = ["serving", "idle", "headroom", "starting", "unreported"]


def costs(cluster: Cluster, *options: object) -> dict:
    return cluster.json("usage", "costs", "--since", "1d", *options)


def next_count(cluster: Cluster) -> dict:
    """The ledger counts in slices of ten seconds. This returns as soon as it has another."""
    before = costs(cluster)["replica_hours"]
    return eventually("a slice is counted", lambda: now if (now := costs(cluster))["replica_hours"] > before else None)


def test_costs_add_up_over_the_death_of_a_leader_and_a_new_price(cluster: Cluster) -> None:
    """A replica costs 1 a second, and then 2."""
    cluster.add_two_voters()
    cluster.agent("n1", gpus=2)
    cluster.deploy({"max": 0}, regions={"us-east": {"price_per_hour": "3600"}}, gpus=1)
    cluster.run("model", "price", "m", "--input", 0, "--output", 1000)
    cluster.run("deployment", "set", "m", "--max", 2, "--min", 2)
    began = time.monotonic()
    cluster.until(serving=2)
    with Clients(cluster, 1, lambda: STREAM):
        for _ in range(6):
            next_count(cluster)
        cluster.leader().kill("control-plane")
        for _ in range(6):
            eventually("voters respond", lambda: next_count(cluster))
        cluster.run("deployment", "set", "m", "--price", 7200)
        raised = time.monotonic()
        for _ in range(4):
            next_count(cluster)
    cluster.run("deployment", "set", "m", "--min", 0, "--max", 0)
    ended = time.monotonic()
    cluster.until(serving=0, draining=0)
    expected = 2 * (raised - began) + 4 * (ended - raised)
    report = eventually("all is counted", lambda: now if float((now := costs(cluster))["spent"]) > 0.99 * expected else None, 40)
    cluster.show("usage", "costs", "--by", "model,tenant")
    print(f"spent {report['spent']}, expected {expected:.1f}")
    assert float(report["spent"]) == pytest.approx(expected, rel=0.01)
    assert sum(float(report[part]) for part in PARTS) == pytest.approx(float(report["spent"]))
    # One of four slots is busy.
    assert float(report["serving"]) / float(report["spent"]) == pytest.approx(0.25, abs=0.05)
    assert float(report["margin"]) == pytest.approx(float(report["revenue"]) - float(report["spent"]))
    assert report["joules"] is None


def test_a_provider_costs_its_price_and_without_one_the_cost_is_unknown(cluster: Cluster) -> None:
    cluster.add(cluster.engine().address, "--region", "us-east")
    eventually("it serves", lambda: cluster.ask("m", STREAM).is_done)
    unknown = eventually("it is counted", lambda: now if (now := costs(cluster))["tokens"] else None)
    assert (unknown["spent"], unknown["serving"], unknown["revenue"], len(unknown["notes"])) == (None, None, None, 2)
    cluster.run("model", "set", "m", "--provider-price", "us-east=0/20000")
    assert cluster.ask("m", STREAM).is_done
    eventually("the day's 200 tokens cost 4", lambda: costs(cluster)["spent"] == "4")
    cluster.run("model", "set", "m", "--provider-price", "us-east=0/900000")
    throughout("a new price does not change the past", lambda: costs(cluster)["spent"] == "4", 22)
    [row] = csv.DictReader(cluster.run("usage", "costs", "--by", "kind,tenant", "--csv").lstrip("\ufeff").splitlines())
    assert (row["kind"], row["tenant"], row["spent"], row["margin"]) == ("(provider)", "all", "4", "")
    cluster.fails("such as openai=2.50/10", "model", "set", "m", "--provider-price", "us-east=1")
    cluster.fails("model, region, kind, tenant and day", "usage", "costs", "--by", "key")


def test_a_replay_needs_the_hours_that_the_recording_has_had(cluster: Cluster) -> None:
    """`RECORDED_SECONDS=3600` records an hour, in which a replica takes 45 s to start."""
    seconds = int(os.environ.get("RECORDED_SECONDS", 240))
    edge, raw = cluster.hosts["c1"], cluster.directory / "raw"
    raw.mkdir()
    edge.kill("edge")
    edge.config("edge").write_text(edge.config("edge").read_text().replace("[usage]\n", f'[usage]\nexport = {{ url = "file://{raw}" }}\n'))
    edge.start("edge")
    cluster.agent("n1", gpus=6)
    engine = {"args": ["--settings", json.dumps({"step": 0.02, "slots": 4}), "--load-seconds", str(seconds / 80)], "slots": 4}
    cluster.deploy({"min": 1, "max": 6, "scale_down_seconds": 15, "idle_seconds": 60}, engine, {"us-east": {"price_per_hour": "3600"}}, gpus=1)
    cluster.until(serving=1, seconds=120)
    replay = ["deployment", "replay", "m", "--raw", f"file://{raw}", "--since", "2h"]
    cluster.fails("has no requests for m", *replay)
    before, loads = next_count(cluster), [1, 6, 12, 3, 9, 1]
    with Clients(cluster, 0, lambda: STREAM) as clients:
        for load in loads:
            clients.set(load)
            for _ in range(seconds // 10 // len(loads)):
                after = next_count(cluster)
    # An edge exports the open hour when it stops.
    edge.processes["edge"].child.send_signal(signal.SIGTERM)
    assert edge.processes["edge"].child.wait(60) == 0
    cheaper = ["--price", 1200, "--speed", 0.5]
    cluster.show(*replay, *cheaper)
    replayed, recorded = cluster.json(*replay, *cheaper), after["replica_hours"] - before["replica_hours"]
    print(f"replica hours: {recorded:.4f} recorded, {replayed['today']['replica_hours']:.4f} replayed")
    assert replayed["today"]["replica_hours"] == pytest.approx(recorded, rel=0.1)
    assert replayed["changed"]["replica_hours"] > 1.3 * recorded
    assert float(replayed["changed"]["cost"]) < float(replayed["today"]["cost"])
    assert cluster.json(*replay, "--max", 1)["changed"]["late_percent"] > 50
    assert replayed["gaps"] == []
    cluster.fails("scaling.min", *replay, "--min", 7)
    cluster.fails("no kind of hardware named l40s", *replay, "--speed", "l40s=2")
