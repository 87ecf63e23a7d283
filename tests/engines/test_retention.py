"""Stored data survives what operators change, and goes when they order it."""

import itertools
import json
import random
import shutil
import subprocess
from argparse import Namespace

import pytest
from harness import Cluster, Sandbox, eventually, throughout, tools
from harness.batches import Batches, customer, line, tokens


def stores(rhumb):
    def listed():
        done = rhumb.attempt("store", "list", "--json")
        return done.returncode == 0 and json.loads(done.stdout)

    return eventually("voters have heard the edges", listed)


def hidden(rhumb):
    return [one for store in stores(rhumb)["stores"] for one in store["hidden"]]


def said(rhumb, *command):
    done = rhumb.attempt(*command)
    assert done.returncode == 0, done.stderr
    return done.stderr


def content(api, file):
    return api.send("GET", f"files/{file}/content")[1]


@pytest.mark.short
def test_hidden_data_comes_back_within_its_grace_period_and_goes_after_it(sandbox: Sandbox) -> None:
    tenant = sandbox.tenant("--keep-files", "30d", name="acme")
    api = Batches(sandbox.edge, tenant.key)
    file = api.upload(b"a secret")["id"]
    lacking = sandbox.file({"policy": [{"name": "acme"}]})
    assert "hides the files and batches of the tenants of policy acme" in said(sandbox, "apply", "-f", lacking, "--yes")
    eventually("it is shown as hidden", lambda: [one["items"] for one in hidden(sandbox)] == [1])
    assert api.call("GET", f"files/{file}") == "files_not_allowed"
    sandbox.run("region", "set", "us-east", "--grace", "2s")
    throughout("a shorter period is only for later changes", lambda: sandbox.files_with("a secret"), 4)
    sandbox.run("tenant", "set", "acme", "--keep-files", "30d")
    eventually("it is back", lambda: content(api, file) == b"a secret" and not hidden(sandbox))
    sandbox.run("region", "set", "us-east", "--grace", "0")
    sandbox.run("apply", "-f", lacking, "--yes")
    eventually("it is erased", lambda: not sandbox.files_with("a secret"))


@pytest.mark.short
def test_the_data_of_a_pruned_tenant_is_a_finding_until_it_is_adopted_or_erased(sandbox: Sandbox) -> None:
    files = {}
    for name in "adopted", "erased", "restored":
        key = sandbox.tenant("--keep-files", "30d", name=name).key
        files[name] = Batches(sandbox.edge, key).upload(f"secret of {name}".encode())["id"]
        sandbox.run("key", "revoke", key.split("_")[1])
    tenants = sandbox.json("get", "tenant")
    others = sandbox.file({"tenant": [one["resource"] for one in tenants if one["resource"]["name"] not in files]})
    assert "hides the files and batches of tenant erased" in said(sandbox, "apply", "-f", others, "--prune", "--expect-shrink", "--yes")
    owners = eventually("all three are unknown", lambda: len(found := hidden(sandbox)) == 3 and {one["owner"].split(".")[0]: one["owner"] for one in found})
    assert {it["subject"] for it in sandbox.status()["findings"] if it["kind"] == "unknown-owner"} == set(owners.values())

    def new_client(name):
        api = Batches(sandbox.edge, sandbox.json("key", "create", "--tenant", name)["key"])
        eventually("the key works", lambda: api.send("GET", "files")[0] == 200)
        return api

    sandbox.apply({"tenant": [{"name": "adopted", "policy": "adopted"}]})
    api = new_client("adopted")
    later = api.upload(b"later")["id"]
    assert api.call("GET", f"files/{files['adopted']}") == "not_found", "a name alone gives nobody another's data"
    for command in ("adopt", owners["adopted"][:-1]), ("erase", owners["adopted"][1:], "--yes"):
        sandbox.fails(f"did you mean {owners['adopted']}?", "store", *command)
    sandbox.run("store", "adopt", owners["adopted"])
    eventually("it has both", lambda: [one["id"] for one in api.call("GET", "files")["data"]] == [later, files["adopted"]])
    sandbox.run("apply", "-f", sandbox.file({"tenant": [{"name": "restored", "policy": "restored"}]}), "--restore", "--yes")
    assert content(new_client("restored"), files["restored"]) == b"secret of restored"

    sandbox.fails("has adopted", "store", "erase", owners["adopted"], "--yes")
    sandbox.run("store", "erase", owners["erased"], "--yes")
    sandbox.run("tenant", "set", "adopted", "--keep-files", "0", "--yes")
    eventually("both have ended", lambda: all(one["ended_unix_ms"] for one in stores(sandbox)["erasures"]) and not hidden(sandbox))
    assert [name for name in files if sandbox.files_with(f"secret of {name}")] == ["restored"]


def test_a_former_store_is_known_until_it_is_empty_and_one_that_is_gone_can_be_forgotten(sandbox: Sandbox) -> None:
    api = Batches(sandbox.edge, sandbox.tenant("--keep-files", "30d").key)
    files = {}
    for name in "a", "b", "a", "c":
        assert "stay in" in said(sandbox, "region", "set", "us-east", "--store", f"file://{sandbox.directory}/{name}")
        files[api.upload(name.encode())["id"]] = name.encode()
    assert {one["id"]: content(api, one["id"]) for one in api.call("GET", "files")["data"]} == files
    assert "stay in" not in said(sandbox, "region", "set", "us-east", "--store", f"file://{sandbox.directory}/./c")
    sandbox.fails("is the current store", "store", "forget", "us-east", f"file://{sandbox.directory}/c", "--yes")
    shutil.copytree(sandbox.directory / "a", sandbox.directory / "c", dirs_exist_ok=True)
    for file in [file for file, text in files.items() if text == b"a"]:
        assert api.call("DELETE", f"files/{file}")["deleted"] and api.call("GET", f"files/{file}") == "not_found"

    def known():
        return sorted(store["url"].rsplit("/", 1)[1] for store in stores(sandbox)["stores"] if store["url"])

    eventually("the empty one is forgotten", lambda: known() == ["b", "c"], 120)
    shutil.rmtree(gone := sandbox.directory / "b")
    eventually("it does not count as empty", lambda: any("is missing" in (store["problem"] or "") for store in stores(sandbox)["stores"]), 60)
    gone.write_text("no directory")
    assert len(api.call("GET", "files")["data"]) == 1
    sandbox.run("store", "forget", "us-east", f"file://{gone}", "--yes")
    eventually("its edge no longer reports it", lambda: known() == ["c"])


def test_a_batch_whose_store_is_copied_runs_once(sandbox: Sandbox) -> None:
    sandbox.offer({"m": [sandbox.engine(step=0.02, slots=4).address]})
    sandbox.run("region", "set", "us-east", "--store", f"file://{sandbox.directory}/a")
    tenant, api = customer(sandbox)
    batch = api.create(map(line, range(200)))
    eventually("it has stored results", lambda: api.completed(batch))
    # Files come and go meanwhile.
    subprocess.run(["cp", "--recursive", "a", "b"], cwd=sandbox.directory, check=False)
    sandbox.run("region", "set", "us-east", "--store", f"file://{sandbox.directory}/b")
    results = api.results(ended := api.until(batch))
    assert len(results) == 200 and api.call("GET", "batches")["data"] == [ended]
    eventually("the ledger equals the output", lambda: sandbox.billed(tenant) == tokens(results))
    throughout("no edge takes the copy over", lambda: sandbox.billed(tenant) == tokens(results), 16)


def test_whatever_operators_do_by_mistake_can_be_undone(cluster: Cluster, options: Namespace) -> None:
    """Draws changes, restores, wrong clocks and kills. Each is undone after the edge has swept its stores."""
    print(f"--seed {options.seed}")
    dice = random.Random(options.seed)
    host = cluster.hosts["c1"]
    numbers = itertools.count()
    clients: dict[str, Batches] = {}
    kept: dict[str, dict[str, bytes]] = {}
    erased: list[bytes] = []
    passphrase = cluster.directory / "passphrase"
    passphrase.write_text("only for this case, and long enough")

    def add_tenant(name):
        clients[name] = Batches(cluster.edge, cluster.tenant("--keep-files", "2h", name=name).key)
        kept.setdefault(name, {})

    def upload(name):
        text = f"secret-{next(numbers)}-".encode()
        file = eventually("it uploads", lambda: isinstance(file := clients[name].upload(text), dict) and file)
        kept[name][file["id"]] = text

    def on_disk(text):
        return [path for path in cluster.directory.rglob("data") if path.is_file() and text in path.read_bytes()]

    def until_swept():
        """A tenant whose data is hidden shows that a sweep has seen all changes so far."""
        add_tenant(name := f"canary{next(numbers)}")
        upload(name)
        erased.extend(kept.pop(name).values())
        cluster.apply({"policy": [{"name": name}]})
        eventually("it is hidden", lambda: any(one["owner"].startswith(f"{name}.") for one in hidden(cluster)))
        cluster.run("store", "erase", name, "--yes")
        eventually("it is erased", lambda: not on_disk(erased[-1]))

    def change_policy(name):
        cluster.apply({"policy": [{"name": name} | dice.choice([{}, {"keep_files_seconds": 7200, "regions": ["eu-west"]}])]})
        if dice.random() < 0.5:
            kill(name)
        until_swept()
        cluster.apply({"policy": [{"name": name, "keep_files_seconds": 7200}]})

    def change_store(_):
        cluster.run("region", "set", "us-east", "--store", dice.choice(["none", *(f"file://{cluster.directory}/store-{it}" for it in "ab")]))

    def kill(_):
        role = dice.choice(["edge", "control-plane"])
        host.kill(role)
        host.start(role)
        eventually("it serves", lambda: cluster.attempt("store", "list").returncode == 0)

    def set_clock_ahead(_):
        host.kill("edge")
        cluster.env = tools.shifted_clock("+5h")
        host.start("edge")
        cluster.env = {}
        # Files are kept for two hours, and an edge sweeps as soon as it has its voter.
        until_swept()
        host.kill("edge")
        host.start("edge")

    def restore(_):
        backup = cluster.directory / f"backup-{next(numbers)}.age"
        cluster.run("backup", "--to", backup, "--passphrase-file", passphrase)
        add_tenant(name := f"newer{next(numbers)}")
        upload(name)
        host.kill("control-plane")
        cluster.run("restore", backup, "--passphrase-file", passphrase, "--here", "--yes", "--root", host.root)
        host.start("control-plane")
        eventually("the review names it", lambda: f"tenant {name}," in cluster.attempt("cluster", "confirm-restore", "--dry-run").stderr)
        cluster.run("cluster", "confirm-restore")
        owner = eventually("it is unknown", lambda: next((one["owner"] for one in hidden(cluster) if one["is_unknown"]), None))
        add_tenant(name)
        cluster.run("store", "adopt", owner)
        eventually("it is known", lambda: not any(one["is_unknown"] for one in hidden(cluster)))

    def order_erasure(name):
        cluster.run("tenant", "set", name, "--keep-files", "0", "--yes")
        cluster.run("tenant", "set", name, "--keep-files", "2h")
        erased.extend(kept[name].values())
        kept[name] = {}

    def delete(name):
        file = dice.choice(sorted(kept[name]))
        assert clients[name].call("DELETE", f"files/{file}")["deleted"]
        erased.append(kept[name].pop(file))

    def is_as_promised():
        lists = {name: clients[name].call("GET", "files") for name in kept}
        read = {name: {one["id"]: content(clients[name], one["id"]) for one in listed["data"]} for name, listed in lists.items() if "data" in listed}
        return read == kept and not any(map(on_disk, erased))

    add_tenant("first")
    add_tenant("second")
    events = [change_policy, change_store, kill, set_clock_ahead, restore, order_erasure, delete] * 2
    for event in dice.sample(events, len(events)):
        name = dice.choice(sorted(kept))
        print(event.__name__, name)
        upload(name)
        event(name)
        eventually("all that was kept can be read, and all that was erased is on no disk", is_as_promised)
