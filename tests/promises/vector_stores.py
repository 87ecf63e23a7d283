"""The rows of the first table for vector stores. A tenant's embedder is `FAR`, unless its way has another."""

import json
import re
from typing import NamedTuple

from .client import Outcome
from .server import REPLY
from .ways import (BATCH_RATE, FAR, INPUT_ONLY, NEAR, NO_MODEL, NO_TEXT_OUT, QUEUED, SAME_COST, STORED_BEFORE, NewJob, QueuedJob, Trial, Way)

PATH = "/v1/vector_stores"
# That of a query.
QUERY_BYTES_MAX = 16_000
# A call that adds something to a store counts as a request.
WRITES = {check: reason for check, reason in NO_MODEL.items() if check != "limits: rate"}


class Filled(NamedTuple):
    """A vector store with one file, which has come in a file batch."""

    path: str
    file: str
    batch: str


def fill(trial: Trial, text: str) -> Filled:
    caller = trial.caller
    path, file = caller.create_vector_store(), caller.upload_document(text)
    return Filled(path, file, caller.send("POST", f"{path}/file_batches", {"file_ids": [file]}).json()["id"])


class About(Way):
    """A call about a vector store that exists. Its name has `ID` in place of each id."""

    exempt = WRITES
    bill = INPUT_ONLY
    asks_server = False
    needs_owner = True
    # Only the content of a file costs more for a longer text.
    text_bytes_max: int | None = 1_000

    def prepare(self, trial: Trial) -> Filled:
        filled = fill(trial, f"{trial.earlier} {REPLY}")
        if self.policy.get("embedder") != QUEUED:
            assert trial.caller.indexed(filled.path).json()["file_counts"]["completed"] == 1
        return filled

    def use(self, trial: Trial) -> Outcome:
        method, path = self.name.split()
        store, file, batch = trial.prepared
        path = path.replace(f"{PATH}/ID", store).replace("files/ID", f"files/{file}").replace("batches/ID", f"batches/{batch}")
        return trial.caller.send(method, path, {"attributes": {"year": 2027}} if method == "POST" else None)

    def is_served(self, trial: Trial) -> bool:
        signs = [trial.prepared.path.removeprefix(f"{PATH}/"), trial.prepared.file, trial.earlier.partition("\n")[0]]
        return trial.outcome.error is None and any(own in trial.outcome.body for own in signs)


class Search(About):
    exempt = {}
    # The file, the query, and the search itself, which counts as one token.
    bill = (3, 15, 0)
    asks_server = True
    text_bytes_max = QUERY_BYTES_MAX

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.send("POST", f"{trial.prepared.path}/search", {"query": trial.text})

    def is_served(self, trial: Trial) -> bool:
        return trial.outcome.error is None


class Reranking(Search):
    """The embedder is in us-east, so that only the reranker's server has the text in eu-west."""

    exempt = {"residency: stores": "it stores nothing but what its search does"}
    policy = {"embedder": NEAR, "reranker": FAR}
    bill = (4, 22, 0)


class FileSearch(Search):
    """A response whose model searches for the user's text."""

    bill = (5, 29, 6)

    def use(self, trial: Trial) -> Outcome:
        tool = {"type": "file_search", "vector_store_ids": [trial.prepared.path.removeprefix(f"{PATH}/")]}
        return trial.caller.respond(FAR, trial.text, tools=[tool], include=["file_search_call.results"], store=False, max_output_tokens=64)

    def was_taken(self, trial: Trial) -> bool:
        return trial.earlier.partition("\n")[0] in trial.outcome.body


class Attach(NewJob):
    """Each of the three calls that have a file indexed."""

    exempt = NO_TEXT_OUT | STORED_BEFORE
    bill = INPUT_ONLY
    needs_owner = True

    def prepare(self, trial: Trial) -> tuple[str, str]:
        store = PATH if self.name == f"POST {PATH}" else trial.caller.create_vector_store()
        return store, trial.caller.upload_document(trial.text)

    def use(self, trial: Trial) -> Outcome:
        store, file = trial.prepared
        return trial.caller.send("POST", store + self.name.partition("/ID")[2], {"file_id": file, "file_ids": [file]})

    def finish(self, trial: Trial) -> None:
        store = trial.prepared[0]
        # The operator learns the id of its job from that of the request.
        trial.outcome.ids += re.findall(r"vsfb_[\w-]+", trial.world.cluster.attempt("request", "explain", trial.outcome.ids[0]).stdout)
        trial.caller.indexed(f"{PATH}/{trial.outcome.json()['id']}" if store == PATH else store)


class Indexing(QueuedJob):
    """A file that was attached before the rule."""

    policy = {"embedder": QUEUED}
    bill = INPUT_ONLY

    def prepare(self, trial: Trial) -> Outcome:
        filled = fill(trial, trial.text)
        return Outcome(None, json.dumps(filled.path), [filled.batch])

    def finish(self, trial: Trial) -> None:
        trial.caller.indexed(trial.outcome.json())


WAYS = [
    *(About(f"GET {PATH}{rest}", exempt=NO_MODEL) for rest in ["", "/ID", "/ID/files", "/ID/files/ID", "/ID/file_batches/ID", "/ID/file_batches/ID/files"]),
    About(f"GET {PATH}/ID/files/ID/content", exempt=NO_MODEL, text_bytes_max=None),
    *(About(f"DELETE {PATH}{rest}", exempt=NO_MODEL) for rest in ["/ID", "/ID/files/ID"]),
    *(About(f"POST {PATH}{rest}") for rest in ["/ID", "/ID/files/ID"]),
    About(f"POST {PATH}/ID/file_batches/ID/cancel", exempt=NO_MODEL, policy=Indexing.policy, bill=(0, 0, 0)),
    Attach(f"POST {PATH}", exempt=SAME_COST),
    Attach(f"POST {PATH}/ID/files", exempt=SAME_COST),
    Attach(f"POST {PATH}/ID/file_batches"),
    Indexing("indexing", exempt=BATCH_RATE | NO_TEXT_OUT | SAME_COST),
    Search(f"POST {PATH}/ID/search"),
    Reranking("reranking"),
]
VARIANTS = [FileSearch("file search")]
