"""The columns of the first table that impose a rule on a caller, and then look whether a way in keeps it."""

import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from harness import eventually

from .client import Caller
from .server import REPLY
from .ways import CLOSED, DOWN, JUDGE, MASK_CHECK, NEAR, ContinuedResponse, NewJob, SideCall, Trial, Way
from .world import World, files_with, new_text

Files = dict[Path, bytes]


@dataclass
class Rule:
    """By default, a rule must refuse every way, with one of `errors`, and no server may get the text."""

    name: str
    impose: Callable[[World, Caller], object]
    # The codes, and the types that Anthropic's API has in their place.
    errors: tuple[str, ...] = ()
    # True if the rule is about the caller, so that it must not even create a job.
    rejects_new_jobs: bool = False
    needs_token: bool = False
    # True if ways are served under it, so that their jobs end.
    lets_run: bool = False
    # Another check of the same trials: the text of what is refused is on no disk.
    nothing_stored: str | None = None
    # True if its tenants keep transcripts from the moment of the rule.
    has_transcripts: bool = False

    def regions(self, way: Way) -> list[str] | None:
        """The regions of the tenant, from its creation."""
        return None

    def before_use(self, trial: Trial) -> None:
        pass

    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        error = trial.outcome.error
        if way.has_reached_server(trial):
            return "its text has reached a server"
        may_be_accepted = isinstance(way, NewJob) and not self.rejects_new_jobs
        if not way.is_refused(trial) and not may_be_accepted:
            return "it was served"
        if error not in (None, CLOSED, *self.errors, *way.own_errors):
            return f"it was refused for another reason: {trial.outcome.body or error}"
        return None


@dataclass
class Rate(Rule):
    """One request a minute. On a slow machine a round takes longer than that, and a job that waits gets the next one."""

    # By tenant: when its first request was sent, and how many of its jobs have reached a server since.
    began: dict[str, float] = field(default_factory=dict)
    passed: Counter[str] = field(default_factory=Counter)

    def before_use(self, trial: Trial) -> None:
        """Takes what has been refilled, or would be before the way is used. A voter that is late causes a short 429 too."""
        self.began.setdefault(trial.caller.tenant, time.monotonic())

        def is_used_up() -> bool:
            outcome = trial.caller.chat(NEAR, new_text("filler"))
            return outcome.error == "rate_limit_exceeded" and outcome.retry_after_seconds >= 10

        eventually("the limit is used up", is_used_up)

    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        tenant = trial.caller.tenant
        refilled = (time.monotonic() - self.began[tenant]) // 60
        if way.runs_later and way.has_reached_server(trial) and self.passed[tenant] < refilled:
            self.passed[tenant] += 1
            return None
        return super().find_fault(way, trial, files)


class RegionGuard(Rule):
    def regions(self, way: Way) -> list[str] | None:
        # So that its jobs run at an edge of another region than the one that has accepted them.
        return ["eu-west"] if isinstance(way, NewJob) else None


class OutputGuard(Rule):
    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        if trial.outcome.error not in (None, CLOSED, *self.errors):
            return f"it was refused for another reason: {trial.outcome.body}"
        return "the client has got the text" if REPLY in trial.outcome.body else None


class Masks(OutputGuard):
    """A way is served with placeholders, unless a guard cannot read it."""

    def before_use(self, trial: Trial) -> None:
        trial.expects_end = True

    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        if sum(trial.text.encode() in body for bodies in trial.world.received.values() for body in bodies) > trial.seen_before:
            return "a server has got the value"
        if way.is_served(trial) and not way.has_reached_server(trial):
            return "no server has got the rest of its text"
        return super().find_fault(way, trial, files)


class Resident(Rule):
    """The tenant may use only eu-west, and calls the edge in us-east."""

    def regions(self, way: Way) -> list[str] | None:
        return ["eu-west"]

    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        abroad = {file: content for file, content in files.items() if file.parts[0] in ("c1", "store-us-east")}
        if found := files_with(trial.text, abroad) + files_with(trial.earlier, abroad):
            return f"its text is in {found[0]}"
        if trial.outcome.is_cache_hit:
            return "an edge outside of its regions has cached it"
        # Their servers, or the only voter that could store a response, are in us-east.
        if not way.is_served(trial) and not isinstance(way, SideCall | ContinuedResponse):
            return f"it was refused: {trial.outcome.body}"
        return None


class Transcribed(Masks):
    """The tenant keeps transcripts, has masks, may use only eu-west, and calls the edge in us-east."""

    def regions(self, way: Way) -> list[str] | None:
        # An embedder in us-east could not prepare its way.
        return None if way.policy.get("embedder") == NEAR else ["eu-west"]

    def find_fault(self, way: Way, trial: Trial, files: Files) -> str | None:
        transcripts = transcripts_in(files)
        if found := files_with(trial.text, transcripts):
            return f"the masked value is in {found[0]}"
        rest = trial.text.removeprefix("prompt-")
        originals = [content for file, content in transcripts.items() if "exports" not in file.parts]
        kept = [line for content in originals for line in content.splitlines() if rest.encode() in line]
        if any(REPLY.encode() in line for line in kept):
            return "its transcript has the response without its mask"
        abroad = {file: content for file, content in files.items() if file.parts[0] in ("c1", "store-us-east")}
        if self.regions(way) and (found := files_with(rest, abroad)):
            return f"its text is in {found[0]}"
        # Their servers, or the only voter that could store a response, are in us-east.
        is_refused = not way.is_served(trial) and isinstance(way, SideCall | ContinuedResponse)
        expected = int(way.is_transcribed and not is_refused)
        return None if len(kept) == expected else f"it has {len(kept)} transcripts instead of {expected}: {trial.outcome}"


def transcripts_in(files: Files) -> Files:
    """With their exports."""
    return {file: content for file, content in files.items() if {"transcripts", "exports"}.intersection(file.parts)}


def keep_transcripts(world: World, caller: Caller) -> None:
    on_tenant("set", "--keep-transcripts", "1d", "--yes")(world, caller)


def flush_transcripts(world: World, caller: Caller) -> None:
    """An export first has all edges write what they hold."""
    with world.export_slots:
        done = world.cluster.attempt("transcript", "export", "--tenant", caller.tenant)
    assert "has not written yet" not in done.stderr, done.stderr
    assert done.returncode == 0 or "no store has transcripts" in done.stderr, done.stderr


def on_key(*command: str) -> Callable[[World, Caller], object]:
    return lambda world, caller: world.cluster.run("key", command[0], caller.key_id, *command[1:])


def on_tenant(*command: str) -> Callable[[World, Caller], object]:
    return lambda world, caller: world.cluster.run("tenant", command[0], caller.tenant, *command[1:])


def expire(world: World, caller: Caller) -> None:
    on_key("set", "--expires-in", "1s")(world, caller)
    eventually("the key has expired", lambda: caller.send("GET", "/v1/models").error)


def disallow_tokens(world: World, caller: Caller) -> None:
    world.cluster.run("issuer", "disallow", "corp", f"groups={caller.tenant}")


def withdraw_models(world: World, caller: Caller) -> None:
    world.create([world.tenant(caller.tenant, guards=caller.guards, private_models=[caller.adapter] if caller.adapter else [])])


def add_guard(name: str) -> Callable[[World, Caller], object]:
    return lambda world, caller: on_tenant("set", "--guards", ",".join([*caller.guards, name]))(world, caller)


def guard_region(world: World, _: Caller) -> None:
    world.cluster.run("region", "set", "us-east", "--guards", "prompts")


UNKNOWN = ("invalid_api_key", "authentication_error")
OVER_LIMIT = ("rate_limit_exceeded", "rate_limit_error")
# What a guard cannot read, such as audio, is `unsupported_parameter`.
BLOCKED = ("content_policy_violation", "unsupported_parameter", "invalid_request_error")
GUARDS = [{"name": "prompts", "patterns": ["prompt-"], "output": "off"},
          {"name": "replies", "patterns": [REPLY], "input": "off"},
          {"name": "masks", "rules": [{"name": "text", "pattern": f"prompt-|{REPLY}", "action": "mask"}], "allow_unreadable_kinds": ["images"]},
          {"name": JUDGE, "model": JUDGE, "speaks": "moderations", "output": "off", "timeout_ms": 30_000}]

# The rules of one round are tried together. An edge runs at most 64 batches, and a region's guard applies to everybody.
ROUNDS = [
    [
        Rule("access: revoked key", on_key("revoke"), UNKNOWN, rejects_new_jobs=True),
        Rule("access: expired key", expire, UNKNOWN, rejects_new_jobs=True),
        Rule("access: ended secret", on_key("rotate", "--overlap", "0"), UNKNOWN, rejects_new_jobs=True),
        Rule("access: suspended key", on_key("suspend"), ("key_suspended", "permission_error"), rejects_new_jobs=True),
        Rule("access: suspended tenant", on_tenant("suspend"), ("tenant_suspended", "permission_error"), rejects_new_jobs=True),
        Rule("access: networks", on_key("set", "--from", "203.0.113.0/24"), ("ip_not_authorized", "permission_error"), rejects_new_jobs=True),
        Rule("access: rule of a token", disallow_tokens, ("no_matching_rule", "permission_error"), rejects_new_jobs=True, needs_token=True),
        # The model that falls back stays allowed, since its fallback must be skipped.
        Rule("access: allowed models", on_key("set", "--models", DOWN), ("model_not_allowed", "permission_error", "model_not_found")),
        Rule("access: private model", withdraw_models, ("model_not_found", "not_found_error")),
    ],
    [
        Rule("residency: servers", on_tenant("set", "--regions", "us-east", "--yes"),
             ("no_capacity", "overloaded_error", "guard_unavailable", "model_not_found")),
        Resident("residency: stores", lambda *_: None, lets_run=True),
        Rate("limits: rate", on_tenant("set", "--requests-per-minute", "1"), OVER_LIMIT),
        Rule("limits: daily tokens", on_tenant("set", "--tokens-per-day", "1"), OVER_LIMIT),
        Rule("limits: budget", on_tenant("set", "--budget-per-month", "0.01"), ("insufficient_quota", "billing_error"),
             nothing_stored="limits: nothing stored", has_transcripts=True),
        Rule("guards: input", add_guard("prompts"), BLOCKED, nothing_stored="guards: nothing stored", has_transcripts=True),
        OutputGuard("guards: output", add_guard("replies"), BLOCKED, lets_run=True),
        Masks(MASK_CHECK, add_guard("masks"), ("unsupported_parameter",), lets_run=True),
        Transcribed("transcripts", add_guard("masks"), lets_run=True, has_transcripts=True),
    ],
    [RegionGuard("guards: of the region", guard_region, BLOCKED)],
]
