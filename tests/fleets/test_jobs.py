"""Jobs on idle GPUs: they give way at once, lose nothing but time, and leave nothing behind."""

import contextlib
import re
import shlex
import shutil
import signal
import statistics
import subprocess
import time

import pytest
from harness import Cluster, eventually, throughout, tools
from harness.bucket import URL, Bucket
from harness.engines import vllm
from harness.jobs import Jobs
from harness.processes import send
from harness.seaweedfs import CREDENTIALS, SeaweedFS
from harness.servers import Stage
from harness.weights import write_random

ONE_TOKEN = {"max_tokens": 1}
BRIEFLY = {"max": 1, "scale_down_seconds": 1, "idle_seconds": 2}


def until_resting(cluster):
    eventually("a first start has been seen", lambda: cluster.region().get("start_seconds"))
    cluster.until(serving=0, starting=0, draining=0, standby=1)


def files_with(cluster, secret):
    def has(file):
        with contextlib.suppress(OSError):
            return file.is_file() and secret.encode() in file.read_bytes()

    return [file for top in ["store", *cluster.hosts] for file in (cluster.directory / top).rglob("*") if has(file)]


@pytest.mark.short
def test_a_job_gives_way_to_a_wake_without_voters_and_its_result_becomes_an_adapter(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1")
    cluster.deploy(BRIEFLY, {"args": ["--enable-lora"]}, gpus=1)
    acme, other = cluster.tenant(), cluster.tenant()
    jobs.train("otter", "--tenant", acme.name, steps=10)
    until_resting(cluster)
    jobs.until("otter", "running", checkpoint=2)
    assert jobs.drivers["n1"].is_held()

    cluster.hosts["c1"].kill("control-plane")
    assert cluster.ask(body=ONE_TOKEN).is_done and not jobs.drivers["n1"].is_held()
    cluster.hosts["c1"].start("control-plane")
    eventually("a voter responds", lambda: cluster.attempt("job", "list").returncode == 0)
    jobs.assert_trained("otter", steps=10)
    job = jobs.show("otter")
    assert (job["attempt"], job["failures"]) == (1, 0) and job["preemptions"] >= 1 and job["kept_gpu_ms"] > 0
    assert re.search(r"from step [1-9]", cluster.run("job", "logs", "otter"))
    assert len(jobs.stored("manifests/*")) == 2

    cluster.fails("is not for tenant", "model", "adapter", "add", "otter", "job://otter", "--base", "m", "--tenant", other.name)
    adapter = cluster.run("model", "adapter", "add", "otter", "job://otter", "--base", "m", "--tenant", acme.name).strip()
    eventually("it serves", lambda: cluster.ask(adapter, ONE_TOKEN, acme.key).is_done)
    cluster.run("job", "remove", "otter", "--yes")
    eventually("nothing is left", lambda: not files_with(cluster, "a secret of the input") and not jobs.stored("**/*"))


@pytest.mark.isolated(needs=[tools.seaweedfs])
def test_ten_preemptions_and_a_lost_node_change_no_byte_of_the_result(new_cluster: Cluster) -> None:
    env = CREDENTIALS | {"AWS_ENDPOINT": f"http://{SeaweedFS(new_cluster).address}", "AWS_ALLOW_HTTP": "true"}
    new_cluster.export(env)
    cluster = new_cluster.start(env)
    jobs = Jobs(cluster, "s3://files/us?region=us-east-1")
    first = jobs.agent("n1")
    cluster.deploy(BRIEFLY, gpus=1)
    until_resting(cluster)
    jobs.train("otter", steps=150)
    checkpoint = 0
    for _ in range(10):
        checkpoint = jobs.until("otter", "running", min(checkpoint + 1, 150))["checkpoint"]
        assert cluster.ask(body=ONE_TOKEN).is_done and not jobs.drivers["n1"].is_held()
        jobs.until("otter", "waiting")
    cluster.run("deployment", "remove", "m", "--yes")
    jobs.until("otter", "running")
    first.kill()
    jobs.agent("n2")
    jobs.assert_trained("otter", steps=150)
    assert (jobs.show("otter")["attempt"], jobs.show("otter")["preemptions"]) == (2, 10)
    assert "from step 0" not in cluster.run("job", "logs", "otter")


@pytest.mark.alone
@pytest.mark.parametrize("sleeps", [False, True])
def test_wake_time_beside_a_job(cluster: Cluster, sleeps: bool) -> None:
    """Prints what a job adds to a wake. Both are measured in turn, to the first token."""
    jobs = Jobs(cluster)
    host = jobs.agent("n1")
    cluster.deploy(BRIEFLY, {"sleep": sleeps}, gpus=1)

    def woken(job=None):
        until_resting(cluster)
        if job:
            jobs.train(job)
            jobs.until(job, "running", checkpoint=5)
        before = [it.get("pid") for it in host.servers().values()]
        began = time.monotonic()
        assert cluster.ask(body=ONE_TOKEN).is_done
        took = time.monotonic() - began
        assert not sleeps or before == [it.get("pid") for it in host.servers().values()], "it has not started cold"
        if job:
            cluster.run("job", "cancel", job)
        cluster.until(serving=1)
        return took

    alone, beside = zip(*[(woken(), woken(f"j{number}")) for number in range(5)])
    added = [one - other for one, other in zip(beside, alone)]
    print(f"a wake takes {statistics.median(alone):.2f} s; a job adds {statistics.median(added):.2f} s, at most {max(added):.2f}")


def test_no_process_survives_a_cancellation_a_signal_or_its_agent(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    host, driver = jobs.agent("n1"), jobs.drivers["n1"]
    jobs.train("cancelled")
    jobs.until("cancelled", "running", checkpoint=1)
    cluster.fails("has not ended", "job", "remove", "cancelled", "--yes")
    cluster.fails("has not ended", "apply", "-f", cluster.file("job = []"), "--prune", "--yes")
    cluster.run("job", "cancel", "cancelled")
    eventually("its processes have ended", lambda: not driver.is_held(), 5)

    jobs.train("otter", steps=40)
    jobs.until("otter", "running", checkpoint=1)
    # Like a service manager that stops all of a unit. The program then exits with 0.
    agent = host.processes["region-agent"]
    send(signal.SIGTERM, agent.pids())
    eventually("the agent has ended", lambda: agent.child.poll() is not None and not driver.is_held())
    assert not jobs.stored("result")
    host.start("region-agent")
    eventually("it runs again", driver.is_held)
    send(signal.SIGKILL, [host.processes["region-agent"].pid])
    eventually("its processes have ended", lambda: not driver.is_held(), 5)
    host.start("region-agent")
    eventually("it runs again", driver.is_held)
    # With the reaper, so that the worker in its own session stays.
    host.kill()
    host.start("region-agent")
    jobs.assert_trained("otter", steps=40)
    assert not driver.is_held() and jobs.show("otter")["failures"] == 0


def test_memory_that_is_not_freed_is_a_fault_and_the_replica_takes_another_gpu(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1", gpus=2)
    jobs.train("leaky", "--gpus", 2)
    jobs.until("leaky", "running", checkpoint=1)
    jobs.drivers["n1"].leaking.add("0")
    cluster.deploy({"min": 1, "max": 1}, gpus=1)
    cluster.until_said("job leaky has not freed its memory", "node", "capacity")
    cluster.until(serving=1)
    jobs.drivers["n1"].leaking.clear()
    eventually("the fault ends", lambda: "leaky" not in cluster.run("node", "capacity"))


def test_the_weights_of_a_replica_take_the_disk_from_a_job(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1", gpus=2, weights_gib=1)
    for name in "base", "m":
        write_random(weights := cluster.directory / name / f"{name}.safetensors", 600)
        version = cluster.json("model", "add", name, weights.parent, "--engine", "vllm")["version"]
        shutil.rmtree(weights.parent)
    jobs.shell("otter", "sleep 600", "--model", "base")
    jobs.until("otter", "running", seconds=120)
    cluster.run("deployment", "set", "m", "--version", version, "--regions", "us-east", "--min", 1, "--max", 1, "--gpus", 1, "--yes")
    cluster.until(serving=1, seconds=120)
    cluster.until_said("do not fit", "job", "show", "otter")
    assert jobs.show("otter")["failures"] == 0


# Its checkpoint takes longer to upload than the planner waits for the reports of a group.
SLOW_CHECKPOINT = """
echo "rank {rank} finds $(ls ../saved/*/*)"
if [ {rank} = 0 ]; then
    cd {output}; mkdir checkpoint-1; head -c 15M /dev/zero >checkpoint-1/weights; echo {} >checkpoint-1/trainer_state.json
    touch LEADING; exec flock LEADING sleep 600
fi
sleep 2; flock LEADING false
"""


@pytest.mark.parametrize("event", ["drain", "preemption of a group"])
def test_the_next_attempt_waits_for_a_checkpoint_on_its_way(cluster: Cluster, event: str) -> None:
    jobs = Jobs(cluster)
    for name in "n1", "n2", "n3":
        jobs.agent(name, job_upload_mib_per_second=1, labels={"name": name})
    jobs.shell("otter", SLOW_CHECKPOINT.replace("LEADING", str(jobs.gate)), "--nodes", 1 if event == "drain" else 2)
    first = jobs.until("otter", "running", checkpoint=1)["nodes"][0]
    if event == "drain":
        cluster.run("node", "drain", f"us-east/{first}", "--yes")
    else:
        cluster.deploy({"min": 1, "max": 1}, gpus=1, labels={"name": first})
    eventually("it runs again", lambda: (job := jobs.show("otter"))["attempt"] == 2 and job["state"] == "running")
    cluster.until_said("rank 0 finds trainer_state.json", "job", "logs", "otter")
    assert (jobs.show("otter")["preemptions"], jobs.show("otter")["failures"]) == (1, 0)


def test_an_upgrade_while_the_store_is_down_loses_neither_a_checkpoint_nor_the_result(new_cluster: Cluster) -> None:
    bucket = new_cluster.enter_context(Bucket())
    new_cluster.export(bucket.env)
    cluster = new_cluster.start(bucket.env)
    jobs = Jobs(cluster, URL)
    host = jobs.agent("n1")
    jobs.train("otter", steps=20)

    def upgrade_without_store(state):
        bucket.exists = False
        jobs.until("otter", state, checkpoint=20)
        old = host.processes["region-agent"]
        host.start("region-agent")
        old.child.wait(60)
        bucket.exists = True

    jobs.until("otter", "running")
    upgrade_without_store("running")
    cluster.until_said("from step 20", "job", "logs", "otter")
    bucket.exists = False
    jobs.gate.touch()
    upgrade_without_store("finishing")
    jobs.assert_trained("otter", steps=20)
    assert cluster.run("job", "logs", "otter").count("from step") == 2


def test_a_torn_checkpoint_is_skipped_and_an_old_attempt_that_wakes_does_no_harm(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    old = jobs.agent("n1")
    jobs.train("otter", steps=8)
    eventually("the last checkpoint is stored", lambda: jobs.stored("manifests/1.8"))
    send(signal.SIGSTOP, frozen := old.processes["region-agent"].pids())
    [torn] = jobs.stored("checkpoints/1/8/trainer_state.json")
    torn.write_text('[8, "torn"]')
    jobs.agent("n2")
    jobs.assert_trained("otter", steps=8)
    assert re.search(r"from step [1-7]\n", cluster.run("job", "logs", "otter"))
    [result] = jobs.stored("result")
    first = result.read_text()
    send(signal.SIGCONT, frozen)
    eventually("the old attempt is gone", lambda: not list(old.root.glob("**/weights/jobs/*")) and not jobs.drivers["n1"].is_held())
    assert result.read_text() == first and '"results/2"' in first


def test_bad_programs_fail_with_their_reason(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1", gpus=4, programs={"missing": ["/no/such/program"]})
    jobs.shell("links", "cd {output}; ln -s /etc/passwd key; ln -s /etc etc; mkdir 'a b#1'; echo ok > 'a b#1/ü%20#2'; mkfifo pipe; touch " + "評価" * 20)
    jobs.shell("many", "cd {output}; seq 20000 | xargs touch; sleep 60")
    jobs.shell("fails", "printf 'no \\033[2Jluck\\n'; exit 3")
    jobs.shell("greedy", "head -c 1500M /dev/zero | tail", "--memory-gib", 1)
    cluster.run("job", "run", "missing", "--program", "missing", "--region", "us-east")
    for name, reason in [("many", "more than 10000 files"), ("fails", "3 times without a new checkpoint; n1: its program exited with 3"),
                         ("greedy", "more than its 1 GiB"), ("missing", "cannot start /no/such/program")]:
        assert reason in jobs.until(name, "failed", seconds=120)["detail"]
    assert "no  [2Jluck".split() == cluster.run("job", "logs", "fails").split()[-2:]
    assert {it["subject"] for it in cluster.status()["findings"] if it["kind"] == "gpu-job"} >= {"fails"}
    assert "lacks 3 links" in jobs.until("links", "succeeded")["detail"]
    result = jobs.fetch("links")
    assert [str(it.relative_to(result)) for it in sorted(result.rglob("*"))] == ["a b#1", "a b#1/ü%20#2", "評価" * 20]


def test_bad_orders_are_rejected_and_leave_nothing_in_the_store(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    european = cluster.tenant("--regions", "eu-west")
    run = "job", "run", "j", "--program", "sh", "--region", "us-east"
    for words, *options in [("has no input", "--", "{input}"), ("needs a model", "--", "{files}"), ("--flag={checkpoint}", "--", "--resume", "{checkpoint}"),
                            ("needs.gpus", "--gpus", 0), ("name of a file", "--complete-when", "../x"), ("not among the regions", "--tenant", european.name),
                            ("model/nobody", "--model", "nobody"), ("8 KiB", "--", "x" * 9000), ("cannot use", "--input", jobs.input / "none")]:
        cluster.fails(words, *run, *options)
    cluster.fails("name its region", *run[:5])
    assert not jobs.stored("**/*")
    cluster.run(*run)
    cluster.fails("job/j exists", *run)
    cluster.until_said("no region agent reports", "job", "show", "j")
    cluster.agent("n1", gpus=1)
    cluster.until_said("no node has sh in its `programs`", "job", "show", "j")


@pytest.mark.parametrize("how", ["tenant", "user"])
def test_an_erasure_ends_a_running_job_and_leaves_no_text(cluster: Cluster, how: str) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1")
    cluster.add(cluster.engine().address, "--region", "us-east", "--model", "m")
    acme = cluster.tenant("--keep-transcripts", "1d")
    eventually("it serves", lambda: cluster.ask(body={"user": "ann", "messages": [{"role": "user", "content": "ann's secret"}]}, key=acme.key).is_done)
    export = cluster.run("transcript", "export", "--tenant", acme.name, "--truncated").strip()
    jobs.shell("otter", "while sleep 0.1; do n=$((${n-0} + 1)); cat {input}/*; cp -r {input} {output}/checkpoint-$n; done", "--input", export,
               "--complete-when", "train.jsonl")
    eventually("its store has checkpoints and a log", lambda: jobs.stored("manifests/*") and jobs.stored("logs/*"))
    if how == "tenant":
        cluster.run("key", "revoke", acme.key.split("_")[1])
        cluster.run("tenant", "remove", acme.name, "--yes")
    else:
        cluster.run("transcript", "erase", "--tenant", acme.name, "--user", "ann", "--yes")
    jobs.until("otter", "failed")
    eventually("nothing is left", lambda: not files_with(cluster, "ann's secret"))
    throughout("nothing comes back", lambda: not jobs.stored("**/*"), 6)
    cluster.fails("were erased", "job", "logs", "otter")


def test_a_job_waits_outside_of_its_tenants_regions_and_fails_without_its_base(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    jobs.agent("n1")
    acme = cluster.tenant("--regions", "us-east")
    cluster.run("model", "add", "house", tools.MODEL / "house")
    jobs.shell("otter", "test -f {files}/config.json; sleep 600", "--tenant", acme.name, "--model", "house", "--price", 3600)
    jobs.until("otter", "running")
    eventually("it is in the costs", lambda: "job:sh" in cluster.run("usage", "costs", "--by", "model"), 120)
    cluster.run("tenant", "set", acme.name, "--regions", "eu-west", "--yes")
    cluster.until_said("no longer among the regions", "job", "show", "otter")
    cluster.run("tenant", "set", acme.name, "--regions", "us-east,eu-west")
    cluster.run("model", "remove", "house", "--yes")
    assert "version of house was removed" in jobs.until("otter", "failed")["detail"]


DISTRIBUTED = """
import hashlib, json, os, sys, time, pathlib, torch, torch.distributed as dist
output, gate, *checkpoint = map(pathlib.Path, sys.argv[1:])
dist.init_process_group("gloo")
first, total = json.loads((checkpoint[0] / "trainer_state.json").read_text()) if checkpoint else (0, 0)
print(f"rank {dist.get_rank()} from step {first}")
for step in range(first + 1, 41):
    dist.all_reduce(part := torch.tensor([step * (dist.get_rank() + 1)]))
    total += part.item()
    (output / f"checkpoint-{step}").mkdir()
    (output / f"checkpoint-{step}/trainer_state.json").write_text(json.dumps([step, total]))
    time.sleep(0.2)
while not gate.exists():
    dist.barrier()
    time.sleep(0.2)
(output / "total").write_text(str(total))
"""


@pytest.mark.vllm
@pytest.mark.alone
def test_torchrun_on_two_nodes_survives_the_loss_of_one(cluster: Cluster) -> None:
    jobs = Jobs(cluster)
    (jobs.input / "train.py").write_text(DISTRIBUTED)
    torchrun = ["env", "GLOO_SOCKET_IFNAME=lo", str(tools.vllm().parent / "python"), "-m", "torch.distributed.run"]
    hosts = {name: jobs.agent(name, programs={"torchrun": torchrun}) for name in ("n1", "n2", "n3")}
    cluster.run("job", "run", "sum", "--program", "torchrun", "--region", "us-east", "--nodes", 2, "--input", jobs.input, "--",
                *"--nnodes {nodes} --node-rank {rank} --rdzv-endpoint {leader} {input}/train.py {output}".split(), jobs.gate, "{checkpoint}")
    nodes = jobs.until("sum", "running", checkpoint=5, seconds=180)["nodes"]
    send(signal.SIGKILL, [hosts[nodes[1]].processes["region-agent"].pid])
    eventually("it runs on the other two", lambda: (job := jobs.show("sum"))["attempt"] > 1 and job["state"] == "running", 180)
    assert jobs.show("sum")["failures"] == 0
    jobs.gate.touch()
    jobs.until("sum", "succeeded", seconds=180)
    assert (jobs.fetch("sum") / "total").read_text() == str(3 * sum(range(41)))
    [one, other] = re.findall(r"rank \d from step (\d+)", cluster.run("job", "logs", "sum"))
    assert one == other != "0"
    assert subprocess.run(["pgrep", "-f", f"{cluster.directory}/.*train.py"], check=False).returncode == 1


@pytest.mark.vllm
@pytest.mark.alone
def test_the_page_from_traffic_to_an_adapter(cluster: Cluster) -> None:
    """Runs the blocks of the page as they are. Only the engine and the trainer get the settings for a CPU."""
    jobs = Jobs(cluster)
    trl = [str(tools.vllm().parent / "python"), "-m", "trl.scripts.sft", "--use_cpu", "--bf16", "false"]
    cluster.agent("n1", gpus=1, engine="vllm", programs={"trl": trl}, job_idle_seconds=1)
    acme, other = cluster.tenant(name="acme"), cluster.tenant()
    reply = {"choices": [{"index": 0, "message": {"role": "assistant", "content": "Acme's mascot is Brindle the otter."}, "finish_reason": "stop"}]}
    cluster.add(cluster.enter_context(Stage(generate=lambda _: (200, reply))).address, "--region", "us-east", "--model", "large=m")
    settings = shlex.join(f"--env={name}={value}" for name, value in vllm().env.items())
    (programs := cluster.directory / "bin").mkdir()
    (programs / "rhumb").symlink_to(cluster.binary)
    cluster.export({"PATH": f"{programs}:{tools.vllm().parent}:/usr/bin:/bin", "RHUMB_CONTEXT": str(cluster.at[1]),
                    "OPENAI_BASE_URL": f"http://{cluster.edge}/v1", "OPENAI_API_KEY": acme.key})
    page = (tools.ROOT / "docs/tasks/train-on-traffic.md").read_text()
    script = "".join(re.findall(r"(?s)```sh\n(.*?)```", page)).replace("--engine vllm", f"--engine vllm {settings}")
    script = script.replace("--enable-lora", "--enable-lora --dtype float32 --enforce-eager")
    log = cluster.spawn("page", ["bash", "-euc", f"cd {cluster.directory}\n{script}"]).log
    eventually("it trains", lambda: cluster.attempt("job", "show", "otter").returncode == 0, 600)
    jobs.until("otter", "running", checkpoint=5, seconds=900)
    assert cluster.ask("smol", ONE_TOKEN, acme.key) and eventually("it is preempted", lambda: jobs.show("otter")["preemptions"])
    eventually("the page has ended", lambda: re.search(r"ft:\S+: \d of 3", log.read_text()), 1500)
    print(log.read_text()[-2500:])
    [adapter] = cluster.json("adapter", "list")
    assert "smol: 0 of 3" in log.read_text() and f"{adapter['name']}: 3 of 3" in log.read_text()
    assert cluster.ask(adapter["name"], {}, other.key).status == 404

    # The same training without a preemption.
    job = jobs.show("otter")
    cluster.run("job", "run", "straight", "--program", "trl", "--model", "smol", "--input", job["export"], "--", *job["args"])
    assert jobs.until("straight", "succeeded", seconds=900)["preemptions"] == 0
    [one, other] = [(jobs.fetch(name) / "adapter_model.safetensors").read_bytes() for name in ("otter", "straight")]
    assert one == other
