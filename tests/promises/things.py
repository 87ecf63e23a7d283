"""The rows of the second table: each kind of thing that Rhumb stores.

Every check of `events.py` runs on a thing, unless its `exempt` says why not.
"""

import json
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from harness import eventually
from harness.batches import CHAT

from .client import Caller, body_for
from .server import REPLY, SLOW, ModelServer
from .table import because
from .world import SHELL, World, new_text, walk

# The models, which all run in us-east. A token of `COSTLY` costs 1, and one of `CHEAP` a millionth of that.
CHEAP = "cheap"
COSTLY = "costly"
# It has a server of its own, since that seems to hang.
HELD = "held"
# The same for every tenant's embedder.
EMBEDDER = "embedder"

RESTARTS = ["restart: without voters", "restart: of everything"]
RESTORES = ["restore: older tenant", "restore: newer tenant"]
ERASURES = ["erasure: of the tenant", "erasure: only on order"]
STORE_CHANGES = ["changed store: kept", "changed store: erased later"]
NARROWED = "narrowed regions"
NEW_EDGES = ["new edge: reads", "new edge: is lost"]

IN_NO_STORE = because("it is in no store", "restore: newer tenant", "changed store: erased later")
HAS_NO_TEXT = because("it has no prompts or responses, and residency is about those", NARROWED)
NEEDS_VOTERS = because("only voters can show it", "restart: without voters")
# The directories of a store that have copies of texts which are stored elsewhere too.
COPIES = {"transcripts", "exports", "gpu_jobs"}


@dataclass
class Item:
    """One stored thing of one tenant."""

    world: World
    caller: Caller
    # A text that it contains.
    text: str = field(default_factory=lambda: new_text("stored"))
    # What `put` has returned.
    handle: Any = None


class Thing:
    # The checks that do not apply, each with the reason.
    exempt: dict[str, str] = {}
    # True if it exists only while an edge reaches no voter.
    is_put_without_voters = False
    # True if reading it changes it, so that only the first read counts.
    is_read_once = False
    # The kind of resource that `tenant delete` names when it is rejected because of this thing.
    blocks_removal_as: str | None = None
    # Its directory in a store, if that is among `COPIES`.
    directory: str | None = None

    def __init__(self, name: str) -> None:
        self.name = name

    def allow(self, item: Item) -> None:
        """Makes the changes of the intent that it needs. They come first, because any change of a tenant empties its cache."""

    def put(self, item: Item) -> Any:
        raise NotImplementedError

    def is_there(self, item: Item) -> bool:
        """Whether its owner gets it from the edge of `item.caller`."""
        raise NotImplementedError

    def is_found(self, item: Item) -> bool:
        """Like `is_there`, but a job need not have ended."""
        return self.is_there(item)

    def is_saved(self, item: Item, data: Path) -> bool:
        """False while the edge has yet to write it to this data directory, apart from the intent."""
        return True

    def erase(self, item: Item) -> None:
        """What the manual tells an operator to do besides removing the tenant, or else what `tenant delete` asks for."""


class File(Thing):
    def put(self, item: Item) -> str:
        return str(item.caller.upload(item.text).json()["id"])

    def is_there(self, item: Item) -> bool:
        return item.caller.send("GET", f"/v1/files/{item.handle}/content").body == item.text


class Job(Thing):
    """A batch or a background response. One that is running gets its response from the server after the event."""

    def __init__(self, name: str, is_batch: bool, is_running: bool = False) -> None:
        super().__init__(name)
        self.is_batch = is_batch
        self.is_running = is_running

    def put(self, item: Item) -> str:
        caller = item.caller
        model = HELD if self.is_running else CHEAP
        text = f"{item.text} {SLOW}" if self.is_running else item.text
        created = caller.create_batch(caller.upload_line(model, text)) if self.is_batch else caller.respond(model, text, background=True)
        job = str(created.json()["id"])
        if self.is_running:
            eventually("it runs", lambda: any(item.text.encode() in body for body in item.world.received["us-east"]))
        else:
            caller.ended_job(job)
        return job

    def is_there(self, item: Item) -> bool:
        return REPLY in item.caller.job(item.handle).body

    def is_found(self, item: Item) -> bool:
        return item.caller.job(item.handle).error is None if self.is_running else self.is_there(item)


class VectorStore(Thing):
    def put(self, item: Item) -> str:
        caller = item.caller
        path = caller.create_vector_store()
        caller.send("POST", f"{path}/files", {"file_id": caller.upload_document(item.text)}).json()
        caller.indexed(path)
        return path

    def is_there(self, item: Item) -> bool:
        return item.text in item.caller.send("POST", f"{item.handle}/search", {"query": new_text("question")}).body


class Indexing(VectorStore):
    """A file batch whose file gets its vectors after the event."""

    def put(self, item: Item) -> str:
        caller = item.caller
        path = caller.create_vector_store()
        caller.send("POST", f"{path}/file_batches", {"file_ids": [caller.upload_document(f"{item.text} {SLOW}")]}).json()
        eventually("it runs", lambda: any(item.text.encode() in body for body in item.world.received["us-east"]))
        return path

    def is_found(self, item: Item) -> bool:
        return item.caller.send("GET", item.handle).error is None


class Transcript(Thing):
    """Only an export shows it. Its tenant's other chats are kept too, so their rows also find what an erasure leaves here."""

    exempt = NEEDS_VOTERS
    directory = "transcripts"

    def allow(self, item: Item) -> None:
        with item.world.apply_lock:
            item.world.cluster.run("tenant", "set", item.caller.tenant, "--keep-transcripts", "1d", "--yes")

    def put(self, item: Item) -> Any:
        """An edge that is killed loses what it has not written, so this has it written."""
        item.caller.chat(CHEAP, item.text).json()
        eventually("it is kept", lambda: self.is_there(item))

    def is_there(self, item: Item) -> bool:
        export = self.export(item)
        if not export:
            return False
        has_text = self.has_text(item, export)
        item.world.cluster.run("transcript", "remove", export, "--yes")
        return has_text

    def export(self, item: Item) -> str | None:
        with item.world.export_slots:
            return unless_gone(item, ["no store has transcripts", "keeps no transcripts", f"tenant/{item.caller.tenant}: not found"], "transcript", "export", "--tenant", item.caller.tenant)

    def has_text(self, item: Item, export: str) -> bool:
        copy = item.world.operators_directory() / "chats.jsonl"
        if unless_gone(item, ["does not exist"], "transcript", "download", export, "--local-copy", copy) is None:
            return False
        return any(item.text in chat and REPLY in chat for chat in copy.read_text().splitlines())


class Export(Transcript):
    directory = "exports"

    def put(self, item: Item) -> str:
        item.caller.chat(CHEAP, item.text).json()
        return eventually("it is exported", lambda: (export := self.export(item)) and self.has_text(item, export) and export)

    def is_there(self, item: Item) -> bool:
        return self.has_text(item, item.handle)


class GpuJob(Thing):
    """A job that has copied its input to its log and to its result."""

    exempt = NEEDS_VOTERS
    directory = "gpu_jobs"

    def put(self, item: Item) -> str:
        data = item.world.operators_directory()
        (data / "data").write_text(item.text)
        item.handle = self.run(item, data, "cat {input}/* | tee {output}/result")
        eventually("it has succeeded", lambda: self.is_there(item))
        return str(item.handle)

    def is_there(self, item: Item) -> bool:
        return self.is_in_files(item) and self.is_in_log(item)

    def is_found(self, item: Item) -> bool:
        return self.is_in_files(item) or self.is_in_files(item, "--checkpoint") or self.is_in_log(item)

    def run(self, item: Item, data: object, script: str) -> str:
        name = new_text("job")
        item.world.cluster.run("job", "run", name, "--program", SHELL, "--tenant", item.caller.tenant, "--region", "us-east", "--input", data, "--", script)
        return name

    def is_in_files(self, item: Item, *options: str) -> bool:
        copy = item.world.operators_directory()
        unless_gone(item, ["were erased", "has no result", "has no checkpoint"], "job", "fetch", item.handle, copy, *options)
        return any(item.text in file.read_text() for file in walk(copy))

    def is_in_log(self, item: Item) -> bool:
        return item.text in (unless_gone(item, ["were erased"], "job", "logs", item.handle) or "")


class RunningGpuJob(GpuJob):
    """A job on an export that has a checkpoint, and files at its agent. It writes its result after the event."""

    exports = Export("its input")

    def allow(self, item: Item) -> None:
        self.exports.allow(item)

    def put(self, item: Item) -> str:
        script = f"""mkdir -p {{output}}/checkpoint-1
            cp {{input}}/* {{output}}/checkpoint-1
            echo 1 >{{output}}/checkpoint-1/trainer_state.json
            until [ -e {item.world.end_of_jobs} ]; do sleep 0.5; done
            cat {{input}}/* | tee {{output}}/result"""
        item.handle = self.run(item, self.exports.put(item), script)
        eventually("it has a checkpoint", lambda: self.is_in_files(item, "--checkpoint"))
        return str(item.handle)


class StoredResponse(Thing):
    exempt = IN_NO_STORE | because("it is only in the memory of its edge and of voters", *RESTARTS)

    def put(self, item: Item) -> str:
        return str(item.caller.respond(CHEAP, item.text).json()["id"])

    def is_there(self, item: Item) -> bool:
        question = new_text("next")
        item.caller.respond(CHEAP, question, previous_response_id=item.handle, store=False)
        bodies = [body for region in item.world.received.values() for body in region]
        return any(item.text.encode() in body and question.encode() in body for body in bodies)


class CacheEntry(Thing):
    exempt = IN_NO_STORE | because("an edge has its own cache in memory, and may lose any entry", *RESTARTS, *NEW_EDGES,
                                   "restore: older tenant", "erasure: only on order")
    is_read_once = True

    def put(self, item: Item) -> None:
        item.caller.chat(CHEAP, item.text).json()

    def is_there(self, item: Item) -> bool:
        return item.caller.chat(CHEAP, item.text).is_cache_hit


class Adapter(Thing):
    blocks_removal_as = "version"

    def allow(self, item: Item) -> None:
        item.handle = item.world.add_adapter(item.caller.tenant, item.text)

    def put(self, item: Item) -> str:
        eventually("the adapter serves", lambda: self.is_there(item))
        return str(item.handle)

    def is_there(self, item: Item) -> bool:
        return REPLY in item.caller.chat(item.handle, new_text("question")).body

    def erase(self, item: Item) -> None:
        item.world.cluster.run("adapter", "remove", item.handle, "--yes")


class Key(Thing):
    exempt = IN_NO_STORE | HAS_NO_TEXT

    def allow(self, item: Item) -> None:
        item.handle = item.world.caller(item.caller.tenant).credential

    def put(self, item: Item) -> str:
        eventually("the key works", lambda: self.is_there(item))
        return str(item.handle)

    def is_there(self, item: Item) -> bool:
        return replace(item.caller, credential=item.handle).send("GET", "/v1/models").error is None


class RotatedKey(Thing):
    """Three secrets of one key: the first has ended, and the second is in its overlap."""

    exempt = Key.exempt

    def allow(self, item: Item) -> None:
        first = item.world.caller(item.caller.tenant)
        item.handle = [first, item.world.rotated(first), item.world.rotated(first)]

    def put(self, item: Item) -> Any:
        eventually("the key is rotated", lambda: self.is_there(item))
        return item.handle

    def is_there(self, item: Item) -> bool:
        return self.errors(item) == ["invalid_api_key", None, None]

    def is_found(self, item: Item) -> bool:
        return None in self.errors(item)

    def errors(self, item: Item) -> list[str | None]:
        return [replace(caller, edge=item.caller.edge).send("GET", "/v1/models").error for caller in item.handle]


class OfVoters(Thing):
    """What only voters show about a tenant. It exists once `allow` has returned."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | NEEDS_VOTERS

    def put(self, item: Item) -> None:
        eventually(f"there is a {self.name}", lambda: self.is_there(item))


class Reservation(OfVoters):
    """A placement that only its tenant may use."""

    blocks_removal_as = "deployment"

    def model(self, item: Item) -> str:
        return f"{self.name.replace(' ', '-')}-{item.caller.tenant}"

    def fields(self, item: Item) -> dict[str, Any]:
        return {"placements": [{"region": "eu-west", "tenants": [item.caller.tenant]}]}

    def allow(self, item: Item) -> None:
        model = self.model(item)
        deployment = {"model": model, "engine": {"kind": "vllm", "args": ["weights"]}, "scaling": {"min": 0, "max": 1}} | self.fields(item)
        item.world.apply({"model": [{"name": model}], "deployment": [deployment]})

    def is_there(self, item: Item) -> bool:
        own = [it for kind in ("deployment", "pool") for name, it in item.world.resources(kind).items() if f"/{self.model(item)}" in name]
        return any(f'"{item.caller.tenant}"' in json.dumps(resource) for resource in own)

    def erase(self, item: Item) -> None:
        item.world.cluster.run("deployment", "remove", self.model(item), "--yes")


class ReservedKind(Reservation):
    """The same on a named kind of hardware."""

    def fields(self, item: Item) -> dict[str, Any]:
        return {"hardware": [{"name": "spot"}], "placements": [{"region": "eu-west", "hardware": "spot", "tenants": [item.caller.tenant]}]}


class ReservedCapacity(Reservation):
    """Concurrent requests that a deployment keeps for its tenant."""

    def fields(self, item: Item) -> dict[str, Any]:
        return {"placements": [{"region": "eu-west"}], "reservations": [{"tenant": item.caller.tenant, "requests": 1}]}


class ReservationRecord(ReservedCapacity):
    """For how long the ledger says that it had those. The reservation has ended, so a lost record does not come back."""

    blocks_removal_as = None

    def allow(self, item: Item) -> None:
        super().allow(item)
        eventually("it is counted", lambda: self.seconds(item))
        item.world.cluster.run("deployment", "set", self.model(item), "--reserve", f"{item.caller.tenant}=0", "--yes")

    def put(self, item: Item) -> int:
        return self.seconds(item)

    def is_there(self, item: Item) -> bool:
        return bool(self.seconds(item) >= item.handle > 0)

    def is_found(self, item: Item) -> bool:
        return self.seconds(item) > 0

    def seconds(self, item: Item) -> int:
        records = item.world.cluster.json("usage", "--tenant", item.caller.tenant).get("reservations", [])
        return sum(record["reserved_seconds"] for record in records if record["model"] == self.model(item))

    def erase(self, item: Item) -> None:
        item.world.cluster.run("usage", "erase", "--tenant", item.caller.tenant, "--yes")


class Pin(OfVoters):
    """The version that a tenant gets."""

    blocks_removal_as = "split"

    def allow(self, item: Item) -> None:
        cluster = item.world.cluster
        model = f"pinned-{item.caller.tenant}"
        server = cluster.enter_context(ModelServer([]))
        cluster.add(server.address, "--region", "us-east", "--model", f"{model}=m", "--version", "v1")
        cluster.run("split", "pin", model, item.caller.tenant, "v1")

    def is_there(self, item: Item) -> bool:
        return any(item.caller.tenant in split.get("pins", {}) for split in item.world.resources("split").values())

    def erase(self, item: Item) -> None:
        item.world.cluster.run("split", "unpin", f"pinned-{item.caller.tenant}", item.caller.tenant)


class ApiToken(OfVoters):
    """A token of the admin API that is limited to the tenant."""

    exempt = OfVoters.exempt | because("a restore voids all tokens, since it may have lost a revocation", "restore: older tenant")

    def allow(self, item: Item) -> None:
        tenant = item.caller.tenant
        item.world.cluster.run("api-token", "create", tenant, "--level", "operator", "--scope", "keys", "--tenant", tenant)

    def is_there(self, item: Item) -> bool:
        return any(token["tenants"] == [item.caller.tenant] for token in item.world.cluster.json("api-token", "list"))


class AuditEntry(OfVoters):
    """That a key of the tenant was created."""

    exempt = OfVoters.exempt | because("it records what operators did, and has no values", "erasure: of the tenant")

    def is_there(self, item: Item) -> bool:
        return item.caller.key_id in item.world.cluster.run("audit", "export")


class IssuerKeys(Thing):
    """The issuer is down from the event on."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | because("each edge fetches them for itself", *NEW_EDGES) | because(
        "they are public, and belong to no tenant", "erasure: of the tenant")

    def allow(self, item: Item) -> None:
        item.world.allow_tokens(item.caller)
        item.caller = item.world.signed_in(item.caller, "ann")

    def put(self, item: Item) -> None:
        eventually("tokens are accepted", lambda: self.is_there(item))

    def is_there(self, item: Item) -> bool:
        return item.caller.send("GET", "/v1/models").error is None


class SubjectLimit(Thing):
    """What a subject has used of its daily tokens."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | because("every edge counts alone, and in memory", *RESTARTS, *NEW_EDGES) | because(
        "it goes with its key", "erasure: of the tenant")

    def allow(self, item: Item) -> None:
        key = item.world.caller(item.caller.tenant)
        item.world.allow_tokens(key, "--tokens-per-day", 100, group=f"limited-{key.tenant}")
        item.caller = item.world.signed_in(key, "ann", group=f"limited-{key.tenant}")

    def put(self, item: Item) -> None:
        eventually("its token is accepted", lambda: item.caller.chat(CHEAP, item.text).error is None)
        eventually("its tokens are used up", lambda: self.is_there(item))

    def is_there(self, item: Item) -> bool:
        return item.caller.chat(CHEAP, new_text("question")).error == "rate_limit_exceeded"


class Budget(Thing):
    """What is left of the budget of a key, which has spent 10."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | because("spent limits stay spent", "erasure: of the tenant")

    def __init__(self, name: str, is_spent: bool, extra: int = 0) -> None:
        super().__init__(name)
        self.extra = extra
        self.is_spent = is_spent
        # One request that passes shows that a spent budget was forgotten. One that gets 429 may only have found its voter busy.
        self.is_read_once = is_spent

    def allow(self, item: Item) -> None:
        world = item.world
        item.caller = world.caller(item.caller.tenant)
        eventually("the key works", lambda: item.caller.chat(COSTLY, item.text).error is None)
        eventually("it is billed", lambda: requests_in_ledger(world, item.caller.key_id) == 1)
        budget = 5 if self.is_spent or self.extra else 10_000
        extra = ["--extra-budget", self.extra] if self.extra else []
        world.cluster.run("key", "set", item.caller.key_id, "--budget-per-month", budget, *extra)

    def put(self, item: Item) -> None:
        eventually("the budget applies", lambda: self.is_there(item))
        if self.is_spent:
            eventually("its voter has said so", lambda: item.caller.chat(CHEAP, new_text("question")).error == "insufficient_quota")

    def is_saved(self, item: Item, data: Path) -> bool:
        return item.caller.key_id in (data / "quota-drawn").read_text() or not self.is_spent

    def is_there(self, item: Item) -> bool:
        # A budget that has become a rate limit lets the first request pass.
        errors = {item.caller.chat(CHEAP if self.is_spent else COSTLY, new_text("question")).error for _ in range(5)}
        return errors <= {"insufficient_quota", "rate_limit_exceeded"} if self.is_spent else errors == {None}


class Ledger(Thing):
    exempt = IN_NO_STORE | HAS_NO_TEXT | NEEDS_VOTERS

    def allow(self, item: Item) -> None:
        item.caller = item.world.caller(item.caller.tenant)

    def put(self, item: Item) -> str:
        item.caller.chat(CHEAP, item.text).json()
        eventually("it is billed", lambda: requests_in_ledger(item.world, item.caller.key_id))
        return item.caller.key_id

    def is_there(self, item: Item) -> bool:
        return requests_in_ledger(item.world, item.handle) == 1

    def erase(self, item: Item) -> None:
        item.world.cluster.run("usage", "erase", "--tenant", item.caller.tenant, "--yes")


class UserUsage(Ledger):
    """The row of a request's `user`, which the ledger keeps apart from the bill."""

    def put(self, item: Item) -> None:
        item.caller.send("POST", CHAT, {"model": CHEAP, "user": item.text} | body_for(CHAT, new_text("question"))).json()
        eventually("it is counted", lambda: self.is_there(item))

    def is_there(self, item: Item) -> bool:
        return bool(item.world.cluster.json("usage", "--tenant", item.caller.tenant, "--user", item.text)["requests"] == 1)


class UsageLog(Ledger):
    """A record that waits on the disk of its edge."""

    exempt = Ledger.exempt | because("records wait only while the edge reaches no voter, and this event needs one",
                                     *ERASURES, *STORE_CHANGES, *NEW_EDGES)
    is_put_without_voters = True

    def put(self, item: Item) -> str:
        item.caller.chat(CHEAP, item.text).json()
        return item.caller.key_id


class Decision(Thing):
    """What `rhumb request explain` shows."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | because("it is only in the memory of its edge", *RESTARTS, "new edge: is lost") | because(
        "it has no prompts or responses, and only operators read it", "erasure: of the tenant")

    def put(self, item: Item) -> str:
        return item.caller.chat(CHEAP, item.text).ids[0]

    def is_there(self, item: Item) -> bool:
        return f"us-east/{CHEAP}" in item.world.cluster.attempt("request", "explain", item.handle).stdout


class History(Thing):
    """The requests that `rhumb history` has counted."""

    exempt = IN_NO_STORE | HAS_NO_TEXT | because("a voter that is killed loses its last 25 s, which is all that there is here", *RESTARTS) | because(
        "backups leave it out", "restore: older tenant") | because("it sums by model and region, and has no tenants", "erasure: of the tenant")

    def put(self, item: Item) -> int:
        return eventually("the history has requests", lambda: self.requests(item))

    def is_there(self, item: Item) -> bool:
        return bool(self.requests(item) >= item.handle)

    def requests(self, item: Item) -> int:
        return sum(group["total"]["requests"] for group in item.world.cluster.json("history")["series"]["groups"])


class Resource(Thing):
    """All resources of one kind. `events.py` creates at least one of each.

    What one of them says about a tenant, or keeps outside of the log, needs a row of its own.
    """

    exempt = NEEDS_VOTERS | because("resources that are newer than the backup are gone", "restore: newer tenant") | because(
        "it is in the log of the voters, and only a write that names it changes it", *ERASURES, *STORE_CHANGES, NARROWED, *NEW_EDGES)

    def __init__(self, kind: str) -> None:
        super().__init__(f"resource {kind}")
        self.kind = kind

    def put(self, item: Item) -> dict[str, Any]:
        return eventually(f"there is a {self.kind}", lambda: self.read(item))

    def is_there(self, item: Item) -> bool:
        now = self.read(item)
        # The leader goes on writing these.
        if self.kind in ("pool", "frontend", "acme", "erasure"):
            return item.handle.keys() <= now.keys()
        if self.kind == "job":
            return all(name in now and order_of(now[name]) == order_of(job) for name, job in item.handle.items())
        return all(now.get(name) == resource for name, resource in item.handle.items())

    def read(self, item: Item) -> dict[str, Any]:
        found = item.world.resources(self.kind)
        # The leader forgets the default directories, since they are empty.
        return {name: it for name, it in found.items() if self.kind != "formerstore" or "url" in it}


def order_of(job: dict[str, Any]) -> dict[str, Any]:
    """A job without the fields that the planner goes on writing."""
    return {name: value for name, value in job.items() if name not in ("attempt", "nodes", "tally", "end")}


def unless_gone(item: Item, reasons: list[str], *command: object) -> str | None:
    """The output of a command, or `None` if it fails for one of these reasons. No other failure counts as an erasure."""
    done = item.world.cluster.attempt(*command)
    assert done.returncode == 0 or any(reason in done.stderr for reason in reasons), done.stderr
    return None if done.returncode else done.stdout.strip()


def requests_in_ledger(world: World, key_id: str) -> int:
    done = world.cluster.attempt("usage", "--by", "key", "--json")
    return sum(row["requests"] for row in json.loads(done.stdout or "{}").get("by", []) if row["key"] == key_id)


THINGS = [
    File("files"),
    Job("jobs", is_batch=True),
    Job("responses", is_batch=False),
    VectorStore("vector_stores"),
    Indexing("indexings"),
    Transcript("transcripts"),
    Export("exports"),
    GpuJob("gpu_jobs"),
    StoredResponse("stored responses"),
    CacheEntry("cache"),
    IssuerKeys("keys of issuers"),
    SubjectLimit("limits of subjects"),
    Budget("budgets", is_spent=False),
    Ledger("ledger"),
    UsageLog("usage log"),
    Decision("decisions"),
    History("history"),
    *map(Resource, ["region", "zone", "node", "policy", "tenant", "key", "model", "version", "deployment", "drain", "split", "rollout",
                    "freeze", "domain", "guard", "issuer", "tool", "pool", "frontend", "dnskey", "certificate", "acme",
                    "formerstore", "erasure", "adoption", "job"]),
    Key("key"),
    Adapter("adapter"),
    Reservation("reservation"),
    Pin("pin"),
    ApiToken("API token"),
    AuditEntry("audit log"),
]

# States of those, and what is made of them. The product has no type that lists these.
VARIANTS = [
    Job("running batch", is_batch=True, is_running=True),
    Job("running background response", is_batch=False, is_running=True),
    RunningGpuJob("running job on an export"),
    Budget("spent budget", is_spent=True),
    Budget("extra budget", is_spent=False, extra=10_000),
    RotatedKey("rotated key"),
    UserUsage("usage by user"),
    ReservedKind("reserved kind of hardware"),
    ReservedCapacity("reserved capacity"),
    ReservationRecord("record of reserved capacity"),
]
