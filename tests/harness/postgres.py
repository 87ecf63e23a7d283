"""A real PostgreSQL with pgvector."""

import subprocess

from . import tools
from .processes import free_port
from .rhumb import Rhumb
from .waiting import eventually


def start_postgres(rhumb: Rhumb) -> str:
    """Returns its URL."""
    programs, data, port = tools.pgvector(), rhumb.directory / "postgres", free_port()
    # It does not run as root.
    as_user = ["unshare", "--map-user=65534", "--map-group=65534"]
    subprocess.run([*as_user, programs / "initdb", "--username=rhumb", "--encoding=UTF8", data], check=True, capture_output=True)
    settings = ["listen_addresses=127.0.0.1", f"port={port}", "unix_socket_directories=", "fsync=off", "shared_buffers=1GB", "maintenance_work_mem=1GB"]
    rhumb.spawn("postgres", [*as_user, programs / "postgres", "-D", data, *(f"--{setting}" for setting in settings)])
    url = f"postgresql://rhumb@127.0.0.1:{port}/postgres"
    eventually("PostgreSQL is up", lambda: subprocess.run([programs / "pg_isready", "--quiet", "--dbname", url], check=False).returncode == 0)
    return url
