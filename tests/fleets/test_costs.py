"""What replicas and providers cost, and the replay of recorded requests."""

import csv
import json
import os
import signal
import time
from pathlib import Path

import pytest
from harness import Clients, Cluster, eventually, throughout
from harness.servers import Stage, stream

STREAM = {"max_tokens": 100, "ignore_eos": True}
PARTS = ["serving", "idle", "headroom", "starting", "unreported"]


def costs(cluster: Cluster, *options: object) -> dict:
    return cluster.json("usage", "costs", "--since", "1d", *options)


def next_count(cluster: Cluster) -> dict:
    """The ledger counts in slices of ten seconds. This returns as soon as it has another."""
    before = costs(cluster)["replica_hours"]
    return eventually("a slice is counted", lambda: now if (now := costs(cluster))["replica_hours"] > before else None)


def start_export(cluster: Cluster) -> Path:
    edge, raw = cluster.hosts["c1"], cluster.directory / "raw"
    raw.mkdir()
    edge.kill("edge")
    edge.config("edge").write_text(edge.config("edge").read_text().replace("[usage]\n", f'[usage]\nexport = {{ url = "file://{raw}" }}\n'))
    edge.start("edge")
    return raw


def stop_edge(cluster: Cluster) -> None:
    """An edge exports the open hour when it stops."""
    edge = cluster.hosts["c1"].processes["edge"].child
    edge.send_signal(signal.SIGTERM)
    assert edge.wait(60) == 0


@pytest.mark.alone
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


def test_a_fast_provider_beside_replicas_has_the_tokens_of_the_requests_that_it_has_completed(cluster: Cluster) -> None:
    """It responds at once, so by busy time it would have none. Each response has 100 tokens, for which it charges 1."""
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, regions={"us-east": {"price_per_hour": "3.6"}}, gpus=1)
    cluster.until(serving=1)
    usage = {"prompt_tokens": 10, "completion_tokens": 100, "total_tokens": 110}
    provider = cluster.enter_context(Stage(generate=lambda _: (200, stream({"content": "Hi"}, usage=usage))))
    cluster.run("model", "set", "m", "--provider-price", "us-east=0/10000")
    cluster.add(provider.address, "--region", "us-east")
    served = {"provider": 0, "replica": 0}

    def both_have_served() -> bool:
        response = cluster.ask("m", STREAM | {"messages": [{"role": "user", "content": f"{sum(served.values())} north"}]})
        assert response.is_done
        served["provider" if response.chunks[0]["choices"][0]["delta"].get("content") == "Hi" else "replica"] += 1
        return min(served.values()) >= 8

    eventually("both have served", both_have_served)
    # The second slice has begun after the last request.
    next_count(cluster)
    next_count(cluster)
    report = costs(cluster, "--by", "kind")
    [row] = [row for row in report["by"] if row["kind"] == "(provider)"]
    print(served, row)
    assert row["tokens"] / report["tokens"] == pytest.approx(served["provider"] / sum(served.values()), rel=0.1)
    assert float(row["spent"]) == pytest.approx(served["provider"], rel=0.1)


def test_a_replay_says_that_the_last_file_of_its_recording_is_missing(cluster: Cluster) -> None:
    """No later record shows that gap, only the ledger does."""
    raw = start_export(cluster)
    cluster.agent("n1", gpus=1)
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    cluster.until(serving=1)

    def record(requests: int) -> set[Path]:
        for _ in range(requests):
            eventually("it is served", lambda: cluster.ask("m", {"max_tokens": 4}).is_done)
        stop_edge(cluster)
        cluster.hosts["c1"].start("edge")
        return set(raw.rglob("*.parquet"))

    earlier = record(3)
    last = record(5) - earlier
    eventually("the ledger has all", lambda: cluster.json("usage", "--since", "1d")["requests"] >= 8)
    replay = ["deployment", "replay", "m", "--raw", f"file://{raw}", "--since", "2h"]
    assert cluster.json(*replay)["gaps"] == []
    for file in last:
        file.unlink()
    replayed = cluster.json(*replay)
    assert replayed["requests"] == 3
    assert replayed["gaps"] == ["5 requests of the ledger have no record: files are missing, or not exported yet"]


def test_a_replay_needs_the_hours_that_the_recording_has_had(cluster: Cluster) -> None:
    """`RECORDED_SECONDS=3600` records an hour, in which a replica takes 45 s to start."""
    seconds = int(os.environ.get("RECORDED_SECONDS", 240))
    raw = start_export(cluster)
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
    stop_edge(cluster)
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
