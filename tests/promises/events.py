"""The columns of the second table: what can happen to a cluster, and what must then be true of the things in it."""

import subprocess
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from harness import eventually, free_port

from .server import ModelServer
from .table import Cell, Table, concurrently, fault_or_exception
from .things import CHEAP, COPIES, COSTLY, EMBEDDER, HELD, Item, Thing
from .world import KEPT_SECONDS, SHARING, World, files_with, new_text

Items = dict[Thing, Item]
# How long a cell may take to hold. One that is listed as failing gets only the time that the manual promises.
WITHIN_SECONDS = 60


class Scene:
    """A cluster for one event."""

    def __init__(self, world: World, things: list[Thing], table: Table) -> None:
        self.world = world
        self.cluster = world.cluster
        self.home = world.cluster.hosts["c1"]
        self.things = things
        self.table = table
        world.deploy_base("us-east", gpus_for_jobs=4)
        world.deploy_search(EMBEDDER, "us-east")
        models = [CHEAP, COSTLY, HELD, EMBEDDER]
        self.cluster.apply({"model": [{"name": model} for model in models], "node": [world.node(f"us-east/{model}") for model in models]})
        for model, price in (CHEAP, 1), (COSTLY, 10**6):
            self.cluster.run("model", "price", model, "--input", price, "--output", price)
        world.until_serving(*(f"us-east/{model}" for model in models))

    def add_each_resource(self) -> None:
        """Adds the kinds that the scene has none of yet."""
        cluster = self.cluster
        for model in "split", "rolled":
            for version in "v1", "v2":
                server = cluster.enter_context(ModelServer([]))
                cluster.add(server.address, "--region", "us-east", "--model", f"{model}=m", "--version", version)
        cluster.run("model", "set", "split", "--aliases", "divided", "--default-max-tokens", 20, "--largest-max-tokens", 50)
        cluster.run("split", "set", "split", "v2=10")
        cluster.apply({"model": [{"name": SHARING}]})
        self.world.deploy_sharing("us-east")
        cluster.run("rollout", "start", "rolled", "v2")
        cluster.run("rollout", "abort", "rolled")
        # The leader notes that it cannot reach this CA.
        domain = {"name": "api.example.com", "acme": {"directory": f"https://127.0.0.1:{free_port()}/directory"}}
        cluster.apply({"guard": [{"name": "unused", "patterns": ["x"]}], "drain": [{"scope": "eu-west"}], "domain": [domain]})
        cluster.run("dnssec", "enable")
        certificate = cluster.directory / "certificate.pem"
        key = cluster.directory / "key.pem"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=own",
                        "-addext", "subjectAltName=DNS:own.example.net", "-addext", "basicConstraints=critical,CA:FALSE",
                        "-out", certificate, "-keyout", key], capture_output=True, check=True)
        cluster.run("tls", "add", certificate, "--key", key)
        cluster.run("job", "run", "waiting", "--program", "missing", "--region", "us-east")
        cluster.run("freeze", "--for", "1h")
        cluster.run("store", "erase", "gone.1", "--yes")
        cluster.run("store", "adopt", "all.1")
        # No edge can tell that this store is empty.
        (cluster.directory / "unreadable").touch()
        cluster.apply({"region": [{"name": "spare", "latitude_e6": 0, "longitude_e6": 0, "store": f"file://{cluster.directory}/unreadable"}]})
        cluster.run("region", "set", "spare", "--store", "none")

    def tried(self, check: str) -> list[Thing]:
        return [thing for thing in self.things if check not in thing.exempt]

    def tenant(self, name: str, *checks: str) -> Items:
        """Creates a tenant that may store what these checks apply to."""
        self.world.create([self.world.tenant(name)])
        caller = self.world.caller(name)
        items = {thing: Item(self.world, caller) for check in checks for thing in self.tried(check)}
        concurrently(lambda thing: thing.allow(items[thing]), items)
        self.world.until_edges_follow()
        return items

    def put(self, items: Items, without_voters: bool = False) -> Items:
        def put(thing: Thing) -> None:
            items[thing].handle = thing.put(items[thing])

        concurrently(put, [thing for thing in items if thing.is_put_without_voters == without_voters])
        return items

    def begin_event(self) -> None:
        """From now on, nothing can be fetched from the issuer again."""
        self.world.issuer.instead = lambda exchange: exchange.send(503)

    def let_jobs_end(self) -> None:
        for model in HELD, EMBEDDER:
            self.world.servers[f"us-east/{model}"].released.set()
        self.world.end_of_jobs.touch()

    def remove_tenant(self, name: str, items: Items = {}) -> None:
        """What should block the removal is only erased if it does. Otherwise it stays, and its cell fails."""
        cluster = self.cluster
        for rule in self.world.resources("issuer")["issuer/corp"].get("rules", []):
            if rule["has"].endswith(name):
                cluster.run("issuer", "disallow", "corp", f"groups={rule['has']}")
        blockers: dict[str, list[Callable[[], None]]] = {"key": [partial(self.revoke_keys, name)]}
        for thing, item in items.items():
            if thing.blocks_removal_as:
                blockers.setdefault(thing.blocks_removal_as, []).append(partial(thing.erase, item))
            else:
                thing.erase(item)
        while (removal := cluster.attempt("tenant", "delete", name, "--yes")).returncode:
            named = [kind for kind in blockers if f" {kind}/" in removal.stderr]
            assert named, removal.stderr
            for erase in blockers.pop(named[0]):
                erase()

    def revoke_keys(self, tenant: str) -> None:
        for key in self.world.resources("key").values():
            if key["tenant"] == tenant:
                self.cluster.run("key", "revoke", key["id"])

    def until_swept(self) -> None:
        """Returns when an edge has erased whatever it takes for due, which it has once a sweep has found the hidden file of a new tenant."""
        name = f"canary{next(self.cluster.numbers)}"
        self.world.create([self.world.tenant(name)])
        caller = self.world.caller(name)
        text = new_text("canary")
        eventually("the canary has a file", lambda: caller.upload(text).error is None)
        self.cluster.apply({"policy": [{"name": name}]})
        eventually("a sweep has found it", lambda: f" {name}." in self.cluster.attempt("store", "list", "--json").stdout.replace('"', " "))

    def judge(self, check: str, items: Items, find_fault: Callable[[Thing, Item], str | None], promised_seconds: float = 2) -> None:
        def judge(thing: Thing) -> None:
            cell = Cell(thing.name, check)
            look = partial(find_fault, thing, items[thing])
            if thing.is_read_once:
                self.table.note(cell, fault_or_exception(look))
                return
            end = time.monotonic() + (promised_seconds if cell in self.table.listed else WITHIN_SECONDS)
            while fault_or_exception(look) and time.monotonic() < end:
                time.sleep(0.5)
            self.table.judge(cell, look)

        concurrently(judge, self.tried(check), 16)


def is_kept(thing: Thing, item: Item) -> str | None:
    return None if thing.is_there(item) else "its owner does not get it"


def is_found(thing: Thing, item: Item) -> str | None:
    return None if thing.is_found(item) else "its owner does not get it"


def is_hidden(thing: Thing, item: Item) -> str | None:
    return "it is still served" if thing.is_found(item) else None


def is_on_a_disk(thing: Thing, item: Item) -> str | None:
    """A copy of its text in another thing does not count."""
    found = files_with(item.text, item.world.files(*item.world.stores.values()))
    return None if any(COPIES.intersection(file.split("/")) == {thing.directory} - {None} for file in found) else "it was erased"


def is_erased(thing: Thing, item: Item) -> str | None:
    found = files_with(item.text, item.world.files())
    return f"its text is in {found[0]}" if found else is_hidden(thing, item)


def restart(scene: Scene) -> None:
    """Every process is killed. The voter comes back last."""
    scene.add_each_resource()
    items = scene.put(scene.tenant("acme", "restart: without voters", "restart: of everything"))
    agent = scene.world.agent
    assert agent
    scene.begin_event()
    until_saved(scene, items)
    scene.home.kill("control-plane")
    scene.put(items, without_voters=True)
    scene.home.kill("edge")
    agent.kill()
    scene.let_jobs_end()
    scene.home.start("edge")
    agent.start("region-agent")
    eventually("the edge serves", lambda: scene.cluster.ask(CHEAP, {}).is_done)
    scene.judge("restart: without voters", items, is_kept)
    scene.home.start("control-plane")
    scene.world.until_edges_follow()
    until_credit_is_issued(scene)
    scene.judge("restart: of everything", items, is_kept)


def restore(scene: Scene) -> None:
    """The voter is lost, and restored from a backup."""
    cluster = scene.cluster
    backup = cluster.directory / "backup.age"
    passphrase = cluster.directory / "passphrase"
    passphrase.write_text(new_text("passphrase"))
    scene.add_each_resource()
    older = scene.put(scene.tenant("older", "restore: older tenant"))
    cluster.run("backup", "--to", backup, "--passphrase-file", passphrase)
    newer = scene.put(scene.tenant("newer", "restore: newer tenant"))
    scene.begin_event()
    scene.home.kill("control-plane")
    scene.put(older, without_voters=True)
    cluster.run("restore", backup, "--passphrase-file", passphrase, "--here", "--yes", "--root", scene.home.root)
    scene.home.start("control-plane")
    eventually("the restore is confirmed", lambda: cluster.attempt("cluster", "confirm-restore").returncode == 0)
    scene.until_swept()
    until_credit_is_issued(scene)
    scene.let_jobs_end()
    scene.judge("restore: older tenant", older, is_kept)
    scene.judge("restore: newer tenant", newer, is_on_a_disk)


def erasure(scene: Scene) -> None:
    """One tenant is removed, and its name used again. The policy of another loses its lines about storage for a while."""
    world = scene.world
    removed = scene.tenant("removed", "erasure: of the tenant")
    mistaken = scene.tenant("mistaken", "erasure: only on order")
    scene.put(removed)
    scene.put(mistaken)
    scene.begin_event()
    policy = world.resources("policy")["policy/mistaken"]
    scene.cluster.apply({"policy": [{"name": "mistaken"}]})
    scene.remove_tenant("removed", removed)
    world.create([world.tenant("removed", policy={"transcripts": {"keep_seconds": KEPT_SECONDS}})])
    heir = world.caller("removed")
    scene.until_swept()
    scene.cluster.apply({"policy": [policy]})
    world.until_edges_follow()
    scene.let_jobs_end()
    scene.judge("erasure: of the tenant", {thing: replace(item, caller=heir) for thing, item in removed.items()}, is_erased)
    scene.judge("erasure: only on order", mistaken, is_kept)


def changed_store(scene: Scene) -> None:
    """The region gets another store. Later, one of two tenants is removed."""
    world = scene.world
    kept = scene.tenant("kept", "changed store: kept")
    removed = scene.tenant("removed", "changed store: erased later")
    scene.put(kept)
    scene.put(removed)
    scene.begin_event()
    world.stores["new"] = scene.cluster.directory / "store-new"
    scene.cluster.run("region", "set", "us-east", "--store", f"file://{world.stores['new']}")
    world.until_edges_follow()
    scene.let_jobs_end()
    scene.judge("changed store: kept", kept, is_kept)
    scene.remove_tenant("removed", removed)
    scene.until_swept()
    scene.judge("changed store: erased later", removed, is_erased)


def narrowed_regions(scene: Scene) -> None:
    """A tenant loses the region that has its things. Another region serves its model."""
    world = scene.world
    items = scene.put(scene.tenant("acme", "narrowed regions"))
    scene.cluster.apply({"node": [world.node(f"eu-west/{CHEAP}")]})
    # Without an edge in the tenant's regions, no command would look for its transcripts.
    world.add_edge("e2", "eu-west")
    world.until_serving(f"eu-west/{CHEAP}")
    scene.begin_event()
    scene.cluster.run("tenant", "set", "acme", "--regions", "eu-west", "--yes")
    world.until_edges_follow()
    scene.let_jobs_end()
    scene.until_swept()
    scene.judge("narrowed regions", items, is_hidden)


def new_edge(scene: Scene) -> None:
    """An edge starts with an empty disk, as after a scale-out. Later it is lost with its disk."""
    world = scene.world
    earlier = scene.put(scene.tenant("earlier", "new edge: reads"))
    later = scene.tenant("later", "new edge: is lost")
    # A change that is not about tenants, as the planner makes them all day. The new edge begins after it.
    scene.cluster.run("freeze", "--for", "1h")
    # Commands use the first edge by name.
    host = world.add_edge("a2", "us-east")
    old, new = world.edges
    eventually("the new edge serves", lambda: replace(next(iter(later.values())).caller, edge=new).chat(CHEAP, new_text("ready")).error is None)
    there = scene.put(at_edge(later, new))
    scene.judge("new edge: reads", at_edge(earlier, new), is_found)
    host.kill()
    scene.let_jobs_end()
    scene.judge("new edge: is lost", at_edge(there, old), is_kept, promised_seconds=20)


def until_saved(scene: Scene, items: Items) -> None:
    """An edge saves changes about a second after it has got them."""
    marker = new_text("saved")
    scene.cluster.apply({"tenant": [{"name": marker}], "model": [{"name": marker}]})
    data = scene.home.root / "var/lib/rhumb/edge/data"
    for part in "tenants", "routing":
        eventually(f"the edge has saved its {part}", lambda: any(marker.encode() in file.read_bytes() for file in data.glob(f"{part}/good-*.picture")))
    for thing, item in items.items():
        eventually(f"the edge has saved the {thing.name}", lambda: thing.is_saved(item, data))


def at_edge(items: Items, edge: str) -> Items:
    return {thing: replace(item, caller=replace(item.caller, edge=edge)) for thing, item in items.items()}


def until_credit_is_issued(scene: Scene) -> None:
    """Returns when limits are enforced by a voter again. A new leader issues nothing in its first second."""
    key = scene.world.caller("all")
    scene.cluster.run("key", "set", key.key_id, "--budget-per-month", 1000)
    scene.world.until_edges_follow()
    # An edge that has not found its voter yet lets one request pass, but no second one.
    eventually("a budget is usable", lambda: all(key.chat(COSTLY, new_text("question")).error is None for _ in range(2)))


EVENTS = [restart, restore, erasure, changed_store, narrowed_regions, new_edge]
