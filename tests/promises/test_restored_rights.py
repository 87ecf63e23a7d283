"""A restored cluster knows of no removal after its backup, so a file from that time must not let clients in again."""

from pathlib import Path

import pytest
from harness import Cluster, eventually


def back_up(cluster: Cluster) -> Path:
    backup = cluster.directory / "backup.age"
    passphrase = cluster.directory / "passphrase"
    passphrase.write_text("a passphrase that is long enough")
    cluster.run("backup", "--to", backup, "--passphrase-file", passphrase)
    return backup


def restore(cluster: Cluster, backup: Path) -> None:
    home = cluster.hosts["c1"]
    passphrase = cluster.directory / "passphrase"
    home.kill("control-plane")
    cluster.run("restore", backup, "--passphrase-file", passphrase, "--here", "--yes", "--root", home.root)
    home.start("control-plane")
    eventually("the restore is confirmed", lambda: cluster.attempt("cluster", "confirm-restore").returncode == 0)


@pytest.mark.short
def test_a_file_from_before_a_restore_writes_no_right_unasked(cluster: Cluster) -> None:
    older = cluster.json("key", "create", "--tenant", "all")["id"]
    cluster.run("tenant", "create", "suspended")
    backup = back_up(cluster)

    newer = cluster.json("key", "create", "--tenant", "all")["id"]
    cluster.run("key", "set", older, "--name", "renamed")
    cluster.run("issuer", "set", "corp", "--url", "https://127.0.0.1:1", "--audience", "rhumb")
    cluster.run("tool", "create", "search", "--url", "https://127.0.0.1:1/mcp", "--calls", "find")
    cluster.run("tenant", "set", "suspended", "--requests-per-minute", "100")
    file = cluster.directory / "before.toml"
    file.write_text(cluster.run("get", "tenant", "key", "issuer", "tool"))
    for key in older, newer:
        cluster.run("key", "revoke", key)
    cluster.run("tenant", "suspend", "suspended")

    restore(cluster, backup)

    rejected = cluster.attempt("apply", "-f", file, "--yes")
    named = {line.split(": ")[-2].strip() for line in rejected.stderr.splitlines() if "may have been removed" in line}
    assert rejected.returncode and named == {f"key/{older}", f"key/{newer}", "issuer/corp", "tool/search", "tenant/suspended"}, rejected.stderr
    cluster.run("apply", "-f", file, "--yes", "--restore")

    file.write_text(cluster.run("get", "key").replace("renamed", "again"))
    cluster.run("apply", "-f", file, "--yes")


@pytest.mark.short
def test_a_secret_that_ended_after_the_backup_stays_ended_and_a_file_repeats_its_rotation(cluster: Cluster) -> None:
    key = cluster.json("key", "create", "--tenant", "all")
    backup = back_up(cluster)
    new = cluster.json("key", "rotate", key["id"], "--overlap", "0")["key"]
    file = cluster.file(cluster.run("get", f"key/{key['id']}"))

    def statuses() -> list[int]:
        # An edge gets changes in order, so it has all earlier ones once it knows a new key.
        cluster.tenant()
        return [cluster.ask("missing", {}, secret).status for secret in (key["key"], new)]

    restore(cluster, backup)
    assert statuses() == [401, 404]
    cluster.run("apply", "-f", file, "--yes", "--restore")
    # Any change makes edges take the key as the voters have it.
    cluster.run("key", "set", key["id"], "--name", "renamed")
    assert statuses() == [401, 404]
