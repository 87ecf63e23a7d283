"""Whatever requests depend on: a finding names it and whom it hurts, and the review of its removal names the same."""

import contextlib
import re
import time
from collections import Counter

from harness import eventually, throughout
from harness.tools import ROOT

from .dependencies import KINDS, Busy, Rollout, each, start_site

# The times are printed, not asserted.
SECONDS_MAX = 45


def identity(finding):
    return finding["kind"], finding["subject"]


def tenants_in(text):
    return set(re.findall(r"customer-\d+", text))


def incidents(findings):
    """The text of each cause, with that of its effects."""
    texts = {}
    for finding in findings:
        cause = identity(finding.get("caused_by") or finding)
        texts[cause] = texts.get(cause, "") + finding["problem"] + "\n"
    return texts


def mistakes_in(findings, faults):
    """By the name of the thing, or by the finding that has no fault. `faults` has what is expected for each thing."""
    texts = incidents(findings)
    changes = {identity(it): it["after_change"]["text"] for it in findings if it.get("after_change")}
    mistakes = {finding: change for finding, change in changes.items() if "unrelated" in change}
    for thing, expected in faults.items():
        cause = expected.cause if expected.cause in texts else expected[:2]
        text = texts.pop(cause, None)
        if text is None or tenants_in(text) != (set() if thing.hurts_nobody else {thing.tenant}):
            mistakes[thing.name] = f"{cause} should name {thing.tenant}: {text}"
        elif expected.is_after_change and cause not in changes:
            mistakes[thing.name] = "its change is not named"
    return mistakes | texts


def test_every_kind_of_the_graph_has_a_row():
    source = (ROOT / "control-plane/telemetry/src/entity.rs").read_text()
    assert set(re.findall(r'(?m)^    \w+: "(\w+)",$', source)) == {name for kind in KINDS for name in kind.kinds}


def test_each_of_many_faults_is_one_finding_that_names_whom_it_hurts(new_cluster, options):
    site = start_site(new_cluster)
    things = {kind(site, how): how for kind in KINDS for how in ("loudly", "silently")}
    things = {thing: how for thing, how in things.items() if options.row in thing.name}
    site.start(things)
    began = time.monotonic()
    faults = dict(zip(things, each(lambda thing: getattr(thing, things[thing])(), things), strict=True))
    new_cluster.run("tenant", "create", "unrelated")
    seconds = {}
    seen = []

    def are_right():
        seen.append(mistakes_in(site.findings(), faults))
        for name in {thing.name for thing in things} - seen[-1].keys():
            seconds.setdefault(name, round(time.monotonic() - began, 1))
        return not seen[-1]

    with contextlib.suppress(TimeoutError):
        eventually("the findings are right", are_right, SECONDS_MAX)
    print("named after these seconds:", seconds)
    new_cluster.show("doctor", "--quick")
    assert not seen[-1]


def test_what_works_has_no_finding_and_its_removal_names_its_tenant(new_cluster, options):
    site = start_site(new_cluster)
    things = [kind(site, "healthy") for kind in [*KINDS, Busy, Rollout]]
    site.start(things)

    def has_no_finding():
        assert site.findings() == []
        return not site.has_ended.wait(1)

    throughout("all is well", has_no_finding, options.healthy_seconds)
    print("responses by status:", sum((thing.statuses for thing in things), Counter()))
    needed = [thing for thing in things if not thing.hurts_nobody]
    named = {thing.name: tenants_in(new_cluster.show(*thing.removal())) for thing in needed}
    assert named == {thing.name: {thing.tenant} for thing in needed}
