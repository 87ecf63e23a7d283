"""Keys that are used from elsewhere. Each /24 of 127.0.0.0/8 stands for a network."""

import contextlib
import http.client
import json
import time

import pytest
from harness import Sandbox, eventually


def ask_from(sandbox, address, key, **headers):
    """The code of the error, if there is one."""
    with contextlib.closing(http.client.HTTPConnection(sandbox.edge, timeout=30, source_address=(address, 0))) as connection:
        connection.request("GET", "/v1/models", headers={"authorization": f"Bearer {key}"} | headers)
        return json.load(connection.getresponse()).get("error", {}).get("code")


@pytest.mark.short
def test_a_key_from_50_new_networks_is_listed_and_suspended_unless_it_is_bound(sandbox: Sandbox) -> None:
    listed, strict = sandbox.tenant(), sandbox.tenant("--suspend-suspicious-keys")
    bound = sandbox.json("key", "create", "--tenant", strict.name, "--from", "127.7.0.0/24,2001:db8::/32")["key"]
    assert ask_from(sandbox, "127.7.0.9", bound) is None
    began = time.monotonic()
    for network in range(1, 51):
        address = f"127.7.{network}.1"
        assert ask_from(sandbox, address, bound, **{"x-forwarded-for": "127.7.0.9"}) == "ip_not_authorized"
        assert {ask_from(sandbox, address, listed.key), ask_from(sandbox, address, strict.key)} <= {None, "key_suspended"}

    def states():
        return {row["tenant"]: row["suspended"] for row in sandbox.json("key", "list", "--suspicious")}

    eventually("both are listed", lambda: states() == {listed.name: False, strict.name: True}, 120)
    print(f"listed and suspended after {time.monotonic() - began:.0f} s")
    sandbox.show("key", "list", "--suspicious")
    eventually("the edge rejects it", lambda: ask_from(sandbox, "127.0.0.1", strict.key) == "key_suspended")
    assert (ask_from(sandbox, "127.0.0.1", listed.key), ask_from(sandbox, "127.7.0.9", bound)) == (None, None)
    assert "networks in two minutes" in sandbox.run("audit", "list")
    assert {it["subject"] for it in sandbox.status()["findings"] if it["kind"] == "suspicious-key"} == {listed.name, strict.name}
    # Name servers keep the distance of each network, without any key or tenant.
    assert {file.name for file in sandbox.files_with("127.7.25.")} <= {"round-trips.json"}

    sandbox.run("key", "unsuspend", strict.key)
    sandbox.run("key", "revoke", listed.key)
    eventually("the revoked key is off the list", lambda: states() == {strict.name: False})
    assert ask_from(sandbox, "127.0.0.1", strict.key) is None
    for bad in "", "10.0.0.0/33", "all,10.0.0.1", "10.0.0.1,10.0.0.1/32", "::ffff:10.0.0.0/104":
        assert sandbox.attempt("key", "set", bound, "--from", bad).returncode, bad
    sandbox.run("key", "set", bound, "--from", "all")
    assert ask_from(sandbox, "127.7.1.1", bound) is None
