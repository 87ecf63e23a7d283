"""How soon the console's first page stops saying "All is well". Each drill runs in its own sandbox."""

import json
import re
import subprocess
import time
import urllib.request

import pytest

from harness import Sandbox

pytestmark = [pytest.mark.console, pytest.mark.alone, pytest.mark.xdist_group("console")]
# Those in which some clients get errors. A report dates an error by its request, so it must come soon after that.
DRILLS = ["control-plane-gone-72h", "edge-crash", "edge-disk-full", "edge-power-loss", "everything-restarts",
          "limit-in-partition", "noisy-tenant", "redis-outage", "redis-wipe", "region-blackout", "residency",
          "resolver-outage", "cloudflare-2017-01-01", "datadog-2023-03-08", "fly-2024-09-01", "google-2025-06-12",
          "openai-2025-06-10"]


def console_of_drill(sandbox: Sandbox) -> str:
    [data] = sandbox.directory.glob("rhumb-drill-*")
    return re.search(r"http://\S+", subprocess.check_output([sandbox.binary, "console", "--data", data], text=True))[0]


def is_green(console: str) -> bool:
    try:
        return "All is well" in urllib.request.urlopen(console, timeout=10).read().decode()
    except OSError:
        # The drill has ended its sandbox. That must not pass for a page that shows a fault.
        return True


def seconds_until_shown(sandbox: Sandbox, drill: str) -> float | None:
    """From the start of the second in which the first request without a response was sent. `None` if there is none."""
    printed = sandbox.directory / "report.json"
    running = sandbox.spawn("drill", [sandbox.binary, "drill", "run", drill, "--json"], {"TMPDIR": str(sandbox.directory)}, printed)
    shown = []
    fault_began = None
    while running.child.poll() is None:
        if fault_began is None and re.search(rb"\d s  ", running.log.read_bytes()):
            fault_began = time.monotonic()
            console = console_of_drill(sandbox)
        if fault_began and not is_green(console):
            shown.append(time.monotonic())
        # The interval between two samples.
        time.sleep(0.25)
    [report] = json.loads(printed.read_text())
    errors = [at for at, it in enumerate(report["seconds"]) if it["limited"] + it["tolerated"] + it["edge_lost"] + it["failed"]]
    assert fault_began, report["reason"]
    if not errors:
        return None
    first = fault_began - report["faults"][0]["began_ms"] / 1000 + errors[0]
    return min((at - first for at in shown if at >= first), default=float("inf"))


@pytest.mark.parametrize("drill", DRILLS)
def test_the_first_page_shows_errors_of_clients_within_ten_seconds(new_sandbox: Sandbox, drill: str) -> None:
    seconds = seconds_until_shown(new_sandbox, drill)
    print("no client got an error" if seconds is None else f"shown after {seconds:.1f} s")
    assert seconds is None or seconds <= 10
