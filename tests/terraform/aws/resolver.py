"""The step of the story in which a real resolver finds the name, through a parent zone that returns no glue."""

import subprocess

from harness.tools import unbound
from machines import call, eventually

from .rig import DOMAIN

PARENT, RESOLVER = "198.51.100.5", "198.51.100.6"


def resolve_without_glue(story):
    home, zone = unbound(), story.folder / "example.com"
    lines = ["example.com. 60 SOA parent.example.com. root.example.com. 1 60 60 60 60", "example.com. 60 NS parent.example.com.",
             f"parent.example.com. 60 A {PARENT}"]
    lines += [f"{name} 60 {kind} {value}" for (name, kind), values in story.records().items() for value in values
              if name != "example.com." and not name.endswith(f".{DOMAIN}.")]
    zone.write_text("\n".join(lines) + "\n")
    for address, part in {PARENT: f'auth-zone:\nname: "example.com."\nzonefile: "{zone}"\nfor-upstream: no',
                          RESOLVER: f'stub-zone:\nname: "example.com."\nstub-addr: {PARENT}'}.items():
        call("ip", "address", "replace", f"{address}/24", "dev", "eth0")
        (file := story.folder / f"{address}.conf").write_text(
            f'server:\ninterface: {address}\naccess-control: 0.0.0.0/0 allow\nusername: ""\nchroot: ""\npidfile: ""\n'
            f'directory: "{story.folder}"\nuse-syslog: no\nverbosity: 0\ndo-ip6: no\nmodule-config: "iterator"\n{part}\n')
        subprocess.Popen([home / "usr/sbin/unbound", "-d", "-c", file], env={"LD_LIBRARY_PATH": str(next(home.glob("usr/lib/*-linux-gnu")))})
        eventually("it listens", lambda: f"{address}:53" in call("ss", "--listening", "--udp", "--numeric"))
    found = set(call("dig", f"@{RESOLVER}", DOMAIN, "+short").split())
    assert found in [set(it.public) for it in story.cloud.balancers.values()], found
    print(checked := story.rhumb(f"domain check --resolver {RESOLVER}"))
    assert "warning" not in checked
