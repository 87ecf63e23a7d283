"""Follows docs/start/gpu-hosts.md, with fake GPUs, an imitation of vLLM and a stand-in for Hugging Face."""

import contextlib
import ctypes
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from machines import PACKAGES, REPOSITORY, USER, Host, Network, clean_root, eventually
from manual import Manual

from harness import tools, weights

ADDRESSES = {"main": "10.0.0.4", "gpu1": "10.0.0.5"}
MODEL = "Qwen/Qwen3-8B"


def hub_on(host: Host) -> weights.Hub:
    """It listens on the loopback of that host. Only the thread that creates it enters that namespace."""

    def start() -> weights.Hub:
        with open(f"/run/netns/{host.name}") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), 0) == 0
        return weights.Hub(tools.MODEL / "house", MODEL)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(start).result()


def script(path: Path, line: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f'#!/bin/sh\n{line} "$@"\n')
    path.chmod(0o755)


def equip(host: Host, hub: str) -> None:
    """What the page expects of a GPU host."""
    shutil.copytree(tools.fake_driver(), host.disk / "srv/driver", symlinks=True)
    for index in "01":
        (host.disk / "srv/gpus" / index).mkdir(parents=True)
    shutil.copy(REPOSITORY / "tests/harness/imitation.py", host.disk / "srv")
    script(host.disk / "opt/vllm/bin/vllm", "exec python3 /srv/imitation.py")
    (unit := host.disk / "etc/systemd/system/rhumb-region-agent.service.d").mkdir(parents=True)
    (unit / "fakes.conf").write_text(f"[Service]\nEnvironment=HF_ENDPOINT={hub} FAKE_GPUS=/srv/gpus LD_LIBRARY_PATH=/srv/driver\n")


def run(packages: Path, folder: Path) -> None:
    root, network = clean_root("debian-python", f"{PACKAGES},python3"), Network()
    hosts = {name: Host(name, root, folder) for name in ADDRESSES}
    manual, main = Manual(hosts, "start/gpu-hosts.md"), hosts["main"]
    with contextlib.ExitStack() as stack:
        for name, host in hosts.items():
            network.plug(name, ADDRESSES[name])
            hub = stack.enter_context(hub_on(host)).url
            if host is main:
                script(host.disk / "usr/local/bin/rhumb", f"HF_ENDPOINT={hub} exec /usr/bin/rhumb")
            else:
                equip(host, hub)
            shutil.copy(next(packages.glob("*.deb")), host.disk / f"home/{USER}")
            host.boot()
            stack.callback(host.power_off)
            host.until_booted()
        printed = "".join(manual.follow(title) for title in list(manual.sections))
        assert "completion_tokens" in printed, main.run("rhumb capacity; rhumb plan explain") + hosts["gpu1"].log()
        assert "H100" in main.run("rhumb capacity")
        eventually("it is billed", lambda: "acme" in main.run("rhumb usage --by tenant"))
