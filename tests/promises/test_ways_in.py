"""The first table: every way in, against every rule. `--row TEXT` tries only the ways whose name contains the text."""

import time
from argparse import Namespace
from collections.abc import Callable
from dataclasses import replace
from functools import partial

import pytest
from harness import Cluster, eventually

from . import cost, vector_stores, ways
from .client import Caller
from .pairs import Breaking, Failing, Vllm
from .places import unknown_places
from .rules import GUARDS, ROUNDS, Rule, flush_transcripts, keep_transcripts
from .server import REPLY, ModelServer
from .table import Cell, Exempt, Table, concurrently, fault_or_exception, product_rows
from .ways import (ALIAS, BREAKING, DOWN, FAILING, FAR, JUDGE, NEAR, NO_TENANT, OUTPUT_CHECK, PAIRED, QUEUED, SHADOWED, Adapter,
                   RolloutRequest, Stored, Trial, Way)
from .world import BASE, SHARING, World, files_with, new_text

WAYS = ways.WAYS + vector_stores.WAYS
VARIANTS = ways.VARIANTS + vector_stores.VARIANTS
RULE_CHECKS = [name for rules in ROUNDS for rule in rules for name in (rule.name, rule.nothing_stored) if name]
CHECKS = [*RULE_CHECKS, "one record", "explanation", "another subject", "another tenant", cost.WORKER_CHECK, cost.MEMORY_CHECK]
PRIVATE = [FAR, QUEUED, NEAR, SHADOWED, FAILING, BREAKING, PAIRED, SHARING]
QUEUE = "eu-west/queued"
# How long what should not happen is waited for, once the same has happened for a tenant without the rule.
SETTLE_SECONDS = 2
COST_ATTEMPTS = 3


@pytest.mark.short
def test_every_way_in_of_the_product_has_a_row() -> None:
    assert sorted(way.name for way in WAYS) == sorted(product_rows("ways_in.txt"))
    assert {check for way in WAYS + VARIANTS for check in way.exempt} <= set(CHECKS)


@pytest.mark.short
def test_every_way_in_keeps_every_rule(new_cluster: Cluster, options: Namespace) -> None:
    ways = [way for way in WAYS + VARIANTS if options.row in way.name]
    run = Run(set_up(World(new_cluster)), ways)
    run.without_rules()
    for rules in ROUNDS:
        run.round(rules)
    run.costs(options.costly_mib << 20)
    run.table.assert_as_listed()
    assert not unknown_places(run.world)


def set_up(world: World) -> World:
    cluster = world.cluster
    world.add_edge("e2", "eu-west")
    world.deploy_base("eu-west")
    serving = [f"eu-west/{FAR}", QUEUE, f"eu-west/{JUDGE}", f"us-east/{NEAR}"]
    # So these models exist for a tenant that is kept to us-east, and only residency stops a failover.
    drained = [f"us-east/{model}" for model in (FAR, QUEUED, JUDGE)]
    drained += [f"us-east/{DOWN}", f"eu-west/{DOWN}"]
    nodes = [world.node(node) for node in serving + drained]
    models = [{"name": model, "private": model in PRIVATE, "aliases": [ALIAS] if model == FAR else []} for model in [*PRIVATE, JUDGE]]
    cluster.apply({"model": [*models, {"name": DOWN, "fallbacks": [FAR]}], "node": nodes, "guard": [*GUARDS, cost.GUARD], "drain": [{"scope": node} for node in drained]})
    world.deploy_sharing("eu-west")
    cluster.agent("n2", "us-east")
    world.deploy_search(FAR, *world.stores)
    with_versions = []
    for model in SHADOWED, "golden", "evaluation":
        for version, region in ("v1", "us-east" if model == SHADOWED else "eu-west"), ("v2", "eu-west"):
            server = cluster.enter_context(ModelServer(world.received[region]))
            with_versions.append(cluster.add(server.address, "--region", region, "--model", f"{model}=m", "--version", version))
    cluster.run("split", "shadow", SHADOWED, "v2=100")
    serving += add_pairs(world)
    cluster.apply({"tenant": [{"name": "all", "private_models": PRIVATE}]})
    # One unit for each token.
    concurrently(lambda model: cluster.run("model", "price", model, "--input", 10**6, "--output", 10**6), [*PRIVATE, BASE])
    world.until_serving(*with_versions, *serving)
    eventually("the base of adapters serves", lambda: cluster.ask(BASE, {"max_tokens": 1}).is_done)
    eventually("the model on a shared GPU serves", lambda: cluster.ask(SHARING, {"max_tokens": 1}).is_done)
    return world


def add_pairs(world: World) -> list[str]:
    """Adds the servers of the ways that need two, and returns their nodes."""
    home = world.received["us-east"]
    abroad = world.received["eu-west"]
    chats: dict[int, bytes] = {}

    def add(model: str, region: str, server: Vllm, *options: object) -> str:
        return world.cluster.add(world.cluster.enter_context(server).address, "--region", region, "--model", f"{model}=m", *options)

    return [
        add(FAILING, "us-east", Failing(home)),
        add(FAILING, "eu-west", Vllm(abroad)),
        add(BREAKING, "us-east", Breaking(home, chats)),
        # A tenant that is kept to eu-west needs both.
        add(BREAKING, "eu-west", Breaking(abroad, chats)),
        add(BREAKING, "eu-west", Breaking(abroad, chats)),
        add(PAIRED, "eu-west", Vllm(abroad), "--role", "decode"),
        add(PAIRED, "eu-west", Vllm(abroad), "--role", "prefill", "--from-tokens", 1),
    ]


class Run:
    def __init__(self, world: World, ways: list[Way]) -> None:
        self.world = world
        self.ways = ways
        self.table = Table("Way in", [way.name for way in ways], CHECKS)
        for way in ways:
            exempt = dict.fromkeys(set(CHECKS) - {"one record"}, NO_TENANT) if isinstance(way, RolloutRequest) else way.exempt
            for check, reason in exempt.items():
                self.table.note(Cell(way.name, check), Exempt(reason))

    def tried(self, check: str) -> list[Way]:
        return [way for way in self.ways if Cell(way.name, check) not in self.table.results]

    def callers(self, ways: list[Way], regions: Callable[[Way], list[str] | None] = lambda _: None,
                guards: Callable[[Way], tuple[object, ...]] = lambda way: way.guards) -> dict[Way, Caller]:
        """New tenants for these ways: one for all that need the same guards and regions."""
        world = self.world
        groups: dict[object, list[Way]] = {}
        for way in ways:
            groups.setdefault((guards(way), str(regions(way)), str(way.policy), way.needs_own_key and way.name), []).append(way)
        tenants = {f"t{next(world.cluster.numbers)}": group for group in groups.values()}
        if tenants:
            world.create([world.tenant(name, regions(group[0]), group[0].policy, guards=guards(group[0]), private_models=PRIVATE)
                          for name, group in tenants.items()])
        callers = {}
        for name, group in tenants.items():
            adapter = world.add_adapter(name, new_text("weights")) if any(way.needs_adapter for way in group) else None
            callers |= dict.fromkeys(group, replace(world.caller(name), guards=group[0].guards, adapter=adapter))
        return callers

    def callers_for(self, rule: Rule) -> dict[Way, Caller]:
        callers = self.callers(self.tried(rule.name), rule.regions)
        return self.with_tokens(callers) if rule.needs_token else callers

    def signed_in(self, callers: dict[Way, Caller], subject: str) -> dict[Way, Caller]:
        return {way: self.world.signed_in(caller, subject) for way, caller in callers.items()}

    def with_tokens(self, callers: dict[Way, Caller]) -> dict[Way, Caller]:
        for caller in distinct(callers):
            self.world.allow_tokens(caller)
        return self.signed_in(callers, "ann")

    def trials(self, callers: dict[Way, Caller], word: str = "prompt") -> dict[Way, Trial]:
        """Their texts begin with the word. Guards block "prompt"."""
        return {way: Trial(self.world, caller, new_text(word)) for way, caller in callers.items()}

    def prepare(self, *groups: dict[Way, Trial]) -> None:
        """Prepares the ways of each group, while jobs for the model `QUEUED` have to wait."""
        self.world.cluster.run("node", "drain", QUEUE, "--yes")
        self.world.until_edges_route_by("drain")
        self.world.until_edges_follow()

        def prepare(way: Way, trial: Trial) -> None:
            trial.prepared = way.prepare(trial)
            trial.seen_before = way.times_seen(trial, trial.text)

        concurrently(lambda pair: prepare(*pair), pairs(*groups), 16)

    def let_jobs_run(self) -> None:
        self.world.cluster.run("node", "undrain", QUEUE)

    def round(self, rules: list[Rule]) -> None:
        world = self.world
        groups = concurrently(self.callers_for, rules)
        # Their jobs show how long those of the others would take, if the rules did not stop them.
        controls = self.trials(self.callers([way for way in self.ways if way.runs_later]), "harmless")
        trials = [self.trials(callers) for callers in groups]
        self.prepare(controls, *trials)

        transcribed = [caller for rule, callers in zip(rules, groups) if rule.has_transcripts for caller in distinct(callers)]
        concurrently(partial(keep_transcripts, world), transcribed)
        concurrently(lambda pair: [pair[0].impose(world, caller) for caller in distinct(pair[1])], zip(rules, groups))
        world.until_edges_route_by("region")
        world.until_edges_follow()

        def use_under(rule: Rule, way: Way, trial: Trial) -> None:
            trial.expects_end = not rule.lets_run or rule.name == OUTPUT_CHECK
            rule.before_use(trial)
            use(way, trial)

        ruled = [(rule, way, trial) for rule, group in zip(rules, trials) for way, trial in group.items()]
        concurrently(lambda each: use_under(*each), ruled, 16)
        concurrently(lambda pair: use(*pair), controls.items())
        self.let_jobs_run()
        running = [(way, trial) for rule, way, trial in ruled if rule.lets_run and trial.outcome.error is None]
        concurrently(lambda pair: pair[0].finish(pair[1]), [*controls.items(), *running], 16)
        time.sleep(SETTLE_SECONDS)
        concurrently(partial(flush_transcripts, world), transcribed)

        files = world.files()
        for rule, way, trial in ruled:
            self.table.judge(Cell(way.name, rule.name), partial(rule.find_fault, way, trial, files))
            if rule.nothing_stored and rule.nothing_stored not in way.exempt:
                found = files_with(trial.text, files)
                self.table.note(Cell(way.name, rule.nothing_stored), f"its text is in {found[0]}" if found else None)

    def without_rules(self) -> None:
        """Every way works, is billed and explained, and keeps its callers apart."""
        world = self.world
        tenants = self.callers(self.ways)
        # The ledger sums by key, so each way gets its own.
        keys = concurrently(lambda caller: world.caller(caller.tenant), tenants.values())
        billed = {way: replace(caller, credential=key.credential, key_id=key.key_id) for (way, caller), key in zip(tenants.items(), keys)}
        anns = self.with_tokens(self.callers(self.tried("another subject")))
        owners = self.callers(self.tried("another tenant"))
        others = {"another subject": self.signed_in(anns, "bob"), "another tenant": self.callers(self.tried("another tenant"))}
        plain, *owned = map(self.trials, [billed, anns, owners])
        self.prepare(plain, *owned)

        # Others try what needs its owner before the owner has deleted or cancelled it.
        apart = [(check, way, trial) for check, group in zip(others, owned) for way, trial in group.items()]

        def judge_apart(check: str, way: Way, trial: Trial) -> None:
            self.table.note(Cell(way.name, check), fault_or_exception(partial(fault_of_other, way, trial, others[check][way])))

        concurrently(lambda each: judge_apart(*each), [each for each in apart if each[1].needs_owner], 16)
        concurrently(lambda pair: use(*pair), plain.items(), 16)
        # A job that is still cancelling may send a line, and that would be billed.
        for way, trial in plain.items():
            if way.name.endswith("/cancel") and isinstance(way, Stored):
                trial.caller.ended_job(trial.prepared)
        self.let_jobs_run()
        concurrently(lambda pair: assert_works(*pair), plain.items(), 16)
        concurrently(lambda each: judge_apart(*each), [each for each in apart if not each[1].needs_owner], 16)

        concurrently(lambda way: self.table.note(Cell(way.name, "explanation"), fault_of_explanation(way, plain[way])), self.tried("explanation"))
        self.judge_bills(plain)

    def costs(self, size: int) -> None:
        """One way at a time, with texts of this size, a guard and a cache."""
        world = self.world
        world.cluster.run("region", "set", "us-east", "--guards", "none")
        edge = cost.SharedEdge(world)
        ways = self.tried(cost.WORKER_CHECK)
        callers = self.callers(ways, guards=lambda way: (*way.guards, cost.GUARD["name"]) if way.can_be_guarded else ())

        def judge(way: Way) -> None:
            # A page fault or a busy sibling of the core can only add to a stall, so one good try is enough.
            faults: dict[str, str] = {}
            for attempt in range(COST_ATTEMPTS):
                text, earlier = (cost.costly_text(min(size, way.text_bytes_max or size)) for _ in range(2))
                measured = edge.cost_of(way, Trial(world, callers[way], text, earlier))
                print(f"{way.name}: {measured}")
                faults = {check: fault for check, fault in measured.faults().items() if attempt == 0 or check in faults}
                if not faults:
                    break
            for check in cost.WORKER_CHECK, cost.MEMORY_CHECK:
                self.table.note(Cell(way.name, check), faults.get(check))

        # Only what has not ended can be cancelled.
        for command, is_cancelled in (("drain", QUEUE, "--yes"), True), (("undrain", QUEUE), False):
            world.cluster.run("node", *command)
            world.until_edges_route_by("drain")
            world.until_edges_follow()
            for way in ways:
                if way.name.endswith("/cancel") == is_cancelled and (broken := fault_or_exception(partial(judge, way))):
                    for check in cost.WORKER_CHECK, cost.MEMORY_CHECK:
                        self.table.note(Cell(way.name, check), broken)

    def judge_bills(self, trials: dict[Way, Trial]) -> None:
        def wrong_bills() -> dict[Way, str]:
            rows = self.world.cluster.json("usage", "--by", "key,model")["by"]
            wrong = {}
            for way, trial in trials.items():
                own = [row for row in rows if row["key"] == trial.caller.key_id or row["model"] == way.name.split()[0] and isinstance(way, RolloutRequest)]
                bill = tuple(sum(row[name] for row in own) for name in ("requests", "prompt_tokens", "completion_tokens"))
                if bill != way.bill:
                    wrong[way] = f"the ledger has the requests and tokens {bill} instead of {way.bill}"
            return wrong

        try:
            eventually("the ledger has every record", lambda: not wrong_bills())
            time.sleep(SETTLE_SECONDS)
        except TimeoutError:
            pass
        wrong = wrong_bills()
        for way in trials:
            self.table.note(Cell(way.name, "one record"), wrong.get(way))


def distinct(callers: dict[Way, Caller]) -> list[Caller]:
    return list({caller.key_id: caller for caller in callers.values()}.values())


def pairs(*groups: dict[Way, Trial]) -> list[tuple[Way, Trial]]:
    return [pair for group in groups for pair in group.items()]


def use(way: Way, trial: Trial) -> None:
    trial.outcome = way.use(trial)


def assert_works(way: Way, trial: Trial) -> None:
    """Without this, a way that is simply broken would keep every rule."""
    assert way.is_served(trial), f"{way.name} is not served: {trial.outcome}"
    way.finish(trial)
    assert way.has_reached_server(trial) == way.asks_server, way.name
    assert way.was_taken(trial), way.name
    assert OUTPUT_CHECK in way.exempt or isinstance(way, RolloutRequest) or REPLY in trial.outcome.body, f"{way.name} lacks the reply: {trial.outcome}"


def fault_of_other(way: Way, trial: Trial, other: Caller) -> str | None:
    """Another caller gets nothing that the first has stored, and nothing that was computed for it."""
    if not way.needs_owner:
        use(way, trial)
        assert way.is_served(trial), trial.outcome
        way.finish(trial)
    seen = way.times_seen(trial, trial.text)
    theirs = replace(way.for_other(trial, other), seen_before=seen)
    use(way, theirs)
    if way.needs_owner or isinstance(way, Adapter) and other.tenant != trial.caller.tenant:
        return "it was served" if way.is_served(theirs) else None
    assert way.is_served(theirs), theirs.outcome
    try:
        way.finish(theirs)
    except TimeoutError:
        pass
    return None if way.has_reached_server(theirs) else "it has got what was computed for the first caller"


def fault_of_explanation(way: Way, trial: Trial) -> str | None:
    """One of the ids that the client has got leads to its tenant, and to the server if there was one."""
    expected = [trial.caller.tenant, *["eu-west/"] * (way.asks_server and not way.guards)]
    said = ""
    for one in reversed(trial.outcome.ids):
        done = trial.world.cluster.attempt("request", "explain", one)
        said = done.stdout + done.stderr
        if all(word in done.stdout for word in expected):
            return None
    return f"`rhumb request explain` says {said!r}"
