#!/usr/bin/env python3
"""Tests the provider with the real Terraform and OpenTofu against a sandbox.

The provider is the `terraform-provider-rhumb` next to the binary. Needs openssl and unzip.
"""

import argparse
import os
import sys
import tempfile
import time
import traceback
from pathlib import Path

sys.dont_write_bytecode = True

import tools

sys.path += [str(tools.REPOSITORY / it) for it in ("tests/clients", "tests")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cases", nargs="*", help="parts of their names; default: all")
    parser.add_argument("--binary", type=Path, default=tools.REPOSITORY / "target/debug/rhumb")
    parser.add_argument("--short", action="store_true", help="the quick cases, each with one of the two tools")
    parser.add_argument("--show", action="store_true", help="print each command and its output")
    options = parser.parse_args()
    # `world` reads it when it is imported.
    os.environ["RHUMB"] = str(options.binary.resolve())
    import world
    from acceptance import faults, resources, rollouts
    from acceptance.workspace import Cluster, Workspace

    cases = [it for module in (resources, rollouts, faults) for it in vars(module).values() if hasattr(it, "is_short")]
    chosen = [case for case in cases if any(part in case.__name__ for part in options.cases or [""])]
    programs = [tools.terraform(), tools.opentofu()]
    if options.short:
        runs = [(case, programs[at % 2]) for at, case in enumerate(case for case in chosen if case.is_short)]
    else:
        runs = [(case, program) for program in programs for case in chosen]
    failed = 0
    with tempfile.TemporaryDirectory(prefix="rhumb-provider-") as folder:
        sandbox = world.up(f"{folder}/.rhumb", world.ONE_REGION)
        try:
            cluster = Cluster(sandbox, options.binary.resolve().with_name("terraform-provider-rhumb"), options.show)
            for case, program in runs:
                began, name = time.monotonic(), f"{case.__name__} ({program.name})"
                print(f"\n### {name}\n" * options.show, end="")
                try:
                    with Workspace(cluster, program) as workspace:
                        case(workspace)
                    print(f"ok    {name}  {time.monotonic() - began:.1f} s", flush=True)
                except Exception:
                    failed += 1
                    print(f"FAIL  {name}\n{traceback.format_exc()}", flush=True)
        finally:
            sandbox.rhumb("down")
    print(f"provider: {len(runs) - failed} passed, {failed} failed")
    sys.exit(1 if failed or not runs else 0)


if __name__ == "__main__":
    main()
