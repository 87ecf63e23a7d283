"""Replicas that region agents start and stop."""

import os
import signal
from pathlib import Path

import pytest
from harness import Clients, Cluster, engines, eventually
from harness.cluster import replicas

ONE_TOKEN = {"max_tokens": 1}
LONG = {"max_tokens": 400, "ignore_eos": True}


@pytest.mark.short
def test_wake_without_the_control_plane(cluster: Cluster) -> None:
    cluster.agent("n1")
    cluster.deploy({"max": 2, "hold_seconds": 1}, {"args": ["--load-seconds", "3"]})
    eventually("a first start has been seen", lambda: cluster.region().get("start_seconds"))
    cluster.until(serving=0, draining=0, standby=1)
    eventually("the engine has ended", lambda: not cluster.hosts["n1"].servers())
    cluster.hosts["c1"].kill("control-plane")
    early = cluster.ask()
    assert (early.status, early.error) == (503, "model_starting") and 3 <= int(early.retry_after) <= 6, early
    eventually("it has started all the same", lambda: [one["state"] for one in cluster.hosts["n1"].servers().values()] == ["serving"])
    eventually("it serves", lambda: cluster.ask().is_done, 10)
    cluster.hosts["c1"].start("control-plane")
    cluster.until(serving=0, draining=0, standby=1)


@pytest.mark.short
def test_xid_79_under_load(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=4)
    cluster.deploy({"min": 2, "max": 2}, gpus=1)
    before = replicas(cluster.until(serving=2))
    with Clients(cluster, 3, LONG) as clients:
        eventually("both have streams", lambda: all(one["running"] for one in host.servers().values()))
        (host.gpus / "0/xid").write_text("79")
        cluster.until_said("XID 79", "capacity")
        eventually("it is replaced", lambda: len(now := replicas(cluster.region())) == 2 and now != before)
        cluster.show("capacity")
    [row] = cluster.json("capacity")["rows"]
    assert "GPU 0 of us-east/n1: XID 79" in cluster.attempt("doctor").stdout
    assert clients.resumed and (row["used"], row["faulty"], row["free"]) == (2, 1, 1), row


def test_an_agent_replaces_a_lost_gpu_without_the_control_plane(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=2)
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    cluster.until(serving=1)
    [before] = host.servers().values()
    with Clients(cluster, 1, LONG) as clients:
        eventually("it has a stream", lambda: any(one["running"] for one in host.servers().values()))
        cluster.hosts["c1"].kill("control-plane")
        (host.gpus / "0/xid").write_text("79")
        engines.control(before["addr"], hangs=True)
        eventually("it serves again", lambda: clients.responses)
    assert clients.resumed


def test_an_upgrade_of_the_agent_keeps_replicas_and_their_streams(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=2)
    cluster.deploy({"min": 2, "max": 2}, gpus=1)
    cluster.until(serving=2)
    with Clients(cluster, 4, {"max_tokens": 900}) as clients:
        eventually("both have streams", lambda: all(one["running"] for one in host.servers().values()))
        clients.set(0)
        cluster.run("deployment", "scale", "m", 1)
        [stays] = replicas(cluster.until(serving=1, draining=1))
        pid, previous = host.servers()[stays]["pid"], host.processes["region-agent"]
        host.start("region-agent")
        previous.child.wait(60)
    assert not clients.resumed
    eventually("the same engine serves", lambda: [one["pid"] for one in host.servers().values()] == [pid])
    eventually("the other engine has ended", lambda: sum("imitation" in command(one) for one in previous.pids()) == 1)


def command(pid: int) -> str:
    return Path(f"/proc/{pid}/cmdline").read_text()


def test_a_host_without_cuda_gets_no_replica_and_doctor_says_why(cluster: Cluster) -> None:
    (cluster.directory / "n1/gpus").mkdir(parents=True)
    (cluster.directory / "n1/gpus/no_uvm").touch()
    host = cluster.agent("n1", gpus=1)
    cluster.until_said("nvidia-modprobe", "capacity")
    # As in a shell, where CUDA can load the module: the test of `doctor` has no reason to fail.
    assert "nvidia-modprobe" in cluster.attempt("doctor", "--root", host.root).stdout
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    cluster.until_said("short of the minimum", "doctor")
    cluster.show("plan", "explain")
    assert not host.servers()


def test_a_hanging_nvml_stops_no_replica(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=2)
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    before = replicas(cluster.until(serving=1))
    with Clients(cluster, 1):
        (host.gpus / "hang").touch()
        cluster.until_said("NVML", "capacity")
    assert replicas(cluster.region()) == before and cluster.json("capacity")["rows"][0]["free"] == 0


def test_a_group_starts_and_dies_as_one(cluster: Cluster) -> None:
    hosts = {name: cluster.agent(name, gpus=1) for name in ["n1", "n2"]}
    cluster.deploy({"min": 1, "max": 1}, gpus=1, nodes=2)
    [(name, [_, worker])] = replicas(cluster.until(serving=1)).items()
    assert cluster.ask().is_done
    os.kill(hosts[worker].servers()[name]["pid"], signal.SIGKILL)
    eventually("another group serves", lambda: replicas(cluster.region()).keys() - {name}, 90)
    assert cluster.ask().is_done and all(name not in host.servers() for host in hosts.values())
    cluster.deploy({"max": 1}, gpus=1, nodes=2)
    cluster.until(serving=0, draining=0, standby=1)
    eventually("both have ended", lambda: not any(host.servers() for host in hosts.values()))
    assert cluster.ask().is_done


def test_a_sleeping_replica_wakes_without_a_start(cluster: Cluster) -> None:
    host = cluster.agent("n1", gpus=1)
    cluster.deploy({"max": 1, "warm": 1, "hold_seconds": 2}, {"args": ["--load-seconds", "4"], "sleep": True}, gpus=1)
    eventually("it sleeps", lambda: replicas(cluster.region(), "asleep"))
    [before] = host.servers().values()
    assert cluster.json("capacity")["rows"][0]["free"] == 1 and cluster.ask().is_done
    assert [one["pid"] for one in host.servers().values()] == [before["pid"]]


def test_new_flags_replace_replicas_and_bad_ones_do_not(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=3)
    cluster.deploy({"min": 2, "max": 3}, gpus=1)
    before = replicas(cluster.until(serving=2))
    with Clients(cluster, 2):
        cluster.deploy({"min": 2, "max": 3}, {"args": ["--no-such-flag"]}, gpus=1)
        cluster.until_said("failed: it exited with exit status: 2")
        cluster.show("plan", "explain", "m")
        assert replicas(cluster.region()) == before
        cluster.deploy({"min": 2, "max": 3}, {"env": {"NEW": "1"}}, gpus=1)
        eventually("all are new", lambda: len(now := replicas(cluster.region())) >= 2 and not now.keys() & before.keys())


def test_a_standby_whose_gpu_is_taken_keeps_no_request_waiting(cluster: Cluster) -> None:
    cluster.agent("n1", gpus=1)
    cluster.deploy({"max": 1}, gpus=1)
    cluster.until(serving=0, starting=0, standby=1)
    cluster.run("deployment", "apply", "--model", "other", "--engine", "vllm", "--gpus", 1, "--regions", "us-east",
                "--min", 1, "--max", 1, "--", "--load-seconds", 0)
    cluster.until_said("its standby could not start: no node has a GPU free", "doctor")
    assert cluster.ask().error == "no_capacity"


def test_the_other_region_grows_when_one_is_lost(cluster: Cluster) -> None:
    near, _ = cluster.agent("n1"), cluster.agent("n2", "eu-west")
    cluster.deploy({"max": 4, "scale_down_seconds": 60}, regions={"us-east": {}, "eu-west": {}})
    bound = cluster.tenant("--regions", "us-east").key
    with Clients(cluster, 1):
        cluster.until(serving=1)
        assert cluster.ask(key=bound).is_done
        cluster.until_said("may use no other region", "headroom")
        cluster.show("headroom")
        assert cluster.attempt("headroom", "--without", "us-east").returncode == 1
        near.kill()
        eventually("eu-west serves", lambda: cluster.region("eu-west")["serving"])
    assert cluster.ask(key=bound).status in (403, 503)


def test_a_reserved_region_serves_only_its_tenant(cluster: Cluster) -> None:
    near, far = cluster.agent("n1"), cluster.agent("n2", "eu-west")
    key = cluster.tenant(name="vip").key
    cluster.deploy({"max": 2}, regions={"us-east": {"min": 1, "tenants": ["vip"]}, "eu-west": {"min": 1}})
    cluster.until(serving=1), cluster.until("eu-west", serving=1)
    assert cluster.ask(body=ONE_TOKEN).is_done and cluster.ask(body=ONE_TOKEN, key=key).is_done
    for host in near, far:
        [server] = host.servers().values()
        assert len(engines.control(server["addr"])) == 1, host.name
    # Its replica outlives the placement, and stays reserved.
    [server] = near.servers().values()
    cluster.deploy({"max": 2, "paused": True}, regions={"eu-west": {"min": 1}})
    assert all(cluster.ask(body=ONE_TOKEN).is_done for _ in range(5)) and not engines.control(server["addr"])


def test_a_new_leader_continues_the_plan(cluster: Cluster) -> None:
    cluster.add_two_voters()
    cluster.agent("n1")
    cluster.deploy({"max": 3, "budget_per_hour": "5"}, {"args": ["--load-seconds", "3", "--settings", '{"step": 0.01, "slots": 2}']},
                   regions={"us-east": {"price_per_hour": "2"}})
    cluster.until(serving=0, starting=0, standby=1)
    with Clients(cluster, 8):
        eventually("replicas start", lambda: cluster.region().get("starting"))
        cluster.leader().kill("control-plane")
        cluster.until_said("the budget is 5")
        cluster.until(serving=2)
        assert len(cluster.hosts["n1"].servers()) == 2
