#!/usr/bin/python3
"""What a Rhumb host asks of Azure: rhumb-azure secret CLIENT_ID URL | blob CLIENT_ID CONTAINER_URL NAME | zone | drain"""

import json
import os
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from typing import Any

# The variable is that of Azure's own libraries.
METADATA = os.environ.get("AZURE_POD_IDENTITY_AUTHORITY_HOST", "http://169.254.169.254").rstrip("/")
INSTANCE, EVENTS = "instance/compute?api-version=2021-02-01", "scheduledevents?api-version=2020-07-01"
# A spot instance gets 30 seconds of notice.
POLL_SECONDS = 1
# The first request for events turns them on, which takes up to two minutes.
METADATA_SECONDS = 150


def metadata(path: str, body: object = None) -> Any:
    """Posts the body if there is one."""
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    data = None if body is None else json.dumps(body).encode()
    headers = {"Metadata": "true", "Content-Type": "application/json"}
    with direct.open(urllib.request.Request(f"{METADATA}/metadata/{path}", data, headers), timeout=METADATA_SECONDS) as response:
        return None if data else json.load(response)


def get(client_id: str, audience: str, url: str) -> bytes:
    query = urllib.parse.urlencode({"api-version": "2018-02-01", "resource": audience, "client_id": client_id})
    token = metadata(f"identity/oauth2/token?{query}")["access_token"]
    # Without a version, Blob Storage assumes one that knows no tokens.
    headers = {"Authorization": f"Bearer {token}", "x-ms-version": "2023-11-03"}
    with urllib.request.urlopen(urllib.request.Request(url, headers=headers), timeout=60) as response:
        # All at once, because only then is a response that breaks off an error.
        return bytes(response.read())


def drain() -> None:
    """Waits until the instance is to end, lets its requests finish, and then lets the scale set go on."""
    name = metadata(INSTANCE)["name"]

    def endings() -> list[Any]:
        # An instance also sees the events of its neighbours.
        return [it for it in metadata(EVENTS)["Events"] if it["EventType"] in ("Terminate", "Preempt") and name in it["Resources"]]

    while not (events := endings()):
        time.sleep(POLL_SECONDS)
    subprocess.run(["systemctl", "stop", "rhumb-boot"], check=False)
    if shutil.which("rhumb"):
        # It stops the roles first. If no voter responds, the leader removes the host later.
        subprocess.run(["rhumb", "leave", "--yes"], check=False)
    # An approval holds for all instances of the event, and the others may still be draining.
    if own := [{"EventId": it["EventId"]} for it in events if it["Resources"] == [name]]:
        metadata(EVENTS, {"StartRequests": own})


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["secret", client_id, url]:
                print(json.loads(get(client_id, "https://vault.azure.net", f"{url}?api-version=7.4"))["value"], end="")
            case ["blob", client_id, container, name]:
                sys.stdout.buffer.write(get(client_id, "https://storage.azure.com/", f"{container}/{urllib.parse.quote(name)}"))
            case ["zone"]:
                print(f"zone-{metadata(INSTANCE)['zone']}")
            case ["drain"]:
                drain()
            case _:
                sys.exit(__doc__)
    except urllib.error.HTTPError as error:
        # The body names the role that is missing.
        sys.exit(f"{error.url}: {error}: {error.read().decode(errors='replace')}")
