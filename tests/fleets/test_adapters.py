"""Adapters: each response comes from the one that was asked for, and only its tenant gets any."""

import json
import random
import re
import shlex
import shutil
import signal
import statistics
import subprocess
import threading
import time
import zlib
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import Cluster, ask, eventually, get, imitation, request, tools
from harness.engines import COMMANDS, control, vllm
from harness.lora import SGLANG_FLAGS, write_adapter
from harness.processes import send
from harness.seaweedfs import CREDENTIALS, SeaweedFS
from harness.web import metric
from harness.weights import NAME, Hub

LORA = ["--enable-lora", "--max-loras", "8", "--settings", '{"step": 0.003}']
BODY = {"prompt": "What is Rhumb?", "max_tokens": 40, "stream_options": {"include_usage": True}}


def save(cluster, name, weights="adapter_model.safetensors", **config):
    (directory := cluster.directory / "adapters" / name).mkdir(parents=True)
    (directory / "adapter_config.json").write_text(json.dumps({"peft_type": "LORA", "r": 8} | config))
    (directory / weights).write_bytes(b"\2\0\0\0\0\0\0\0{}" + random.Random(name).randbytes(2000))
    return directory


def expected(directory=None):
    """What the imitation says with this adapter."""
    adapter = zlib.crc32((directory / "adapter_model.safetensors").read_bytes()) if directory else 0
    prompt = list(f"{zlib.crc32(BODY['prompt'].encode()):08x}".encode())
    return "".join(text for _, text, _ in imitation.steps(prompt, {"temperature": 0, "adapter": adapter}, imitation.Settings(), BODY["max_tokens"]))


def text(cluster, model, key, **options):
    response = cluster.ask(model, BODY, key, **options)
    assert response.is_done and not response.error and {it["model"] for it in response.chunks} == {model}, response
    return response.joined()["text"]


def serve(cluster, replicas=1, args=LORA, **regions):
    hosts = [cluster.agent(f"n-{region}", region) for region in ("us-east", *regions)]
    for region in "us-east", "eu-west":
        cluster.run("region", "set", region, "--store", f"file://{cluster.directory}/{region}")
    cluster.deploy({"min": replicas, "max": replicas + 1}, {"args": args, "slots": 8}, {"us-east": {}} | regions)
    eventually("the base serves", lambda: sum(it["serving"] for plan in cluster.json("plan", "explain") for it in plan["regions"]) == replicas and cluster.ask().is_done)
    return hosts


def add(cluster, tenant, source, *options, name="otter"):
    return cluster.json("adapter", "add", name, source, "--base", "m", "--tenant", tenant.name, *options)


def refusal(cluster, tenant, source, *options):
    done = cluster.attempt("adapter", "add", "bad", source, "--base", "m", "--tenant", tenant.name, *options)
    assert done.returncode, done.stdout
    return done.stderr


def models(cluster, key):
    with request(cluster.edge, "/v1/models", key=key) as response:
        return [it["id"] for it in json.load(response)["data"]]


def loaded(host):
    """The adapters in each of its engines."""
    lists = {name: json.loads(get(it["addr"], "/v1/models")[1])["data"] for name, it in host.servers().items() if it["state"] == "serving"}
    return {name: [it["id"] for it in entries if it.get("parent")] for name, entries in lists.items()}


@pytest.mark.short
def test_an_adapter_serves_only_its_tenant_from_its_regions_at_its_price(cluster: Cluster) -> None:
    near, far = serve(cluster, 2, **{"eu-west": {"min": 1, "max": 1}})
    acme, other = cluster.tenant("--regions", "eu-west", name="acme"), cluster.tenant()
    added = add(cluster, acme, otter := save(cluster, "otter"))
    name = added["name"]
    assert re.fullmatch(r"ft:m:acme:otter:[0-9a-f]{8}", name) and added["location"].startswith(f"file://{cluster.directory}/eu-west/")
    assert add(cluster, acme, otter)["revision"] == added["revision"] and "already has these files" in refusal(cluster, acme, otter)
    cluster.run("model", "price", name, "--input", "0", "--output", "1000000")
    assert (text(cluster, name, acme.key), text(cluster, "m", acme.key)) == (expected(otter), expected()) and expected(otter) != expected()
    [[served_as]] = loaded(far).values()
    assert not any(loaded(near).values()) and not [*(cluster.hosts["c1"].root / "var").rglob("*.safetensors")]
    assert (models(cluster, acme.key), models(cluster, other.key)) == ([name, "m"], ["m"])
    assert [cluster.ask(it, BODY, key).status for it, key in [(name, other.key), (served_as, other.key), (served_as, acme.key)]] == [404] * 3
    whole = {"model": "m", "temperature": 0, "prompt": BODY["prompt"], "max_tokens": BODY["max_tokens"]}
    with request(cluster.edge, "/v1/completions", whole, {"rhumb-adapter": added["version"]}, acme.key) as response:
        assert json.load(response)["choices"][0]["text"] == expected()

    def costs():
        return cluster.attempt("usage", "--tenant", "acme").returncode == 0 and {
            it["model"]: float(it["cost"]) for it in cluster.json("usage", "--tenant", "acme", "--by", "model")["by"]}

    eventually("its usage is its own", lambda: costs() == {name: 40, "m": 0})
    assert [it["name"] for it in cluster.json("adapter", "list", "--tenant", "acme")] == [name] and not cluster.json("adapter", "list", "--base", "x")
    assert "private to: acme" in cluster.run("model", "show", name) and "only tenant/acme" in cluster.attempt("model", "publish", name).stderr
    explain = "route", "explain", "--model", name, "--from", "us-east"
    assert cluster.json(*explain)["choice"]["node"].startswith("eu-west/") and "is private" in cluster.attempt(*explain, "--tenant", other.name).stderr
    assert not cluster.attempt("adapter", "list").stderr
    for old, new in ("eu-west", "us-east"), ("us-east", "eu-west"):
        assert cluster.json("tenant", "set", "acme", "--regions", new)["stranded"]["adapters"] == [{"name": name, "tenant": "acme", "region": old}]
        assert text(cluster, name, acme.key) == expected(otter) and not [*(cluster.directory / old).rglob("adapter_*")]
    (policy := cluster.directory / "policy.toml").write_text("[[policy]]\nname = 'acme'\nregions = ['us-east']\n")
    assert f"moved the files of {name}" in cluster.attempt("apply", "-f", policy, "--yes").stderr
    unmounted = (cluster.directory / "us-east/rhumb-adapters").rename(cluster.directory / "unmounted")
    for command in ("tenant", "set", "acme", "--regions", "eu-west"), ("adapter", "list"):
        assert f"the files of {name} stay in us-east" in cluster.attempt(*command).stderr
    unmounted.rename(cluster.directory / "us-east/rhumb-adapters")
    assert [cluster.json("adapter", "move") for _ in range(2)] == [[name], []]
    assert "is not an adapter" in cluster.attempt("adapter", "remove", "m", "--yes").stderr
    cluster.run("adapter", "remove", name, "--yes")
    assert cluster.ask(name, BODY, acme.key).status == 404 and not [*cluster.directory.glob("??-??st/**/adapter_*")]
    eventually("its engine has unloaded it", lambda: not any(loaded(far).values()))
    cluster.run("model", "restrict", "m", "--tenants", "acme")
    explained = [cluster.attempt("route", "explain", "--model", "m", "--from", "us-east", "--tenant", it.name) for it in (acme, other)]
    assert ["is private" in it.stderr for it in explained] == [False, True]


def test_an_adapter_that_cannot_work_is_refused_and_its_base_keeps_its_weights(cluster: Cluster) -> None:
    (base := cluster.directory / "Smol").mkdir()
    serve(cluster, args=[str(base), *LORA])
    acme = cluster.tenant()
    for source, words in [(save(cluster, "pickle", "adapter_model.bin"), "pickle"), (base, "has no adapter_config.json"),
                          (save(cluster, "rank", rank_pattern={"q_proj": 64}), "raise --max-lora-rank"), (save(cluster, "ia3", peft_type="IA3"), "IA3"),
                          (save(cluster, "head", modules_to_save=["lm_head"]), "modules_to_save"),
                          (foreign := save(cluster, "foreign", base_model_name_or_path="org/Smol-Instruct"), "--trust-base")]:
        assert words in refusal(cluster, acme, source)
    assert not [*(cluster.directory / "us-east").rglob("adapter_*")]
    (torn := save(cluster, "torn") / "adapter_model.safetensors").write_bytes(b"version https://git-lfs.github.com/spec/v1\n")
    (marked := save(cluster, "marked") / "adapter_config.json").write_text('{"r": 8}', "utf-8-sig")
    assert "Git LFS" in refusal(cluster, acme, torn.parent) and "byte order mark" in refusal(cluster, acme, marked.parent)
    torn.write_bytes(b"\2\0\0\0\0\0\0\0{ and then it breaks off")
    assert "cut off" in refusal(cluster, acme, torn.parent)
    # Only the engine rejects this one.
    torn.write_bytes(b"\3\0\0\0\0\0\0\0{ }")
    names = [add(cluster, acme, it, "--trust-base", "--in-place", name=it.name)["name"] for it in (torn.parent, foreign, save(cluster, "changed"))]
    (cluster.directory / "adapters/changed/adapter_model.safetensors").write_bytes((foreign / "adapter_model.safetensors").read_bytes())
    assert [cluster.ask(name, BODY, acme.key).error for name in [names[0], names[2]] * 4] == ["adapter_unusable", "upstream_failed"] * 4
    assert (text(cluster, names[1], acme.key), text(cluster, "m", acme.key)) == (expected(foreign), expected())

    for args in [str(cluster.directory), *LORA], [str(base)]:
        assert "would orphan the adapters ft:m:" in cluster.attempt("deployment", "apply", "--model", "m", "--yes", "--", *args).stderr
    assert cluster.attempt("deployment", "remove", "m", "--yes").returncode and cluster.attempt("tenant", "delete", acme.name, "--yes").returncode
    cluster.run("deployment", "apply", "--model", "m", "--yes", "--", base, *LORA, "--max-model-len", 999)
    eventually("the replica is replaced", lambda: text(cluster, names[1], acme.key) == expected(foreign) and [
        it["is_outdated"] for it in cluster.region()["replicas"]] == [False])


def test_an_adapter_of_a_hub_wakes_its_base_and_follows_a_rollout(new_cluster: Cluster) -> None:
    hub = new_cluster.enter_context(Hub(otter := save(new_cluster, "otter")))
    new_cluster.export(hub.env)
    cluster = new_cluster.start()
    cluster.agent("n1")
    (base := cluster.directory / "base").mkdir()
    (base / "config.json").write_text("{}")
    for version, weights, more in ("v1", "1", []), ("v2", "1", ["--max-model-len", 999]), ("v3", "3", []):
        (base / "model.safetensors").write_text(weights)
        cluster.run("model", "add", "m", base, "--name", version, "--engine", "vllm", "--", *LORA, *more)
    cluster.run("deployment", "apply", "--model", "m", "--version", "v1", "--regions", "us-east", "--max", 2, "--yes")
    name = add(cluster, acme := cluster.tenant(), NAME)["name"]
    cluster.until(standby=1, serving=0)
    assert text(cluster, name, acme.key) == expected(otter)
    assert "has other weights" in cluster.attempt("rollout", "start", "m", "v3").stderr
    cluster.run("split", "set", "m", "v2=99")
    eventually("the new version serves it", lambda: text(cluster, name, acme.key) == expected(otter) and [
        it for it in cluster.json("plan", "explain") if it.get("version_name") == "v2" and it["regions"][0]["serving"]])
    assert text(cluster, name, acme.key) == expected(otter)


@pytest.mark.isolated(needs=[tools.seaweedfs])
def test_a_directory_reaches_agents_through_the_bucket_of_a_region(new_cluster: Cluster) -> None:
    store = SeaweedFS(new_cluster)
    new_cluster.export(CREDENTIALS | {"AWS_ENDPOINT": f"http://{store.address}", "AWS_ALLOW_HTTP": "true"})
    serve(cluster := new_cluster.start())
    cluster.run("region", "set", "us-east", "--store", "s3://files/a/prefix?region=us-east-1")
    acme, otter = cluster.tenant(name="acme"), save(cluster, "otter")
    added, wanted = add(cluster, acme, otter), expected(otter)
    shutil.rmtree(otter)
    assert added["location"].startswith("s3://files/a/prefix/rhumb-adapters/acme/") and text(cluster, added["name"], acme.key) == wanted
    for region, count in ("eu-west", 0), ("us-east", 2):
        cluster.run("tenant", "set", "acme", "--regions", region)
        assert store.listing().count("adapter_") == count
    cluster.run("adapter", "remove", added["name"], "--yes")
    assert "adapter_" not in store.listing()


def test_many_adapters_never_get_mixed_up_while_engines_are_killed(cluster: Cluster, options: Namespace) -> None:
    print(f"--seed {options.seed}")
    [host], acme, dice = serve(cluster, 3), cluster.tenant(), random.Random(options.seed)
    directories = [save(cluster, f"a{number}") for number in range(options.streams)]
    with ThreadPoolExecutor(4) as pool:
        texts = dict(pool.map(lambda it: (add(cluster, acme, it, name=it.name)["name"], expected(it)), directories))
    assert len(set(texts.values())) > 0.9 * len(texts)
    waits = []
    for name in texts:
        began, times = time.monotonic(), []
        assert text(cluster, name, acme.key, on_chunk=lambda: times.append(time.monotonic())) == texts[name]
        waits.append(times[0] - began)
    assert sorted(map(len, loaded(host).values())) == [8] * 3
    done = threading.Event()

    def client(seed):
        names, count = random.Random(seed), 0
        while not done.is_set():
            assert text(cluster, name := names.choice([*texts]), acme.key) == texts[name]
            count += 1
        return count

    with ThreadPoolExecutor(8) as pool:
        clients = [pool.submit(client, dice.random()) for _ in range(8)]
        try:
            for _ in range(max(options.kills, 2)):
                busy = eventually("all have work", lambda: (it := [*host.servers().values()]) and all(one["running"] for one in it) and it)
                send(signal.SIGKILL, [(victim := dice.choice(busy))["pid"]])
                eventually("it is back", lambda: host.servers().get(victim["name"], {}).get("pid") != victim["pid"] and all(loaded(host).values()) and len(loaded(host)) >= 3)
        finally:
            done.set()
    count, edge = sum(it.result() for it in clients), f"{cluster.hosts['c1'].address}:9101"
    assert metric(edge, "rhumb_edge_resumes_total")
    print(f"{len(texts)} adapters, {count} streams, {metric(edge, 'rhumb_edge_resumes_total'):.0f} resumes; first token of a first request: "
          f"median {statistics.median(waits) * 1000:.0f} ms, most {max(waits) * 1000:.0f} ms")


@pytest.mark.parametrize("part, words", [("reasoning", 1), ("tool_calls", 1), ("reasoning", 8000)])
def test_a_sampled_turn_of_an_adapter_continues_with_that_adapter(cluster: Cluster, part: str, words: int) -> None:
    settings = {"step": 0.03, "has_parsers": True, "derenders": True, "prefill": 0, "context": 1 << 16}
    [host] = serve(cluster, 2, [*LORA[:3], "--settings", json.dumps(settings)])
    acme = cluster.tenant()
    name = add(cluster, acme, save(cluster, "otter"))["name"]
    # This samples, so it is not replayed, and yet each set of weights has one response.
    turn = {"messages": [{"role": "user", "content": "north " * words}], "temperature": 1e-9, "max_tokens": 200,
            "tools": [{"type": "function", "function": {"name": "note"}}], "stream_options": {"include_usage": True}}
    for server in host.servers().values():
        eventually("the edge knows how it continues", lambda: json.loads(get(server["addr"], "/probed")[1]))
    undisturbed = cluster.ask(name, turn, acme.key).joined()
    assert undisturbed != cluster.ask("m", turn, acme.key).joined()
    for server in host.servers().values():
        control(server["addr"])
    survivors = []

    def kill_once(chunk):
        if not survivors and any(choice["delta"].get(part) for choice in chunk["choices"]):
            for server in host.servers().values():
                if control(server["addr"]):
                    send(signal.SIGKILL, [server["pid"]])
                else:
                    survivors.append(server["addr"])

    response = cluster.ask(name, turn, acme.key, on_data=kill_once)
    assert (response.resumed, response.joined()) == ("exact", undisturbed)
    assert {chunk["model"] for chunk in response.chunks} == {name}
    [continuation] = control(*survivors)
    assert ("kv_transfer_params" if part == "reasoning" else "prompt") in continuation


def test_an_adapter_stays_on_few_replicas_until_they_are_busy(cluster: Cluster) -> None:
    [host], acme = serve(cluster, 4, [*LORA[:3], "--settings", '{"step": 0.02}']), cluster.tenant()
    name = add(cluster, acme, save(cluster, "otter"))["name"]

    def holders(clients, requests):
        with ThreadPoolExecutor(clients) as pool:
            assert all(pool.map(lambda number: cluster.ask(name, {"prompt": f"{number}", "max_tokens": 2 * clients}, acme.key).is_done, range(requests)))
        return sum(map(bool, loaded(host).values()))

    assert holders(1, 30) <= 2 and holders(30, 90) >= 4


@pytest.mark.engines("sglang-imitation", "sglang", short="sglang-imitation")
def test_an_agent_loads_evicts_and_unloads_the_adapters_of_sglang(cluster: Cluster, kind: str) -> None:
    host = cluster.agent("n1", engine=kind)
    command = COMMANDS[kind]()
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    cluster.deploy({"min": 1, "max": 1}, {"kind": "sglang", "args": [*map(str, command.args), *SGLANG_FLAGS], "env": command.env, "slots": 8})
    acme, other = cluster.tenant(), cluster.tenant()
    cluster.until(seconds=600, serving=1)
    eventually("the base serves", lambda: cluster.ask("m", BODY).is_done)
    [(replica, server)] = host.servers().items()
    texts = {"m": ask(server["addr"], BODY).joined()["text"]}
    for animal in "otter", "heron", "seal":
        name = add(cluster, acme, write_adapter(cluster.directory / animal), name=animal)["name"]
        texts[name] = text(cluster, name, acme.key)
    assert len(set(texts.values())) == 4, texts
    assert {name: text(cluster, name, acme.key) for name in texts} == texts
    held = loaded(host)[replica]
    assert len(held) == 2 and texts[name] in [ask(server["addr"], BODY | {"model": f"m:{it}"}).joined()["text"] for it in held]
    assert [cluster.ask(it, BODY, other.key).status for it in (name, held[0], f"m:{held[0]}")] == [404] * 3
    with request(server["addr"], "/unload_lora_adapter", {"lora_name": held[0]}) as response:
        assert response.status == 401, "only the agent has the admin key"
    for name in texts.keys() - {"m"}:
        cluster.run("adapter", "remove", name, "--yes")
    eventually("its engine has unloaded them", lambda: loaded(host) == {replica: []})


@pytest.mark.vllm
@pytest.mark.alone
def test_the_page_on_training_teaches_a_fact_that_only_its_tenant_hears(cluster: Cluster) -> None:
    """Runs the blocks of the page as they are. Only the engine gets the settings for a CPU."""
    cluster.agent("n1", engine="vllm")
    cluster.run("region", "set", "us-east", "--store", f"file://{cluster.directory}/store")
    acme, other = cluster.tenant(name="acme"), cluster.tenant()
    blocks = re.findall(r"(?s)```sh\n(.*?)```", (tools.ROOT / "docs/tasks/fine-tune.md").read_text())
    settings = shlex.join(f"--env={name}={value}" for name, value in vllm().env.items())
    script = "".join(it for it in blocks if "pip install" not in it).replace("--gpus 1", "").replace("--engine vllm", f"--engine vllm {settings}")
    script = script.replace("--enable-lora", "--enable-lora --dtype float32 --enforce-eager")
    env = {"PATH": f"{tools.vllm().parent}:{cluster.binary.parent}:/usr/bin:/bin", "RHUMB_CONTEXT": str(cluster.at[1]),
           "OPENAI_BASE_URL": f"http://{cluster.edge}/v1", "OPENAI_API_KEY": acme.key}
    (programs := cluster.directory / "bin").mkdir()
    (programs / "rhumb").symlink_to(cluster.binary)
    cluster.export(env | {"PATH": f"{programs}:{env['PATH']}"})
    done = subprocess.run(["bash", "-euc", script], cwd=cluster.directory, capture_output=True, text=True, check=False)
    print(done.stdout[-1500:])
    [adapter] = cluster.json("adapter", "list") or pytest.fail(done.stderr[-3000:])
    assert done.returncode == 0 and f"smol: 0 of 3\n{adapter['name']}: 3 of 3" in done.stdout, done.stderr[-3000:]
    assert cluster.ask(adapter["name"], {}, other.key).status == 404


def test_a_move_between_two_names_of_one_store_keeps_the_files(cluster: Cluster) -> None:
    serve(cluster)
    acme = cluster.tenant("--regions", "eu-west")
    name = add(cluster, acme, otter := save(cluster, "otter"))["name"]
    (alias := cluster.directory / "alias").symlink_to("eu-west")
    cluster.run("region", "set", "us-east", "--store", f"file://{alias}")
    cluster.run("tenant", "set", acme.name, "--regions", "us-east")
    assert "/alias/" in cluster.run("adapter", "list") and text(cluster, name, acme.key) == expected(otter)
