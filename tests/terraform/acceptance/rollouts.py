"""A deployment whose version changes."""

import os
import signal

from world import eventually

from .servers import Server
from .workspace import Workspace, case

# `none` has no server, so it is rolled back when its time to start is over.
MODEL = """
resource "rhumb_model" "m" { name = "m" }
resource "rhumb_model_version" "all" {
  for_each = toset(["v1", "v2", "none"])
  model    = rhumb_model.m.name
  name     = each.key
}
resource "rhumb_deployment" "m" {
  model      = rhumb_model.m.name
  version    = rhumb_model_version.all["v1"].name
  placements = []
  rollout    = { steps = [50], start_seconds = 600, wait = true }
}
resource "rhumb_node" "all" {
  for_each = toset(["v1", "v2"])
  node     = "us-east/${each.key}"
  zone     = "a"
  kind     = "openai"
  base_url = "URL"
  models   = [rhumb_deployment.m.model]
  version  = rhumb_model_version.all[each.key].version
}
"""


def deploy(w: Workspace) -> None:
    w.write(MODEL.replace("URL", w.enter_context(Server()).url))
    w.apply()


def deployed(w: Workspace) -> str:
    return w.stored(f"version/{w.stored('deployment/m')['version']}")["name"]


def until_running(w: Workspace) -> dict:
    eventually("the rollout runs", lambda: (w.stored("rollout/m") or {}).get("state") == "running")
    return w.stored("rollout/m")


@case()
def a_rollout_outlasts_interrupted_applies_and_is_promoted(w: Workspace) -> None:
    deploy(w)
    w.edit('all["v1"].name', 'all["v2"].name')
    apply = w.start("apply", "-auto-approve")
    started = until_running(w)["started_unix_ms"]
    os.killpg(apply.pid, signal.SIGINT)
    apply.wait(10)
    assert "Apply again to continue" in w.finish(apply, 1)
    assert w.state()["rhumb_deployment.m"]["rollout_state"] == "running" and deployed(w) == "v1"

    w.edit("wait = true", 'timeout = "1s"')
    w.fails("has not ended within its `timeout`")
    w.edit('timeout = "1s"', "wait = true")
    apply = w.start("apply", "-auto-approve")
    w.until_output("rhumb_deployment.m: Modifying")
    plugins = [pid for task in os.listdir(f"/proc/{apply.pid}/task") for pid in open(f"/proc/{apply.pid}/task/{task}/children").read().split()]
    assert plugins
    apply.kill()
    w.finish(apply, -signal.SIGKILL)
    eventually("the provider has ended", lambda: not any(os.path.exists(f"/proc/{pid}/cwd") for pid in plugins), 5)

    apply = w.start("apply", "-auto-approve")
    w.until_output("rhumb_deployment.m: Modifying")
    assert until_running(w)["started_unix_ms"] == started and apply.poll() is None
    w.rhumb("rollout", "promote", "m", "--full")
    w.finish(apply)
    assert deployed(w) == "v2" and w.state()["rhumb_deployment.m"]["rollout_state"] == "promoted"
    w.has_no_drift()
    w.destroy()


@case()
def a_rollback_is_an_error_and_leaves_a_true_state(w: Workspace) -> None:
    deploy(w)
    w.edit('all["v1"].name', 'all["none"].name')
    w.edit("start_seconds = 600", "start_seconds = 5")
    assert "v1 stays deployed" in w.fails("none of m was not promoted")
    state = w.state()["rhumb_deployment.m"]
    assert (state["version"], state["rollout_state"]) == (w.stored("deployment/m")["version"], "rolled-back"), state
    assert deployed(w) == "v1" and "version" in w.plan()["rhumb_deployment.m"]
    w.destroy()


@case(short=True)
def the_previous_version_aborts_a_rollout_that_nothing_waits_for(w: Workspace) -> None:
    deploy(w)
    w.edit("wait = true", "wait = false")
    w.edit('all["v1"].name', 'all["v2"].name')
    w.apply()
    assert until_running(w)["settings"]["steps"] == [50] and deployed(w) == "v1"
    w.has_no_drift()
    w.edit('all["v2"].name', 'all["v1"].name')
    w.apply()
    assert w.stored("rollout/m")["state"] == "aborted"
    w.destroy()


@case()
def other_changes_do_not_wait_for_the_rollout_of_an_engine(w: Workspace) -> None:
    w.write("""
resource "rhumb_model" "m" { name = "m" }
resource "rhumb_model_version" "all" {
  for_each = { v1 = 1, v2 = 2 }
  model    = rhumb_model.m.name
  name     = each.key
  engine   = { kind = "vllm", args = ["org/m", "-tp", each.value], gpus = each.value }
}
resource "rhumb_deployment" "m" {
  model      = rhumb_model.m.name
  version    = rhumb_model_version.all["v1"].version
  placements = [{ region = "us-east" }]
  engine     = { slots = 32 }
  scaling    = { min = 1, max = 2 }
  rollout    = { wait = false }
}
""")
    w.apply()
    summary = lambda it: (it["engine"]["args"][-1], it["needs"]["gpus"], it["engine"]["slots"], it["scaling"]["max"])
    w.edit('all["v1"]', 'all["v2"]')
    w.edit("max = 2", "max = 4")
    w.apply()
    until_running(w)
    assert summary(w.stored("deployment/m")) == ("1", 1, 32, 4)
    w.has_no_drift()
    w.rhumb("rollout", "abort", "m")
    assert "version" in w.plan()["rhumb_deployment.m"]
    w.edit("rollout    = { wait = false }", "")
    w.apply()
    assert summary(w.stored("deployment/m")) == ("2", 2, 32, 4)
    w.edit("slots = 32", 'slots = 32, args = ["other"]')
    w.fails("`args` differs from that of the version v2")
    w.destroy()
