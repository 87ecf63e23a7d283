#!/usr/bin/python3
"""What a Rhumb host asks of Google Cloud: rhumb-gcp secret URL | object BUCKET_URL NAME | zone"""

import base64
import json
import os
import sys
import urllib.error
import urllib.parse
import urllib.request

METADATA = f"http://{os.environ.get('GCE_METADATA_HOST', 'metadata.google.internal')}/computeMetadata/v1"


def metadata(path: str) -> str:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    request = urllib.request.Request(f"{METADATA}/{path}", headers={"Metadata-Flavor": "Google"})
    with direct.open(request, timeout=5) as response:
        return str(response.read().decode())


def get(url: str) -> bytes:
    """As the instance's service account."""
    token = json.loads(metadata("instance/service-accounts/default/token"))["access_token"]
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request, timeout=60) as response:
        # All at once, because only then is a response that breaks off an error.
        return bytes(response.read())


if __name__ == "__main__":
    try:
        match sys.argv[1:]:
            case ["secret", url]:
                sys.stdout.buffer.write(base64.b64decode(json.loads(get(url))["payload"]["data"]))
            case ["object", bucket, name]:
                sys.stdout.buffer.write(get(f"{bucket}/{urllib.parse.quote(name)}"))
            case ["zone"]:
                print(metadata("instance/zone").rpartition("/")[2])
            case _:
                sys.exit(__doc__)
    except urllib.error.HTTPError as error:
        # The body names the permission that is missing.
        sys.exit(f"{error.url}: {error}: {error.read().decode(errors='replace')}")
