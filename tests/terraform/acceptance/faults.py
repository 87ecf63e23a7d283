"""Bad input, approvals, and applies that fail half-way or get in each other's way."""

import re
import socket
import subprocess
import sys
import threading
import time

from world import RHUMB

from .servers import Proxy
from .workspace import Workspace, case

TENANT = 'resource "rhumb_tenant" "it" {\n  name   = "initech"\n  limits = { requests_per_minute = 10 }\n}\n'


def limit(w: Workspace) -> int:
    return w.stored("tenant/initech")["limits"]["requests_per_minute"]


def closed_port(w: Workspace) -> str:
    held = w.enter_context(socket.socket())
    held.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{held.getsockname()[1]}"


@case(short=True)
def a_value_that_no_cluster_accepts_fails_the_first_plan(w: Workspace) -> None:
    w.write(TENANT.replace("= 10", "= 0") + 'resource "rhumb_model" "it" {\n  name      = "m"\n  fallbacks = ["m"]\n}\n')
    assert "must be other models" in w.fails("limits.requests_per_minute: is 0", "plan", RHUMB_API_ADDRESS=closed_port(w))


@case(short=True)
def a_half_failure_leaves_a_true_state(w: Workspace) -> None:
    w.write(TENANT + 'resource "rhumb_tenant" "other" {\n  name   = "hooli"\n  policy = "missing"\n}\n')
    w.fails("policy/missing does not exist")
    assert list(w.state()) == ["rhumb_tenant.it"] and not w.stored("tenant/hooli")
    w.edit('policy = "missing"', "")
    w.edit("requests_per_minute = 10", "requests_per_minute = 0")
    w.fails("to refuse all requests, suspend the tenant", "plan")
    w.edit("requests_per_minute = 0 }", 'requests_per_minute = 5 }\n  policy = "missing"')
    w.fails("policy/missing does not exist")
    assert w.state()["rhumb_tenant.it"]["limits"]["requests_per_minute"] == limit(w) == 10
    assert w.plan() == {"rhumb_tenant.it": ["limits", "policy"]}
    w.destroy()


@case()
def a_new_address_or_spelling_takes_nothing_away(w: Workspace) -> None:
    w.write(TENANT.replace("\n}", "\n  lifecycle { create_before_destroy = true }\n}") + f"""
resource "rhumb_domain" "it" {{ name = "API.Example.com." }}
resource "rhumb_key" "one" {{
  tenant            = rhumb_tenant.it.name
  secret_wo         = "{w.folder.name * 4}"
  secret_wo_version = 1
}}
""")
    w.apply()
    key = f"key/{w.state()['rhumb_key.one']['id']}"
    for kind, name in (("rhumb_key", "one"), ("rhumb_domain", "it")):
        w.edit(f'"{kind}" "{name}"', f'"{kind}" "renamed"')
        w.fails("add a `moved` block")
        w.edit(f'"{kind}" "renamed"', f'"{kind}" "{name}"')
    w.run("apply", "-auto-approve", "-replace=rhumb_tenant.it", "-replace=rhumb_domain.it")
    assert w.stored("tenant/initech") and w.stored(key) and w.stored("domain/api.example.com")
    w.edit("API.Example.com.", "api.example.com")
    assert w.plan() == {"rhumb_domain.it": ["name"]}
    w.apply()
    w.has_no_drift()
    w.destroy()


@case(short=True)
def a_change_waits_for_its_approval(w: Workspace) -> None:
    def turn_off() -> None:
        command = [RHUMB, "approval", "off", "--data", w.cluster.sandbox.data]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as off:
            if request := re.search(r"approval give (\w+)", off.stderr.readline()):
                w.cluster.as_second_admin("approval", "give", request[1], "--yes")
        assert off.returncode == 0

    def approve() -> None:
        w.cluster.as_second_admin("approval", "give", w.until_output(r"`rhumb access approval give (\w+)`")[1], "--yes")

    w.rhumb("approval", "require", "tenant")
    w.callback(w.destroy)
    w.callback(turn_off)
    # An approval lasts for an hour, so each tool asks for another change.
    first = 100 + len(w.program.name)
    w.write(TENANT.replace("10", str(first)))
    w.fails("A second operator has to run", RHUMB_APPROVAL_TIMEOUT="0")
    assert not w.stored("tenant/initech") and not w.state()
    approve()
    w.run("apply", "-auto-approve", RHUMB_APPROVAL_TIMEOUT="0")

    w.edit(f"= {first}", "= 20")
    in_terminal = sys.executable, "-c", "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
    apply = w.start("apply", "-auto-approve", before=in_terminal, PYTHONUNBUFFERED="1")
    w.until_output("waiting for a second operator")
    assert limit(w) == first
    approve()
    w.finish(apply)
    assert limit(w) == 20


@case()
def wrong_settings_are_explained(w: Workspace) -> None:
    other_ca = w.enter_context(Proxy(w, None)).variables["RHUMB_API_CA_FILE"]
    viewer = w.rhumb("api-token", "create", f"viewer-{w.program.name}", "--scope", "cluster").strip()
    w.write(TENANT)
    w.fails("does not accept the API token", RHUMB_API_TOKEN=w.api.token[:-4] + "AAAA")
    w.fails("the API token does not allow this", RHUMB_API_TOKEN=viewer)
    w.fails("has no API token", RHUMB_API_TOKEN="")
    w.fails("cannot verify the cluster's certificate", RHUMB_API_CA_FILE=other_ca)
    w.fails("is not HOST, HOST:PORT", RHUMB_API_ADDRESS="http://127.0.0.1:7000")
    w.edit("= 10", "= -1")
    w.fails("invalid limits.requests_per_minute", "validate")
    assert not w.state()


@case(short=True)
def settings_may_be_unknown_or_absent_in_a_plan(w: Workspace) -> None:
    w.write(TENANT + f"""
resource "terraform_data" "voter" {{ input = "{w.api.url}" }}
provider "rhumb" {{ addresses = ["{closed_port(w)}", terraform_data.voter.output] }}
""")
    w.run("plan", RHUMB_API_TOKEN="", RHUMB_API_CA_FILE="")
    w.apply()
    assert limit(w) == 10
    # A replaced voter: its address is unknown, while there is a state to refresh.
    w.edit(w.configuration.split("addresses = [")[1].split("terraform_data")[0], "")
    w.edit(w.api.url, w.api.url.split("/")[2])
    w.edit("= 10", "= 20")
    w.apply()
    assert limit(w) == 20
    w.destroy()


@case()
def an_unreachable_cluster_fails_once_and_keeps_the_state(w: Workspace) -> None:
    w.write('resource "rhumb_tenant" "it" {\n  count = 40\n  name  = "t${count.index}"\n}\n')
    w.apply()
    began = time.monotonic()
    assert "Connection refused" in w.fails("cannot reach the cluster", RHUMB_API_ADDRESS=closed_port(w))
    assert time.monotonic() - began < 40, "each resource has waited"
    w.has_no_drift()
    w.destroy()


@case()
def an_older_cluster_is_named_as_the_cause(w: Workspace) -> None:
    w.write(TENANT)
    for status, code, message in [
        (409, "upgrade_required", "this needs cluster version 10"),
        (422, "invalid_value", "changes[0].restore.tenant: unknown field `limits`"),
    ]:
        proxy = w.enter_context(Proxy(w, lambda _: (status, {"error": {"code": code, "message": message}})))
        assert "rhumb host upgrade" in w.fails("the cluster is too old for this", **proxy.variables)
    assert not w.state()


@case(short=True)
def two_applies_do_not_undo_each_other(w: Workspace) -> None:
    other = w.enter_context(Workspace(w.cluster, w.program))
    w.write(TENANT)
    other.write(TENANT.replace("10", "20"))
    other.plan()
    w.apply()
    other.fails("tenant/initech already exists", "apply", "plan")

    def overtake(forward):
        w.api.ok("PATCH", "/tenants/initech", {"limits": {"requests_per_minute": 20}})
        return forward()

    w.edit("= 10", "= 30")
    w.fails("has changed since the plan", **w.enter_context(Proxy(w, overtake)).variables)
    assert limit(w) == 20
    w.destroy()


@case()
def a_lost_response_and_a_killed_apply_create_once(w: Workspace) -> None:
    statuses, is_written = [], threading.Event()

    def lose_the_first(forward):
        response = forward()
        statuses.append(response[0])
        return response if len(statuses) > 1 else None

    w.write(TENANT)
    w.run("apply", "-auto-approve", **w.enter_context(Proxy(w, lose_the_first)).variables)
    assert statuses == [201, 201] and list(w.state()) == ["rhumb_tenant.it"], statuses
    w.destroy()

    proxy = w.enter_context(Proxy(w, lambda forward: forward() and is_written.set()))
    apply = w.start("apply", "-auto-approve", **proxy.variables)
    assert is_written.wait(60)
    apply.kill()
    apply.wait()
    assert limit(w) == 10 and not w.state()
    assert "adopted an existing resource" in w.apply()
    w.destroy()
    assert not w.stored("tenant/initech")
