"""Findings outlast the voters that have made them."""

import contextlib
import time

from harness import eventually
from promises.dependencies import Fallback, Guard, Key, Model, Node, Store, Tokens, start_site
from promises.test_dependencies import mistakes_in

# These are about the voters themselves.
OF_VOTERS = {"voter", "host"}


def test_faults_are_named_after_a_failover_and_after_a_restore(new_cluster):
    cluster = new_cluster
    site = start_site(cluster)
    cluster.add_two_voters()
    home = cluster.hosts["c1"]
    broken = [kind(site, "loudly") for kind in (Guard, Tokens, Store, Node, Fallback, Key)]
    site.start([*broken, Model(site, "healthy")])
    faults = {thing: thing.loudly() for thing in broken}

    def until_named(when):
        began = time.monotonic()
        seen = []

        def are_right():
            seen.append(mistakes_in([it for it in site.findings() if it["kind"] not in OF_VOTERS], faults))
            return not seen[-1]

        with contextlib.suppress(TimeoutError):
            eventually("the findings are right", are_right, 45)
        print(f"named after {time.monotonic() - began:.1f} s {when}")
        assert not seen[-1], when

    until_named("at first")
    backup = cluster.directory / "backup.age"
    passphrase = cluster.directory / "passphrase"
    passphrase.write_text("the ship holds her course all night")
    cluster.run("backup", "--to", backup, "--passphrase-file", passphrase)
    leader = cluster.leader()
    leader.kill("control-plane")
    eventually("another voter leads", lambda: cluster.attempt("tenant", "create", "unrelated").returncode == 0)
    until_named("under a new leader")

    for voter in {*cluster.hosts.values()} - {leader}:
        voter.kill("control-plane")
    cluster.run("restore", backup, "--passphrase-file", passphrase, "--here", "--yes", "--root", home.root)
    home.start("control-plane")
    eventually("the restore is confirmed", lambda: cluster.attempt("cluster", "confirm-restore").returncode == 0)
    until_named("after a restore")
