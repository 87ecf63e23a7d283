#!/usr/bin/python3
"""Copies the roles' secrets from the cloud's store into files that only root can read, and systemd passes them on.

  rhumb-secrets            reads all of them again, and replaces edges and agents that run with an old value
  rhumb-secrets missing    reads only those that this host has no copy of

The copies are on disk, so that the roles also start while the store is down.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

# The largest secret of any cloud's store. Linux passes variables of up to twice that.
BYTES_MAX = 65536
READ_SECONDS = 30
# systemd does not start a unit whose environment file has one of these: NUL, a byte order mark or a noncharacter.
PLANE_ENDS = "".join(chr(plane * 0x10000 + end) for plane in range(17) for end in (0xFFFE, 0xFFFF))
FORBIDDEN = re.compile(f"[\0\ufeff\ufdd0-\ufdef{PLANE_ENDS}]")


class Secret(NamedTuple):
    role: str
    name: str
    reference: str
    file: str


class Unreadable(Exception):
    """Its message never quotes the value."""


def read(command: list[str]) -> str:
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=READ_SECONDS, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unreadable(error) from None
    if done.returncode != 0:
        # The end of a traceback names the cause.
        raise Unreadable(" ".join(done.stderr.decode(errors="replace").split())[-500:] or f"exit status {done.returncode}")
    if not 0 < len(done.stdout) <= BYTES_MAX:
        raise Unreadable(f"it is empty or longer than {BYTES_MAX} bytes")
    value = done.stdout.decode(errors="replace")
    if value.encode() != done.stdout or FORBIDDEN.search(value):
        raise Unreadable("it is not plain text in UTF-8")
    # `echo` and editors end a line with a break, which is no part of a password.
    line = value.rstrip("\r\n")
    return value if "\n" in line else line


def store(secret: Secret, value: str) -> None:
    """Between double quotes, systemd keeps everything but these four characters as it is, also line breaks."""
    escaped, path = re.sub(r'["\\`$]', r"\\\g<0>", value), Path(secret.file)
    path.parent.mkdir(exist_ok=True)
    with open(f"{path}.new", "wb") as file:
        file.write(f'{secret.name}="{escaped}"\n'.encode())
        file.flush()
        os.fsync(file.fileno())
    os.replace(file.name, path)


def apply(role: str, values: dict[str, str]) -> bool:
    """Compares with what the process really has, so that a replacement that failed is tried again."""
    unit = f"rhumb-{role}"
    pid = subprocess.check_output(["systemctl", "show", "--value", "--property=MainPID", unit], text=True).strip()
    try:
        current = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except (FileNotFoundError, ProcessLookupError):
        return True
    if not (old := ", ".join(name for name, value in values.items() if f"{name}={value}".encode() not in current)):
        return True
    if role not in ("edge", "region-agent"):
        # Voters or name servers that restart together would be an outage.
        print(f"{unit} gets the new {old} with `systemctl restart {unit}`")
        return True
    print(f"replacing {unit}, for the new {old}")
    # A role that is draining must not be started again.
    return subprocess.run(["systemctl", "try-reload-or-restart", "--job-mode=fail", unit], check=False).returncode == 0


def main(only_missing: bool) -> bool:
    boot = json.loads(Path("/etc/rhumb-boot.json").read_text())
    values: dict[str, dict[str, str]] = {}
    is_complete = True
    for secret in (Secret(**it) for it in boot["secrets"]):
        has_copy = Path(secret.file).exists()
        if only_missing and has_copy:
            continue
        try:
            value = read([*boot["commands"]["read_secret"], secret.reference])
        except Unreadable as error:
            kept = "; the last value stays" if has_copy else ""
            print(f"cannot read {secret.name} of the {secret.role} from {secret.reference}: {error}{kept}", file=sys.stderr)
            is_complete = False
            continue
        store(secret, value)
        values.setdefault(secret.role, {})[secret.name] = value
    return all([is_complete, *(apply(*it) for it in values.items())])


if __name__ == "__main__":
    os.umask(0o077)
    if sys.argv[1:] not in ([], ["missing"]):
        sys.exit(__doc__)
    sys.exit(0 if main(only_missing=len(sys.argv) > 1) else 1)
