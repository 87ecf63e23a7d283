"""A real S3 server with the bucket `files`."""

import subprocess
import tempfile
from pathlib import Path
from urllib.request import Request, urlopen

from . import tools
from .rhumb import Rhumb
from .waiting import eventually
from .web import get

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "rhumb", "AWS_SECRET_ACCESS_KEY": "a key for tests"}


class SeaweedFS:
    """It has fixed ports, so its case needs a network of its own."""

    address = "127.0.0.1:8333"

    def __init__(self, rhumb: Rhumb) -> None:
        self.rhumb, self.data = rhumb, Path(rhumb.enter_context(tempfile.TemporaryDirectory(prefix="rhumb-")))
        self.start()
        subprocess.run([tools.seaweedfs(), "shell", "-master=127.0.0.1:9333"], input=b"s3.bucket.create -name files", check=True, capture_output=True)
        # The first write can wait 15 s for new volumes, which is longer than an edge waits for a store.
        for method, data in ("PUT", b"ready"), ("DELETE", None):
            urlopen(Request("http://127.0.0.1:8888/buckets/files/ready", data, method=method), timeout=120).close()

    def start(self) -> None:
        options = ["-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", "-s3.port.iceberg=0", "-master.telemetry=false", "-master.volumeSizeLimitMB=64",
                   "-volume.max=100", "-volume.port=8334", f"-filer.localSocket={self.data}/filer.sock", f"-s3.localSocket={self.data}/s3.sock"]
        self.process = self.rhumb.spawn("weed", [tools.seaweedfs(), "server", f"-dir={self.data}", *options], CREDENTIALS)
        eventually("SeaweedFS is up", lambda: '"fid"' in get("127.0.0.1:9333", "/dir/assign?collection=files")[1] and get(self.address, "/")[0], 120)

    def listing(self) -> str:
        return subprocess.check_output([tools.seaweedfs(), "shell", "-master=127.0.0.1:9333"], input="fs.tree /buckets/files", text=True)
