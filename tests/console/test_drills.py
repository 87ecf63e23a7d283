#!/usr/bin/env python3
"""Measures how soon the console's first page stops saying "All is well": tests/console/drills [DRILL…]

Runs each drill in its own sandbox, by default those in which some clients get errors. Exits with 1 if the page is
green for 10 s after the first of them. `RHUMB` names the binary; target/debug/rhumb by default.
"""

import json, os, re, subprocess, sys, tempfile, time, urllib.request
from pathlib import Path

RHUMB = os.environ.get("RHUMB", Path(__file__).resolve().parents[2] / "target/debug/rhumb")
DRILLS = ["control-plane-gone-72h", "edge-crash", "edge-disk-full", "edge-power-loss", "everything-restarts",
          "limit-in-partition", "noisy-tenant", "overload", "redis-outage", "redis-wipe", "region-blackout", "residency",
          "resolver-outage", "cloudflare-2017-01-01", "datadog-2023-03-08", "fly-2024-09-01", "google-2025-06-12",
          "openai-2025-06-10"]


def console_in(directory):
    [data] = directory.glob("rhumb-drill-*")
    return re.search(r"http://\S+", subprocess.check_output([RHUMB, "console", "--data", data], text=True))[0]


def is_green(console):
    try:
        return "All is well" in urllib.request.urlopen(console, timeout=10).read().decode()
    except OSError:
        # The drill has ended its sandbox. That must not pass for a page that shows a fault.
        return True


def seconds_until_shown(drill, directory):
    """From the start of the second in which the first request without a response was sent. `None` if there is none."""
    printed, log, shown, fault_began = directory / "report.json", directory / "log", [], None
    with subprocess.Popen([RHUMB, "drill", "run", drill, "--json"], stdout=printed.open("w"), stderr=log.open("w"),
                          env=os.environ | {"TMPDIR": str(directory)}) as running:
        while running.poll() is None:
            if fault_began is None and re.search(rb"\d s  ", log.read_bytes()):
                fault_began, console = time.monotonic(), console_in(directory)
            if fault_began and not is_green(console):
                shown.append(time.monotonic())
            time.sleep(0.25)
    [report] = json.loads(printed.read_text())
    errors = [at for at, it in enumerate(report["seconds"]) if it["limited"] + it["tolerated"] + it["edge_lost"] + it["failed"]]
    assert fault_began, report["reason"]
    if not errors:
        return None
    first = fault_began - report["faults"][0]["began_ms"] / 1000 + errors[0]
    return min((at - first for at in shown if at >= first), default=float("inf"))


late = 0
for drill in sys.argv[1:] or DRILLS:
    with tempfile.TemporaryDirectory(prefix="rhumb-") as directory:
        seconds = seconds_until_shown(drill, Path(directory))
    late += seconds is not None and seconds > 10
    print(f"{drill}: {'no client got an error' if seconds is None else f'{seconds:.1f} s'}", flush=True)
sys.exit(1 if late else 0)
