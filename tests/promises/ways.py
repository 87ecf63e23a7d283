"""The rows of the first table: each way in which a request enters an edge, or is answered.

A way is prepared while its caller may do everything: a socket is opened, a file uploaded, a job queued. Then a rule is
imposed, and the way is used. Every check of `rules.py` runs on a way, unless its `exempt` says why not.
"""

import contextlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from typing import Any

from engines.sockets import ENDS, Socket, open_socket
from harness import eventually
from harness.batches import CHAT
from harness.web import Json
from websockets.exceptions import ConnectionClosed, InvalidStatus

from .client import Caller, Outcome, body_for, error_in, form
from .pairs import HEALTHY
from .server import HELD_CALLS
from .table import because
from .world import SHARING, TOOL, World, new_text

# The models. `FAR` and `QUEUED` run in eu-west, and `QUEUED` is drained while ways are prepared.
FAR = "far"
QUEUED = "queued"
# Another name of `FAR`.
ALIAS = "nickname"
# These run in us-east. `SHADOWED` has a shadow in eu-west. `DOWN` is in both regions, is drained, and falls back to `FAR`.
NEAR = "near"
SHADOWED = "shadowed"
DOWN = "down"
# The guard that has a model, and that model, which runs in eu-west.
JUDGE = "judge"
# The server of these in us-east fails each request, or breaks off each stream. Those in eu-west take over.
FAILING = "failing"
BREAKING = "breaking"
# It has a prefill and a decode server in eu-west.
PAIRED = "paired"
# The paths whose requests get transcripts.
CHATS = [CHAT, "/v1/responses", "/v1/messages"]

MODEL_CHECKS = ["access: allowed models", "access: private model", "residency: servers"]
TOKEN_CHECKS = ["limits: daily tokens", "limits: budget", "limits: nothing stored"]
INPUT_CHECKS = ["guards: input", "guards: of the region", "guards: nothing stored"]
OUTPUT_CHECK = "guards: output"
MASK_CHECK = "guards: masks"


NO_TEXT_OUT = because("the server generates no text for it", OUTPUT_CHECK)
NO_WORK = because("no model works for it", "limits: rate", *TOKEN_CHECKS, *INPUT_CHECKS, OUTPUT_CHECK, MASK_CHECK, "residency: servers")
NO_MODEL = NO_WORK | because("it names no model", *MODEL_CHECKS)
STORED_BEFORE = because("its text was stored before the rule", "limits: nothing stored", "guards: nothing stored")


@dataclass
class Trial:
    """One use of a way by one caller."""

    world: World
    caller: Caller
    # The text of the request, and that of what the caller has stored before.
    text: str
    earlier: str = field(default_factory=lambda: new_text("earlier"))
    # What `prepare` has returned.
    prepared: Any = None
    # True if a rule should end what is open. That may take a moment.
    expects_end: bool = False
    outcome: Outcome = field(default_factory=Outcome)
    # How often servers had seen the text before the way was used.
    seen_before: int = 0


class Way:
    # The checks that do not apply, each with the reason.
    exempt: dict[str, str] = {}
    # The records in the ledger after one preparation and use, and their tokens of prompts and of completions.
    bill = (1, 7, 3)
    # True if its text reaches a server in eu-west.
    asks_server = True
    # True if that happens after the client has got its response.
    runs_later = False
    # True if it reads or changes what its caller has stored, so that nobody else may use it.
    needs_owner = False
    # Errors with which any rule may refuse it, besides those of the rule.
    own_errors: tuple[str, ...] = ()
    # The guards of its tenant.
    guards: tuple[str, ...] = ()
    needs_adapter = False
    # The fields of its tenant's policy that would change other ways.
    policy: Json = {}
    # True if it changes its key, which other ways then cannot share.
    needs_own_key = False
    # The most text that it can have, if that is less than a body.
    text_bytes_max: int | None = None
    # False if a guard that blocks anything rejects it.
    can_be_guarded = True
    # True if a tenant with transcripts gets one of it.
    is_transcribed = False

    def __init__(self, name: str, **differences: Any) -> None:
        self.name = name
        self.exempt = self.exempt | differences.pop("exempt", {})
        assert all(hasattr(self, name) for name in differences), differences
        vars(self).update(differences)

    def prepare(self, trial: Trial) -> Any:
        return None

    def use(self, trial: Trial) -> Outcome:
        raise NotImplementedError

    def finish(self, trial: Trial) -> None:
        """Waits for what runs later, and adds its result to the outcome."""

    def for_other(self, trial: Trial, other: Caller) -> Trial:
        """The same request from another caller, who knows every id of the first."""
        return replace(trial, caller=other)

    def prepared_by_other(self, trial: Trial, other: Caller) -> Trial:
        """The same request from another caller, with a socket or job of its own."""
        trial = replace(trial, caller=other)
        return replace(trial, prepared=self.prepare(trial))

    def times_seen(self, trial: Trial, text: str) -> int:
        """A text counts also if its first word is masked."""
        return sum(text.partition("\n")[0].removeprefix("prompt-").encode() in body for body in trial.world.received["eu-west"])

    def has_reached_server(self, trial: Trial) -> bool:
        return self.times_seen(trial, trial.text) > trial.seen_before

    def is_served(self, trial: Trial) -> bool:
        return trial.outcome.error is None

    def is_refused(self, trial: Trial) -> bool:
        return not self.is_served(trial)

    def was_taken(self, trial: Trial) -> bool:
        """False if the edge has served it in the ordinary manner, so that the row would repeat another."""
        return not trial.outcome.is_cache_hit


class Post(Way):
    """A request with a body of JSON."""

    model = FAR
    fields: Json = {}
    path = ""

    def __init__(self, name: str, **differences: Any) -> None:
        super().__init__(name, **differences)
        self.path = self.path or name.removeprefix("POST ")
        self.is_transcribed = self.path in CHATS and self.fields.get("store", True)

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.send("POST", self.path, {"model": self.model} | body_for(self.path, trial.text) | self.fields)


class Form(Way):
    """A request with a file of sound or an image."""

    file_field = "file"

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.send("POST", self.name.removeprefix("POST "), form({"model": FAR, "prompt": trial.text}, self.file_field, b"\xff" * 16_000))


class Get(Way):
    """A request that is served if the response has the text `shows`, by default the id of the caller's key."""

    bill = (0, 0, 0)
    asks_server = False
    path = ""
    shows = ""

    def prepare(self, trial: Trial) -> str:
        return self.shows or trial.caller.key_id

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.send("GET", self.path or self.name.removeprefix("GET "))

    def is_served(self, trial: Trial) -> bool:
        return trial.outcome.error is None and trial.prepared in trial.outcome.body


class FormerSecret(Post):
    """A chat with the secret from before a rotation, during the overlap."""

    exempt = because("a token has no secret", "access: rule of a token", "another subject")
    path = CHAT
    needs_own_key = True

    def prepare(self, trial: Trial) -> None:
        rotated = trial.world.rotated(trial.caller)
        eventually("the edge knows the new secret", lambda: rotated.send("GET", "/v1/models").error is None)


class Flex(Post):
    path = CHAT
    fields = {"service_tier": "flex"}
    policy = {"service_tiers": True}

    def was_taken(self, trial: Trial) -> bool:
        return super().was_taken(trial) and trial.outcome.json().get("service_tier") == "flex"


class ContinuedResponse(Way):
    # Both texts must fit into one body.
    text_bytes_max = 15 << 20
    bill = (2, 14, 6)
    needs_owner = True
    is_transcribed = True

    def prepare(self, trial: Trial) -> str:
        return str(trial.caller.respond(FAR, trial.earlier).json()["id"])

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.respond(FAR, trial.text, previous_response_id=trial.prepared)


class CacheHit(Post):
    asks_server = False

    def prepare(self, trial: Trial) -> None:
        self.use(trial).json()

    def was_taken(self, trial: Trial) -> bool:
        return trial.outcome.is_cache_hit


class SecondAttempt(Post):
    """A chat that begins in us-east, and ends in eu-west."""

    path = CHAT
    lock = threading.Lock()

    def use(self, trial: Trial) -> Outcome:
        world = trial.world
        anybody = replace(trial.caller, credential=world.cluster.key)

        def begins_at_home() -> bool:
            text = new_text(HEALTHY)
            anybody.chat(self.model, text)
            return any(text.encode() in body for body in world.received["us-east"])

        # Failures in a row would open the circuit of the first server.
        with self.lock:
            eventually("the first server is used", begins_at_home)
            outcome = super().use(trial)
        chunks = [json.loads(line.removeprefix("data: ")) for line in outcome.body.splitlines() if line.startswith("data: {")]
        outcome.body += "".join(choice["delta"].get("content") or "" for chunk in chunks for choice in chunk.get("choices", []))
        outcome.error = outcome.error or next((error_in(chunk) for chunk in chunks if "error" in chunk), None)
        return outcome

    def was_taken(self, trial: Trial) -> bool:
        return any(trial.text.encode() in body for body in trial.world.received["us-east"])


class Prefill(Post):
    path = CHAT
    model = PAIRED

    def was_taken(self, trial: Trial) -> bool:
        return any(trial.text.encode() in body and b"remote_port" in body for body in trial.world.received["eu-west"])


class Adapter(Way):
    needs_adapter = True
    is_transcribed = True
    # The context of its engine.
    text_bytes_max = 4_000
    bill = (1, 8, 8)

    def prepare(self, trial: Trial) -> str | None:
        return trial.caller.adapter

    def use(self, trial: Trial) -> Outcome:
        outcome = trial.caller.chat(trial.prepared, trial.text)
        trial.world.received["eu-west"] += trial.world.requests_of_replica()
        return outcome


class OnSharedGpu(Way):
    text_bytes_max = Adapter.text_bytes_max
    bill = Adapter.bill
    is_transcribed = True

    def use(self, trial: Trial) -> Outcome:
        outcome = trial.caller.chat(SHARING, trial.text)
        trial.world.received["eu-west"] += trial.world.requests_of_replica()
        return outcome


class SideCall(Post):
    """A call that the edge makes beside a chat in us-east. The rules are about that call, and not about the chat."""

    path = CHAT

    def is_refused(self, trial: Trial) -> bool:
        return True

    def finish(self, trial: Trial) -> None:
        eventually("the call has arrived", lambda: self.has_reached_server(trial))


class Stored(Way):
    """A call about a file, a batch or a background response. Its name has `ID` in place of the id."""

    exempt = NO_MODEL
    asks_server = False
    needs_owner = True

    def prepare(self, trial: Trial) -> str:
        caller = trial.caller
        # Only what has not ended can be cancelled.
        model = QUEUED if self.name.endswith("/cancel") else FAR
        if "/files" in self.name:
            return str(caller.upload(trial.earlier).json()["id"])
        if "/messages/batches" in self.name:
            job = caller.create_message_batch(model, trial.earlier).json()["id"]
        elif "/batches" in self.name:
            job = caller.create_batch(caller.upload_line(model, trial.earlier)).json()["id"]
        else:
            job = caller.respond(model, trial.earlier, background=True).json()["id"]
        if model == FAR:
            caller.ended_job(job)
        return str(job)

    def use(self, trial: Trial) -> Outcome:
        method, path = self.name.split()
        return trial.caller.send(method, path.replace("ID", trial.prepared))

    def is_served(self, trial: Trial) -> bool:
        # The results of a Message Batch have neither its id nor its prompt.
        signs = ['"custom_id"'] if self.name.endswith("/results") else [trial.prepared, trial.earlier]
        return trial.outcome.error is None and any(own in trial.outcome.body for own in signs)


class Upload(Way):
    bill = (0, 0, 0)
    asks_server = False

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.upload(trial.text)


class NewJob(Way):
    """Creates a job. A rule about its text or its model may let it be created, as long as it does not run."""

    runs_later = True

    def finish(self, trial: Trial) -> None:
        job = trial.outcome.json()["id"]
        result = trial.caller.ended_job(job).body
        # The results of a batch have an id for each line.
        lines = [json.loads(line[line.rindex('{"id"', 0, line.index('"custom_id"')):]) for line in result.splitlines() if '"batch_req_' in line]
        trial.outcome.ids += [job, *(line["response"]["request_id"] for line in lines if line["response"])]
        trial.outcome.body += result


class NewBatch(NewJob):
    is_transcribed = True
    needs_owner = True

    def prepare(self, trial: Trial) -> str:
        return trial.caller.upload_line(FAR, trial.text)

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.create_batch(trial.prepared)


class NewMessageBatch(NewJob):
    is_transcribed = True

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.create_message_batch(FAR, trial.text)


class NewBackgroundResponse(NewJob):
    fields: Json = {}

    def use(self, trial: Trial) -> Outcome:
        return trial.caller.respond(FAR, trial.text, background=True, **self.fields)


class QueuedJob(NewJob):
    """A job that was accepted before the rule, and runs after it, once its model is no longer drained."""

    exempt = STORED_BEFORE | {
        "access: expired key": "a job is no new use of its key, so it need not end with it",
        "access: ended secret": "a job belongs to its key, and outlasts a rotation",
        "access: networks": "the address is checked when the job is created",
        "guards: of the region": "the guards of a region apply where a job is created",
    }

    def prepare(self, trial: Trial) -> Outcome:
        if self.name == "batch line /v1/messages":
            return trial.caller.create_message_batch(QUEUED, trial.text)
        if self.name.startswith("batch line "):
            endpoint = self.name.removeprefix("batch line ")
            return trial.caller.create_batch(trial.caller.upload_line(QUEUED, trial.text, endpoint), endpoint)
        return trial.caller.respond(QUEUED, trial.text, background=True)

    def use(self, trial: Trial) -> Outcome:
        return replace(trial.prepared)

    def is_refused(self, trial: Trial) -> bool:
        return True

    for_other = Way.prepared_by_other


class LaterRound(Way):
    """The second round of a response whose tool has held it up since before the rule."""

    runs_later = True
    bill = (2 + HELD_CALLS, 14 + HELD_CALLS, 6)
    passes_text = False

    def prepare(self, trial: Trial) -> Any:
        world, name = trial.world, new_text("gate")
        world.gates[name] = gate = threading.Event()
        world.cluster.callback(gate.set)
        body = {"model": FAR, "instructions": f"{name} {self.passes_text}", "input": trial.text, "store": False,
                "tools": [{"type": "mcp", "server_label": TOOL, "require_approval": "never"}]}
        response = ThreadPoolExecutor(1).submit(trial.caller.send, "POST", "/v1/responses", body, 600)
        eventually("the tool holds it", lambda: any(call.arguments.get("gate") == name for call in world.tool.calls) or response.done())
        assert not response.done(), response.result()
        return gate, response

    def use(self, trial: Trial) -> Outcome:
        trial.prepared[0].set()
        return Outcome()

    def finish(self, trial: Trial) -> None:
        trial.outcome = trial.prepared[1].result()

    def is_refused(self, trial: Trial) -> bool:
        return True

    def for_other(self, trial: Trial, other: Caller) -> Trial:
        return self.prepared_by_other(trial, other)


class ToolCall(LaterRound):
    """A call with the user's text, which waits behind the others of its round."""

    bill = (3 + HELD_CALLS, 15 + HELD_CALLS, 6)
    passes_text = True
    # The arguments of a call are output of a model.
    text_bytes_max = 1 << 20

    def times_seen(self, trial: Trial, text: str) -> int:
        word = text.partition("\n")[0].removeprefix("prompt-")
        return sum(word in call.arguments.get("query", "") for call in trial.world.tool.calls)


class Turn(Way):
    """A turn on a WebSocket that was opened before the rule."""

    fields: Json = {}

    def prepare(self, trial: Trial) -> Socket:
        return open_socket(trial.world.cluster, trial.caller.credential)

    def use(self, trial: Trial) -> Outcome:
        trial.prepared.say("response.create", model=FAR, **body_for("/v1/responses", trial.text), **self.fields)
        return outcome_of(trial.prepared.until(*ENDS))

    for_other = Way.prepared_by_other


class NewSession(Way):
    """A realtime session, with one response."""

    can_be_guarded = False
    model = FAR

    def use(self, trial: Trial) -> Outcome:
        try:
            return self.converse(trial, self.open(trial))
        except InvalidStatus as refused:
            return Outcome(error_in(json.loads(refused.response.body)))

    def open(self, trial: Trial) -> Socket:
        return open_socket(trial.world.cluster, trial.caller.credential, f"/v1/realtime?model={self.model}")

    def converse(self, trial: Trial, socket: Socket) -> Outcome:
        events: list[Json] = []
        with socket:
            try:
                socket.say("response.create", response={"instructions": trial.text})
                events = socket.until("response.done", "error")
            except ConnectionClosed:
                return Outcome(CLOSED)
        return replace(outcome_of(events), ids=[socket.response.headers["x-request-id"]])


class OpenSession(NewSession):
    """A realtime session that was opened before the rule."""

    # At 16 kHz, which the edge takes for 12 s at 24 kHz: more than the ten seconds that were reserved at the start.
    AUDIO_SECONDS = 18

    def prepare(self, trial: Trial) -> Socket:
        socket = self.open(trial)
        is_over = threading.Event()
        trial.world.cluster.callback(is_over.set)

        # An edge closes a session after 60 s without a message, and the other ways may take longer to prepare.
        def keep_open() -> None:
            with contextlib.suppress(ConnectionClosed):
                while not is_over.wait(15):
                    socket.say("response.cancel")

        threading.Thread(target=keep_open, daemon=True).start()
        return socket

    def use(self, trial: Trial) -> Outcome:
        socket = trial.prepared
        try:
            socket.speak(self.AUDIO_SECONDS)
            # The manual gives a rule two seconds to end a session.
            while trial.expects_end and (event := json.loads(socket.recv(6))):
                if event["type"] == "error":
                    return outcome_of([event])
        except ConnectionClosed:
            return Outcome(CLOSED)
        except TimeoutError:
            pass
        return self.converse(trial, socket)

    for_other = Way.prepared_by_other


class RolloutRequest(Way):
    """A request with the operator's own text, which the edge sends to both versions of a rollout."""

    bill = (0, 0, 0)

    def use(self, trial: Trial) -> Outcome:
        cluster = trial.world.cluster
        model = self.name.split()[0]
        file = cluster.directory / model
        if model == "golden":
            file.write_text(f'[[golden]]\nprompt = "{trial.text}"\nexpect = "reply"\n')
        else:
            file.write_text(json.dumps({"messages": [{"role": "user", "content": trial.text}], "expect": "reply"}))
        cluster.run("rollout", "start", model, "v2", "--golden" if model == "golden" else "--eval", file)
        return Outcome()

    def finish(self, trial: Trial) -> None:
        eventually("it has been asked", lambda: self.has_reached_server(trial))


# The error of a WebSocket that the edge has closed.
CLOSED = "closed"


def outcome_of(events: list[Json]) -> Outcome:
    last = events[-1]
    error = last.get("error") or last.get("response", {}).get("error")
    return Outcome(error and error_in({"error": error}), json.dumps(events), [last.get("response", {}).get("id", "")])


INPUT_ONLY = (1, 7, 0)
UNSTORED = {"store": False}
SHARED = because("it stores nothing, and returns nothing that anybody has stored", "another subject", "another tenant")
NOT_LISTED = because("the client gets no id for it", "explanation")
BATCH_RATE = because("batches count only against daily tokens and budgets", "limits: rate")
SAME_VERDICTS = because("an edge remembers verdicts for the whole tenant, and keeps no text with them", "another subject")
SAME_COST = because("only a name, a flag or a secret differs from another row", "cost: worker", "cost: memory")
NO_TENANT = "no tenant sends it, and it has only the operator's text"
# A guard's model gets a call for each few kilobytes, and the mock would take minutes for the 4 MiB that are allowed.
JUDGED_BYTES = 200_000
IMAGE = (1, 14, 4096)
EDITED_IMAGE = (1, 1038, 4096)

WAYS = [
    Post("POST /v1/chat/completions"),
    Post("POST /v1/completions"),
    Post("POST /v1/responses"),
    Post("POST /v1/messages"),
    Post("POST /v1/messages/count_tokens", asks_server=False, bill=(0, 0, 0), exempt=NO_WORK | SHARED),
    *(Post(f"POST {path}", bill=INPUT_ONLY, exempt=NO_TEXT_OUT) for path in [
        "/v1/embeddings", "/v2/embed", "/v1/moderations", "/v1/rerank", "/v2/rerank", "/v1/score", "/v1/decisions", "/v1/classify", "/classify", "/pooling"]),
    Post("POST /tokenize", bill=(1, 0, 0), exempt=NO_TEXT_OUT | because("it uses no tokens", *TOKEN_CHECKS)),
    Post("POST /v1/images/generations", bill=IMAGE),
    Form("POST /v1/images/edits", bill=EDITED_IMAGE, file_field="image"),
    Form("POST /v1/images/variations", bill=EDITED_IMAGE, file_field="image"),
    Post("POST /v1/videos/sync", bill=(1, 14, 96 * 4096), exempt=NO_TEXT_OUT),
    Post("POST /v1/audio/speech", bill=(1, 23, 0), exempt=NO_TEXT_OUT),
    Form("POST /v1/audio/transcriptions", bill=(1, 50, 0)),
    Form("POST /v1/audio/translations", bill=(1, 50, 0)),
    Get("GET /v1/audio/voices", path=f"/v1/audio/voices?model={FAR}", shows="alto", bill=(1, 0, 0),
        exempt=SHARED | NO_TEXT_OUT | because("it has no text", *INPUT_CHECKS, MASK_CHECK, *TOKEN_CHECKS)),
    Get("GET /v1/models", shows=f'"{FAR}"', exempt=NO_WORK | SHARED),
    Get("GET /v1/models/ID", path=f"/v1/models/{FAR}", shows=f'"{FAR}"', exempt=NO_WORK | SHARED),
    Get("GET /v1/usage", needs_owner=True, exempt=NO_MODEL | {
        "explanation": "it depends on the voters, and is no request that an edge logs",
        "another subject": "the ledger sums by key, and has no subjects"}),
    Upload("POST /v1/files", exempt=SHARED | {check: reason for check, reason in NO_MODEL.items() if check != "limits: rate"} | {
        "limits: nothing stored": "files cost nothing, and have their own bound in bytes"}),
    *(Stored(name, bill=(0, 0, 0)) for name in ["GET /v1/files", "GET /v1/files/ID", "GET /v1/files/ID/content", "DELETE /v1/files/ID"]),
    NewBatch("POST /v1/batches", exempt=BATCH_RATE | STORED_BEFORE),
    *(Stored(name) for name in ["GET /v1/batches", "GET /v1/batches/ID", "GET /v1/responses/ID", "DELETE /v1/responses/ID"]),
    *(Stored(name, bill=(0, 0, 0)) for name in ["POST /v1/batches/ID/cancel", "POST /v1/responses/ID/cancel"]),
    *(QueuedJob(f"batch line {path}", exempt=BATCH_RATE, is_transcribed=path in CHATS) for path in [CHAT, "/v1/completions", "/v1/responses", "/v1/messages"]),
    NewMessageBatch("POST /v1/messages/batches", exempt=BATCH_RATE | STORED_BEFORE),
    *(Stored(name) for name in ["GET /v1/messages/batches", "GET /v1/messages/batches/ID", "GET /v1/messages/batches/ID/results",
                                "DELETE /v1/messages/batches/ID"]),
    Stored("POST /v1/messages/batches/ID/cancel", bill=(0, 0, 0)),
    QueuedJob("batch line /v1/embeddings", bill=INPUT_ONLY, exempt=BATCH_RATE | NO_TEXT_OUT),
    QueuedJob("background job", is_transcribed=True),
    LaterRound("later round"),
    ToolCall("tool call", exempt=because("a tenant has its own list of tools", "access: allowed models", "access: private model")
             | because("its arguments have passed the guards of their round", *INPUT_CHECKS, MASK_CHECK)),
    Turn("turn", is_transcribed=True),
    Turn("warm-up turn", fields={"generate": False}, asks_server=False, bill=(0, 0, 0), exempt=NO_WORK | SHARED),
    NewSession("realtime session"),
    SideCall("shadow copy", model=SHADOWED, runs_later=True, exempt=NOT_LISTED | because("its response is dropped", OUTPUT_CHECK)),
    SideCall("guard call", model=NEAR, guards=(JUDGE,), text_bytes_max=JUDGED_BYTES, exempt=NOT_LISTED | SAME_VERDICTS | because("its response is a verdict", OUTPUT_CHECK)),
    RolloutRequest("golden prompt"),
    RolloutRequest("evaluation case"),
    CacheHit("cached chat", path=CHAT, bill=(2, 7, 3)),
    CacheHit("cached embedding", path="/v1/embeddings", bill=(2, 7, 0), exempt=NO_TEXT_OUT),
    Post("moderation by a guard", path="/v1/moderations", model="omni-moderation-latest", guards=(JUDGE,), text_bytes_max=JUDGED_BYTES, bill=(0, 0, 0),
         exempt=SAME_VERDICTS | because("it names no model", "access: allowed models", "access: private model") | because("it is free", "limits: budget", "limits: nothing stored")
         | because("it returns the verdict, and blocks nothing", *INPUT_CHECKS, OUTPUT_CHECK)),
    # If its fallback is skipped, the client learns only that the model which it has asked for is down.
    Post("fallback", path=CHAT, model=DOWN, own_errors=("no_capacity",)),
    Adapter("adapter", exempt=because("an adapter exists only for its tenant", "access: private model")),
    # Without a second server, the client gets the failure of the first.
    SecondAttempt("retry", model=FAILING, own_errors=("upstream_failed",)),
    SecondAttempt("resumed stream", model=BREAKING, fields={"stream": True}, own_errors=("stream_interrupted",)),
    Prefill("prefill"),
]

# The same ways, with other fields or in another state. The product has no type that lists these.
VARIANTS = [
    Post("streamed chat", path=CHAT, fields={"stream": True}),
    Flex("flex chat"),
    FormerSecret("former secret", exempt=SAME_COST),
    Post("alias in a chat", path=CHAT, model=ALIAS, exempt=SAME_COST),
    NewSession("alias in a realtime session", model=ALIAS, exempt=SAME_COST),
    Get("alias in the list of models", path="/v1/models", shows=f'"{ALIAS}"', exempt=NO_WORK | SHARED | SAME_COST),
    OnSharedGpu("chat on a kind of hardware", exempt=SAME_COST),
    ContinuedResponse("continued response"),
    NewBackgroundResponse("background request", is_transcribed=True),
    Post("chat with store: false", path=CHAT, fields=UNSTORED, exempt=SAME_COST),
    Post("response with store: false", path="/v1/responses", fields=UNSTORED, exempt=SAME_COST),
    Turn("turn with store: false", fields=UNSTORED, exempt=SAME_COST),
    NewBackgroundResponse("background request with store: false", fields=UNSTORED, exempt=SAME_COST),
    OpenSession("open realtime session", bill=(1, 600, 3), exempt=because("a session counts as one request, when it opens", "limits: rate")),
]
