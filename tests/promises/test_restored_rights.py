"""A restored cluster knows of no removal after its backup, so a file from that time must not let clients in again."""

import pytest
from harness import Cluster, eventually


@pytest.mark.short
def test_a_file_from_before_a_restore_writes_no_key_or_issuer_unasked(cluster: Cluster) -> None:
    home = cluster.hosts["c1"]
    backup = cluster.directory / "backup.age"
    passphrase = cluster.directory / "passphrase"
    passphrase.write_text("a passphrase that is long enough")
    older = cluster.json("key", "create", "--tenant", "all")["id"]
    cluster.run("backup", "--to", backup, "--passphrase-file", passphrase)

    newer = cluster.json("key", "create", "--tenant", "all")["id"]
    cluster.run("key", "set", older, "--name", "renamed")
    cluster.run("issuer", "set", "corp", "--url", "https://127.0.0.1:1", "--audience", "rhumb")
    cluster.run("tenant", "create", "harmless")
    file = cluster.directory / "before.toml"
    file.write_text(cluster.run("get", "tenant", "key", "issuer"))
    for key in older, newer:
        cluster.run("key", "revoke", key)

    home.kill("control-plane")
    cluster.run("restore", backup, "--passphrase-file", passphrase, "--here", "--yes", "--root", home.root)
    home.start("control-plane")
    eventually("the restore is confirmed", lambda: cluster.attempt("cluster", "confirm-restore").returncode == 0)

    rejected = cluster.attempt("apply", "-f", file, "--yes")
    named = {line.split(": ")[-2].strip() for line in rejected.stderr.splitlines() if "may have been removed" in line}
    assert rejected.returncode and named == {f"key/{older}", f"key/{newer}", "issuer/corp"}, rejected.stderr
    cluster.run("apply", "-f", file, "--yes", "--restore")

    file.write_text(cluster.run("get", "key").replace("renamed", "again"))
    cluster.run("apply", "-f", file, "--yes")
